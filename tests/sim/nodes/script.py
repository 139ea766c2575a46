"""Scenarios as text, and one run of them.

    a name
        nodes    dc1: a b c              racks by datacenter; `a*2` has two nodes; datacenters are parted by `;`
        clients  6 for 4 s               each asks one thing after the other
        tellers  4                       clients that send transactions, as long; they need hash_tag
        counters 40                      the clients do nothing but increment so many keys, all the same
        remember 128 writes              each node; by default as many as a real one
        with     read_consistency=DC_QUORUM
        clocks   2000 ms                 apart at most
        at 1..2  kill node any for 0.5..3 s
        at 1..2  kill io, stop store any for 0.1..2 s         one of them
        at 1.5   ask dc1.a SET k 1       by a client of its own
        at 2     ask dc1.a INCR k -> 2; GET k -> 2            one after the other, and what `right` expects
        holds    equal exact right
        within   10 s                    after the last answer; default: SETTLE_S

Numbers with `..` are drawn from the seed. A node is named by its datacenter and rack (`dc1.a`), or is `any`; two for a
cut between them are `dc1.a/dc1.b`. What must hold is said by CHECKS.
"""

import gc
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from tests.sim.report import Report

from .faults import FAULTS
from .node import SimNode
from .stage import Layout, Stage

BOOT_S: Final = 1.5
PAUSE_S: Final = 0.1
ANSWER_S: Final = 15.0
"""Until clients have their last answers: more than any time-out."""
SETTLE_S: Final = 60.0
HISTORY_LINES: Final = 400

CHECKS: dict[str, Callable[[Stage], Iterator[str]]] = {
    "equal": Stage.not_settled,  # all replicas, within SETTLE_S of the last answer; every node knows that it is whole
    "exact": Stage.lost_or_doubled,  # nothing lost that was acknowledged, nothing there twice
    "whole": Stage.half_done,  # of no transaction only a part is there
    "right": Stage.wrong_replies,  # no client reads less than it was told before
    "answered": Stage.errors,  # no client gets an error
}


@dataclass(frozen=True)
class Event:
    """One fault of those named, at a time, to a node, for a while; or a request to it."""

    at_s: tuple[float, float]
    kinds: tuple[str, ...]
    victim: str
    lasts_s: tuple[float, float] = (0.0, 0.0)
    request: tuple[str, ...] = ()


@dataclass
class Scenario:
    name: str
    layout: dict[str, dict[str, int]] = field(default_factory=dict)
    clients: int = 6
    tellers: int = 0
    counters: int = 0
    remembered: int = 0
    lasts_s: float = 4.0
    settings: dict[str, str] = field(default_factory=dict)
    clocks_apart_ms: int = 0
    events: list[Event] = field(default_factory=list)
    holds: tuple[str, ...] = ()
    within_s: float = SETTLE_S


def read(text: str) -> dict[str, Scenario]:
    """All scenarios of a text by name."""
    found: dict[str, Scenario] = {}
    for line in (line for line in text.splitlines() if line.strip() and not line.startswith("#")):
        if not line.startswith(" "):
            found[line.strip()] = scenario = Scenario(line.strip())
            continue
        word, _, rest = line.strip().partition(" ")
        _READERS[word](scenario, rest.strip())
    return found


def _read_nodes(scenario: Scenario, text: str) -> None:
    for part in text.split(";"):
        name, _, racks = part.partition(":")
        counts = [rack.partition("*") for rack in racks.split()]
        scenario.layout[name.strip()] = {rack: int(count or 1) for rack, _, count in counts}


def _read_clients(scenario: Scenario, text: str) -> None:
    count, _, lasts, _ = text.split()
    scenario.clients, scenario.lasts_s = int(count), float(lasts)


def _read_event(scenario: Scenario, text: str) -> None:
    at, verb, *rest = text.split()
    if verb == "ask":
        scenario.events.append(Event(_span(at), (), rest[0], request=tuple(rest[1:])))
        return
    match = re.fullmatch(r"(\S+)\s+(.+?) (\S+)(?: for (\S+) s)?", text)
    assert match, f"{scenario.name}: at {text}"
    at, kinds, victim, lasts = match.groups()
    names = tuple(kind.strip() for kind in kinds.split(","))
    assert set(names) <= FAULTS.keys(), f"{scenario.name}: {kinds}"
    scenario.events.append(Event(_span(at), names, victim, _span(lasts or "0")))


