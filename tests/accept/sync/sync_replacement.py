"""An empty node replaces a dead one under writes. No read is wrong meanwhile, and the node gets every key.

The replacement has the rack and token of the dead node, and an address of its own. In the second run it is killed
during its full sync and started again.
"""

from __future__ import annotations

import argparse
import signal
import time
from collections.abc import Sequence

from tests.accept.sync.sync_parts import Watch, fill, racks_and_spares, wait_alike
from tests.kit.cluster import is_normal
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, Nodes, seed_line, wait_for

TOPIC = "sync"
TITLE = "an empty replacement node with a million keys under writes; killed during its full sync"
SHORT = "--keys 20000"
LOG_BYTES = 1 << 20  # a new node replays the log if that still has its first entry
PADDING_MIB = 20  # fills two files of the log, however few the keys are


def replacement(nodes: Sequence[Node], spares: Nodes) -> Node:
    """For the last one, which ends here."""
    *others, dead = nodes
    signal_all(dead.processes(), signal.SIGKILL)
    dead.wait()
    place = {name: dead.conf[name] for name in ("datacenter", "rack", "tokens", "hint_log_bytes_max")}
    return spares.make(**place, enable_gossip=True, dyn_seeds=[seed_line(other) for other in others])


def replace(nodes: Sequence[Node], third: Node, keys: int, *, is_killed: bool) -> bool:
    first, second = nodes
    with Watch(first, (first, second, third), keys) as watch:
        begun = time.monotonic()
        third.start(wait=False)
        third.logged("a full sync begins", 60)
        if is_killed:
            signal_all(third.processes(), signal.SIGKILL)
            third.wait()
            third.start(wait=False)
        third.logged("the sync is complete", 600)
        wait_for(lambda: is_normal(third), 120, "the node to be NORMAL")
        took_s = time.monotonic() - begun
    left = wait_alike(first, third)
    print(
        f"{'killed in the middle: ' if is_killed else ''}{keys} keys, NORMAL after {took_s:.1f} s; meanwhile"
        f" {watch.writes} writes, {watch.reads} reads: {len(watch.wrong)} wrong or empty, {watch.errors}"
        f" errors; {left} keys differ from another rack's"
    )
    for line in watch.wrong[:5]:
        print("  ", line)
    return not watch.wrong and left == 0


def main(argv: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(prog=__name__, description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    keys: int = parser.parse_args(argv).keys
    good = []
    with racks_and_spares(enable_gossip=True, hint_log_bytes_max=LOG_BYTES) as (nodes, spares):
        fill(nodes[0], keys)
        with nodes[0].connect(60) as client:
            for _ in range(PADDING_MIB):
                assert client.call("SET", "padding", bytes(1 << 20)) == b"OK" and client.call("DEL", "padding") == 1
        wait_alike(nodes[0], nodes[2], 120)
        for is_killed in (False, True):
            nodes[2] = replacement(nodes, spares)
            good.append(replace(nodes[:2], nodes[2], keys, is_killed=is_killed))
    return 0 if all(good) else 1


if __name__ == "__main__":
    raise SystemExit(main())
