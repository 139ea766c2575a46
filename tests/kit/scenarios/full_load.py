"""Injects one fault under the highest write load, then waits until the replicas are equal."""

from __future__ import annotations

import contextlib
import functools
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import psutil

from dynomite_mp.enums import Role
from dynomite_mp.supervisor.restart_policy import LIMITS
from tests.kit import faults
from tests.kit.cluster import LAYOUTS, Cluster, counters_of, is_in_sync, is_normal, many, rack_of, targets
from tests.kit.faults import FAULTS, Stage, Strike
from tests.kit.load.full_load import KEYS, PREFIX, FullLoad, Tally
from tests.kit.nodes import Node, wait_for
from tests.kit.replica_values import Difference, differing

EQUAL_S = 5.0
LOOK_ON_S = 60.0
CAUGHT_UP_MS = 1000
IDLE_S = 0.3  # without a write
STEADY_S = LIMITS[Role.IO].steady_ms / 1000
BEFORE_S = (0.5, 2.0)  # of load, at least and at most
AFTER_S = 1.0
CLOCK_OFFSET_MS_MOST = 450  # a node whose clock is a second off does not lead
WHOLE_MOST = 1000  # keys; to read more takes so long that others would have been repaired meanwhile
VALUE_OF = {b"count": (b"GET",), b"list": (b"LLEN",), b"zset": (b"ZSCORE", b"member")}


# ---- cases -----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Case:
    """A fault of the catalogue, with its victim and its duration."""

    fault: str
    second: str = ""
    """A fault that hits a node of another rack at the same time."""
    lasts_s: float = 2.7
    victim: str = "replica"
    """Of the nodes that clients do not ask, if there are any; else `leader` or `asked`."""
    ends_load: bool = False
    """No key is written again, which would make its replicas equal."""

    def act(self, stage: Stage, victim: Node, rng: random.Random) -> Strike:
        strikes = [FAULTS[self.fault](stage, victim, rng)]
        if self.second:
            other = rng.choice([node for node in stage.cluster.nodes if rack_of(node) != rack_of(victim)])
            strikes.append(FAULTS[self.second](stage, other, rng))

        def heal() -> None:
            for one in strikes:
                one.heal()

        text = " and ".join(one.text for one in strikes)
        return Strike(text, heal, restarted=tuple(node for one in strikes for node in one.restarted))


CASES: dict[str, Case] = {
    "none": Case("none"),
    "kill-replication": Case("kill-replication"),
    "kill-io": Case("kill-io"),
    "kill-io-lead": Case("kill-io", victim="leader"),
    "kill-io-asked": Case("kill-io", victim="asked"),
    "stop-io": Case("pause-io"),
    "stop-node": Case("pause-node"),
    "stop-lead": Case("pause-node", victim="leader"),
    "stop-datastore": Case("pause-datastore"),
    "cut": Case("partition"),
    "cut-link": Case("partition-link"),
    "cut-datacenter": Case("partition-datacenter"),
    "restart": Case("term-node", lasts_s=1.0),
    "kill-node": Case("kill-node", lasts_s=1.0),
    "lose-datastore": Case("kill-datastore"),
    "full": Case("full"),
    "full-lead": Case("full", victim="leader"),
    "read-only-lead": Case("read-only", victim="leader"),
    "fill-disks": Case("fill-disks"),
    "kill-io-last": Case("kill-io", lasts_s=0, victim="asked", ends_load=True),
    "kill-node-last": Case("kill-node", lasts_s=0, victim="asked", ends_load=True),
    "two-kills": Case("kill-io", "kill-replication"),
    "stop-and-kill": Case("pause-node", "kill-io"),
}


# ---- one load --------------------------------------------------------------------------------------------------------


