"""Runs the workloads under random faults on real processes, checks the history, and compares the replicas.

There is one fault at a time. The next one starts when every node is NORMAL again.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from tests.kit.cluster import Cluster, is_memcached, is_normal, rack_of, set_level, targets
from tests.kit.driver import Client, Driver
from tests.kit.faults import FAULTS, PARTITIONS, Stage
from tests.kit.history import check
from tests.kit.load.memcache_history import EXPIRY_TOLERANCE_S, MemcacheClient
from tests.kit.nodes import Node, wait_for
from tests.kit.operations import UNKNOWN_TEXT, Conditions, Operation, Outcome, Period, Violation, shown
from tests.kit.workloads import KINDS, LONGEST_TTL_S, Workloads

SETTINGS = {"hash_tag": '"{}"'}
"""What the workloads need of every node."""
TOLERANCE_S = 0.25  # for expiry and timestamps, while no clock is wrong
UNREPLICATED_S = 1.0  # for this long before a crash, an overwrite at DC_ONE may exist in one rack only
MERGE_S = 5.0  # after a partition, until both sides have the writes of both
RACK_ISOLATED = frozenset({"partition", "partition-rack", "pause-node", "pause-process", "pause-io"})


@dataclass(frozen=True)
class Plan:
    seconds: float
    level: str = "DC_QUORUM"
    faults: Sequence[str] = ("none",)
    workloads: Sequence[str] = tuple(KINDS)
    seed: int = 1
    clients_per_node: int = 2
    rest_s: float = 0.005
    longest_fault_s: float = 5.0
    calm_s: float = 2.0
    patience_s: float = 30.0
    """How long nodes may take to be NORMAL after a fault, and replicas to be equal at the end."""
    unknown_texts: Sequence[str] = (UNKNOWN_TEXT,)


@dataclass(frozen=True)
class Injected:
    """A fault, from its start until the nodes had recovered and the calm after it had passed."""

    name: str
    victim: Node
    start_s: float
    healed_s: float
    end_s: float


@dataclass
class Report:
    history: Sequence[Operation]
    faults: list[Injected] = field(default_factory=list)
    violations: list[Violation] = field(default_factory=list)
    stuck: list[str] = field(default_factory=list)
    """What did not recover in time."""
    differences: list[str] = field(default_factory=list)
    equal_after_s: float = 0.0
    check_s: float = 0.0

    def errors(self) -> Counter[str]:
        failed = (op for op in self.history if op.outcome is not Outcome.REPLY)
        return Counter(f"{op.outcome.value} {shown(op.reply)}" for op in failed)

    def effects(self) -> Iterator[tuple[Injected, int, float]]:
        """For each fault, the errors and the longest pause of the clients at other nodes than the victim.

        A pause lasts from the start of a client's request to its next reply that is not an error.
        """
        waits: list[tuple[Operation, float]] = []
        replied_s: dict[int, float] = {}
        for op in sorted(self.history, key=lambda op: -op.start_s):
            if op.outcome is Outcome.REPLY or op.client not in replied_s:
                replied_s[op.client] = op.end_s
            waits.append((op, replied_s[op.client] - op.start_s))
        for fault in self.faults:
            period = Period(fault.start_s, fault.end_s)
            during = [(op, wait_s) for op, wait_s in waits if op.node != fault.victim.host and period.concerns(op)]
            errors = sum(op.outcome is not Outcome.REPLY for op, _ in during)
            yield fault, errors, max((wait_s for _, wait_s in during), default=0.0)

    def effects_by_name(self) -> Mapping[str, list[tuple[int, float]]]:
        found = defaultdict(list)
        for fault, errors, pause_s in self.effects():
            found[fault.name].append((errors, pause_s))
        return found


def run(stage: Stage, plan: Plan, say: Callable[[str], None] = print) -> Report:
    """The nodes need SETTINGS. With memcached, the plan may have only the workloads of memcache_history."""
    workloads = Workloads(plan.seed, plan.workloads, prefix=f"{plan.level}:{plan.seed}:")
    report = Report(workloads.history)
    is_cache = is_memcached(stage.cluster.nodes[0])
    if is_cache:  # a node that restarts takes its level from its file
        set_level(stage.cluster.nodes, plan.level)
        for node in stage.cluster.nodes:
            node.conf |= {"read_consistency": plan.level, "write_consistency": plan.level}
    driver = Driver(
        workloads, targets(stage.cluster.nodes), plan.level, client=MemcacheClient if is_cache else Client,
        clients_per_node=plan.clients_per_node, rest_s=plan.rest_s, unknown_texts=plan.unknown_texts,
    )  # fmt: skip
    with driver:
        _inject(stage, plan, driver, report, say)
    stopped_s = driver.now_s()
    report.differences = _differences(stage.cluster, plan.patience_s)
    report.equal_after_s = driver.now_s() - stopped_s
    has_jumped = any(fault.name == "clock-jump" for fault in report.faults)
    tolerance_s = TOLERANCE_S + 2 * has_jumped * stage.clock_jump_ms / 1000 + is_cache * EXPIRY_TOLERANCE_S
    if {"expiring", "locks"} & set(plan.workloads):  # a key that survives all deadlines has lost its expiry
        time.sleep(max(0.0, stopped_s + LONGEST_TTL_S + tolerance_s - driver.now_s()))
    settled_s = driver.now_s()
    try:
        driver.read_all(plan.patience_s)
    except AssertionError as error:
        report.stuck.append(str(error))
    began_s = time.process_time()
    report.violations = check(report.history, conditions(stage.cluster, report.faults, tolerance_s, settled_s))
    report.check_s = time.process_time() - began_s
    return report


def _inject(stage: Stage, plan: Plan, driver: Driver, report: Report, say: Callable[[str], None]) -> None:
    """Every kind of fault comes once before any comes again."""
    rng = random.Random(plan.seed)
    time.sleep(plan.calm_s)
    for name in itertools.chain.from_iterable(rng.sample(plan.faults, len(plan.faults)) for _ in itertools.count()):
        victim, start_s = rng.choice(stage.cluster.nodes), driver.now_s()
        strike = FAULTS[name](stage, victim, rng)
        say(f"{start_s:6.1f} s  {name} at {victim.host} ({'/'.join(rack_of(victim))}): {strike.text}")
        try:
            time.sleep(rng.uniform(0.1, 1.0) * plan.longest_fault_s)
        finally:
            strike.heal()
        healed_s = driver.now_s()
        time.sleep(plan.calm_s)
        try:
            for node in stage.cluster.nodes:
                node.wait_ready(plan.patience_s)
                wait_for(lambda node=node: is_normal(node), plan.patience_s, f"{node} to be NORMAL", poll_s=0.1)
        except AssertionError as error:
            report.stuck.append(f"after {name} at {victim.host}: {error}")
        report.faults.append(Injected(name, victim, start_s, healed_s, driver.now_s()))
        if report.stuck or driver.now_s() >= plan.seconds:
            return


def _differences(cluster: Cluster, patience_s: float) -> list[str]:
    deadline_s = time.monotonic() + patience_s
    while True:
        try:
            found = cluster.replica_problems()
        except OSError as error:
            found = [f"a datastore cannot be read: {error}"]
        if not found or time.monotonic() > deadline_s:
            return found
        time.sleep(0.5)


def conditions(cluster: Cluster, faults: Sequence[Injected], tolerance_s: float, settled_s: float) -> Conditions:
    """What the faults excuse at DC_ONE. A paused node is cut off from the majority, like a partitioned one."""
    partitions, crashes = [], []
    for fault in faults:
        end_s = max(fault.end_s, fault.healed_s + MERGE_S)
        if fault.name in RACK_ISOLATED and len(cluster.racks) > 2:
            rack = frozenset(node.host for node in cluster.racks[rack_of(fault.victim)])
            partitions.append(Period(fault.start_s, end_s, rack))
        elif fault.name in PARTITIONS or (fault.name != "none" and len(cluster.racks) <= 2):
            partitions.append(Period(fault.start_s, end_s))
        if fault.name in ("kill-node", "fill-disks"):
            crashes.append(Period(fault.start_s - UNREPLICATED_S, fault.start_s + UNREPLICATED_S))
    return Conditions(tolerance_s, tuple(partitions), tuple(crashes), settled_s)
