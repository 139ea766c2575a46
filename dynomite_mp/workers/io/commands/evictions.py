"""Puts the keys that a leader's datastore evicts into the log, so that the followers delete them too.

    datastore --keyspace event `evicted`--> its node, if it leads the key --DYNO:UNIT evicted--> the log

The leader probes each key again when it makes the entry. So a key that a client has written meanwhile stays.

Invariant: no eviction is logged while a replica may keep all keys, because that replica would delete the last copy.
"""

import asyncio
import itertools
import logging
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.key_events import EVENT, FLAGS
from dynomite_mp.workers.io.path.log_path import LogPath
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

KEYS_AT_ONCE: Final = 1000
MISSED: Final = "the followers keep the keys that this node's datastore evicts: %s; %s"


class Evictions:
    """Listens while the datastore of a node with the replication log can evict keys."""

    def __init__(self, context: CommandContext, path: LogPath, store: DatastoreAddress | None) -> None:
        self._context = context
        self._path = path
        self._store = store
        self._listener: asyncio.Task[None] | None = None
        self._problems: set[str] = set()

    def tick(self) -> None:
        if self._store is None or not self._path.evicts:
            return
        if self._listener is None or self._listener.done():
            self._listener = self._context.spawn(self._listen(self._store))
        self._context.spawn(self._enable_events())

    async def _enable_events(self) -> None:
        """A client or a restart can change the flags at any time."""
        reply = await self._context.send(None, request(b"CONFIG", b"GET", FLAGS))
        if not is_error(reply):
            flags = b"".join(map(text_of, elements_of(reply)[1:]))
            if b"E" not in flags or not (b"e" in flags or b"A" in flags):
                reply = await self._context.send(None, request(b"CONFIG", b"SET", FLAGS, flags + b"Ee"))
        if is_error(reply):
            self._warn(reply[1:-2].decode(errors="replace"), "give it the notify-keyspace-events flags Ee")

    async def _listen(self, store: DatastoreAddress) -> None:
        asked = request(b"PSUBSCRIBE", b"__keyevent@*__:evicted")
        try:
            async for said in replies_to(asked, store, DIALECTS[self._context.config.data_store]):
                events = ((EVENT.fullmatch(one[2]), one[3]) for one in said if one[0] == b"pmessage")
                await self._log([named(int(channel[2]), key) for channel, key in events if channel])
        except (OSError, DatastoreUnreachable) as problem:
            self._warn(str(problem), "trying again")

    async def _log(self, names: Sequence[bytes]) -> None:
        """Further events wait in the datastore meanwhile."""
        if not self._path.may_log_evictions:
            return
        command_path, asked = self._context.command_path, []
        led = sorted((command_path.group_of(name), name) for name in names if command_path.leads(name))
        for _, group in itertools.groupby(led, lambda one: one[0]):
            keys = [name for _, name in group]
            pages = (keys[at : at + KEYS_AT_ONCE] for at in range(0, len(keys), KEYS_AT_ONCE))
            asked += [self._context.send(None, transactions.wrap(page, transactions.EVICTED)) for page in pages]
        for reply in filter(is_error, await asyncio.gather(*asked)):
            self._warn(reply[1:-2].decode(errors="replace"), "they stay until they are written or evicted there")

    def _warn(self, problem: str, hint: str) -> None:
        if problem not in self._problems:
            self._problems.add(problem)
            log.warning(MISSED, problem, hint)
