"""Decides whether a node replicates by the log or by fan-out, and switches a running cluster from fan-out to the log.

Netflix Dynomite and earlier releases have no log, so a cluster with such a node uses fan-out. Each node tells the
others its phase:

    UNDECIDED --a peer uses fan-out--> FANOUT <--> READY <--> PAUSED --> DRAINED --> SWITCHED --> LOG
        |                                                                                         ^
        +-- a peer has the log, all peers are undecided, or a client has written -----------------+

Invariants, unless an operator forces the switch:
- no node starts the log before every node has stopped its clients' writes and has delivered its hints;
- a node that has said DRAINED accepts no more writes under fan-out, also after a restart. The exception is a cluster
  in which a node has gone back to an earlier release before any has started the log.
"""

import math
from collections.abc import Mapping
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

STUCK_SWITCH: Final = "; it refuses writes in the middle of the switch to the log"  # ends the reason for fan-out
START_S: Final = 2.0  # the longest wait for the first answers of all peers
PAUSE_S: Final = 2.0  # the longest time for which writes are held
RETRY_S: Final = 5.0
RETRY_MOST_S: Final = 300.0
BACKLOG_MS: Final = 500  # with older hints, a pause would end before they are delivered


class Phase(IntEnum):
    UNDECIDED = 0
    """The node has never met its peers. It runs the log until it learns that they cannot."""
    FANOUT = 1
    READY = 2
    """The node sees all peers, and all of them can run the log."""
    PAUSED = 3
    """The node holds new writes, and the earlier ones are answered."""
    DRAINED = 4
    """All nodes have paused, and this one has delivered its hints."""
    SWITCHED = 5
    """The node runs the log, and its keys are still to be merged into it."""
    LOG = 6

    @property
    def fans_out(self) -> bool:
        return Phase.FANOUT <= self <= Phase.DRAINED


class Release(IntEnum):
    CURRENT = 0
    EARLIER = 1
    NETFLIX = 2


class Gate(Enum):
    """What happens to the writes of a node's clients."""

    OPEN = auto()
    HELD = auto()
    REFUSED = auto()


class Report(NamedTuple):
    """What a node says about itself."""

    phase: Phase = Phase.FANOUT
    is_pinned: bool = False
    """It has `replication: fanout`."""
    ring: str = ""
    """A hash of the nodes that it knows."""
    is_complete: bool = True
    """It has caught up since it was last absent."""
    since_ms: int = 0
    """The Unix time at which `is_complete` last changed."""
    release: Release = Release.CURRENT
    absent: tuple[str, ...] = ()
    """The replicas that it could not reach in its present run, and that still miss those writes."""


class Facts(NamedTuple):
    """What a node knows about itself. `backlog_ms` must be measured after the other facts and the peers' reports."""

    ring: str
    is_settled: bool
    """Its datastore is complete, and the set of nodes has stopped changing."""
    has_writes: bool
    """Some are in flight."""
    backlog_ms: float
    """The age of its oldest hint or queued write; 0 if there is none."""
    has_logged: bool = False
    """A client has written through the log."""


Peers = Mapping[str, Report | None]
"""All other nodes by name. None stands for a node that does not answer now."""


