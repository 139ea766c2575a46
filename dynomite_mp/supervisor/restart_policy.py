"""Decides when a process of the node is started, restarted, aborted, killed or given up.

Once per round the supervisor records what it has seen: exits (`exited`), readiness (`ready`) and heartbeats (`beat`).
Then it calls `decide` and carries out the result. This module knows no pid that it could signal, no clock and no
socket: time comes in as `now_ms` (monotonic), and what should happen goes out as a list of actions. So every rule below
is a table test.

    supervisor                                this module
    ----------                                -----------
    fork, waitpid, slab, rings    --note-->   started() ready() exited() beat() restart_clocks()
    kill, fork, close, exit       <--act---   decide(children, now_ms, shutdown) -> actions

Invariants:
- A child that never was ready in the life of this node and reports that it could not boot stops the node; later the
  same exit is a crash like any other, because a node that has served should go on trying.
- The first restart is immediate; then the delay doubles. Exits older than the window are forgotten, and all of them
  when a process has run steadily: that is no crash loop.
- A child is only called stale after `stale_ms` without a heartbeat *while the supervisor itself was running*: when the
  supervisor was late, all clocks begin anew (`restart_clocks`).
- During a shutdown nothing is started; the stages of `DRAIN_ORDER` leave one after the other, the datastore last.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from dynomite_mp.enums import ExitCode, ProcessState, Role


@dataclass(frozen=True, slots=True)
class Limits:
    """The restart limits and timeouts of one role.

    A role that exits `crash_limit` times within `crash_window_ms`, each time before it has run for `steady_ms`, is
    given up. With the defaults that takes about half a minute: 0 + 0.25 + 0.5 + 1 + 2 + 4 + 8 + 10 + 10 s. Lower
    `crash_limit` gives up sooner; raise `backoff_cap_ms` to be gentler on a machine that is short of memory.
    """

    crash_limit: int = 10
    crash_window_ms: int = 120_000
    steady_ms: int = 5_000
    backoff_first_ms: int = 250
    backoff_cap_ms: int = 10_000
    fork_retry_ms: int = 1_000
    stale_ms: int = 10_000  # no heartbeat for this long means a hang; 0: this role has no heartbeat
    boot_ms: int = 60_000  # a process that is not ready by then is treated as stale
    abort_grace_ms: int = 1_000  # time for the stack dump between SIGABRT and SIGKILL
    drain_extra_ms: int = 2_000  # allowed beyond its own drain timeout, before SIGKILL
    forced_ms: int = 5_000  # longest wait before SIGKILL in a forced shutdown


# The datastore may load a large append-only file before it answers and may need long to write its last bytes.
_DATASTORE_LIMITS = Limits(stale_ms=0, boot_ms=0, drain_extra_ms=60_000)
LIMITS: Mapping[Role, Limits] = {role: Limits() for role in Role} | {Role.DATASTORE: _DATASTORE_LIMITS}

# The io workers leave first, while the processes that they use still run. The datastore leaves last.
DRAIN_ORDER: Sequence[frozenset[Role]] = (
    frozenset({Role.IO}),
    frozenset({Role.GOSSIP, Role.REPLICATION, Role.ADMIN}),
    frozenset({Role.DATASTORE}),
)

_ALIVE = frozenset({ProcessState.STARTING, ProcessState.RUNNING, ProcessState.DRAINING})


@dataclass(slots=True, eq=False)
class Child:
    """One process as the policy sees it; `pid` is 0 while there is none."""

    role: Role
    index: int = 0
    limits: Limits = field(default_factory=Limits)
    state: ProcessState = ProcessState.STOPPED
    pid: int = 0
    boots: int = 0
    was_ready: bool = False
    started_ms: int = 0
    pulse_ms: int = 0  # last sign of life, never before the last restart_clocks()
    retry_at_ms: int = 0
    aborted_at_ms: int | None = None
    drained_at_ms: int | None = None  # when it was asked to drain
    crashes_ms: list[int] = field(default_factory=list)
    last_exit: str = ""

    @property
    def alive(self) -> bool:
        return self.state in _ALIVE

    @property
    def restarts(self) -> int:
        return max(0, self.boots - 1)

    @property
    def name(self) -> str:
        return f"{self.role.label}[{self.index}]" if self.role is Role.IO else self.role.label

    def __repr__(self) -> str:
        return f"<{self.name} {self.state.name} pid={self.pid} boots={self.boots} crashes={len(self.crashes_ms)}>"


@dataclass(frozen=True, slots=True)
class Exit:
    """How a process ended: an exit code or the signal that ended it."""

    code: int | None = None
    signal: int | None = None

    @property
    def text(self) -> str:
        if self.signal is not None:
            return f"killed by signal {self.signal}"
        return f"exit code {self.code}"

    @property
    def shell_code(self) -> int:
        """One number, as a shell reports it."""
        return 128 + self.signal if self.signal is not None else self.code or 0

    @property
    def could_not_boot(self) -> bool:
        return self.code in (ExitCode.BOOT_FAILED, ExitCode.CONFIG_INVALID)


@dataclass(frozen=True, slots=True)
class Shutdown:
    """A shutdown in progress: its start, the time that a worker may take, and whether it is forced."""

    since_ms: int
    drain_timeout_ms: int
    forced: bool = False


# -- actions ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Start:
    """Fork the child now."""

    child: Child


@dataclass(frozen=True, slots=True)
class Abort:
    """Send SIGABRT to a hung child, so that it dumps its stacks."""

    child: Child
    silent_ms: int


@dataclass(frozen=True, slots=True)
class Kill:
    """SIGKILL."""

    child: Child
    reason: str


@dataclass(frozen=True, slots=True)
class Drain:
    """Ask the child to finish its work and exit."""

    child: Child


@dataclass(frozen=True, slots=True)
class GiveUp:
    """The child is in a crash loop. It stays down, and its listeners are closed so that no client queues there."""

    child: Child


@dataclass(frozen=True, slots=True)
class StopNode:
    """The node cannot come up; end it and say why."""

    child: Child
    reason: str


@dataclass(frozen=True, slots=True)
class Leave:
    """Everything is down; the supervisor may exit."""


Action = Start | Abort | Kill | Drain | GiveUp | StopNode | Leave


# -- notes: what the supervisor saw ----------------------------------------------------------------------------------


def started(child: Child, pid: int, now_ms: int) -> None:
    assert pid > 0 and not child.alive, child
    child.state = ProcessState.STARTING
    child.pid = pid
    child.boots += 1
    child.started_ms = child.pulse_ms = now_ms
    child.aborted_at_ms = child.drained_at_ms = None


def not_started(child: Child, now_ms: int) -> None:
    """Record a failed fork (no memory, too many processes). It does not count as a crash, and is retried soon."""
    child.state = ProcessState.BACKOFF
    child.retry_at_ms = now_ms + child.limits.fork_retry_ms


def ready(child: Child) -> None:
    """Record that the child serves. A report that arrives after the drain began changes nothing."""
    if child.state is ProcessState.STARTING:
        child.state = ProcessState.RUNNING
        child.was_ready = True


def beat(child: Child, heartbeat_ms: int) -> None:
    """Record a heartbeat from the slab. An older one, left by an earlier process, is ignored."""
    child.pulse_ms = max(child.pulse_ms, heartbeat_ms)


def restart_clocks(children: Iterable[Child], now_ms: int) -> None:
    """Restart all timeouts after a pause of the supervisor, during which missing heartbeats prove nothing."""
    for child in children:
        child.pulse_ms = now_ms
        if child.state is ProcessState.STARTING:
            child.started_ms = now_ms
        if child.aborted_at_ms is not None:
            child.aborted_at_ms = now_ms


def exited(child: Child, how: Exit, now_ms: int, shutdown: Shutdown | None = None) -> Action | None:
    """Record a child's exit. Return an action that is needed at once; restarts come from `decide`."""
    assert child.alive, child
    child.pid = 0
    child.last_exit = how.text if child.aborted_at_ms is None else f"{how.text} after it hung"
    if shutdown is not None:
        child.state = ProcessState.STOPPED
        return None
    if how.could_not_boot and not child.was_ready:
        child.state = ProcessState.FAILED
        return StopNode(child, f"{child.name} could not start ({how.text})")
    is_steady = (
        child.state is ProcessState.RUNNING
        and child.aborted_at_ms is None
        and child.started_ms + child.limits.steady_ms <= now_ms
    )
    child.crashes_ms = [at for at in child.crashes_ms if not is_steady and now_ms - at < child.limits.crash_window_ms]
    child.crashes_ms.append(now_ms)
    if len(child.crashes_ms) >= child.limits.crash_limit:
        child.state = ProcessState.FAILED
        return GiveUp(child)
    child.state = ProcessState.BACKOFF
    child.retry_at_ms = now_ms + backoff_ms(child.limits, len(child.crashes_ms))
    return None


