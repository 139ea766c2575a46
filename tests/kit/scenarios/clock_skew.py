"""Alternates the writes of one client between two nodes whose clocks differ."""

from __future__ import annotations

import itertools
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from tests.kit.cluster import LAYOUTS, Cluster, make_nodes
from tests.kit.nodes import AddressBlock, Node, Nodes, Resp

WRITES_A_KEY = 20
SETTLE_READS = 2000


@dataclass
class Outcome:
    writes: int = 0
    wrong_here: int = 0  # a read through the node that acknowledged it gave another value
    wrong_there: int = 0  # the other node did not come to hold it
    late_reads: int = 0
    examples: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        if len(self.examples) < 5:
            self.examples.append(text)


def alternate(first: Node, second: Node, rounds: int) -> Outcome:
    outcome = Outcome()
    with first.connect(30) as a, second.connect(30) as b:  # longer than the timeout of WAIT
        for number, (here, there) in zip(range(rounds), itertools.cycle(((a, b), (b, a))), strict=False):
            key, value = f"clock:{number // WRITES_A_KEY}", f"{number}"
            if text(here.call("SET", key, value)) != "OK":
                outcome.note(f"SET {key} {value} was not acknowledged")
            outcome.writes += 1
            got = text(here.call("GET", key))
            if got != value:
                outcome.wrong_here += 1
                outcome.note(f"{key} is {got!r} where {value} was acknowledged")
            here.call("WAIT", 1, 20_000)  # until the leader has it, an overwrite through another node is concurrent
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


def run(rounds: int, offset_ms: int) -> Outcome:
    """The first node's clock is ahead by `offset_ms`, the second one's is behind, and the third one's is right."""
    with tempfile.TemporaryDirectory(prefix="dmp-clocks-") as directory, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(directory))
        try:
            cluster = Cluster(make_nodes(nodes, LAYOUTS["1x3"], datastore_persistence="none", peer_silence_ms=5000))
            for node, shift_ms in zip(cluster.nodes, (offset_ms, -offset_ms, 0), strict=True):
                node.conf["debug_clock_offset_ms"] = shift_ms
                node.start(wait=False)
            for node in cluster.nodes:
                node.wait_ready()  # a node with a wrong clock serves, but does not become NORMAL
            cluster.wait_connected()
            cluster.leader_of(b"clock")
            outcome = alternate(cluster.nodes[0], cluster.nodes[1], rounds)
            cluster.wait_quiet()
            for problem in cluster.replica_problems():
                outcome.wrong_there += 1
                outcome.note(problem)
            return outcome
        finally:
            nodes.destroy()
