"""Alternates the writes of one client between two nodes whose clocks differ."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field

from tests.kit.cluster import figures, running_cluster
from tests.kit.nodes import Node, Resp

WRITES_A_KEY = 20
SETTLE_READS = 2000


@dataclass
class Outcome:
    writes: int = 0
    wrong_here: int = 0  # a read through the node that acknowledged it gave another value
    wrong_there: int = 0  # the other node did not come to hold it
    late_reads: int = 0
    restamped: int = 0
    skipped: int = 0
    examples: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        if len(self.examples) < 5:
            self.examples.append(text)


def offsets(offset_ms: int, skew_max_ms: int) -> list[dict[str, int]]:
    """For racks r1, r2 and r3; the third one's clock is right."""
    return [
        {"debug_clock_offset_ms": shift_ms, "max_clock_skew_ms": skew_max_ms} for shift_ms in (offset_ms, -offset_ms, 0)
    ]


def prepare(offset_ms: int, skew_max_ms: int) -> object:
    def set_clocks(nodes: list[Node]) -> None:
        for node, conf in zip(nodes, offsets(offset_ms, skew_max_ms), strict=True):
            node.conf.update(conf)

    return set_clocks


def alternate(first: Node, second: Node, rounds: int) -> Outcome:
    outcome = Outcome()
    with Resp(first.host) as a, Resp(second.host) as b:
        for number, (here, there) in zip(range(rounds), itertools.cycle(((a, b), (b, a))), strict=False):
            key, value = f"clock:{number // WRITES_A_KEY}", f"{number}"
            if text(here.call("SET", key, value)) != "OK":
                outcome.note(f"SET {key} {value} was not acknowledged")
            outcome.writes += 1
            got = text(here.call("GET", key))
            if got != value:
                outcome.wrong_here += 1
                outcome.note(f"{key} is {got!r} where {value} was acknowledged")
            if number % WRITES_A_KEY == WRITES_A_KEY - 1:
                settle(there, key, value, outcome)
    return outcome


def settle(there: Resp, key: str, value: str, outcome: Outcome) -> None:
    """The other node's copy, once it has arrived."""
    got = ""
    for attempt in range(SETTLE_READS):
        got = text(there.call("GET", key))
        if got == value:
            outcome.late_reads += attempt > 0
            return
    outcome.wrong_there += 1
    outcome.note(f"{key} is {got!r} through the other node, {value} was acknowledged last")


def text(reply: object) -> str:
    return reply.decode() if isinstance(reply, bytes) else str(reply)


def run(rounds: int, offset_ms: int, skew_max_ms: int = 10_000) -> Outcome:
    """max_clock_skew_ms is above the difference of the two clocks: nobody promises anything beyond it."""
    with running_cluster(
        {"dc1": {"r1": "o", "r2": "o", "r3": "o"}},
        prepare=prepare(offset_ms, skew_max_ms),  # type: ignore[arg-type]
    ) as cluster:
        first, second, _third = cluster.nodes
        outcome = alternate(first, second, rounds)
        cluster.wait_quiet()
        for problem in cluster.replica_problems():
            outcome.wrong_there += 1
            outcome.note(problem)
        for node in cluster.nodes:
            outcome.restamped += figures(node)["restamped_writes"]
            outcome.skipped += figures(node)["skipped_writes"]
        return outcome