def revive(child: Child) -> None:
    """The operator asks for another try of a role that was given up."""
    if child.state is ProcessState.FAILED:
        child.state = ProcessState.STOPPED
        child.crashes_ms.clear()


# -- decisions -------------------------------------------------------------------------------------------------------


def backoff_ms(limits: Limits, crashes: int) -> int:
    """Delay before the restart after the n-th crash within the window: 0, first, 2 x first, 4 x first ... cap."""
    if crashes <= 1:
        return 0
    doublings = min(crashes - 2, 30)
    return min(limits.backoff_first_ms << doublings, limits.backoff_cap_ms)


def is_serving(children: Iterable[Child]) -> bool:
    """Whether clients are served: datastore and io run, and nothing that may still come is missing."""
    states = {child: child.state for child in children}
    needed = {Role.IO, Role.DATASTORE}
    if any(state not in (ProcessState.RUNNING, ProcessState.FAILED) for state in states.values()):
        return False
    return all(state is ProcessState.RUNNING for child, state in states.items() if child.role in needed)


def decide(children: Sequence[Child], now_ms: int, shutdown: Shutdown | None = None) -> list[Action]:
    """What to do now. Asking twice without acting in between gives the same answer (but for `aborted_at_ms`)."""
    actions = [action for child in children if (action := _hung(child, now_ms)) is not None]
    if shutdown is None:
        actions += [Start(child) for child in children if _startable(child, now_ms)]
    else:
        actions += _drain(children, now_ms, shutdown)
    return actions


