"""The four phases of differential.py, for three racks of memcached beside one bare memcached."""

import contextlib
import functools
import random
import threading
from collections.abc import Iterator

from tests.kit.cluster import LAYOUTS, Cluster, counters_of
from tests.kit.faults import FAULTS, Stage, running_stage
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.load.memcache_mix import CAS, KEYS, MemcacheMix
from tests.kit.nodes import Node, wait_for
from tests.kit.scenarios.differential import PATIENT
from tests.kit.scenarios.memcached_commands import Side, difference, store_of


class Run:
    """One cluster beside one memcached. `problems` has what differed, and `commands` how many were sent."""

    def __init__(self, stage: Stage, bare: BareMemcached, seed: int) -> None:
        self._stage, self._cluster, self._bare = stage, stage.cluster, bare
        self._running = list(stage.cluster.nodes)
        self._mix, self._rng = MemcacheMix(seed, is_one_store=False), random.Random(seed)
        self.problems: list[str] = []
        self.commands = 0

    def at(self, node: Node, count: int) -> None:
        with self._sides(node) as sides:
            until = self.commands + count
            while self.commands < until and not self.problems:
                self._compare(sides, [self._mix.next() for _ in range(self._rng.choice((1, 10, 40, 200)))])

    def while_away(self, count: int) -> None:
        _, follower, away = self.nodes()
        strike = FAULTS["term-node"](self._stage, away, self._rng)
        self._running.remove(away)
        self.at(follower, count)
        strike.heal()
        away.wait_ready()
        self._running.append(away)
        self._cluster.wait_leading()

    def with_failover(self, count: int) -> None:
        """Kill the leader while a follower's client is sending pipelines. A CAS id does not outlive its leader."""
        leader, follower, _ = self.nodes()
        strikes = []
        kill = functools.partial(FAULTS["kill-node"], self._stage, leader, random.Random(0))
        killer = threading.Timer(self._rng.uniform(0.05, 0.2), lambda: strikes.append(kill()))
        with self._sides(follower) as sides:
            killer.start()
            until = self.commands + count
            while (killer.is_alive() or self.commands < until) and not self.problems:
                commands = (self._mix.next() for _ in range(200))
                self._compare(sides, [one for one in commands if CAS not in one[1]])
        killer.join()
        strikes[0].heal()
        leader.wait_ready()
        self._cluster.wait_leading()

    def check_replicas(self) -> None:
        self._cluster.wait_equal()
        with self._bare.connect() as theirs, store_of(self._cluster.nodes[0]) as ours:
            if not self.problems and ours.get(KEYS) != theirs.get(KEYS):
                self.problems.append("the replicas have other items than the bare memcached")

    def nodes(self) -> list[Node]:
        leader = self._cluster.leader_of(b"k")
        return [leader, *self._stage.others(leader)]

    @contextlib.contextmanager
    def _sides(self, node: Node) -> Iterator[list[Side]]:
        """Yield a client of the node, which has every earlier write, and one of the bare memcached."""
        wait_for(lambda: Cluster(self._running).replica_problems() == [], 30, "equal replicas", poll_s=0.1)
        with Text(node.host) as ours, self._bare.connect() as theirs:
            yield [Side(ours, 0), Side(theirs, 0)]
            ours.call(b"delete none")  # its reply comes after the leader has the node's outbox

    def _compare(self, sides: list[Side], commands: list[tuple[bytes, bytes]]) -> None:
        self.commands += len(commands)
        self.problems += difference(commands, *(side.ask(commands) for side in sides))


def run(count: int, seed: int) -> tuple[int, list[str]]:
    """Run the four phases with about `count` commands. Return how many were sent, and what differed."""
    with BareMemcached() as bare, running_stage(LAYOUTS["1x3"], data_store="memcache", **PATIENT) as stage:
        stage.cluster.wait_leading()
        own = Run(stage, bare, seed)
        for node in own.nodes()[:2]:
            own.at(node, count * 3 // 8)
        if reloaded := sum(counters_of(node)["log_reloaded_keys"] for node in stage.cluster.nodes):
            own.problems.append(f"the followers have reloaded {reloaded} keys, although nothing has failed")
        for phase in (own.while_away, own.with_failover):
            own.check_replicas()
            if not own.problems:
                phase(count // 8)
        own.check_replicas()
        own.problems += [node.tail(40) for node in stage.cluster.nodes if "Traceback" in node.log()]
    return own.commands, own.problems
