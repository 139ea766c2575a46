"""Where every operation of a client passes: its interceptors, then its plan and its batches, then its statistics."""

import itertools
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol, cast

import redis

from dynomite_mp.client.batches import Batches, Request
from dynomite_mp.client.calls import Call, Chain, Command
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.errors import (
    TRANSPORT,
    DynoError,
    NoAvailableHostsError,
    PipelineKeyError,
    ThrottledError,
    UnknownOutcomeError,
    as_unknown,
    fate_of,
)
from dynomite_mp.client.pool import Lease
from dynomite_mp.client.ring import Replicas, Ring
from dynomite_mp.client.shapes import Args, Shape
from dynomite_mp.errors import Fate

COUNTED: Final = (
    (ThrottledError, "Throttled"), (redis.TimeoutError, "OperationTimeout"), (UnknownOutcomeError, "UnknownError"),
    (redis.ResponseError, "BadRequest"),
)  # fmt: skip

Merge = Callable[[list[Any]], Any]
Pieces = tuple[list[Request], Merge]
"""Of a command for several hosts, and what makes one result of theirs."""


class Planner(Protocol):
    """Of one protocol."""

    def shape_of(self, args: Args) -> Shape: ...

    def plan(self, ring: Ring, args: Args, options: dict[str, Any]) -> Request | Pieces: ...

    def replicas_of(self, ring: Ring, commands: Sequence[Command]) -> Replicas:
        """Of their first key."""


class Gateway:
    def __init__(self, cluster: Cluster, planner: Planner) -> None:
        self.cluster = cluster
        self._planner = planner
        self._batches = Batches(cluster)
        self._chain = Chain(cluster.config.interceptors)

    def one(self, args: Args, options: dict[str, Any], parse: Any) -> Coroutine[Any, Any, Any]:
        return self.around(self._planner.shape_of(args).name, [(args, options)], False, partial(self._result, parse))

    async def batch(self, commands: Sequence[Command], parse: Any, is_pinned: bool) -> list[Any]:
        """Errors stand in their places."""
        results = await self.around("PIPELINE", commands, True, lambda call: self._results(call, parse, is_pinned))
        return list(results)

    async def around(
        self, name: str, commands: Sequence[Command], is_batch: bool, act: Callable[[Call], Awaitable[Any]]
    ) -> Any:
        cluster, began_s = self.cluster, time.monotonic()
        call = Call(name, list(commands), cluster.runtime.sleep, is_batch, cluster.config.name, self._planner.shape_of)
        latencies, counts = cluster.stats.of(name), cluster.stats.counts
        try:
            result = await (act(call) if self._chain.is_empty else self._chain.run(call, lambda: act(call)))
        except Exception as problem:
            latencies.errors += 1
            counts["OperationFailure"] += 1
            if counted := next((counter for kind, counter in COUNTED if isinstance(problem, kind)), None):
                counts[counted] += 1
            raise
        finally:
            latencies.add(time.monotonic() - began_s)
        counts["OperationSuccess"] += 1
        return result

    async def _result(self, parse: Any, call: Call) -> Any:
        ring = await self.cluster.ring()
        plan = self._planner.plan(ring, *call.commands[0])
        if isinstance(plan, Request):
            await self._batches.run_one(plan, call, parse)
            result = plan.result
        else:
            await self._batches.run(plan[0], call, parse)
            result = _merged(*plan)
        if isinstance(result, Exception):
            if _has_no_host(plan) and await self.cluster.ring() is not ring:
                return await self._result(parse, call)
            raise result
        return result

    async def _results(self, call: Call, parse: Any, is_pinned: bool) -> list[Any]:
        ring, plan = await self.cluster.ring(), self._planner.plan
        plans = [plan(ring, args, options) for args, options in call.commands]
        for requests in [self._pinned(ring, call, plans)] if is_pinned else _runs(plans):
            await self._batches.run(requests, call, parse, not is_pinned)
        results = [one.result if isinstance(one, Request) else _merged(*one) for one in plans]
        left = sum(1 for _ in itertools.takewhile(_has_no_host, reversed(plans)))  # only the end, to keep the order
        if left and await self.cluster.ring() is not ring:
            results[-left:] = await self._results(replace(call, commands=call.commands[-left:]), parse, is_pinned)
        return results

    def _pinned(self, ring: Ring, call: Call, plans: list[Request | Pieces]) -> list[Request]:
        replicas, requests = self._planner.replicas_of(ring, call.commands), []
        for one in plans:
            if not isinstance(one, Request) or not (one.replicas is replicas or one.has_no_key):
                raise PipelineKeyError("the keys of a pinned pipeline have several owners; give them one hash tag")
            one.replicas = replicas
            requests.append(one)
        return requests

    # ---- transactions: redis-py's own, on a line of the first key's owner

    async def lend(self, commands: Sequence[Command]) -> Lease:
        return await self._batches.lend(self._planner.replicas_of(await self.cluster.ring(), commands))

    async def judged(self, lease: Lease, problem: redis.RedisError) -> redis.RedisError:
        """What to raise for an EXEC. A connection that is lost while keys are watched is a WatchError to redis-py,
        after which applications run the transaction again."""
        cause = problem.__context__ if isinstance(problem, redis.WatchError) else problem
        if isinstance(cause, TRANSPORT) and not isinstance(cause, DynoError) and self.cluster.is_hosts_fault(cause):
            await self.cluster.note_failure(lease.pool, cause)
            return as_unknown(cause, lease.pool.host.address)
        self.cluster.note_refusal(lease.pool, problem)
        fate = fate_of(problem)
        return as_unknown(problem, lease.pool.host.address) if fate and not fate & Fate.UNDONE else problem


def _runs(plans: list[Request | Pieces]) -> list[list[Request]]:
    """What has no key (PUBLISH, FLUSHDB) keeps its place among all others: the batch is cut before and behind it,
    unless all go the same way."""
    if all(type(one) is Request and not one.has_no_key for one in plans):
        return [cast(list[Request], plans)]
    runs: list[list[Request]] = [[]]
    only: Replicas | None = None  # of the last run, if it has one group
    is_ordered = False  # it has one without a key
    for one in plans:
        for request in (one,) if isinstance(one, Request) else one[0]:
            run = runs[-1]
            if request.has_no_key and only is not None and request is one:
                request.replicas = only
            if run and request.replicas is not only and (is_ordered or request.has_no_key):
                runs.append(run := [])
                is_ordered = False
            only = request.replicas if not run or request.replicas is only else None
            is_ordered = is_ordered or request.has_no_key
            run.append(request)
    return runs


def _has_no_host(plan: Request | Pieces) -> bool:
    """No part of it was executed. If the topology has changed meanwhile, its new owners can take it."""
    requests = [plan] if isinstance(plan, Request) else plan[0]
    return bool(requests) and all(isinstance(one.result, NoAvailableHostsError) for one in requests)


def _merged(pieces: list[Request], merge: Merge) -> Any:
    results = [piece.result for piece in pieces]
    errors = [result for result in results if isinstance(result, Exception)]
    if errors:
        return next((one for one in errors if isinstance(one, UnknownOutcomeError)), errors[0])
    return merge(results)
