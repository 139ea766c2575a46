"""One datacenter loses a node under full load: the clients of the other one do not notice.

Each client there pushes to a list of its own. Its length grows by one with every push, and in the end every datacenter
has all elements.

    make accept TOPIC=active_restart ARGS="--times 5"
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Sequence

from tests.kit.cluster import Cluster, running_cluster, targets
from tests.kit.load.full_load import FullLoad
from tests.kit.nodes import Node
from tests.kit.one_node import Findings
from tests.kit.scenarios.full_load import wait_idle

TOPIC = "active"
TITLE = "what a datacenter has acknowledged stays there while another one loses a node"
ALONE = True
LAYOUT = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o", "r2": "o"}}
CLIENTS = 4  # at each node of the second datacenter
PAUSE_S, BEFORE_S, AFTER_S, IDLE_WITHIN_S = 0.01, 2.0, 5.0, 30.0
WAIT_MOST_S = 180.0  # an element that is still on its way is late, and not lost


class Pusher(threading.Thread):
    """One client and its list."""

    def __init__(self, node: Node, number: int) -> None:
        super().__init__()
        self.key = f"own:{node.host}:{number}"
        self.lengths: list[object] = []  # what each push has answered
        self._node = node
        self._over = threading.Event()

    def run(self) -> None:
        with self._node.connect(timeout_s=20) as client:
            while not self._over.wait(PAUSE_S):
                self.lengths.append(client.call("LPUSH", self.key, len(self.lengths)))

    def end(self) -> None:
        self._over.set()
        self.join()

    def wrong(self) -> list[str]:
        """Answers that are not one more than the last."""
        before = [0, *self.lengths]
        return [
            f"{self.key}: {length!r} after {last!r}"
            for last, length in zip(before, self.lengths, strict=False)
            if not (isinstance(length, int) and isinstance(last, int) and length == last + 1)
        ]


def one_trial(cluster: Cluster, victim: Node) -> tuple[int, list[str], int, float]:
    """Pushes, wrong answers to them, elements that nodes of either datacenter lack in the end, and the merge's time."""
    far = cluster.racks["dc2", "r1"] + cluster.racks["dc2", "r2"]
    pushers = [Pusher(node, number) for node in far for number in range(CLIENTS)]
    with FullLoad(targets(cluster.nodes), seed=1):
        for pusher in pushers:
            pusher.start()
        time.sleep(BEFORE_S)
        victim.stop()
        time.sleep(AFTER_S)
    for pusher in pushers:
        pusher.end()
    victim.start()
    began_s = time.monotonic()
    wait_idle(cluster, began_s + WAIT_MOST_S)
    lacking, took_s = 0, time.monotonic() - began_s
    for node in cluster.nodes:
        with node.store() as store:
            lacking += sum(len(pusher.lengths) - store.call("LLEN", pusher.key) for pusher in pushers)
    return sum(len(p.lengths) for p in pushers), [text for p in pushers for text in p.wrong()], lacking, took_s


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make accept TOPIC=active_restart ARGS=", description=TITLE)
    parser.add_argument("--times", type=int, default=3)
    parser.add_argument("--short", action="store_true", help="once")
    options = parser.parse_args(list(argv))
    findings = Findings()
    for number in range(1 if options.short else options.times):
        with running_cluster(LAYOUT, datastore_persistence="none") as cluster:
            pushes, wrong, lacking, took_s = one_trial(cluster, cluster.racks["dc1", "r1" if number % 2 else "r2"][0])
        for text in wrong[:5]:
            print(f"     {text}")
        findings.check(not wrong, f"{len(wrong)} of {pushes} pushes gave another length than the next")
        findings.check(not lacking, f"{lacking} elements are missing in the end")
        findings.goal(took_s <= IDLE_WITHIN_S, f"the load is merged after {took_s:.0f} s (at most {IDLE_WITHIN_S:.0f})")
    return findings.code
