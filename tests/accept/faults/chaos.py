"""A cluster, of two datacenters with three racks each if nothing else is asked for, under a load that checks itself,
while one thing after another is broken: `make accept TOPIC=chaos ARGS="--minutes 30 --seed 7"`.

    the load runs --> a fault --> some seconds --> mended --> some seconds --> the load pauses
         ^                                                                           |
         +--- resumes <--- every replica of every key against the ledgers <--- replicas converge and every node knows
                                                                               that it is whole, or 60 s are over

One rack at a time is hurt, and the next fault comes when every replica is whole, so each finding belongs to one fault,
whose line names it. Faults, victims and durations follow from the seed. The expected content of every key follows from
the ledger that its one client keeps; counters that all clients increment are added up.

`--rate full` adds writes of six kinds as fast as the nodes take them (kit.load.full_load), and `--layout` has several
nodes a rack; then the replicas of those keys are compared as well, and what was counted is added up.
With `--memcached` that is the datastore and the protocol; it has no lists, and no counter is shared: of two increments
on two sides one stays, so a client that changes sides begins a new counter. What a node that is cut off cannot reach is
a miss there, where Redis' clients get an error.
With `--tls` clients, nodes and datastores use TLS, and all nodes get new certificates during every fault.

Counted against the run: values that are wrong, lost or doubled; processes that ended and were not meant to; replicas
that never became equal. The share of requests that were acknowledged is printed: clients do not retry, but a client
whose node is gone connects to the next one, as Dyno does.

Named, but not counted against it, is what no node can know or reach: while nodes are cut from each other each side
counts for itself and has the writes of its own clients, which one that changes sides does not find there; and a node
that is cut off has no way to the keys that others of its rack own. Nor can a node that is killed or stopped answer what
it was asked last; and where its datacenter has one rack, what it had answered last is known elsewhere when it is back.
At DC_ONE, a client that leaves such a node may read an older value, because its last SET can be in that node's outbox.
A leader with a full datastore refuses writes, as Redis does.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import datetime
import os
import random
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.kit import tls
from tests.kit.certificates import Authority
from tests.kit.cluster import LAYOUTS, is_normal, target, targets
from tests.kit.faults import (
    EVERYTHING,
    FAULTS,
    HALTS,
    OFFSET_KEY,
    PARTITIONS,
    Stage,
    Strike,
    running_stage,
)
from tests.kit.load.chaos_books import Books, Problem, counted
from tests.kit.load.disk_store import Engines
from tests.kit.load.full_load import FullLoad, Tally
from tests.kit.load.steady import SteadyError, SteadyLoad, SteadyPlan
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.full_load import CLOCK_OFFSET_MS_MOST, all_differing, counted_wrong, empty, has_caught_up

TOPIC = "chaos"
TITLE = "a cluster under random faults: nothing wrong, lost or doubled"
SHORT = "--minutes 0.05 --longest 2 --calm 1 --rate 600"
KINDS = (
    "kill-node", "kill-supervisor", "term-node", "kill-worker", "kill-datastore", "pause-node", "pause-process",
    "partition", "partition-link", "partition-datacenter", "fill-disks",
)  # fmt: skip
CONVERGED_WITHIN_S = 60.0
MEET_S = 1.0  # after a cut, until both sides know what the other one has counted
SUCCESS_SHARE = 0.9999
POLITE = 2000
SHOWN = 6


@dataclass
class Round:
    """One fault and its effect."""

    number: int
    kind: str
    where: str
    what: str
    seconds: float
    began: datetime.datetime
    began_s: float  # since the start of the load
    errors: list[SteadyError] = field(default_factory=list)
    acknowledged: int = 0
    wrong: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    apart: list[str] = field(default_factory=list)  # counts of one side of a cut
    out_of_reach: int = 0  # errors that no node could have spared its clients
    met_s: float = 0.0  # after a cut: until each side has counted what the other one did
    converged_s: float = 0.0
    problems: list[Problem] = field(default_factory=list)
    hurt: list[str] = field(default_factory=list)  # nodes that do not know yet whether they have everything
    exits: list[str] = field(default_factory=list)
    full: Tally | None = None

    @property
    def is_good(self) -> bool:
        return not (self.wrong or self.problems or self.hurt or self.exits)

    def line(self) -> str:
        kinds = collections.Counter(error.kind for error in self.errors)
        errors = " ".join(f"{count} {kind}" for kind, count in kinds.items()) or "none"
        left = f"after {self.converged_s:.1f} s: {counted(self.problems)}" if self.problems else (
            f"equal in {self.converged_s:.1f} s")  # fmt: skip
        return (
            f"{self.number:3d} {self.began:%H:%M:%S} {self.kind} {self.where}: {self.what}, {self.seconds:.1f} s"
            + (f", met after {self.met_s:.1f} s" if self.met_s > 0 else "")
            + f"; {self.acknowledged} acknowledged, errors: {errors}; {len(self.wrong)} wrong reads, "
            f"{len(self.late)} late counts, {len(self.apart)} on a side of the cut; replicas {left}"
            + (f"; {self.full.acknowledged} at full speed, {self.full.errors.total()} errors" if self.full else "")
            + (f"; NOT NORMAL: {', '.join(self.hurt)}" if self.hurt else "")
            + (f"; ENDED: {', '.join(self.exits)}" if self.exits else "")
        )

    def details(self) -> list[str]:
        groups: dict[str, list[float]] = collections.defaultdict(list)
        for error in self.errors:
            groups[f"{error.kind} {error.operation} at {error.target}: {error.text}"].append(error.at_s)
        most = sorted(groups.items(), key=lambda item: -len(item[1]))
        errors = [
            f"{len(times)} x {text} ({min(times) - self.began_s:+.1f} to {max(times) - self.began_s:+.1f} s)"
            for text, times in most[:SHOWN]
        ]
        return [*self.wrong[:SHOWN], *self.late[:SHOWN], *map(str, self.problems[:SHOWN]), *errors]


class Chaos:
    """The run: loads, faults, rounds."""

    def __init__(self, stage: Stage, options: argparse.Namespace) -> None:
        self.stage = stage
        self.options = options
        self.rng = random.Random(options.seed)
        self.rounds: list[Round] = []
        self.loads = [
            SteadyLoad(_plan(stage, name, options, options.seed + place))
            for place, name in enumerate(LAYOUTS[options.layout])
        ]
        self.books = Books(self.loads, stage.cluster.owners)

    def run(self, seconds: float) -> None:
        with contextlib.ExitStack() as stack:
            for load in self.loads:
                stack.enter_context(load)
            self.books = Books(self.loads, self.stage.cluster.owners)
            end = time.monotonic() + seconds
            time.sleep(self.options.calm)
            while time.monotonic() < end or not self.rounds:
                done = self._round(len(self.rounds) + 1)
                self.rounds.append(done)
                for line in (done.line(), *(f"      {text}" for text in done.details())):
                    print(line, flush=True)
                if done.problems and not self.options.go_on:
                    break

    def _round(self, number: int) -> Round:
        kind = self.rng.choice(self.options.kinds)
        victim = self.rng.choice(self.stage.cluster.nodes)
        lasts_s = self.rng.uniform(0.5, self.options.longest)
        before = {node.host: pids(node) for node in self.stage.cluster.nodes}
        marks = [(len(load.result.errors), load.result.acknowledged, len(load.result.wrong)) for load in self.loads]
        if self.options.is_full:
            empty(self.stage.cluster)
        began, began_s = datetime.datetime.now(datetime.UTC), self.loads[0].now_s()
        for load in self.loads:
            load.is_split = kind == "partition"
        with self._full() as full:
            strike = FAULTS[kind](self.stage, victim, self.rng)
            if self.options.tls:
                self._renew_certificates(victim)
            time.sleep(lasts_s)
            strike.heal()
            mended_s = self.loads[0].now_s()
            for node in strike.restarted:
                node.wait_ready(60)
            for load in self.loads:
                load.go_home()
            time.sleep(self.options.calm)
            met_s = 0.0
            if kind in PARTITIONS:
                met_s = self._met(mended_s)
            elif kind in HALTS and self._is_only_rack(victim):
                met_s = self._met(self.loads[0].now_s())
        done = Round(number, kind, place_of(victim), strike.text, lasts_s, began, began_s)
        done.met_s = max(0.0, met_s - mended_s)
        if full is not None:
            done.full = full.tally
        self._settle(done, before, strike)
        self._count(done, marks, met_s, strike.alone if self.options.memcached and self._has_wide_racks() else "")
        if kind in HALTS:
            done.out_of_reach = sum(
                error.target == victim.host and error.kind in ("lost", "timeout") and error.at_s <= mended_s
                for error in done.errors
            )
        elif kind == "full":
            done.out_of_reach = sum(error.text.startswith("OOM") for error in done.errors)
        elif self._has_wide_racks():
            done.out_of_reach = sum(error.target == strike.alone for error in done.errors)
        return done

    def _renew_certificates(self, victim: Node) -> None:
        """The victim gets no signal: it finds the new files when it starts, or by watching them."""
        for node in self.stage.cluster.nodes:
            tls.issue(node, self.options.ca)
            if node is not victim and node.states() == {"running"}:
                node.signal(signal.SIGHUP)

    def _has_wide_racks(self) -> bool:
        return len(self.stage.cluster.nodes) > len(self.stage.cluster.racks)

    def _is_only_rack(self, node: Node) -> bool:
        """Whether nobody else in its datacenter has its keys: what it had answered last stands in its memory alone."""
        datacenters = [datacenter for datacenter, _ in self.stage.cluster.racks]
        return datacenters.count(str(node.conf["datacenter"])) == 1

    def _met(self, mended_s: float) -> float:
        """Under load, when both sides of a cut have counted what the other one did; some more load comes after it."""
        met_s = mended_s
        if self.options.is_full:
            with contextlib.suppress(AssertionError):
                wait_for(lambda: has_caught_up(self.stage.cluster), self.options.patience, "it", poll_s=0.1)
            met_s = self.loads[0].now_s()
        time.sleep(MEET_S + (self.options.calm if self.options.is_full else 0.0))
        return met_s + MEET_S

    def _full(self) -> contextlib.AbstractContextManager[FullLoad | None]:
        if not self.options.is_full:
            return contextlib.nullcontext()
        return FullLoad(targets(self.stage.cluster.nodes), seed=self.rng.randrange(1 << 30))

    def _problems(self, done: Round) -> list[Problem]:
        cluster = self.stage.cluster
        found = self.books.problems(cluster.nodes)
        if done.full is not None and not found:
            found = [Problem("diverged", "", f"{key!r} {what}") for key, what in all_differing(cluster).items()]
            found = found or [Problem("wrong", "", text) for text in counted_wrong(cluster, done.full)]
        return found

    def _settle(self, done: Round, before: dict[str, dict[str, int]], strike: Strike) -> None:
        """The load pauses until the replicas are equal, or for as long as they may take."""
        for load in self.loads:
            load.pause()
        started = time.monotonic()
        while True:
            if done.problems or not done.converged_s:
                done.problems = self._problems(done)
                done.converged_s = time.monotonic() - started
            done.hurt = [place_of(node) for node in self.stage.cluster.nodes if not is_normal(node)]
            if not (done.problems or done.hurt) or time.monotonic() - started > self.options.patience:
                break
            time.sleep(0.1)
        done.exits = [
            f"{name} of {host}"
            for host, name in sorted(_ended(before, {node.host: pids(node) for node in self.stage.cluster.nodes}))
            if not strike.excused & {(host, name), (host, EVERYTHING)}
        ]
        for load in self.loads:
            load.resume()

    def _count(self, done: Round, marks: list[tuple[int, int, int]], apart_until_s: float, missing: str) -> None:
        """`missing`: the host of a node that says "miss" of keys that it cannot reach."""
        for load, (errors, acknowledged, wrong) in zip(self.loads, marks, strict=True):
            done.errors += load.result.errors[errors:]
            done.acknowledged += load.result.acknowledged - acknowledged
            for reply in load.result.wrong[wrong:]:
                is_apart = reply.at_s < apart_until_s
                has_moved = reply.is_older and reply.came_s > done.began_s
                is_missed = reply.target == missing and "gave nothing" in reply.text
                if reply.operation in ("INCR", "LPUSH"):  # right in the end, but answered by a replica that lags
                    (done.apart if is_apart else done.late).append(str(reply))
                elif (is_apart and is_missed) or (has_moved and (is_apart or done.kind in HALTS)):
                    done.apart.append(str(reply))
                else:
                    done.wrong.append(str(reply))

    def report(self, findings: Findings) -> None:
        """The sums, by kind of fault and over all."""
        for kind in sorted({done.kind for done in self.rounds}):
            group = [done for done in self.rounds if done.kind == kind]
            print(
                f"  {kind}: {len(group)} times, {sum(len(done.errors) for done in group)} errors, "
                f"longest until replicas were equal {max(done.converged_s for done in group):.1f} s"
            )
        out_of_reach = sum(done.out_of_reach for done in self.rounds)
        errors = sum(len(load.result.errors) for load in self.loads) - out_of_reach
        acknowledged = sum(load.result.acknowledged for load in self.loads)
        share = acknowledged / max(1, acknowledged + errors)
        problems = [problem for done in self.rounds for problem in done.problems]
        wrong = sum(len(done.wrong) for done in self.rounds)
        late = sum(len(done.late) for done in self.rounds)
        exits = [text for done in self.rounds for text in done.exits]
        findings.check(not wrong, f"{wrong} wrong reads in {acknowledged} acknowledged requests")
        findings.check(not late, f"{late} replies to INCR or LPUSH that lagged behind earlier ones")
        findings.check(not problems, f"replicas after every fault: {counted(problems)} to complain of")
        hurt = [f"{place} after fault {done.number}" for done in self.rounds for place in done.hurt]
        findings.check(not hurt, f"nodes that are not NORMAL after a fault: {hurt or 'none'}")
        met_s = max((done.met_s for done in self.rounds), default=0.0)
        findings.check(met_s < self.options.patience, f"after a cut both sides had the other's writes in {met_s:.1f} s")
        findings.check(not exits, f"{len(exits)} processes ended that nobody had killed")
        findings.check(
            share >= SUCCESS_SHARE,
            f"{share:.4%} of {acknowledged + errors} requests acknowledged ({errors} errors, at least "
            f"{SUCCESS_SHARE:.2%} wanted) over {len(self.rounds)} faults; not counted: {out_of_reach} that a "
            "node which was cut off could not reach, or one that was killed or stopped had just been asked",
        )


def main(argv: Sequence[str]) -> int:
    options = parsed(argv)
    findings = Findings()
    with chaos_stage(options) as stage:
        usable = [kind for kind in options.kinds if stage.allows(kind)]
        for kind in set(options.kinds) - set(usable):
            print(f"cannot be done here, left out: {kind}")
        options.kinds = usable
        print(f"seed {options.seed}, {options.minutes:g} minutes, {options.rate:g} requests/s: {', '.join(usable)}")
        chaos = Chaos(stage, options)
        chaos.run(options.minutes * 60)
        chaos.report(findings)
        if options.tls:
            reloads = sum(node.log().count("new certificates are in use") for node in stage.cluster.nodes)
            plain = sum(node.status()["plain_links"] for node in stage.cluster.nodes)
            findings.check(reloads and not plain, f"{reloads} certificate reloads, {plain} plain links")
        if findings.failed or options.keep_logs:
            for node in stage.cluster.nodes:
                keep_log(node, options.keep_logs or "/tmp")
    return findings.code


def parsed(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make accept TOPIC=chaos ARGS=", description=TITLE)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rate", default="2000", help="requests a second, of all clients together; or `full`")
    parser.add_argument("--layout", choices=list(LAYOUTS), default="2x3", help="datacenters x racks x nodes")
    parser.add_argument("--clients", type=int, default=12, help="of each datacenter")
    parser.add_argument("--longest", type=float, default=6.0, help="seconds that a fault may last")
    parser.add_argument("--calm", type=float, default=2.0, help="seconds of load after each fault")
    parser.add_argument("--patience", type=float, default=CONVERGED_WITHIN_S, help="seconds until replicas are equal")
    parser.add_argument("--kinds", default=",".join(KINDS), help="which faults, by comma")
    parser.add_argument("--stores", default="", metavar="DIR:DIR,DIR", help="datastores of each rack, and its upgrades")
    parser.add_argument("--engines", default="", metavar="NAME,NAME", help="datastore_engine of each rack")
    parser.add_argument("--go-on", action="store_true", help="after a fault whose replicas do not become equal")
    parser.add_argument("--persistence", default="mixed", choices=("none", "aof_everysec", "mixed"))
    parser.add_argument("--keep-logs", metavar="DIR", help="where the logs of all nodes go; of a failed run: /tmp")
    parser.add_argument("--memcached", action="store_true", help="not with `--rate full`")
    parser.add_argument("--tls", action="store_true", help="on all links; not with `--rate full` or `--memcached`")
    parser.add_argument("--short", action="store_true", help="one minute")
    options = parser.parse_args(list(argv))
    options.kinds = options.kinds.split(",")
    options.is_full = options.rate == "full"
    options.rate = float(POLITE if options.is_full else options.rate)
    if unknown := set(options.kinds) - FAULTS.keys():
        parser.error(f"no such fault: {', '.join(sorted(unknown))}")
    if options.memcached and options.is_full:
        parser.error("the load at full speed is one of Redis")
    if options.tls and (options.is_full or options.memcached or options.engines or options.stores):
        parser.error("--tls runs the usual load against redis-server")
    if options.short:
        options.minutes = 1.0
    return options


@contextlib.contextmanager
def chaos_stage(options: argparse.Namespace) -> Iterator[Stage]:
    """Clocks that differ and datastores that keep something or nothing, by the seed."""
    rng = random.Random(options.seed)
    engines = Engines()
    stores = [folders.split(os.pathsep) for folders in options.stores.split(",") if folders]
    newer: dict[str, list[str]] = {}
    stack = contextlib.ExitStack()
    options.ca = Authority(Path(stack.enter_context(tempfile.TemporaryDirectory()))) if options.tls else None

    def prepare(nodes: list[Node]) -> None:
        for place, node in enumerate(nodes):
            if stores:
                first, *newer[node.host] = stores[place % len(stores)]
                node.environ["PATH"] = f"{first}:{os.environ['PATH']}"
            kept = ("none", "aof_everysec")[place % 2] if options.persistence == "mixed" else options.persistence
            node.conf |= {"data_store": "memcache"} if options.memcached else {"datastore_persistence": kept}
            if options.tls:
                tls.secure(node, options.ca)
                stack.enter_context(tls.TlsStore(node, options.ca, "--appendonly", "no" if kept == "none" else "yes"))
            if options.engines:
                engines.give(node, options.engines.split(","))
            node.conf[OFFSET_KEY] = rng.randint(-CLOCK_OFFSET_MS_MOST, CLOCK_OFFSET_MS_MOST)

    how = {"hint_disks": "fill-disks" in options.kinds, "prepare": prepare, "restart_offset_ms": CLOCK_OFFSET_MS_MOST}
    with (
        stack,
        contextlib.closing(engines),
        running_stage(LAYOUTS[options.layout], **how, enable_gossip=True, timeout=1000) as stage,
    ):
        stage.newer = newer
        yield stage


def _plan(stage: Stage, datacenter: str, options: argparse.Namespace, seed: int) -> SteadyPlan:
    nodes = [node for node in stage.cluster.nodes if node.conf["datacenter"] == datacenter]
    return SteadyPlan(
        tuple((node.host, tls.TLS_PORT) if options.tls else target(node) for node in nodes),
        clients=options.clients,
        rate_per_s=options.rate / len(LAYOUTS[options.layout]),
        timeout_s=2.0,
        seed=seed,
        delete_share=0.05,
        shared=tuple(b"chaos:shared:%d" % n for n in range(0 if options.memcached else 4)),
        fail_over=True,
        is_memcache=options.memcached,
        tls=options.ca.client_context() if options.tls else None,
    )


def place_of(node: Node) -> str:
    return f"{node.conf['datacenter']}/{node.conf['rack']}"


def pids(node: Node) -> dict[str, int]:
    """Name and pid of its processes, once all of them run."""

    def running() -> dict[str, int]:
        rows = node.status()["processes"]
        return {row["name"]: int(row["pid"]) for row in rows} if all(row["pid"] for row in rows) else {}

    return wait_for(running, 20, f"all processes of {node}")


def _ended(before: dict[str, dict[str, int]], now: dict[str, dict[str, int]]) -> Iterator[tuple[str, str]]:
    for host, named in before.items():
        for name, pid in named.items():
            if now[host].get(name) != pid:
                yield host, name


def keep_log(node: Node, folder: str) -> None:
    """Where it can be read when the cluster is gone."""
    Path(folder).mkdir(parents=True, exist_ok=True)
    kept = f"{folder}/chaos-{node.host}.log"
    with open(kept, "w") as out:
        out.write(node.log())
    print(f"log of {place_of(node)} ({node.host}): {kept}")
