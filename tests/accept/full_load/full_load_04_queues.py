"""Queues through all nodes while one node after another is killed: each job comes out once.

A client whose node is gone goes on at another one. Of what it had asked it does not know the outcome, and neither does
a client that is told so: a job whose pop ended like that may be gone. No job is given to two clients.

    make accept TOPIC=full_load_04_queues ARGS="--only list/50 --seconds 60"
"""

from __future__ import annotations

import argparse
import random
import signal
import threading
import time
from collections.abc import Sequence

from tests.kit.cluster import Cluster, running_cluster, targets
from tests.kit.faults import signal_all
from tests.kit.load.queue_lines import LINES
from tests.kit.load.queue_parts import Outcome, replica_problems, run_line
from tests.kit.one_node import Findings

TOPIC = "full_load"
TITLE = "4: each job once while nodes are killed"
RACKS = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
WANTED = ("list", "lists", "set", "sets", "zset", "zsets")
EVERY_S, AWAY_S, SETTLE_S, LOOK_S = 20.0, 2.0, 30.0, 0.5
MOST_JOBS = 50_000_000


class Killer:
    """Kills a node, all its processes at once, and starts it again."""

    def __init__(self, cluster: Cluster, every_s: float) -> None:
        self._cluster, self._every_s = cluster, every_s
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.killed: list[str] = []

    def __enter__(self) -> Killer:
        self._thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        rng = random.Random(1)
        while not self._over.wait(self._every_s / 2 if not self.killed else self._every_s):
            victim = rng.choice(self._cluster.nodes)
            signal_all(victim.processes(), signal.SIGKILL)
            victim.wait()
            self.killed.append(victim.host)
            self._over.wait(AWAY_S)
            victim.start(wait=False)
            victim.wait_ready(60)


def unknown_pops(outcome: Outcome, pop: str) -> int:
    return sum(count for text, count in outcome.errors.items() if text.startswith(pop.split()[0] + ":"))


def main(argv: Sequence[str]) -> int:
    every = {f"{line.name}/{depth}": (line, depth) for line in LINES if line.name in WANTED for depth in line.depths}
    parser = argparse.ArgumentParser(prog="full_load_04_queues", description=TITLE)
    parser.add_argument("--short", action="store_true", help="one kill a line")
    parser.add_argument("--seconds", type=float, default=60.0, help="of pushing, for each line")
    parser.add_argument("--every", type=float, default=EVERY_S, help="seconds between two kills")
    parser.add_argument("--only", default=",".join(every), metavar="LINE[,LINE]", help=", ".join(every))
    options = parser.parse_args(list(argv))
    if options.short:
        options.seconds = options.every = 8.0
    findings = Findings()
    for name in options.only.split(","):
        line, depth = every[name]
        with running_cluster(RACKS) as cluster:
            with Killer(cluster, options.every) as killer:
                outcome = run_line(
                    line, depth, targets(cluster.nodes), MOST_JOBS, options.seconds, name, fails_over=True
                )
            unknown = unknown_pops(outcome, line.pop)
            findings.check(
                outcome.twice == 0 and outcome.never <= unknown,
                f"{name}, {len(killer.killed)} kills: {outcome.jobs} jobs, {outcome.jobs / outcome.seconds:.0f}/s; "
                f"{outcome.twice} twice, {outcome.never} never; the outcome of {unknown} pops is unknown",
            )
            for text, count in outcome.errors.most_common(4):
                print(f"      {count} x {text}")
            end_s = time.monotonic() + SETTLE_S
            while (problems := replica_problems(cluster, line, name)) and time.monotonic() < end_s:
                time.sleep(LOOK_S)
            findings.check(not problems, f"{len(problems)} keys differ between replicas, or are not empty")
            for problem in problems[:3]:
                print(f"      {problem}")
    return findings.code
