"""Commands that cover all keys of a database, or that involve two databases.

On a single node, the datastore answers them. In a cluster, the replication process asks a whole rack (cluster_scan).
Commands that write are turned into ordinary writes, so that a replica that is down misses none. With
`cluster_mode: slots`, reads of database 0 cover only this node's datastore, so they wait until it is current.

A flush is one entry in the log of each shard where that is possible. Otherwise it deletes the keys one by one. A flush
cannot be merged with the writes of another datacenter or an isolated leader, and it empties all shards of a node.
"""

import asyncio
from collections import deque
from dataclasses import replace
from functools import partial
from typing import Final

from dynomite_mp.datastore.redis.hidden import without_positions
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.enums import Consistency
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import OK_LINE, elements_of, encode_reply, error_line, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_guard import RANDOM_TRIES
from dynomite_mp.workers.io.commands.context import LEADER_LOST, CommandContext, Handlers, Later, Verdict
from dynomite_mp.workers.io.commands.key_transfer import KeyTransfer
from dynomite_mp.workers.io.commands.outbox_barrier import drain_outboxes
from dynomite_mp.workers.io.commands.sessions import Session, Sessions
from dynomite_mp.workers.io.service_watch import ServiceWatch
from dynomite_mp.workers.links.security import SECURITY

REMOVED_AT_ONCE: Final = b"2000"
PAGES_IN_FLIGHT: Final = 3
READS: Final = {"dbsize": "count", "keys": "keys", "randomkey": "any_key", "scan": "page"}


