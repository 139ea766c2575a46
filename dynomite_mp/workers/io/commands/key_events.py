"""Keyspace events. Each node listens to its datastore, and broadcasts the events of keys that it leads.

    CONFIG SET notify-keyspace-events --cluster_values--> every datastore --events--> its node --if leader--> channels

A subscriber in the same datacenter therefore gets each event once, except during a change of leader. No node listens
until its `datastore_config` has the flags, or a client has set them through a node.

Invariant: a node never takes the flags for evictions from a datastore that evicts; see evictions.py.
"""

import asyncio
import logging
import re
from itertools import pairwise
from typing import Final

from dynomite_mp.config.datastore_lines import value_of
from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.datastore.redis.field_rewrites import REWRITE_CHANNEL
from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.channels import CHANNEL
from dynomite_mp.workers.io.commands.cluster_values import ClusterValues
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

FLAGS: Final = b"notify-keyspace-events"
EVENT: Final = re.compile(rb"__key(space|event)@(\d|1[0-5])__:(.*)", re.DOTALL)
EVICTION_FLAGS: Final = b"Ee"
EVICTS: Final = re.compile(rb"\nmaxmemory:[1-9].*\nmaxmemory_policy:(?!noeviction)", re.DOTALL)
AGAIN_S: Final = 1.0


def sets_flags(words: list[bytes]) -> bool:
    return len(words) == 4 and [word.lower() for word in words[:3]] == [b"config", b"set", FLAGS]


class KeyEvents:
    def __init__(self, context: CommandContext, store: DatastoreAddress | None) -> None:
        self._context = context
        self._store = store
        self._flags = ClusterValues(context, "key_events", self._apply)
        self._listener: asyncio.Task[None] | None = None
        self._has_begun = asyncio.Event()
        self._is_configured = bool(value_of(context.config.datastore_config, FLAGS.decode()))
        self.needs_evictions = False

    def tick(self) -> None:
        self._flags.tick()
        if self._is_configured and self._context.command_path.is_first_worker:
            self._start_listening()

    def note_eviction_policy(self, reply: bytes) -> None:
        """Take the datastore's reply to INFO memory."""
        if not is_error(reply):
            self.needs_evictions = EVICTS.search(reply) is not None

    def completed(self, *words: bytes) -> list[bytes]:
        """Return a CONFIG SET that keeps the flags for evictions."""
        needed = EVICTION_FLAGS if self.needs_evictions else b""
        return [words[0], *(word + needed if name.lower() == FLAGS else word for name, word in pairwise(words))]

    async def configure(self, session: Session, words: list[bytes]) -> bytes:
        """Run a client's CONFIG SET on the local datastore."""
        if self._context.command_path.is_logged and FLAGS in map(bytes.lower, words):
            self.note_eviction_policy(await self._context.ask_datastore(session, b"INFO", b"memory"))
        return await self._context.ask_datastore(session, *self.completed(*words))

    async def set_flags(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self._flags.refusal(session) or await self.configure(session, words)
        if not is_error(reply):
            reply = await self._flags.change({FLAGS: words[3]}, session) or reply
            if self._listener is not None:
                await self._has_begun.wait()
        return reply

    def _apply(self, _name: bytes, flags: bytes) -> None:
        self._context.send(None, request(*self.completed(b"CONFIG", b"SET", FLAGS, flags)))
        self._start_listening()

    def _start_listening(self) -> None:
        if self._listener is None and self._store is not None:
            self._listener = self._context.spawn(self._keep_listening(self._store))

    async def _keep_listening(self, store: DatastoreAddress) -> None:
        said = ""
        while True:
            try:
                await self._listen(store)
            except (OSError, DatastoreUnreachable) as problem:
                if str(problem) != said:
                    log.warning("keyspace events of the datastore are missed: %s; trying again", problem)
                said = str(problem)
            self._has_begun.set()
            await asyncio.sleep(AGAIN_S)

    async def _listen(self, store: DatastoreAddress) -> None:
        flags, ask = self._flags.values.get(FLAGS, b""), self._context.broadcasts.ask
        asked = request(*self.completed(b"CONFIG", b"SET", FLAGS, flags)) if FLAGS in self._flags.names else b""
        asked += request(b"PSUBSCRIBE", b"__key*@*__:*")
        is_rewriting = False
        async for said in replies_to(asked, store, DIALECTS[self._context.config.data_store]):
            self._has_begun.set()
            events = []
            for channel, message in (one[2:] for one in said if one[0] == b"pmessage"):
                if channel == REWRITE_CHANNEL:
                    is_rewriting = message == b"1"
                elif not is_rewriting and self._is_led(channel, message):
                    events.append((channel, message))
            # While these are being broadcast, further events wait in the datastore.
            await asyncio.gather(*(ask(OWN_DATACENTER, "message", CHANNEL, *event) for event in events))

    def _is_led(self, channel: bytes, message: bytes) -> bool:
        event = EVENT.fullmatch(channel)
        if event is None:
            return False
        return self._context.command_path.leads(named(int(event[2]), event[3] if event[1] == b"space" else message))
