"""Keeps reads away from this node's datastore under fan-out, while it may be missing writes.

    a start, a new datastore connection, a hint ... --> declines reads, unless no other replica answers
    the replication process finds nothing missing, and all reloads have come --> serves reads again

A change of the primary is not ordered with the writes in flight, so a running primary must keep its rank. A node loses
its rank only if it has been absent. A hint is no sign of that: a node that stops makes hints of its writes in flight.

An earlier release sends hints and new writes at the same time, so they arrive out of order. Each key that gets a hint
from such a node is therefore reloaded: its leader sends the whole value, in order with later writes.
"""

import asyncio
import itertools
import logging
import math
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.compat.fanout.io.path import FanoutPath
from dynomite_mp.compat.fanout.recent_writes import RecentWrites
from dynomite_mp.enums import NodeState
from dynomite_mp.ipc.proxies import ReplicationProxy
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts

log = logging.getLogger("dynomite_mp.io")

POLL_S: Final = 0.05
ANSWER_S: Final = 5.0
ASK_AGAIN_S: Final = 2.0
RELOADS_MOST: Final = 1000  # in flight
FETCH_S: Final = 5.0


class CatchUp:
    def __init__(
        self,
        path: RequestPath,
        fanout: FanoutPath,
        context: WorkerContext,
        broadcasts: Broadcasts,
        replication: ReplicationProxy,
        on_change: Callable[[], None],
    ) -> None:
        self._fanout, self._on_change = fanout, on_change
        self._path, self._context, self._broadcasts = path, context, broadcasts
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._checks = 0
        self._wanted: dict[bytes, None] = {}  # keys to reload
        self._asked: dict[bytes, float] = {}  # when each was asked for
        self._came_s = 0.0
        self.earlier: set[bytes] = set()
        """The addresses of this datacenter's nodes that run an earlier release."""
        self.is_complete = False
        self.has_rank = False
        """The node has caught up since it was last absent."""
        self.since_ms = time.time_ns() // 1_000_000
        fanout.missed.on_behind = replication.hints_watch
        path.questions.on_behind = self.decline_reads

    def begin(self, peers: Iterable[str]) -> None:
        """Fan-out begins. Hints from an earlier run may be waiting, for this node and for these peers."""
        self._fanout.timestamps.recent = RecentWrites(self._on_doubt, self._on_value)
        for address in peers:
            self._fanout.missed.watch(address.encode())
        self.doubt()

    def end(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._fanout.timestamps.recent = None
        self._path.owners.is_catching_up = False
        self._fanout.missed.forget()

    def doubt(self) -> None:
        """Note that this node or its datastore has been absent."""
        if self._fanout.timestamps.recent is not None:
            self._set_rank(False)
        self.decline_reads()

    def decline_reads(self) -> None:
        """Decline reads until a check has found nothing missing."""
        if self._fanout.timestamps.recent is not None:
            self._set_complete(False)
            self.check()

    def on_state_change(self, before: NodeState, now: NodeState) -> None:
        """Hints may be waiting for a node that returns from standby."""
        if now is NodeState.NORMAL and before is not NodeState.NORMAL:
            self.doubt()

    def check(self) -> None:
        """Find out whether writes are missing."""
        self._checks += 1
        if self._task is None and self._fanout.timestamps.recent is not None:
            self._task = self._loop.create_task(self._run())

    async def ask_replication(self, *question: Any) -> Any:
        """Call this node's replication process. Return None if it does not answer."""
        answer: asyncio.Future[bytes] = self._loop.create_future()
        self._broadcasts.call(question, ANSWER_S, lambda packed: None if answer.done() else answer.set_result(packed))
        packed = await answer
        return msgpack.unpackb(packed) if packed else None

    async def fetch(self, keys: Sequence[bytes]) -> list[bytes]:
        """Reload keys from the leaders of an earlier release. Return the keys that have not come."""
        if not self.earlier:
            return list(keys)
        self._wanted.update(dict.fromkeys(keys))
        self._came_s = self._loop.time()
        self.check()
        while any(key in self._wanted for key in keys) and self._loop.time() < self._came_s + FETCH_S:
            await asyncio.sleep(POLL_S)
        return [key for key in keys if key in self._wanted or not self.earlier]

    async def _run(self) -> None:
        self._came_s = self._loop.time()
        while True:
            checks = self._checks
            self._reload()
            recent = self._fanout.timestamps.recent
            assert recent is not None
            needs_repair, recent.has_unknown_outcome = recent.has_unknown_outcome, False
            answer = await self.ask_replication("is_missing_writes", needs_repair)
            recent.has_unknown_outcome |= needs_repair and answer is None
            is_missing = answer is not False
            if not (is_missing or self._wanted) and checks == self._checks:
                break
            if is_missing:
                self._set_complete(False)
            await asyncio.sleep(POLL_S)
        self._task = None
        self._set_complete(True)
        self._set_rank(True)

    def _set_rank(self, has_rank: bool) -> None:
        if has_rank != self.has_rank:
            self.has_rank, self.since_ms = has_rank, time.time_ns() // 1_000_000
            self._on_change()

    def _set_complete(self, is_complete: bool) -> None:
        if is_complete != self.is_complete:
            self.is_complete = is_complete
            log.info("this node %s", "has caught up" if is_complete else "may be missing writes, and catches up")
            self._on_change()
        self._path.owners.is_catching_up = not is_complete
        self._context.port.slab.set_gauge("catching_up", not is_complete)

    def _on_doubt(self, keys: Sequence[bytes], is_hint: bool) -> None:
        if self.earlier:
            self._wanted.update(dict.fromkeys(keys))
            for key in keys:
                self._asked.pop(key, None)  # a value that is on its way may be older than this write
        if is_hint and self.is_complete:
            self.decline_reads()
        elif self.earlier:
            self.check()

    def _on_value(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            if self._asked.pop(key, None) is not None:
                del self._wanted[key]
                self._came_s = self._loop.time()

    def _reload(self) -> None:
        now_s = self._loop.time()
        if self._wanted and now_s > self._came_s + self._context.config.catch_up_max_ms / 1000:
            log.error("%d keys cannot be reloaded, and may differ; run `dynomite-mp repair`", len(self._wanted))
            self._wanted, self._asked = {}, {}
        for key in list(itertools.islice(self._wanted, RELOADS_MOST)):
            if now_s < self._asked.get(key, -math.inf) + ASK_AGAIN_S:
                continue
            self._asked[key] = now_s
            if not self._fanout.primary.ask_for_value(key, self.earlier):
                del self._wanted[key], self._asked[key]