def next_at_ms(children: Sequence[Child], now_ms: int, round_ms: int = 1_000) -> int:
    """When `decide` must be asked next at the latest: the next round, or an earlier restart."""
    waiting = [child.retry_at_ms for child in children if child.state is ProcessState.BACKOFF]
    return max(now_ms, min([now_ms + round_ms, *waiting]))


def _startable(child: Child, now_ms: int) -> bool:
    if child.state is ProcessState.STOPPED:
        return True
    return child.state is ProcessState.BACKOFF and now_ms >= child.retry_at_ms


def _hung(child: Child, now_ms: int) -> Action | None:
    """Abort a child that is unresponsive, and kill it if SIGABRT has not ended it."""
    if not child.alive:
        return None
    if child.aborted_at_ms is not None:
        if now_ms - child.aborted_at_ms >= child.limits.abort_grace_ms:
            return Kill(child, "did not end after SIGABRT")
        return None
    booting = child.state is ProcessState.STARTING and child.limits.boot_ms > 0
    patience_ms = child.limits.boot_ms if booting else child.limits.stale_ms
    since_ms = child.started_ms if booting else child.pulse_ms
    if patience_ms and now_ms - since_ms >= patience_ms:
        child.aborted_at_ms = now_ms
        return Abort(child, now_ms - since_ms)
    return None


def _drain(children: Sequence[Child], now_ms: int, shutdown: Shutdown) -> list[Action]:
    """Drain the first stage that still has a live process. A forced shutdown kills the workers instead."""
    for child in children:
        if child.state is ProcessState.BACKOFF:
            child.state = ProcessState.STOPPED
    for stage in DRAIN_ORDER:
        present = [child for child in children if child.role in stage and child.alive]
        if present:
            return [action for child in present if (action := _drain_one(child, now_ms, shutdown)) is not None]
    return [Leave()]


def _drain_one(child: Child, now_ms: int, shutdown: Shutdown) -> Action | None:
    is_worker = child.role is not Role.DATASTORE
    if shutdown.forced and is_worker:
        return Kill(child, "the shutdown is forced")
    if child.drained_at_ms is None:
        child.drained_at_ms = now_ms
        child.state = ProcessState.DRAINING
        return Drain(child)
    budget_ms = child.limits.drain_extra_ms + (shutdown.drain_timeout_ms if is_worker else 0)
    if shutdown.forced:
        budget_ms = min(budget_ms, child.limits.forced_ms)
    if now_ms - child.drained_at_ms >= budget_ms:
        return Kill(child, "did not drain in time")
    return None
