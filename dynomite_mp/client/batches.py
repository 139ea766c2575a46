"""Groups requests by their owners, sends one part to each host, and repeats only the requests that have failed.

    requests --> groups -choose--> parts, all at once --> replies in their places
                   ^---- not sent, refused for now, or harmless to repeat ----+

Invariants: requests for one key keep their order; one that may have been executed goes again only if that changes
nothing, and else ends with an UnknownOutcomeError; no reply is made of a later write.
"""

from collections import deque
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import redis

from dynomite_mp.client.calls import Call, Chain
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.errors import (
    LOGIN,
    TRANSPORT,
    ConnectionLostError,
    DynoConnectError,
    NoAvailableHostsError,
    UnknownOutcomeError,
    as_unknown,
    fate_of,
)
from dynomite_mp.client.pool import HostPool, Lease
from dynomite_mp.client.redis_versions import allows_retry, retries_of
from dynomite_mp.client.ring import Replicas
from dynomite_mp.client.runtime import Meanwhile, nothing
from dynomite_mp.client.shapes import Args, Shape, text_of
from dynomite_mp.errors import Fate

NOBODY: Final = "no host may be asked for this key; undrain one, or raise max_failovers"


@dataclass(slots=True, eq=False)
class Request:
    args: Args
    options: dict[str, Any]
    shape: Shape
    replicas: Replicas
    has_no_key: bool = False
    result: Any = None
    doubt: Exception | None = None
    """An earlier attempt may have executed it."""


class Group:
    """The waiting requests whose keys have the same owners."""

    __slots__ = ("failures", "is_read", "queue", "replicas", "tried")

    def __init__(self, replicas: Replicas) -> None:
        self.replicas = replicas
        self.queue: deque[Request] = deque()
        self.tried: set[HostPool] = set()
        self.failures = 0
        self.is_read = True

    def give_up(self, problem: Exception) -> None:
        for request in self.queue:
            request.result = request.doubt or problem
        self.queue.clear()


@dataclass(slots=True)
class Part:
    """What one host is sent at once."""

    pool: HostPool
    was_active: bool
    groups: list[Group] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    replies: list[Any] = field(default_factory=list)
    is_sent: bool = False
    is_whole: bool = False
    problem: redis.RedisError | None = None


