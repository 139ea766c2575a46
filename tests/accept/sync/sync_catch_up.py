"""A node is away for ten seconds, and for a minute, while the others take as many writes as they can.

    load through the others   |------------------------------------------|
    the node                  | there |   stopped, cut off or restarted   | gets what it missed | NORMAL
    reads through it                                                      |-- never old ------------...

What it missed comes back at least as fast as it was made; with `--goes-on` the load goes on meanwhile, and the node
shares its processors with it. A read is old when it returns a value that had been replaced, with the answer of another
node, OLD_S before it was asked; while the node is cut off it answers with what it has. Its processes stay small:
without the datastore, which holds what clients have written.

    make accept TOPIC=sync_catch_up ARGS="--seconds 10 --only cut"
"""

from __future__ import annotations

import argparse
import contextlib
import random
import threading
import time
from collections.abc import Sequence

from tests.kit.cluster import is_normal, targets
from tests.kit.faults import Stage
from tests.kit.load.full_load import FullLoad
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.one_node import Findings, pss_mb
from tests.kit.scenarios.full_load import CASES, all_differing, empty, has_caught_up, running_stage

TOPIC = "sync"
TITLE = "what a node missed in ten and sixty seconds of full load"
SHORT = "--short --only stop-node"
ALONE = True
WAYS = ("stop-node", "cut", "restart")
OLD_S = 0.5
WATCHED = 200  # keys
NOTICED_S = 0.5  # until a node that was cut off sees the others again
PATIENCE = 10  # outages: after that it is not waited for any longer
MEMORY_MB = 250.0


class Reads:
    """One client that writes through one node and reads through another, which may be away."""

    def __init__(self, writer: Node, reader: Node) -> None:
        self.count = self.old = 0
        self.has_returned = threading.Event()
        self.most_mb = 0.0
        self._writer, self._reader = writer, reader
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._run), threading.Thread(target=self._weigh)]

    def __enter__(self) -> Reads:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        rng = random.Random(1)
        written: dict[str, list[tuple[float, int]]] = {}  # (when it was acknowledged, value), the last two
        reader: Resp | None = None
        number = 0
        with self._writer.connect(timeout_s=30) as writer:
            while not self._over.wait(0.001):
                number += 1
                key = f"watched:{rng.randrange(WATCHED)}"
                if writer.call("SET", key, number) == b"OK":
                    written[key] = [*written.get(key, [])[-20:], (time.monotonic(), number)]
                key = rng.choice(list(written))
                asked_s = time.monotonic()
                try:
                    reader = reader or Resp(self._reader.host, timeout_s=1)
                    found = reader.call("GET", key)
                except OSError:
                    reader = None
                    continue
                if not isinstance(found, Exception) and self.has_returned.is_set():
                    self.count += 1
                    least = max((value for at_s, value in written[key] if at_s < asked_s - OLD_S), default=0)
                    self.old += int(found or 0) < least

    def _weigh(self) -> None:
        while not self._over.wait(0.5):
            with contextlib.suppress(OSError, KeyError):  # it is being restarted
                self.most_mb = max(self.most_mb, pss_mb(self._reader))


def outage(stage: Stage, way: str, seconds: float, goes_on: bool, findings: Findings) -> None:
    cluster = stage.cluster
    rng = random.Random(f"{way} {seconds}")
    *others, victim = cluster.nodes
    empty(cluster)
    with Reads(others[0], victim) as reads, contextlib.ExitStack() as loading:
        load = loading.enter_context(FullLoad(targets(others)))
        time.sleep(1)
        strike = CASES[way].act(stage, victim, rng)
        time.sleep(seconds)
        if not goes_on:
            loading.close()
        strike.heal()
        for node in strike.restarted:
            node.wait_ready(60)
        mended_s = time.monotonic()
        time.sleep(NOTICED_S)
        reads.has_returned.set()
        with contextlib.suppress(AssertionError):
            wait_for(lambda: is_normal(victim) and has_caught_up(cluster), PATIENCE * seconds, "it", poll_s=0.1)
        took_s = time.monotonic() - mended_s
        loading.close()
    tally = load.tally
    print(f"{way}, {seconds:g} s: {tally.acknowledged} writes, {tally.rate:.0f}/s")
    for text, count in tally.errors.most_common(3):
        print(f"      {count} x {text}")
    findings.goal(took_s <= seconds, f"it has caught up after {took_s:.1f} s")
    findings.check(reads.count > 0 and reads.old == 0, f"{reads.old} of {reads.count} reads through it are old")
    findings.check(reads.most_mb <= MEMORY_MB, f"its processes have {reads.most_mb:.0f} MB at most")
    with contextlib.suppress(AssertionError):
        wait_for(lambda: not all_differing(cluster), 30, "equal replicas")
    left = all_differing(cluster)
    findings.check(not left, f"{len(left)} keys differ {time.monotonic() - tally.ended_s:.1f} s after the load")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="sync_catch_up", description=TITLE)
    parser.add_argument("--short", action="store_true", help="3 s")
    parser.add_argument("--goes-on", action="store_true", help="the load, while the node gets what it missed")
    parser.add_argument("--seconds", default="10,60", help="of each outage")
    parser.add_argument("--only", default=",".join(WAYS), metavar="WAY[,WAY]", help=", ".join(WAYS))
    options = parser.parse_args(list(argv))
    findings = Findings()
    with running_stage("1x3", disks_wanted=False) as stage:
        for seconds in [3.0] if options.short else map(float, options.seconds.split(",")):
            for way in options.only.split(","):
                if way != "cut" or stage.cuts.is_usable:
                    outage(stage, way, seconds, options.goes_on, findings)
    return findings.code
