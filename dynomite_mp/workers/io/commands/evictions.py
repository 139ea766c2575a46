"""Puts the keys that a leader's datastore evicts into the log, so that the followers delete them too.

    datastore --keyspace event `evicted`--> its node, if it leads the key --DYNO:UNIT evicted--> the log

The leader probes each key again when it makes the entry. So a key that a client has written meanwhile stays.
A follower keeps the names of its latest evictions, and logs them if it becomes the leader.

Invariant: no eviction is logged while a replica may keep all keys, because that replica would delete the last copy.
"""

import asyncio
import contextlib
import itertools
import logging
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from dynomite_mp.datastore.dialect import DIALECTS, Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.key_events import EVENT, EVICTION_FLAGS, FLAGS, KeyEvents
from dynomite_mp.workers.io.path.log_path import LogPath
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

KEYS_AT_ONCE: Final = 1000
UNLOGGED_BYTES_MOST: Final = 8 << 20  # the other replicas have usually evicted older keys themselves
NAME_BYTES: Final = 48  # of memory, beside its text
GET_FLAGS: Final = request(b"CONFIG", b"GET", FLAGS)
MISSED: Final = "the followers keep the keys that this node's datastore evicts: %s; %s"


async def add_flags(store: DatastoreAddress, dialect: Dialect, flags: bytes) -> None:
    """Add Ee to the datastore's flags, which were `flags` a moment ago.

    CONFIG SET has no condition. So a transaction shows what it has replaced, and a client's newer flags are put back.
    """
    expected = flags
    while True:
        setting = request(b"CONFIG", b"SET", FLAGS, flags + EVICTION_FLAGS)
        asked, said = (request(b"MULTI"), GET_FLAGS, setting, GET_FLAGS, request(b"EXEC")), list[Any]()
        async with contextlib.aclosing(replies_to(b"".join(asked), store, dialect)) as replies:
            while len(said) < len(asked):
                said += await anext(replies)
        before, result, after = said[-1]
        if isinstance(result, Exception):
            raise DatastoreUnreachable(str(result))
        if before[1] == expected:
            return
        flags, expected = before[1], after[1]


class Evictions:
    """Listens while the datastore of a node with the replication log can evict keys."""

    def __init__(
        self, context: CommandContext, path: LogPath, events: KeyEvents, store: DatastoreAddress | None
    ) -> None:
        self._events = events
        self._context = context
        self._path = path
        self._store = store
        self._listener: asyncio.Task[None] | None = None
        self._problems: set[str] = set()
        self._unlogged: dict[int, deque[bytes]] = {}  # by the group of their shard; none is empty
        self._unlogged_bytes = 0

    def tick(self) -> None:
        if self._path.evicts or self._events.needs_evictions:
            self.check()

    def check(self) -> None:
        """Also call it when the log or the datastore starts, because a full cache evicts from its first write on."""
        if self._store is not None and self._context.command_path.is_first_worker:
            self._context.spawn(self._follow_policy(self._store))

    async def _follow_policy(self, store: DatastoreAddress) -> None:
        if self._context.command_path.is_logged:
            self._events.note_eviction_policy(await self._context.send(None, request(b"INFO", b"memory")))
        if not self._events.needs_evictions:
            return
        if self._listener is None or self._listener.done():
            self._listener = self._context.spawn(self._listen(store))
        await self._enable_events(store)
        await self._log_unlogged()

    async def _enable_events(self, store: DatastoreAddress) -> None:
        """A client or a restart can change the flags at any time."""
        reply = await self._context.send(None, GET_FLAGS)
        try:
            if is_error(reply):
                raise DatastoreUnreachable(reply[1:-2].decode(errors="replace"))
            flags = b"".join(map(text_of, elements_of(reply)[1:]))
            if b"E" not in flags or not (b"e" in flags or b"A" in flags):
                await add_flags(store, DIALECTS[self._context.config.data_store], flags)
        except (OSError, DatastoreUnreachable) as problem:
            self._warn(str(problem), "give it the notify-keyspace-events flags Ee")

    async def _listen(self, store: DatastoreAddress) -> None:
        asked = request(b"PSUBSCRIBE", b"__keyevent@*__:evicted")
        try:
            async for said in replies_to(asked, store, DIALECTS[self._context.config.data_store]):
                events = ((EVENT.fullmatch(one[2]), one[3]) for one in said if one[0] == b"pmessage")
                names = (named(int(channel[2]), key) for channel, key in events if channel)
                await self._log([name for name in names if not name.startswith(RESERVED)])  # a position has no leader
        except (OSError, DatastoreUnreachable) as problem:
            self._warn(str(problem), "trying again")

    async def _log(self, names: Sequence[bytes]) -> None:
        """Further events wait in the datastore meanwhile."""
        command_path, asked, led = self._context.command_path, [], []
        may_log = self._path.may_log_evictions
        for name in names:
            if may_log and command_path.leads(name):
                led.append((command_path.group_of(name), name))
            else:
                self._keep(name)
        for _, group in itertools.groupby(sorted(led), lambda one: one[0]):
            keys = [name for _, name in group]
            pages = (keys[at : at + KEYS_AT_ONCE] for at in range(0, len(keys), KEYS_AT_ONCE))
            asked += [self._context.send(None, transactions.wrap(page, transactions.EVICTED)) for page in pages]
        for reply in filter(is_error, await asyncio.gather(*asked)):
            self._warn(reply[1:-2].decode(errors="replace"), "they stay until they are written or evicted there")

    def _keep(self, name: bytes) -> None:
        self._unlogged.setdefault(self._context.command_path.group_of(name), deque()).append(name)
        self._unlogged_bytes += NAME_BYTES + len(name)
        while self._unlogged_bytes > UNLOGGED_BYTES_MOST:
            self._take(max(self._unlogged, key=lambda group: len(self._unlogged[group])))

    def _take(self, group: int) -> list[bytes]:
        """Remove the group's oldest names."""
        kept = self._unlogged[group]
        names = [kept.popleft() for _ in range(min(KEYS_AT_ONCE, len(kept)))]
        self._unlogged_bytes -= NAME_BYTES * len(names) + sum(map(len, names))
        if not kept:
            del self._unlogged[group]
        return names

    async def _log_unlogged(self) -> None:
        for group in list(self._unlogged):
            while group in self._unlogged and self._is_due(group):
                await self._log(self._take(group))

    def _is_due(self, group: int) -> bool:
        """The oldest name stands for its group, unless a change of the topology has moved it to another one."""
        command_path, oldest = self._context.command_path, self._unlogged[group][0]
        return command_path.group_of(oldest) != group or (self._path.may_log_evictions and command_path.leads(oldest))

    def _warn(self, problem: str, hint: str) -> None:
        if problem not in self._problems:
            self._problems.add(problem)
            log.warning(MISSED, problem, hint)