@dataclass
class Outcome:
    """A load with one fault, and the replicas afterwards."""

    text: str
    tally: Tally
    equal_s: float | None = 0.0  # after the last answer; None: not while it was looked at
    late: dict[bytes, Difference] = field(default_factory=dict)  # what differed at the limit
    wrong: list[str] = field(default_factory=list)
    waiting: list[str] = field(default_factory=list)  # replicas that are behind

    @property
    def is_good(self) -> bool:
        return not (self.late or self.wrong)

    def line(self) -> str:
        kinds = sorted({key.split(b":")[1].decode() for key in self.late})
        differ = f"{len(self.late)} keys differ ({', '.join(kinds)}), " if self.late else ""
        errors = f", {self.tally.errors.total()} errors" if self.tally.errors else ""
        equal = f"equal after {self.equal_s:.1f} s" if self.equal_s is not None else "never equal"
        wrong = f", {len(self.wrong)} counted wrong" if self.wrong else ""
        return f"{self.text}: {self.tally.acknowledged} writes, {self.tally.rate:.0f}/s{errors}; {differ}{equal}{wrong}"


@functools.lru_cache(8 * KEYS)
def first_owner(cluster: Cluster, key: bytes) -> Node:
    """The models are slow, and each load has the same keys."""
    return cluster.owners(key)[0]


def all_differing(cluster: Cluster, among: Sequence[bytes] | None = None) -> dict[bytes, Difference]:
    """The nodes at the same place of every rack hold the same keys."""
    found: dict[bytes, Difference] = {}
    for nodes in zip(*cluster.racks.values(), strict=True):
        keys = None if among is None else [key for key in among if nodes[0] is first_owner(cluster, key)]
        found |= differing(nodes, PREFIX, keys, WHOLE_MOST)
    return found


def counted_wrong(cluster: Cluster, tally: Tally) -> list[str]:
    """Keys that hold less than was acknowledged, or more than was sent."""
    problems = []
    bounds = tally.bounds()
    is_split = len(cluster.nodes) > len(cluster.racks)
    for nodes in zip(*cluster.racks.values(), strict=True):
        keys = sorted(key for key in bounds if not is_split or nodes[0] is first_owner(cluster, key))
        with nodes[0].store() as store:
            asked = [VALUE_OF[key.split(b":")[1]] for key in keys]
            values = many(store, [(name, key, *rest) for key, (name, *rest) in zip(keys, asked, strict=True)])
        for key, value in zip(keys, values, strict=True):
            least, most = bounds[key]
            if not least <= int(float(value or 0)) <= most:
                problems.append(f"{key.decode()} is {value!r}, {least} were acknowledged and {most} sent")
    return problems


def run(stage: Stage, name: str, victim: Node, asked: Sequence[Node], rng: random.Random, **load: object) -> Outcome:
    """From empty datastores; the fault comes at a random moment."""
    cluster, fault = stage.cluster, CASES[name]
    wait_steady(cluster)
    empty(cluster)
    with FullLoad(targets(asked), seed=rng.randrange(1 << 30), **load) as running:  # type: ignore[arg-type]
        time.sleep(rng.uniform(*BEFORE_S))
        strike = fault.act(stage, victim, rng)
        if not fault.ends_load:
            end(fault, strike)
            time.sleep(AFTER_S)
    if fault.ends_load:
        end(fault, strike)
    outcome = Outcome(f"{name} at {victim.host} ({strike.text})", running.tally)
    watch(cluster, outcome)
    return outcome


def end(fault: Case, strike: Strike) -> None:
    time.sleep(fault.lasts_s)
    strike.heal()
    for node in strike.restarted:
        node.wait_ready(60)


