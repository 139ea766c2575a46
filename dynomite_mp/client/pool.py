"""The connections to one host: kept, bounded in number, and looked at before they are used.

Invariants: a line is lent to one user at a time; one that has failed, is too old, or is from before the host was down
is closed; once a draining pool is not busy, nothing goes to its host.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.errors import LOGIN, TRANSPORT, DynoConnectError, NoAvailableHostsError, PoolTimeoutError
from dynomite_mp.client.health import ErrorWindow, State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.runtime import Gate
from dynomite_mp.client.shapes import Args
from dynomite_mp.client.stats import Stats


class Asked(Protocol):
    args: Args
    options: dict[str, Any]


class Line(Protocol):
    """One connection of the library that speaks the protocol. What goes wrong with it is one of errors.TRANSPORT."""

    async def open(self) -> None: ...

    async def close(self) -> None: ...

    async def is_stale(self) -> bool:
        """Closed by the other side: to know that beforehand makes a failure one that can be repeated elsewhere."""

    async def send(self, requests: Sequence[Asked]) -> None: ...

    async def read(self, requests: Sequence[Asked], replies: list[Any], parse: Any) -> None:
        """Appends each as it comes; an error reply as an exception."""

    async def ping(self) -> None: ...

    async def topology(self) -> bytes | str | None:
        """None: it does not say."""


Connect = Callable[[str, int], Line]


@dataclass(slots=True)
class Lease:
    pool: "HostPool"
    line: Line
    opened_s: float


class HostPool:
    def __init__(self, host: Host, config: DynoConfig, connect: Connect, gate: Gate, stats: Stats) -> None:
        self.host = host
        self._config = config
        self._connect = connect
        self._gate = gate
        self._stats = stats
        self._idle: list[Lease] = []
        self._busy: list[None] = []  # as a number that threads can change at once
        self._valid_from_s = 0.0
        self._health = State.ACTIVE
        self._is_draining = False
        self.is_active = True
        self.is_home = False
        self.is_watched = False
        self.errors = ErrorWindow(config.error_limit, config.error_window_s)
        self.counts = dict.fromkeys(("borrowed", "created", "closed", "createFailed", "success", "error"), 0)

    @property
    def state(self) -> State:
        return State.DRAINING if self._is_draining else self._health

    @property
    def port(self) -> int:
        if self._config.connect_to_datastore:
            return self.host.datastore_port or self._config.datastore_port
        return (self._config.secure_ports and self.host.secure_port) or self.host.port

    @property
    def is_busy(self) -> bool:
        return bool(self._busy)

    @property
    def has_idle(self) -> bool:
        return bool(self._idle)

    def set_health(self, health: State) -> None:
        self._health, self.is_active = health, health is State.ACTIVE and not self._is_draining

    def set_draining(self, is_draining: bool) -> None:
        self._is_draining = is_draining
        self.set_health(self._health)

    async def borrow(self) -> Lease:
        """NoAvailableHostsError: the host takes no connection."""
        counts, began_s = self._stats.counts, time.monotonic()
        if not await self._gate.enter(self._config.pool_timeout_s):
            counts["PoolExhausted"] += 1
            raise PoolTimeoutError(f"all connections to {self.host.address} are in use; raise max_connections")
        self._busy.append(None)
        try:
            if self._is_draining:
                raise DynoConnectError(f"{self.host.address} is being drained")
            now_s = time.monotonic()
            lease = await self._kept(now_s) or await self._new()
        except BaseException:
            self._leave()
            raise
        self._stats.borrowing.add(now_s - began_s)
        counts["ConnectionBorrowed"] += 1
        self.counts["borrowed"] += 1
        return lease

    async def give_back(self, lease: Lease, is_good: bool) -> None:
        self._stats.counts["ConnectionReturned"] += 1
        try:
            if is_good and lease.opened_s >= self._valid_from_s and not self._is_draining:
                self._idle.append(lease)
            else:
                await self._close(lease)
        finally:
            self._leave()

    async def prime(self) -> None:
        leases = []
        try:
            for _ in range(min(self._config.primed_connections, self._config.max_connections)):
                leases.append(await self.borrow())
        finally:
            for lease in leases:
                await self.give_back(lease, True)

    async def recycle(self) -> None:
        """Closes the idle lines, and the others when they come back."""
        self._valid_from_s = time.monotonic()
        while lease := self._take():
            await self._close(lease)

    def statistics(self) -> dict[str, Any]:
        host = self.host
        place = {"datacenter": host.datacenter, "rack": host.rack, "tokens": list(host.tokens)}
        return {**place, "state": self.state.name, **self.counts, "busy": len(self._busy), "idle": len(self._idle)}

    def _leave(self) -> None:
        self._busy.pop()
        self._gate.leave()

    def _take(self) -> Lease | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    async def _kept(self, now_s: float) -> Lease | None:
        while lease := self._take():
            if now_s - lease.opened_s < self._config.connection_age_s and not await lease.line.is_stale():
                return lease
            await self._close(lease)
        return None

    async def _new(self) -> Lease:
        lease = Lease(self, self._connect(self.host.host, self.port), time.monotonic())
        try:
            await lease.line.open()
        except LOGIN:
            raise
        except TRANSPORT as problem:
            self._count("ConnectionCreateFailed", "createFailed")
            raise NoAvailableHostsError(f"{self.host.address} takes no connection: {problem}") from problem
        self._count("ConnectionCreated", "created")
        return lease

    async def _close(self, lease: Lease) -> None:
        self._count("ConnectionClosed", "closed")
        await lease.line.close()

    def _count(self, of_all: str, own: str) -> None:
        self._stats.counts[of_all] += 1
        self.counts[own] += 1