def _span(text: str) -> tuple[float, float]:
    low, _, high = text.partition("..")
    return float(low), float(high or low)


_READERS: dict[str, Callable[[Scenario, str], None]] = {
    "nodes": _read_nodes,
    "clients": _read_clients,
    "tellers": lambda scenario, text: setattr(scenario, "tellers", int(text)),
    "counters": lambda scenario, text: setattr(scenario, "counters", int(text)),
    "remember": lambda scenario, text: setattr(scenario, "remembered", int(text.split()[0])),
    "with": lambda scenario, text: scenario.settings.update(one.split("=") for one in text.split()),
    "clocks": lambda scenario, text: setattr(scenario, "clocks_apart_ms", int(text.split()[0])),
    "at": _read_event,
    "within": lambda scenario, text: setattr(scenario, "within_s", float(text.split()[0])),
    "holds": lambda scenario, text: setattr(scenario, "holds", tuple(text.split())),
}


# ---- a run -----------------------------------------------------------------------------------------------------------


def run(scenario: Scenario, seed: int, _nodes: int = 0) -> Report:
    """One cluster from its start to the end, and what was wrong with it."""
    report = _play(scenario, seed)
    gc.collect()  # processes are full of cycles, and hold sockets and shared memory
    return report


def _play(scenario: Scenario, seed: int) -> Report:
    report = Report(scenario.name, seed)
    layout: Layout = scenario.layout
    rng = Random(f"{scenario.name}/{seed}")
    with Stage(layout, rng, scenario.settings, scenario.clocks_apart_ms, scenario.remembered) as stage:
        stage.boot()
        stage.world.run(BOOT_S)
        for event in scenario.events:
            stage.world.after(rng.uniform(*event.at_s), partial(begin, stage, event, rng))
        stage.add_clients(scenario.clients, PAUSE_S, scenario.counters)
        stage.add_tellers(scenario.tellers, PAUSE_S)
        stage.world.run(scenario.lasts_s)
        for client in (*stage.clients, *stage.tellers):
            client.finish()
        if not stage.world.run_until(lambda: stage.is_over, ANSWER_S):
            stage.complain("clients wait for answers that do not come")
        stage.world.run_until(lambda: stage.is_calm, scenario.within_s)
        for name in scenario.holds:
            for complaint in CHECKS[name](stage):
                stage.complain(complaint)
        report.complaints = stage.complaints
        report.lines = stage.history[-HISTORY_LINES:]
        report.nodes = len(stage.nodes)
        report.requests = sum(client.answered + client.failed for client in stage.clients)
        report.answered = sum(client.answered for client in stage.clients)
        report.requests += stage.bank.asked
        report.answered += len(stage.bank.acknowledged)
        report.simulated_s = stage.world.now_s
    return report


def begin(stage: Stage, event: Event, rng: Random) -> None:
    """A request at once; a fault while clients wait for something, if there are any."""
    if event.request:
        node = next(node for node in stage.nodes if is_named(node, event.victim))
        stage.ask(node, event.request)
    elif stage.clients or stage.tellers:
        stage.ambush(partial(strike, stage, event, rng))
    else:
        strike(stage, event, rng)


def strike(stage: Stage, event: Event, rng: Random) -> None:
    """The fault, and its end."""
    kind = rng.choice(event.kinds)
    name, _, other_name = event.victim.partition("/")
    victim = rng.choice([node for node in stage.nodes if is_named(node, name)])
    others = [node for node in stage.nodes if node is not victim and is_named(node, other_name or "any")]
    other = rng.choice(others or [victim])
    lasts_s = rng.uniform(*event.lasts_s)
    if not victim.is_running or not victim.store.is_up:
        return  # another fault has it
    stage.note(f"{kind} {victim.place.name} for {lasts_s:.3f} s")
    mend = FAULTS[kind](stage, victim, other, rng)
    stage.faults += 1

    def end() -> None:
        stage.note(f"{kind} {victim.place.name} is over")
        stage.faults -= 1
        mend()

    stage.world.after(lasts_s, end)


def is_named(node: SimNode, name: str) -> bool:
    return name == "any" or f"{node.place.name}.".startswith(f"{name}.")
