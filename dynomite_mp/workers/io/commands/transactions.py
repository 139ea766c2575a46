"""MULTI, EXEC and WATCH at the client's node. Commands are queued here and sent together (protocol.redis.transactions).

    queued commands --+--> datastore commands: one transaction per owner; a single owner unless splitting is allowed
                      +--> the others (PUBLISH, PING, CLIENT ..): executed here afterwards, in order

The leader of the keys holds a watch (watches). While a client watches keys, it also reads from the leader, because its
own rack may still be missing a write from before the WATCH.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dynomite_mp import enums
from dynomite_mp.datastore.redis.hidden import without_positions
from dynomite_mp.protocol.redis import expiry, transactions
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.databases import anchor, named
from dynomite_mp.protocol.redis.element_cursors import ELEMENT_SCANS, cursor_of, restarting
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.key_specs import Described
from dynomite_mp.protocol.redis.refusals import distinct
from dynomite_mp.protocol.redis.replies import NULLS, OK_LINE, array_of, elements_of, error_line, is_error, no_array
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import packed
from dynomite_mp.workers.io.commands.channels import Channels
from dynomite_mp.workers.io.commands.context import LEADER_LOST, CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.scripts import Scripts
from dynomite_mp.workers.io.commands.sessions import Queued, Session, Sessions

WORD_BYTES: Final = 48  # overhead per argument
OF_DATABASE: Final = frozenset({"dbsize", "keys", "randomkey"})
RANDOM_KEY: Final = request(b"EVAL", b"return redis.call('RANDOMKEY')", 0)  # the leader hides the position from scripts
OF_ALL_KEYS: Final = frozenset({"flushdb", "flushall", "move", "swapdb", "copy", "migrate"})
"""Writes that the node may have to execute itself. They then cannot keep their position within a transaction."""

Owner = tuple[int, int]
Place = tuple[int, int]
"""A command's index in its transaction, and a piece's index in a command that is split by key."""
NOBODYS: Final = (-1, 0)


@dataclass(slots=True)
class Part:
    """The part of a transaction that goes to one owner. `database` is the database of its first key."""

    database: int
    keys: dict[bytes, None] = field(default_factory=dict)
    commands: list[tuple[Place, int, bytes]] = field(default_factory=list)
    """The position, database and request of each command."""
    watch_id: bytes = b""
    watched: int = 0
    """The number of WATCH commands. A leader that has not seen them all has not watched throughout."""

    @property
    def first_key(self) -> list[bytes]:
        return [next(iter(self.keys))]

    @property
    def watch(self) -> bytes:
        return b"%b:%d" % (self.watch_id, self.watched) if self.watched else b""


class Transactions:
    """The transactions of one io worker. `reply_to` executes a command as if the client had just sent it."""

    def __init__(
        self,
        context: CommandContext,
        sessions: Sessions,
        scripts: Scripts,
        channels: Channels,
        reply_to: Callable[[Session, Command, list[bytes]], Awaitable[bytes]],
    ) -> None:
        self._context = context
        self._sessions = sessions
        self._scripts = scripts
        self._channels = channels
        self._reply_to = reply_to
        self._empty_tag = b"" if context.config.owns_empty_tags else context.config.hash_tag or b""
        self._watched: dict[Session, dict[Owner, Part]] = {}
        self.note_many: Callable[[int], None] = lambda _: None
        """Gets the number of a transaction's commands before they are handled, because that delays heartbeats."""
        self.handlers: Handlers = {
            "multi": self._multi,
            "exec": self._exec,
            "discard": lambda session, _: self.forget(session) if session.queued else b"-ERR DISCARD without MULTI\r\n",
            "watch": lambda session, words: Later(self._watch(session, words[1:])),
            "unwatch": lambda session, _: self.forget(session),
        }

    def queue(self, queued: Queued, row: Command, words: list[bytes]) -> bytes:
        queued.size_bytes += sum(map(len, words)) + WORD_BYTES * len(words)
        if queued.size_bytes > self._context.config.client_hard_limit_bytes:
            queued.is_spoilt = True
            queued.commands.clear()
            return error_line("transaction_too_large")
        if self._empty_tag and not queued.database and self._mixes_local_keys(row, words):
            queued.is_spoilt = True
            return error_line("keys_span_nodes")
        if row.name == "select" and isinstance(chosen := self._sessions.database_of(words[1]), int):
            queued.database = chosen
        if row.name == "wait":  # nothing blocks within a transaction
            words = [words[0], b"0", words[2]]
        queued.commands.append((row, words))
        return b"+QUEUED\r\n"

    def _mixes_local_keys(self, row: Command, words: list[bytes]) -> bool:
        """Each replica would compute such a command's result from its own value of the local key."""
        if row.split != "none" or row.resp3_shape == "script" or not [one for one in words if self._empty_tag in one]:
            return False
        keys = row.keys_of(words) if isinstance(row, Described) else frame_keys(request(*words)).keys
        return self._context.mixes_local_keys(keys)

    def forget(self, session: Session) -> bytes:
        self._let_go(session, self._take_watches(session))
        return OK_LINE

    async def read(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Run a read at the leader, for a client that watches keys."""
        reply = await self._context.at_leader(session, request(*words))
        if reply != error_line("keys_span_nodes") or row.split == "none":
            return reply
        pieces = (self._context.at_leader(session, piece) for piece in transactions.by_key(row, words))
        return transactions.joined(row, await asyncio.gather(*pieces))

    # ---- watching

    def _owner_of(self, database: int, name: bytes) -> Owner:
        return (0, 0) if self._context.is_alone else (database, self._context.command_path.group_of(name))

    async def _watch(self, session: Session, keys: list[bytes]) -> bytes:
        if session.queued:
            return b"-ERR WATCH inside MULTI is not allowed\r\n"
        database = session.database
        by_owner: dict[Owner, list[bytes]] = {}
        for key in keys:
            by_owner.setdefault(self._owner_of(database, named(database, key)), []).append(key)
        parts = self._watched.setdefault(session, {})
        was_watching, session.is_watching = session.is_watching, True
        asked = []
        for owner, own in by_owner.items():
            part = parts.setdefault(owner, Part(database, watch_id=secrets.token_hex(8).encode()))
            part.keys |= dict.fromkeys(named(database, key) for key in own)
            part.watched += 1
            requests = _in_turn(part.database, [(NOBODYS, database, request(b"WATCH", *own))])[1]
            asked.append(
                self._context.send_transaction(session, part.first_key, transactions.WATCH, requests, part.watch)
            )
        replies = await asyncio.gather(*asked)
        # A watch that was lost with its leader counts as having seen a change, which EXEC will report.
        reply = next((reply for reply in replies if is_error(reply) and reply != LEADER_LOST), OK_LINE)
        if session.conn is None or (is_error(reply) and not was_watching):  # no library sends UNWATCH after an error
            self.forget(session)
        return reply

    def _take_watches(self, session: Session) -> dict[Owner, Part]:
        session.queued, session.is_watching = None, False
        return self._watched.pop(session, {})

    def _let_go(self, session: Session, parts: dict[Owner, Part]) -> None:
        for part in parts.values():
            if part.watched:
                self._context.spawn(
                    self._context.send_transaction(session, part.first_key, transactions.UNWATCH, (), part.watch)
                )

    # ---- executing

    def _multi(self, session: Session, _words: list[bytes]) -> bytes:
        if session.queued:
            return b"-ERR MULTI calls can not be nested\r\n"
        session.queued = Queued(database=session.database)
        return OK_LINE

    def _exec(self, session: Session, _words: list[bytes]) -> Verdict:
        if session.queued is None:
            return b"-ERR EXEC without MULTI\r\n"
        if session.queued.is_spoilt:
            self.forget(session)
            return error_line("transaction_aborted")
        self.note_many(len(session.queued.commands))
        return self._as_plain_transaction(session, session.queued) or Later(self._execute(session, session.queued))

    def _as_plain_transaction(self, session: Session, queued: Queued) -> Instead | None:
        """Return the transaction as one request if this node only has to route it, which is the usual case.

        Return None if the dispatcher needs to see the queued commands or the reply.
        """
        context, command_path = self._context, self._context.command_path
        if session.is_watching or session.tracking or command_path.attends_all or command_path.has_older_nodes:
            return None
        if context.config.distinct_errors:  # the reply must be inspected
            return None
        keys, requests = packed(queued.commands, context.compat.expiry_base_ms()) or ((), ())
        if not keys and command_path.is_logged:
            return self._with_scripts_or_messages(session, queued)
        if not self._have_one_owner(session, keys):
            return None
        return Instead(transactions.wrap(keys, transactions.PLAIN, requests), session.end_transaction)

    def _have_one_owner(self, session: Session, keys: Collection[bytes]) -> bool:
        group_of = self._context.command_path.group_of
        return len(keys) == 1 or len({group_of(named(session.database, key)) for key in keys}) == 1

    def _with_scripts_or_messages(self, session: Session, queued: Queued) -> Instead | None:
        """Do the same for a transaction with known scripts or PUBLISH, so that it does not hold up its pipeline."""
        keys: dict[bytes, None] = {}
        requests, messages, has_script = [], {}, False
        for place, (row, words) in enumerate(queued.commands):
            if row.name in transactions.MESSAGES:
                messages[place] = words
            elif row.resp3_shape == "script" and (whole := self._scripts.with_known_text(words)):
                asked = self._scripts.for_transaction(session, words, whole, session.database)
                if is_error(asked) or self._scripts.needs_outboxes(asked):
                    return None
                keys |= dict.fromkeys(frame_keys(request(*whole)).keys or [anchor(0)])
                requests.append(asked)
                has_script = True
            elif row.name == "pfcount":  # it needs its handler only outside a transaction
                keys |= dict.fromkeys(words[1:])
                requests.append(request(*words))
            elif plain := packed([(row, words)], 0):
                keys |= dict.fromkeys(plain[0])
                requests += plain[1]
            else:
                return None
        if not self._have_one_owner(session, keys):
            return None
        wrapped = transactions.wrap(list(keys), transactions.TOGETHER if has_script else transactions.PLAIN, requests)
        return Instead(wrapped, session.end_transaction, has_script, partial(self._finish, session, messages))

    async def _finish(self, session: Session, messages: dict[int, list[bytes]], reply: bytes) -> bytes:
        """Publish the messages of a transaction that has succeeded, and put their counts into its reply."""
        if is_error(reply) or not messages:
            return transactions.aborted(reply)
        counts = {place: self._channels.publish(words, session) for place, words in messages.items()}
        stored = elements_of(reply)
        others, places = iter(stored), range(len(stored) + len(counts))
        return array_of([b":%d\r\n" % sum(await counts[at]) if at in counts else next(others) for at in places])

    async def _execute(self, session: Session, queued: Queued) -> bytes:
        if session.queued is not queued:  # the client has gone, and its watches with it
            return b""
        parts = self._take_watches(session)
        replies: dict[Place, bytes] = {}
        refusal = await self._share_out(session, queued, parts) or await self._send_all(session, parts, replies)
        self._let_go(session, parts)
        is_distinct = self._context.config.distinct_errors
        if is_distinct and queued.commands and distinct(refusal) != refusal:
            # In a pipeline, phpredis ignores an error reply to EXEC, but throws for errors inside the array.
            return array_of([distinct(refusal)] * len(queued.commands))
        if refusal:
            return no_array(session.protocol) if refusal in NULLS else transactions.aborted(refusal)
        pieces: dict[int, list[bytes]] = {}
        for (place, _), reply in sorted(replies.items()):
            is_scan = place >= 0 and queued.commands[place][0].name in ELEMENT_SCANS and self._context.marks_cursors
            pieces.setdefault(place, []).append(restarting(reply) if is_scan else reply)
        each = [
            transactions.joined(row, pieces[place]) if place in pieces else await self._reply_to(session, row, words)
            for place, (row, words) in enumerate(queued.commands)
        ]
        return array_of(list(map(distinct, each)) if is_distinct else each)

    async def _share_out(self, session: Session, queued: Queued, parts: dict[Owner, Part]) -> bytes:
        """Assign each datastore command to its owner's part. Return an error, or empty bytes on success."""
        database, now_ms = session.database, self._context.compat.expiry_base_ms()
        of_all_keys = b""
        for place, (row, words) in enumerate(queued.commands):
            if row.name == "select" and isinstance(chosen := self._sessions.database_of(words[1]), int):
                database = chosen
            elif row.name in ("eval", "script|load"):
                self._scripts.keep(words[1 if row.name == "eval" else 2])
            asked = request(*(whole := await self._scripts.with_text(words)))
            names = self._names_of(row, asked, database)
            if row.resp3_shape == "script":
                asked = await self._script(session, words, whole, database)
                if is_error(asked):
                    return asked
            if names is None:
                of_all_keys = of_all_keys or (words[0] if row.name in OF_ALL_KEYS else b"")
                continue
            if row.name == "randomkey" and not database and self._context.positions:
                asked = RANDOM_KEY
            is_as_asked = not now_ms or isinstance(row, Described) or row.resp3_shape == "script"
            pieces = [(names, asked if is_as_asked else expiry.absolute(asked, now_ms))]
            if len({self._owner_of(database, name) for name in names}) > 1:
                if not (each := transactions.by_key(row, words)):
                    return error_line("transaction_spans_nodes")
                pieces = [([name], piece) for name, piece in zip(names, each, strict=True)]
            for number, (own, piece) in enumerate(pieces):
                part = parts.setdefault(self._owner_of(database, own[0]), Part(database))
                part.keys |= dict.fromkeys(own)
                part.commands += self._within_databases(row, words, ((place, number), database, piece))
        if of_all_keys and parts:
            return error_line("transaction_of_all_keys", of_all_keys)
        if len(parts) > 1 and self._context.config.transactions is not enums.Transactions.SPLIT:
            return error_line("transaction_spans_nodes")
        return b""

    async def _script(self, session: Session, words: list[bytes], whole: list[bytes], database: int) -> bytes:
        """Return a script's request once it may be sent, or an error."""
        asked = self._scripts.for_transaction(session, words, whole, database)
        if self._scripts.needs_outboxes(asked):
            return await self._scripts.await_outboxes(database) or asked
        return asked

    def _within_databases(
        self, row: Command, words: list[bytes], command: tuple[Place, int, bytes]
    ) -> list[tuple[Place, int, bytes]]:
        """Replace a FLUSHALL that would reach another application's databases. The first FLUSHDB gives the reply."""
        config = self._context.config
        if row.name != "flushall" or not config.leaves_databases:
            return [command]
        asked = request(b"FLUSHDB", *words[1:])
        return [(NOBODYS if number else command[0], number, asked) for number in range(config.databases)]

    def _names_of(self, row: Command, asked: bytes, database: int) -> list[bytes] | None:
        """Return the keys that select a command's datastore, or None if the node executes or refuses the command."""
        context = self._context
        if row.access == "none" and not (row.refusal and context.is_alone and context.config.admin_commands):
            return None
        if row.name in ELEMENT_SCANS and context.marks_cursors and cursor_of(transactions.words_of(asked)[2]) != 0:
            return None  # the cursor says which datastore has the next page
        if isinstance(row, Described):
            return [named(database, key) for key in row.keys_of(transactions.words_of(asked))] or [anchor(database)]
        found = frame_keys(asked)
        names = [named(database, key) for key in found.keys]
        has_all = bool(database) or context.has_one_owner
        if context.is_alone or (has_all and row.name in OF_DATABASE) or row.resp3_shape == "script":
            return names or [anchor(database)]
        if row.name in ("move", "migrate"):
            return None
        if row.name == "copy" and b"db" in map(bytes.lower, transactions.words_of(asked)[3:]):
            return None
        return None if found.refusal == "sort_by_other_keys" and not has_all else names or None

    async def _send_all(self, session: Session, parts: dict[Owner, Part], replies: dict[Place, bytes]) -> bytes:
        """Check the other parts' watches, run the first part, and run the others only if the first succeeded.

        Return the refusal, or empty bytes on success.
        """
        if not parts:
            return b""
        first, *others = parts.values()
        for part in others:
            if part.watched and (refusal := await self._send(session, part, [], replies)):
                return refusal
        if refusal := await self._send(session, first, first.commands, replies):
            return refusal
        others = [part for part in others if part.commands]
        refusals = await asyncio.gather(*(self._send(session, part, part.commands, replies) for part in others))
        for part, refusal in zip(others, refusals, strict=True):
            replies |= {place: refusal for place, _, _ in part.commands if refusal}
        return b""

    async def _send(
        self, session: Session, part: Part, commands: list[tuple[Place, int, bytes]], replies: dict[Place, bytes]
    ) -> bytes:
        places, requests = _in_turn(part.database, commands)
        watch, part.watched = part.watch, 0
        reply = await self._context.send_transaction(session, list(part.keys), transactions.TOGETHER, requests, watch)
        if reply in NULLS or is_error(reply):
            return reply
        self.note_many(len(places))
        replies.update(zip(places, elements_of(reply), strict=True))
        for place, database, asked in commands if self._context.positions else ():
            if not database and (name := asked[:32].split(b"\r\n")[2].lower()) in (b"keys", b"dbsize"):
                replies[place] = without_positions(name, replies[place], self._context.positions)
        return b""


def _in_turn(first: int, commands: list[tuple[Place, int, bytes]]) -> tuple[list[Place], list[bytes]]:
    """Return the positions and requests, with SELECT wherever the database changes and back to `first` at the end."""
    found: list[tuple[Place, bytes]] = []
    selected = first
    for place, database, asked in (*commands, (NOBODYS, first, b"")):
        if database != selected:
            selected = database
            found.append((NOBODYS, request(b"SELECT", database)))
        if asked:
            found.append((place, asked))
    return [place for place, _ in found], [asked for _, asked in found]