class Switch:
    def __init__(self, phase: Phase, now_s: float, *, is_pinned: bool) -> None:
        self.phase = phase
        self.is_starting = phase < Phase.SWITCHED
        self._is_pinned = is_pinned
        self._is_forced = False
        self._begun_s = now_s
        self._paused_s = now_s if phase is Phase.DRAINED else math.inf
        self._retry_s = 0.0
        self._backoff_s = RETRY_S

    @property
    def has_log(self) -> bool:
        return self.phase >= Phase.SWITCHED or (self.phase is Phase.UNDECIDED and not self.is_starting)

    @property
    def is_urgent(self) -> bool:
        """Whether clients may be waiting for the next step."""
        return self.is_starting or Phase.READY <= self.phase <= Phase.DRAINED

    def gate(self, now_s: float) -> Gate:
        if now_s > self._paused_s + PAUSE_S:
            return Gate.REFUSED
        return Gate.HELD if self.is_starting or self._paused_s <= now_s else Gate.OPEN

    def force(self) -> None:
        """Switch without the nodes that do not answer."""
        self._is_forced = True

    def step(self, now_s: float, peers: Peers, facts: Facts, *, has_unheard: bool = False) -> None:
        """`has_unheard`: some peer has neither answered nor refused a connection yet."""
        known = [report for report in peers.values() if report is not None]
        least = min((-1 if report is None else report.phase for report in peers.values()), default=-1)
        most = max((report.phase for report in known), default=Phase.UNDECIDED)
        if self.is_starting and has_unheard and now_s < self._begun_s + START_S and most < Phase.SWITCHED:
            return
        self.is_starting = False
        if self._is_pinned or self.phase >= Phase.SWITCHED:
            return
        if self.phase is Phase.UNDECIDED:
            if facts.has_logged or most >= Phase.DRAINED or least == most == Phase.UNDECIDED:
                self.phase = Phase.LOG
            elif most > Phase.UNDECIDED:
                self.phase = Phase.FANOUT
            return
        is_blocked = any(report.is_pinned or report.release is not Release.CURRENT for report in known)
        has_begun = most >= Phase.SWITCHED or (self._is_forced and not is_blocked)
        if self.phase is Phase.DRAINED:
            if has_begun or least >= Phase.DRAINED:
                self.phase = Phase.SWITCHED
            elif is_blocked and least >= Phase.UNDECIDED:
                self._resume(Phase.FANOUT)
        elif is_blocked:
            self._is_forced = False
            self._resume(Phase.FANOUT)
        elif has_begun or most >= Phase.DRAINED:
            is_late = now_s > self._paused_s + PAUSE_S
            self._pause(now_s, facts, may_drain=has_begun or least >= Phase.PAUSED, must_drain=has_begun and is_late)
        elif now_s > self._paused_s + PAUSE_S:
            self._retry_s, self._backoff_s = now_s + self._backoff_s, min(2 * self._backoff_s, RETRY_MOST_S)
            self._resume(Phase.FANOUT)
        elif obstacle(peers, facts) or now_s < self._retry_s:
            self._resume(Phase.FANOUT)
        elif least < Phase.READY:
            self._resume(Phase.READY)
        else:
            self._pause(now_s, facts, may_drain=least >= Phase.PAUSED, must_drain=False)

    def _resume(self, phase: Phase) -> None:
        self.phase, self._paused_s = phase, math.inf

    def _pause(self, now_s: float, facts: Facts, *, may_drain: bool, must_drain: bool) -> None:
        is_quiet = self._paused_s < math.inf and not facts.has_writes  # the first facts are older than the pause
        self._paused_s = min(self._paused_s, now_s)
        if must_drain or (is_quiet and may_drain and not facts.backlog_ms):
            self.phase = Phase.DRAINED
        else:
            self.phase = Phase.PAUSED if is_quiet else Phase.READY


def obstacle(peers: Peers, facts: Facts) -> str:
    """Return why a node under fan-out is not ready to switch, or ""."""
    for name, report in sorted(peers.items()):
        if report is not None and report.release is not Release.CURRENT:
            return f"{name} runs {'Netflix Dynomite' if report.release is Release.NETFLIX else 'an earlier release'}"
        if report is not None and report.is_pinned:
            return f"{name} has `replication: fanout`"
    for name, report in sorted(peers.items()):
        if report is None or report.phase is Phase.UNDECIDED:
            return f"{name} does not answer"
        if report.ring != facts.ring:
            return f"{name} knows other nodes or tokens than this node"
    if not facts.is_settled:
        return "this node is still catching up"
    return "hints are still being delivered" if facts.backlog_ms > BACKLOG_MS else ""


def with_log(peers: Peers) -> str:
    """Return the name of a peer that runs the log, or ""."""
    return min((name for name, report in peers.items() if report and report.phase >= Phase.SWITCHED), default="")


def by_rank(reports: Mapping[str, Report]) -> list[str]:
    """Order the nodes for the choice of a primary, the best first.

    Nodes of an earlier release come first, because they send writes only to each other. A node that returns comes
    last, so it does not replace the primary. A node that was paused or partitioned learns that from the others.
    """
    absent = {name for report in reports.values() for name in report.absent}

    def rank(name: str) -> tuple[bool, bool, int, str]:
        report = reports[name]
        return report.release is Release.CURRENT, name in absent or not report.is_complete, report.since_ms, name

    return sorted(reports, key=rank)
