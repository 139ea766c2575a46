"""A machine fails, and its datastore is missing what had not reached the disk: nobody has kept that for it."""

import signal
from pathlib import Path

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, wait_for

COUNTERS, TIMES = 200, 5
LOST_BYTES = 4000  # of the log; a command may break off in the middle


def is_whole(node: Node) -> bool:
    with node.store() as store:
        return all(store.call("GET", f"counter:{number}") == b"%d" % TIMES for number in range(COUNTERS))


def test_what_it_is_missing_is_found_and_repaired() -> None:
    layout = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
    with running_cluster(layout, datastore_persistence="aof_everysec") as cluster:
        failed = cluster.nodes[-1]
        with cluster.nodes[0].connect() as client:
            for _ in range(TIMES):
                for number in range(COUNTERS):
                    client.call("INCR", f"counter:{number}")
        wait_for(lambda: all(map(is_whole, cluster.nodes)), 30, "all counts at all nodes")
        signal_all(failed.processes(), signal.SIGKILL)
        failed.wait()
        data = Path(str(failed.conf["data_dir"]))
        (log,) = data.glob("datastore/appendonlydir/*.incr.aof")
        with log.open("r+b") as file:
            file.truncate(log.stat().st_size - LOST_BYTES)
        (data / "synced_since_boot").write_text("another boot of the machine\n")
        failed.start()
        wait_for(lambda: all(map(is_whole, cluster.nodes)), 60, "what the machine had lost")
        wait_for(lambda: not any(row["dirty"] for row in failed.status()["hints"]), 30, "no doubt left")