class Keyspace:
    def __init__(self, context: CommandContext, sessions: Sessions, watch: ServiceWatch) -> None:
        self._context = context
        self._sessions = sessions
        self._watch = watch
        self.handlers: Handlers = {
            **{name: partial(self._read, word) for name, word in READS.items()},
            **dict.fromkeys(("flushdb", "flushall"), lambda session, words: Later(self._flush(session, words))),
            **dict.fromkeys(("sort", "sort_ro"), self._sort),
            "swapdb": self._swap,
            "move": lambda session, words: Later(self._carry(session, words, words[1], words[2])),
            "copy": self._copy,
        }

    def _read(self, word: str, session: Session, words: list[bytes]) -> Verdict:
        context = self._context
        if context.is_alone:
            return Later(context.at_leader(session, request(*words))) if session.database else None
        if self._sessions.has_slots and not session.database:  # its clients ask every primary and add up
            return Later(self._here(session, words))
        if context.has_one_owner and word != "page" and not session.database and context.command_path.is_whole():
            return Later(self._here(session, words))  # not for SCAN, whose cursor other nodes must understand
        return Later(self._everywhere(word, session, words))

    async def _everywhere(self, word: str, session: Session, words: list[bytes]) -> bytes:
        refusal = await self._context.confirm_reads(session)
        return refusal or await self._context.ask_all(word, session.protocol, session.database, words[1:])

    async def _here(self, session: Session, words: list[bytes]) -> bytes:
        context = self._context
        if refusal := await context.confirm_reads(session, is_here=self._sessions.has_slots):
            return refusal
        if not await self._watch.catches_up():
            return error_line("keys_incomplete")
        if not context.positions:
            return await context.ask(session, *words)
        await context.until_logged()
        if words[0].lower() != b"randomkey":
            return without_positions(words[0], await context.ask(session, *words), context.positions)
        for _ in range(RANDOM_TRIES):
            if RESERVED not in (reply := await context.ask(session, *words)):
                return reply
        return encode_reply(None, session.protocol)

    async def _alone(self, session: Session, words: list[bytes]) -> bytes:
        """Run a write on a single node, then poll for blocked clients, because its keys are not reported."""
        reply = await self._context.at_leader(session, request(*words))
        self._context.broadcasts.ask(OWN_NODE, "look")
        return reply

    async def _flush(self, session: Session, words: list[bytes]) -> bytes:
        if self._context.is_alone and words[0].lower() == b"flushall" and self._context.config.leaves_databases:
            sessions = (replace(session, database=number) for number in range(self._context.config.databases))
            flushed = [await self._alone(one, [b"FLUSHDB", *words[1:]]) for one in sessions]
            return next(filter(is_error, flushed), OK_LINE)
        if self._context.is_alone:
            return await self._alone(session, words)
        if b" ".join(words[1:]).lower() not in (b"", b"sync", b"async"):
            return error_line("syntax_error")
        # A stale listing would leave keys behind, so the shards need their majorities before and after the flush.
        is_all = words[0].lower() == b"flushall"
        database = 0 if is_all else session.database  # database 0 is on every shard
        if (foreign := SECURITY.first_foreign_database) and (is_all or database >= foreign):
            return error_line("foreign_databases")
        reader = replace(session, read_consistency=session.write_consistency, database=database)
        if refusal := await self._context.confirm_reads(reader):
            return refusal
        self._context.broadcasts.ask(self._context.whom_to_tell(session), "flushing")
        reply = await (self._clear_all(session) if is_all else self._clear(session, database))
        return LEADER_LOST if reply == OK_LINE and await self._context.confirm_reads(reader) else reply

    async def _clear_all(self, session: Session) -> bytes:
        if not await drain_outboxes(self._context):
            return error_line("outboxes_pending")
        databases = await self._context.ask_all("databases", 2, 0, [])
        if is_error(databases):
            return databases
        replies = [await self._clear(session, int(one[1:])) for one in elements_of(databases)]
        return transactions.error_of_parts(replies) or OK_LINE

    async def _clear(self, session: Session, database: int) -> bytes:
        context = self._context
        if not context.command_path.is_logged or len(context.near) < context.nodes:
            return await self._delete_each(session, database)
        await context.until_logged()
        generation = context.generation
        keys = [anchor(database)] if database else context.key_of_each_datastore()
        at_quorum = replace(session, write_consistency=Consistency.DC_QUORUM)
        flushes = (context.send_transaction(at_quorum, [key], transactions.SINGLE, [FLUSH]) for key in keys)
        replies = await asyncio.gather(*flushes)
        if set(replies) == {OK_LINE} and generation == context.generation:
            return OK_LINE
        reply = await self._delete_each(session, database)
        return transactions.error_of_parts([reply, *replies]) if is_error(reply) else reply

    async def _delete_each(self, session: Session, database: int) -> bytes:
        """Delete the keys of some pages while the next page is read. No delete is running when this returns."""
        context, cursor, reply = self._context, b"", OK_LINE
        if not await drain_outboxes(context, anchor(database) if database else None):
            return error_line("outboxes_pending")
        deleting: deque[asyncio.Future[bytes]] = deque()
        deleted: set[bytes] = set()  # the replies
        while cursor != b"0" and not is_error(reply):
            reply = await context.ask_all("page", 2, database, [cursor or b"0", b"COUNT", REMOVED_AT_ONCE])
            if is_error(reply):
                break
            after, found = elements_of(reply)
            cursor, keys = text_of(after), found.partition(b"\n")[2]
            if keys:  # they are encoded as the arguments of a request already
                asked = b"*%d\r\n$6\r\nUNLINK\r\n%b" % (int(found[1 : found.index(b"\r")]) + 1, keys)
                deleting.append(context.send(session, asked, database))
            if len(deleting) > PAGES_IN_FLIGHT:
                deleted.add(reply := await deleting.popleft())
        replies = [*([reply] if is_error(reply) else []), *deleted, *await asyncio.gather(*deleting)]
        return transactions.error_of_parts(replies) or OK_LINE

    def _sort(self, session: Session, words: list[bytes]) -> Verdict:
        """Send SORT with BY or GET, which may read any key, to the leader if one datastore has all the keys."""
        asked = request(*words)
        if frame_keys(asked).refusal and (session.database or self._context.has_one_owner):
            return Later(self._context.at_leader(session, asked))
        return None

    def _swap(self, session: Session, words: list[bytes]) -> Verdict:
        if not self._context.is_alone:
            return error_line("swap_in_cluster")
        if any(word.isdigit() and not isinstance(self._sessions.database_of(word), int) for word in words[1:]):
            return error_line("no_such_database")
        return Later(self._alone(session, words))

    def _copy(self, session: Session, words: list[bytes]) -> Verdict:
        options = [word for word in map(bytes.lower, words[3:]) if word != b"replace"]
        if not options:
            return None
        if len(options) % 2 or set(options[::2]) != {b"db"}:
            return error_line("syntax_error")
        return Later(self._carry(session, words, words[2], options[-1]))

    async def _carry(self, session: Session, words: list[bytes], target: bytes, where: bytes) -> bytes:
        """Run MOVE, or COPY to another database."""
        context, source = self._context, words[1]
        database = self._sessions.database_of(where)
        if not isinstance(database, int):
            return encode_reply(database, 2)
        if context.is_alone:
            return await self._alone(session, words)
        if (database, target) == (session.database, source):
            return b"-ERR source and destination objects are the same\r\n"
        options = {b"replace"}.intersection(map(bytes.lower, words[3:]))
        transfer = KeyTransfer(context, session, source)
        if words[0].lower() == b"move":
            return await transfer.move(database)
        return await transfer.copy(database, target, options)