def watch(cluster: Cluster, outcome: Outcome) -> None:
    """Until the replicas are equal, or nothing more is to be expected. To read all keys costs CPU that the nodes need,
    so that comes when they are done, or when their time is up."""
    ended_s = outcome.tally.ended_s
    wait_idle(cluster, ended_s + EQUAL_S)
    left: dict[bytes, Difference] | None = None
    while True:
        began_s = time.monotonic() - ended_s
        among = None if left is None or len(left) > KEYS else list(left)
        left = all_differing(cluster, among)
        if among and not left:
            left = all_differing(cluster)  # what was equal may have changed since
        looked_s = time.monotonic() - ended_s
        if not left or began_s > EQUAL_S + LOOK_ON_S:
            break
        if looked_s > EQUAL_S:
            outcome.late = outcome.late or left
        time.sleep(0.2)
    outcome.equal_s = None if left else began_s
    outcome.waiting = lagging(cluster) if left else []
    outcome.wrong = [] if left else counted_wrong(cluster, outcome.tally)


def wait_idle(cluster: Cluster, until_s: float) -> None:
    """Wait until no node writes and no replica is behind. A comparison that began earlier would outlast the limit."""
    written: list[int] = []
    while time.monotonic() < until_s - IDLE_S:
        before, written = written, [counters_of(node)["write_requests"] for node in cluster.nodes]
        is_whole = all(is_normal(node) and is_in_sync(node) for node in cluster.nodes)
        is_sent = not any(row["waiting"] for node in cluster.nodes for row in _remote_rows(node))
        if before == written and is_whole and is_sent and not lagging(cluster):
            return
        time.sleep(IDLE_S)


def _remote_rows(node: Node) -> list[dict[str, Any]]:
    return [row for row in node.status()["datacenters"] if not row["is_local"]]


def lagging(cluster: Cluster) -> list[str]:
    rows = [(node.host, row) for node in cluster.nodes for row in node.status()["replicas"] if row["lag_entries"]]
    return [f"{host} sees {row['address']} ({row['role']}) {row['lag_entries']} entries behind" for host, row in rows]


def has_caught_up(cluster: Cluster) -> bool:
    """Tell whether every replica follows a leader closely. Under load, a replica is always some entries behind."""
    rows = [row for node in cluster.nodes for row in node.status()["replicas"]]
    return all(map(is_in_sync, cluster.nodes)) and all(row["lag_ms"] < CAUGHT_UP_MS for row in rows)


def wait_steady(cluster: Cluster) -> None:
    """A process that is killed soon after its start has to wait for the next one, as if it crashed in a loop: no such
    fault is meant here."""
    pids = [row["pid"] for node in cluster.nodes for row in node.status()["processes"] if row["pid"]]
    steady_s = max(psutil.Process(pid).create_time() for pid in pids) + STEADY_S
    wait_for(lambda: time.time() > steady_s, STEADY_S + 1, "processes that have run for a while")


def empty(cluster: Cluster) -> None:
    """The keys of the load before this one go as a client would delete them."""
    keys: set[bytes] = set()
    for node in cluster.nodes:
        with node.store() as store:
            keys.update(many(store, [(b"KEYS", PREFIX + b"*")])[0])
    with cluster.nodes[0].connect(timeout_s=60) as client:
        many(client, [(b"DEL", key) for key in sorted(keys)])
    wait_for(lambda: not any(map(count, cluster.nodes)), 30, "empty datastores")


def count(node: Node) -> int:
    with node.store() as store:
        return len(store.call("KEYS", PREFIX + b"*"))


# ---- all of them -----------------------------------------------------------------------------------------------------


def running_stage(layout: str, disks_wanted: bool, **conf: Any) -> contextlib.AbstractContextManager[Stage]:
    conf = {"anti_entropy_interval_ms": 0, "restart_offset_ms": CLOCK_OFFSET_MS_MOST, **conf}
    return faults.running_stage(LAYOUTS[layout], hint_disks=disks_wanted, **conf)


def victim_of(stage: Stage, name: str, asked: Sequence[Node], rng: random.Random) -> Node:
    nodes = stage.cluster.nodes
    wanted = CASES[name].victim
    if wanted == "leader":
        return stage.cluster.leader_of(b"%d" % rng.randrange(KEYS), datacenter="dc1")
    if wanted == "asked":
        return rng.choice(list(asked))
    return rng.choice([node for node in nodes if node not in asked] or nodes)
