"""The commands that `admin_commands` passes on: CONFIG SET goes to all datastores, and the others go to one.

A node that is down misses a setting, and a datastore forgets the setting when it restarts.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import anchor, named
from dynomite_mp.protocol.redis.migration import as_copy, migration_of
from dynomite_mp.protocol.redis.replies import OK_LINE, error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.key_events import KeyEvents, sets_flags
from dynomite_mp.workers.io.commands.outbox_barrier import drain_outboxes
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.links.store_stream import READ_BYTES, open_store

log = logging.getLogger("dynomite_mp.io")

FOR_ONE: Final = (
    *("config|resetstat", "config|rewrite", "debug", "pfdebug", "pfselftest", "save", "bgsave", "bgrewriteaof"),
    *("replicaof", "slaveof"),
)
PASSED_ON: Final = frozenset({*FOR_ONE, "config|set", "sync", "migrate"})
DEBUG_ON_KEYS: Final = frozenset(
    {b"object", b"sdslen", b"listpack", b"quicklist", b"ziplist", b"digest-value", b"htstats-key", b"populate"}
)
UNREAD_BYTES: Final = 4 << 20  # limit for a SYNC client; further data waits in the datastore
READ_ON_S, GONE_S = 0.01, 1.0


class Administration:
    """Passes admin commands on. `configured` gets the settings that datastores accepted, by lower-case name."""

    def __init__(
        self,
        context: CommandContext,
        events: KeyEvents,
        store: DatastoreAddress | None,
        configured: Callable[[dict[bytes, bytes]], object],
    ) -> None:
        self._context = context
        self._events = events
        self._store = store
        self._configured = configured
        context.broadcasts.handlers["configure"] = self._on_configure
        self.handlers: Handlers = {
            **dict.fromkeys(FOR_ONE, self._at_one),
            "config|set": lambda session, words: Later(self._configure(session, words)),
            "sync": lambda session, _: Later(self._sync(session)),
            "migrate": lambda session, words: Later(self._migrate(session, words)),
        }

    def serves(self, name: str, words: list[bytes]) -> bool:
        return name in PASSED_ON and (self._context.config.admin_commands or sets_flags(words))

    def _at_one(self, session: Session, words: list[bytes]) -> Verdict:
        context, name = self._context, words[0].lower()
        if context.command_path.is_logged and name != b"pfdebug":
            return Later(self._beside_log(session, words))
        if context.is_alone or session.database or name == b"pfdebug":
            return Later(context.at_leader(session, request(*words)))
        return Instead(request(*words))

    async def _beside_log(self, session: Session, words: list[bytes]) -> bytes:
        """Run an admin command that makes no log entry.

        Through the log it would run in a transaction, where Redis refuses SAVE and postpones BGSAVE. It therefore goes
        through the log only to reach its database's leader on another node, or to run in the client's database.
        """
        context, asked = self._context, request(*words)
        is_led_elsewhere = session.database and not context.command_path.leads(anchor(session.database))
        is_on_keys = words[0].lower() == b"debug" and b"".join(words[1:2]).lower() in DEBUG_ON_KEYS
        if (is_led_elsewhere and words[0].lower() != b"save") or (is_on_keys and session.database):
            return await context.client_read_at_leader(session, context.keys_of(session, asked), asked)
        await context.until_logged()
        return await context.send(session, asked)

    async def _migrate(self, session: Session, words: list[bytes]) -> bytes:
        """Run MIGRATE. In a cluster, the leader's datastore sends copies, and an ordinary DEL then removes the keys."""
        context, migration = self._context, migration_of(words)
        is_in_steps = not (context.is_alone or migration.is_copy)
        keys = [named(session.database, key) for key in migration.keys]
        if keys and not await drain_outboxes(context, keys[0]):  # all keys are in one shard
            return error_line("outboxes_pending")
        asked = request(*(as_copy(words) if is_in_steps else words))
        reply = await context.send_transaction(session, keys, transactions.READ, [asked])
        if (
            is_in_steps
            and reply == OK_LINE
            and is_error(refusal := await context.ask(session, b"DEL", *migration.keys))
        ):
            return transactions.error_of_parts([reply, refusal])
        return reply

    async def _configure(self, session: Session, words: list[bytes]) -> bytes:
        """Run CONFIG SET on the local datastore, and broadcast it if the datastore accepts it."""
        await self._context.until_logged()  # a setting must not apply to the client's earlier writes
        if sets_flags(words):
            return await self._events.set_flags(session, words)
        reply = await self._events.configure(session, words)
        if not is_error(reply):
            await self._context.broadcasts.ask(
                self._context.whom_to_tell(session), "configure", self._context.broadcasts.place, words
            )
        return reply

    def _on_configure(self, place: str, words: list[bytes]) -> None:
        context = self._context
        if not context.config.admin_commands:
            return
        if context.command_path.is_first_worker and place != context.broadcasts.place:
            context.send(None, request(*self._events.completed(*words))).add_done_callback(_note_refusal)
        self._configured(dict(zip(map(bytes.lower, words[2::2]), words[3::2], strict=True)))

    async def _sync(self, session: Session) -> bytes:
        """Stream the local datastore's snapshot and then its writes to the client, until either side disconnects."""
        assert self._store is not None  # without a datastore no client is served
        try:
            reader, writer = await open_store(self._store, DIALECTS[self._context.config.data_store])
        except (OSError, DatastoreUnreachable) as problem:
            log.warning("SYNC of %s: %s", session.address, problem)
            return error_line("datastore_refused")
        writer.write(request(b"SYNC"))
        self._context.spawn(self._pass_on(session, reader, writer))
        return b""

    async def _pass_on(self, session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while session.conn is not None and not reader.at_eof():
                if session.conn.unread_bytes > UNREAD_BYTES:
                    await asyncio.sleep(READ_ON_S)
                    continue
                try:
                    self._context.push(session, await asyncio.wait_for(reader.read(READ_BYTES), GONE_S))
                except TimeoutError:
                    continue
        except OSError as problem:
            log.warning("SYNC of %s ends: %s", session.address, problem)
        finally:
            writer.close()
            session.close()


def _note_refusal(reply: asyncio.Future[bytes]) -> None:
    if is_error(reply.result()):
        log.warning("the datastore refuses CONFIG SET, as sent by another node: %s", reply.result().decode().strip())