class Batches:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._config = cluster.config
        self._counts = cluster.stats.counts
        self._attempts = Chain(cluster.config.attempt_interceptors)

    async def run(self, requests: list[Request], call: Call, parse: Any, may_resend: bool = True) -> None:
        """Each has its result afterwards; `parse` is for the lines."""
        by_replicas: dict[Replicas, Group] = {}
        for request in requests:
            if (group := by_replicas.get(request.replicas)) is None:
                group = by_replicas[request.replicas] = Group(request.replicas)
            group.queue.append(request)
            group.is_read = group.is_read and request.shape.is_read
        await self._run(list(by_replicas.values()), [], call, parse, may_resend)

    async def run_one(self, request: Request, call: Call, parse: Any) -> None:
        """The same; it needs no group while all goes well."""
        pool = request.replicas.near[0]
        if not pool.is_active:
            return await self.run([request], call, parse)
        part = Part(pool, True, [], [request], [])
        self._counts["HopsLocal" if pool.is_home else "HopsRemote"] += 1
        await self._attempt(part, call, parse, nothing)
        if part.problem is None and not isinstance(part.replies[0], Exception):
            pool.counts["success"] += 1
            request.result = part.replies[0]
            return None
        part.groups.append(group := Group(request.replicas))
        group.is_read = request.shape.is_read
        return await self._run([group], [part], call, parse, True)

    async def _run(self, groups: list[Group], parts: list[Part], call: Call, parse: Any, may_resend: bool) -> None:
        """`parts` have had their attempt."""
        while True:
            if failed := [failure for part in parts for failure in await self._settle(part, may_resend)]:
                await self._back_off(failed)
            if not (parts := self._share_out(groups)):
                return
            self._counts["BatchParts"] += len(parts) * call.is_batch
            if len(parts) == 1:
                await self._attempt(parts[0], call, parse, nothing)
            else:
                # In one order for all, or two batches could each hold the last line that the other one waits for.
                parts.sort(key=lambda part: id(part.pool))
                await self._cluster.runtime.together([partial(self._attempt, part, call, parse) for part in parts])

    async def lend(self, replicas: Replicas) -> Lease:
        """A line of its own, for a transaction."""
        group = Group(replicas)
        while pool := self._cluster.choose_to_stay(replicas, group.tried):
            was_active = pool.is_active
            try:
                lease = await pool.borrow()
            except DynoConnectError as problem:
                if self._cluster.is_hosts_fault(problem):
                    await self._cluster.note_failure(pool, problem)
                is_counted = self._counts_against(group, pool, was_active)
                if is_counted and not await self._cluster.waits_after(group.failures):
                    raise
            else:
                self._count_hop(pool, replicas)
                return lease
        raise NoAvailableHostsError(NOBODY)

    def _share_out(self, groups: list[Group]) -> list[Part]:
        parts: dict[HostPool, Part] = {}
        for group in groups:
            if not group.queue:
                continue
            pool = group.replicas.choose(group.tried, group.is_read)
            if pool is None:
                self._counts["NoHostCount"] += 1
                group.give_up(NoAvailableHostsError(NOBODY))
                continue
            self._count_hop(pool, group.replicas)
            part = parts.get(pool) or parts.setdefault(pool, Part(pool, pool.is_active))
            part.groups.append(group)
            if len(group.queue) <= self._config.batch_commands:
                part.requests += group.queue
                group.queue.clear()
            else:
                part.requests += [group.queue.popleft() for _ in range(self._config.batch_commands)]
        return list(parts.values())

    def _count_hop(self, pool: HostPool, replicas: Replicas) -> None:
        self._counts["HopsLocal" if pool.is_home else "HopsRemote"] += 1
        self._counts["NumFailover"] += pool is not replicas.near[0]

    async def _attempt(self, part: Part, call: Call, parse: Any, meanwhile: Meanwhile) -> None:
        try:
            if self._attempts.is_empty:
                await self._exchange(part, parse, meanwhile)
                return
            commands = [(request.args, request.options) for request in part.requests]
            number = 1 + max((len(group.tried) for group in part.groups), default=0)
            attempt = replace(call, commands=commands, is_batch=True, host=part.pool.host, attempt=number)
            await self._attempts.run(attempt, partial(self._exchange, part, parse, meanwhile))
            if not part.is_whole:
                raise redis.RedisError("an interceptor of attempts has to proceed, or to raise")
        except redis.RedisError as problem:
            part.problem = problem
            if part.is_whole:  # an interceptor says that they were lost
                part.replies.clear()

    async def _exchange(self, part: Part, parse: Any, meanwhile: Meanwhile) -> list[Any]:
        lease = await part.pool.borrow()
        try:
            part.is_sent = True
            await lease.line.send(part.requests)
            await meanwhile()
            await lease.line.read(part.requests, part.replies, parse)
            part.is_whole = True
        finally:
            await part.pool.give_back(lease, part.is_whole)
        return part.replies

    # ---- what has failed

    async def _settle(self, part: Part, may_resend: bool) -> list[tuple[Group, Exception]]:
        """The groups whose failure uses up a retry."""
        has_fates = False
        for request, reply in zip(part.requests, part.replies, strict=False):
            request.result = reply
            if not has_fates and isinstance(reply, Exception) and fate_of(reply):
                has_fates = True
                self._cluster.note_refusal(part.pool, reply)
        problem, pool = part.problem, part.pool
        if problem is None:
            pool.counts["success"] += 1
            if not has_fates:
                for group in part.groups:
                    group.failures = 0
                return []
            self._cluster.refresh_soon()  # it may be going away
        elif self._is_hosts_fault(part, problem):
            self._counts["SocketTimeout"] += part.is_sent
            await self._cluster.note_failure(pool, problem)
        groups = {group.replicas: group for group in part.groups}
        failed: dict[Group, Exception] = {}
        for request in self._again(part, may_resend):
            groups[request.replicas].queue.appendleft(request)
            failed[groups[request.replicas]] = request.result
            self._counts["Retried"] += 1
        for group in part.groups if problem is not None else ():  # later requests avoid this host too
            group.tried.add(pool)
        is_update = part.was_active and not part.is_sent
        return [(group, why) for group, why in failed.items() if self._counts_against(group, pool, is_update)]

    def _is_hosts_fault(self, part: Part, problem: Exception) -> bool:
        is_waiting = any(request.shape.may_block for request in part.requests)
        return self._cluster.is_hosts_fault(problem) and not (is_waiting and isinstance(problem, redis.TimeoutError))

    def _counts_against(self, group: Group, pool: HostPool, is_update: bool) -> bool:
        """To learn that a host is away costs no retry: else a datacenter of many could not be left."""
        group.tried.add(pool)
        if is_update and not pool.is_active:
            return False
        group.failures += 1
        return True

    def _again(self, part: Part, may_resend: bool) -> list[Request]:
        """Those that go again, the last one first; the others have their results."""
        found = []
        answered: set[str] = set()  # keys, of later requests
        written: set[str] = set()  # perhaps
        for place in reversed(range(len(part.requests))):
            request = part.requests[place]
            shape, keys = request.shape, set(map(text_of, request.shape.keys_in(request.args)))
            fate = self._fate(part, place)
            is_open = bool(fate) and not fate & Fate.UNDONE
            if is_open:
                request.result = as_unknown(request.result, part.pool.host.address)
                request.doubt = request.result
            is_in_order = keys.isdisjoint(written if shape.is_read else answered)
            if fate and is_in_order and self._may_go_again(request, is_open, may_resend):
                found.append(request)
            elif fate:
                request.result = request.doubt or request.result
            if not fate:
                answered |= keys
            if not shape.is_read and not fate & Fate.UNDONE:
                written |= keys
        return found

    def _fate(self, part: Part, place: int) -> Fate:
        """A request without a reply gets the part's problem for its result."""
        request, problem = part.requests[place], part.problem
        if place < len(part.replies):
            return fate_of(request.result) if isinstance(request.result, Exception) else Fate.ANSWERED
        request.result = problem
        if isinstance(problem, LOGIN) or not isinstance(problem, TRANSPORT):
            return Fate.ANSWERED
        is_refused = place == len(part.replies) and isinstance(problem, DynoConnectError | redis.BusyLoadingError)
        return Fate.OPEN if part.is_sent and not is_refused else Fate.UNDONE

    def _may_go_again(self, request: Request, is_open: bool, may_resend: bool) -> bool:
        config = self._config
        if not allows_retry(config.retry, request.result):
            return False
        if not is_open:
            return True
        if not may_resend or (config.retry_writes == "never" and not request.shape.is_read):
            return False
        if request.shape.is_script and not isinstance(request.result, ConnectionLostError):
            return False  # it may still be running, and an endless one would hang the next replica too
        return config.retry_writes == "always" or request.shape.is_repeatable(request.args)

    async def _back_off(self, failed: list[tuple[Group, Exception]]) -> None:
        retries = retries_of(self._config.retry)
        for group, problem in failed:
            if 0 <= retries < group.failures:
                # What stands behind the failed ones has not left, whatever has become of those.
                is_sure = not isinstance(problem, UnknownOutcomeError)
                group.give_up(problem if is_sure else DynoConnectError(f"not sent, as others have failed: {problem}"))
        if left := [group.failures for group, _ in failed if group.queue]:
            await self._cluster.waits_after(max(left))
