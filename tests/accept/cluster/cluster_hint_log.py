"""The hint log of `replication: fanout` at its limits: full, torn, damaged, on a full disk.

    a (coordinator) --> b, stopped: a's lane for b fills

1. past hint_log_bytes_max clients notice nothing and the lane is DIRTY in `status`;
2. all processes of a are killed, the end of the log is torn off and a byte is flipped: both are seen at the next start,
   and b gets nothing that was not written;
3. the log's directory is on a disk that is full: clients notice nothing, the writes wait in memory, and b gets them.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.hint_log import LAYOUT, VALUE, hint_row, past_the_bound, stop, stopped_replica, write

TOPIC = "cluster"
TITLE = "the hint log past its bound, torn, damaged, and on a full disk"


def log_files(node: Node) -> list[Path]:
    return sorted(Path(str(node.conf["data_dir"])).glob("hints/node.*/*.log"))


def torn_and_damaged(findings: Findings, count: int) -> None:
    with stopped_replica() as (near, away):
        errors = write(near, count)
        wait_for(lambda: hint_row(near).get("records", 0) >= count, 15, "the writes to be kept")
        signal_all(near.processes(), signal.SIGKILL)
        near.wait()
        [path] = log_files(near)
        kept = bytearray(path.read_bytes())
        flipped = len(kept) * 3 // 4
        kept[flipped] ^= 0x10
        path.write_bytes(kept[:-7])
        near.start()
        row = wait_for(lambda: hint_row(near).get("dirty") and hint_row(near), 15, "the damage to be seen")
        signal_all(away.processes(), signal.SIGCONT)
        wait_for(lambda: not hint_row(near).get("records"), 60, "the rest to be brought")
        with away.store() as store:
            values = {store.call("GET", f"key:{number}") for number in range(count)}
        findings.check(
            not errors and "damaged" in row["dirty"] and values <= {VALUE.encode(), None},
            f"torn end and flipped byte: seen after kill -9 (DIRTY: {row['dirty']}), {len(values - {None})} kinds of "
            f"values at the replica, all as written: {values <= {VALUE.encode(), None}}",
        )


def full_disk(findings: Findings, count: int) -> None:
    with running_cluster(LAYOUT, replication="fanout") as cluster:
        near, away = cluster.nodes
        hints = Path(str(near.conf["data_dir"])) / "hints"
        near.stop()
        command = ["mount", "-t", "tmpfs", "-o", "size=64k", "none", str(hints)]
        if subprocess.run(command, capture_output=True, check=False).returncode:
            near.start()
            print("full disk: a small disk cannot be mounted here, left out")
            return
        try:
            near.start()
            cluster.wait_connected()
            stop(cluster)
            errors = write(near, count)
            row = wait_for(
                lambda: hint_row(near).get("records", 0) >= count and hint_row(near), 15, "the writes to be kept"
            )
            near.logged("are kept in memory")
            signal_all(away.processes(), signal.SIGCONT)
            wait_for(lambda: not hint_row(near).get("records"), 60, "the writes to be brought")
            with away.store() as store:
                brought = sum(store.call("EXISTS", f"key:{number}") for number in range(count))
            findings.check(
                not errors and not row["dirty"] and not row["lost"] and brought == count,
                f"full disk: {len(errors)} client errors, {row['records']} records of {row['size_bytes']} bytes kept "
                f"in memory, {row['lost']} not; {brought} of {count} at the replica afterwards",
            )
        finally:
            subprocess.run(["umount", "--lazy", str(hints)], capture_output=True, check=False)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=TITLE)
    parser.add_argument("--short", action="store_true", help="fewer writes")
    count = 1000 if parser.parse_args(argv).short else 5000
    findings = Findings()
    past_the_bound(findings, count)
    torn_and_damaged(findings, count)
    full_disk(findings, count)
    return findings.code
