"""Dispatches every command that string_commands does not execute.

- Commands about a connection or the whole data set are answered here.
- Commands with keys, and those that match PASSED, go to the helper Valkey.
- All others are refused. They concern a server's memory, files or replicas, or need a connection that receives pushes.
"""

import os
import re
import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.datastore.disk_notices import CAPABILITY, SNAPSHOT
from dynomite_mp.disk import layout
from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.jobs import Jobs, Order
from dynomite_mp.disk.listing import SYNTAX, Listing
from dynomite_mp.disk.loans import Job
from dynomite_mp.disk.script_calls import Query, ScriptCalls
from dynomite_mp.disk.session import Session
from dynomite_mp.disk.snapshot import Snapshot
from dynomite_mp.disk.upkeep import Upkeep
from dynomite_mp.protocol.redis.commands import Command, command_of
from dynomite_mp.protocol.redis.replies import (
    OK_LINE,
    Error,
    Reply,
    array_of,
    elements_of,
    encode_reply,
    no_array,
    plain_text,
    pushed,
)
from dynomite_mp.protocol.redis.requests import integer_of, request

PASSED: Final = re.compile(
    r"(command|function|script|slowlog|latency|commandlog|pubsub|memory|object|xinfo|xgroup)(\|(?!debug).*)?"
    r"|config(\|(get|resetstat|help))?|ping|echo|time|lolwut|lastsave|role|s?publish|pfselftest"
)
WITH_KEYS_REFUSED: Final = frozenset({"migrate", "restore-asking", "ssubscribe", "sunsubscribe"})
AT_ONCE: Final = frozenset({"multi", "exec", "discard", "watch", "quit"})
REARRANGING: Final = frozenset({"flushdb", "swapdb"})  # these return loaded keys to the records, and keep some
SETTABLE: Final = re.compile(rb"\w+-max-.*|stream-node-.*|list-compress-depth|hll-.*|slowlog-.*|lua-time-limit|busy-.*")
NO_INTEGER: Final = Error("ERR value is not an integer or out of range")
NO_DATABASE: Final = Error("ERR DB index is out of range")
OF_WORKBENCH: Final = re.compile(
    rb"^((master_repl\w*|second_repl_offset|repl_backlog\w*|aof_\w+|db\d+):|module:name=dynomite,).*\n", re.M
)

Handler = Callable[[Session, Sequence[bytes]], bytes]


@dataclass(slots=True)
class Dealings:
    """The MULTI and WATCH state of one connection."""

    queued: list[bytes] = field(default_factory=list)
    is_spoilt: bool = False  # a command was refused during MULTI, so EXEC aborts
    has_write: bool = False
    rearranges: bool = False
    watched: dict[bytes, int] = field(default_factory=dict)  # the expiry of each watched key, by row
    has_seen_change: bool = False


class OtherCommands:
    """The command dispatcher of one disk store, with the transaction and tracking state of its connections."""

    def __init__(self, data: DataSet, upkeep: Upkeep) -> None:
        self._data = data
        self._records = data.records
        self._upkeep = upkeep
        self._jobs = Jobs(data.bench, data.versions, data.loans)
        self._finishes: list[Callable[[bytes], bytes] | None] = []
        self._gathered_for = (0, 2)
        self._is_executing = False  # EXEC is running its queued commands
        self._needs_multi = False  # the batched jobs must run inside MULTI
        self._dealings: dict[Session, Dealings] = {}
        self._watchers: dict[bytes, set[Session]] = {}
        self._trackers: set[Session] = set()
        self.queued_bytes = 0
        """The size of all commands that wait for an EXEC."""
        self._tracked: list[bytes] | None = []  # keys to invalidate; None: all keys
        listing = Listing(data)
        queries: dict[str, Query] = {
            "dbsize": lambda database, _: data.loans.tallied()[database][0],
            "scan": listing.scan, "keys": listing.keys, "randomkey": listing.any_key,
        }  # fmt: skip
        data.bench.on_script_call = ScriptCalls(data.records, data.loans, queries, self._unserved)
        self._handlers: dict[str, Handler] = {
            "multi": self._multi, "exec": self._exec, "discard": self._discard, "watch": self._watch,
            "unwatch": self._unwatch, "select": self._select, "hello": self._hello, "quit": self._quit,
            "client|tracking": self._track, "info": self._info, "config|set": self._configure, "bgsave": self._save,
            **{name: self._told(query) for name, query in queries.items()},
            "flushdb": self._flush, "flushall": self._flush, "swapdb": self._swap, "module|list": self._modules,
            "client|capa": self._listen,
        }  # fmt: skip

    # ---- for a session

    def serve(self, session: Session, words: list[bytes], frame: bytes) -> bytes | None:
        """Return the reply to a command, or None if it was batched and `finish` will return its reply."""
        row = command_of(words)
        if row is None and words[0] == SNAPSHOT and not session.is_queueing:
            session.fill_gaps()
            return encode_reply(self._snapshot(session, words), 2)
        refusal = self._refusal(row, words, frame)
        if session.is_queueing and not (row and row.name in AT_ONCE and not refusal):
            dealings = self._dealings[session]
            dealings.queued.append(frame)
            self.queued_bytes += len(frame)
            dealings.is_spoilt = dealings.is_spoilt or refusal is not None
            dealings.has_write = dealings.has_write or row is None or row.access == "write"
            dealings.rearranges |= row is not None and row.name in REARRANGING
            return refusal or b"+QUEUED\r\n"
        if refusal is not None:
            return refusal
        if row is not None and (handler := self._handlers.get(row.name)):
            if row.name not in ("multi", "select") and (row.name != "exec" or self._dealings_of(session).watched):
                session.fill_gaps()
            return handler(session, words)
        if row is None:
            return self._order(session, self._jobs.of_newer(session.database, words, frame), words)
        if row.key_spec == "none" or row.name == "spublish":
            return self._order(session, Order(Job((frame,), 0, (), row.access == "write")), words)
        return self._order(session, self._jobs.of_known(row, session.database, words, frame), words)

    def finish(self) -> list[bytes]:
        finishes, self._finishes = self._finishes, []
        replies = self._data.loans.finish(*self._gathered_for, in_multi=self._needs_multi)
        self._needs_multi = False
        return [finish(reply) if finish else reply for finish, reply in zip(finishes, replies, strict=True)]

    def _refusal(self, row: Command | None, words: Sequence[bytes], frame: bytes) -> bytes | None:
        if row is None:
            return self._jobs.unknown(words, frame) or self._records.refusal
        if not row.takes(words):
            return b"-ERR wrong number of arguments for '%b' command\r\n" % row.name.encode()
        if row.access == "write" and self._records.refusal is not None:
            return self._records.refusal
        is_keyed = row.key_spec != "none" and row.name not in WITH_KEYS_REFUSED and row.container != "dyno"
        return (
            None if is_keyed or row.name in self._handlers or PASSED.fullmatch(row.name) else self._unserved(row.name)
        )

    def _unserved(self, what: str) -> bytes:
        text = f"ERR datastore_engine: {self._data.options.engine} does not serve {what}; datastore_engine: valkey does"
        return encode_reply(Error(text), 2)

    def _order(self, session: Session, order: Order | None, words: Sequence[bytes]) -> bytes | None:
        if order is None:
            return self._unserved(f"{repr(words[0][:40].lower())[2:-1]} without knowing all of its keys")
        if self._gathered_for != (session.database, session.protocol):
            session.fill_gaps()
            self._gathered_for = (session.database, session.protocol)
        self._data.loans.add(order.job)
        self._finishes.append(order.finish)
        self._needs_multi |= order.may_block or self._is_executing
        session.has_pending_script |= order.is_script
        return None

    # ---- for the server

    def tell_changes(self) -> Sequence[Session]:
        """Queue the invalidations of the last turn. Return the sessions that have some to send."""
        self._see_changes()
        if self._tracked == []:
            return ()
        keys, self._tracked = self._tracked, []
        for session in self._trackers:
            session.say(pushed(3, b"invalidate", keys and list(dict.fromkeys(keys))))
        return list(self._trackers)

    def forget(self, session: Session) -> None:
        self._trackers.discard(session)
        if snapshot := self._upkeep.snapshots.pop(session, None):
            snapshot.end("its connection was closed")
        self._data.loans.large_values.forget(session)
        self._unwatch(session, ())
        self.queued_bytes -= sum(map(len, self._dealings.pop(session).queued))

    # ---- transactions

    def _dealings_of(self, session: Session) -> Dealings:
        return self._dealings.get(session) or self._dealings.setdefault(session, Dealings())

    def _multi(self, session: Session, _words: Sequence[bytes]) -> bytes:
        if session.is_queueing:
            return b"-ERR MULTI calls can not be nested\r\n"
        dealings, session.is_queueing = self._dealings_of(session), True
        dealings.queued, dealings.is_spoilt, dealings.has_write, dealings.rearranges = [], False, False, False
        return OK_LINE

    def _discard(self, session: Session, words: Sequence[bytes]) -> bytes:
        if not session.is_queueing:
            return b"-ERR DISCARD without MULTI\r\n"
        self.queued_bytes -= sum(map(len, self._dealings[session].queued))
        session.is_queueing, self._dealings[session].queued = False, []
        return self._unwatch(session, words)

    def _exec(self, session: Session, words: Sequence[bytes]) -> bytes:
        if not session.is_queueing:
            return b"-ERR EXEC without MULTI\r\n"
        self._see_changes()
        dealings = self._dealings[session]
        queued, now_ms = dealings.queued, self._records.now_ms
        has_changed = dealings.has_seen_change or any(0 < at_ms < now_ms for at_ms in dealings.watched.values())
        self._discard(session, words)
        if dealings.is_spoilt:
            return b"-EXECABORT Transaction discarded because of previous errors.\r\n"
        if dealings.has_write and self._records.refusal is not None:
            return b"-EXECABORT Transaction discarded because of: " + self._records.refusal[1:]
        if has_changed:
            return no_array(session.protocol)
        if dealings.rearranges:
            # In the millisecond of its deadline, a key exists in the helper Valkey and has expired in the records.
            # So such a key must not move between two commands.
            session.fill_gaps()
            self._data.loans.take_all_back()
        session.say(b"*%d\r\n" % len(queued))
        self._is_executing = True
        for frame in queued:
            session.run(frame)
        self._is_executing = False
        return b""

    def _watch(self, session: Session, words: Sequence[bytes]) -> bytes:
        if session.is_queueing:
            return b"-ERR WATCH inside MULTI is not allowed\r\n"
        records, watched = self._records, self._dealings_of(session).watched
        expiries = {records.row(session.database, key): self._expiry(session.database, key) for key in words[1:]}
        self._see_changes()
        for row, expires_ms in expiries.items():
            watched.setdefault(row, expires_ms)
            self._watchers.setdefault(row, set()).add(session)
        records.written = []
        return OK_LINE

    def _expiry(self, database: int, key: bytes) -> int:
        if (row := self._records.row(database, key)) not in self._records.lent:
            return self._records.summary(row, as_stored=False)[0]
        self._data.loans.add(Job((request(b"PEXPIRETIME", key),), 0, ((database, key),), False))
        return int(self._data.loans.finish(database, 2)[0][1:])

    def _unwatch(self, session: Session, _words: Sequence[bytes]) -> bytes:
        dealings = self._dealings_of(session)
        for row in dealings.watched:
            self._watchers[row].discard(session)
            if not self._watchers[row]:
                del self._watchers[row]
        dealings.watched, dealings.has_seen_change = {}, False
        return OK_LINE

    def _see_changes(self) -> None:
        written = self._records.written or []
        self._records.written = [] if self._watchers or self._trackers else None
        for change in written:
            for session in self._watchers.get(change[: layout.ROW_BYTES], ()):
                self._dealings[session].has_seen_change = True
        if self._trackers and self._tracked is not None:
            self._tracked += [change[layout.ROW_BYTES :] for change in written]

    # ---- the connection

    def _select(self, session: Session, words: Sequence[bytes]) -> bytes:
        database = integer_of(words[1])
        if database is None or not 0 <= database < layout.DATABASES:
            return encode_reply(NO_INTEGER if database is None else NO_DATABASE, 2)
        session.database = database
        return OK_LINE

    def _hello(self, session: Session, words: Sequence[bytes]) -> bytes:
        if words[1:] not in ([], [b"2"], [b"3"]):
            return b"-NOPROTO unsupported protocol version\r\n"
        session.protocol = int(words[1]) if words[1:] else session.protocol
        return self._data.bench.ask([request("HELLO", session.protocol)], session.protocol)[0]

    def _quit(self, session: Session, _words: Sequence[bytes]) -> bytes:
        session.is_ending = True
        return OK_LINE

    def _track(self, session: Session, words: Sequence[bytes]) -> bytes:
        """Handle CLIENT TRACKING ON BCAST, the only form that a node uses."""
        if [word.lower() for word in words[2:]] != [b"on", b"bcast"] or session.protocol != 3:
            return self._unserved("tracking of some keys")
        self._see_changes()
        self._trackers.add(session)
        self._records.written = []
        return OK_LINE

    def _listen(self, session: Session, words: Sequence[bytes]) -> bytes:
        """Handle CLIENT CAPA, which ignores unknown capabilities."""
        if CAPABILITY in words:
            self._data.loans.large_values.listen(session)
        return OK_LINE

    # ---- the data set

    def _told(self, answer: Query) -> Handler:
        return lambda session, words: encode_reply(answer(session.database, words), session.protocol)

    def _flush(self, session: Session, words: Sequence[bytes]) -> bytes:
        if [word.lower() for word in words[1:]] not in ([], [b"sync"], [b"async"]):
            return encode_reply(SYNTAX, 2)
        is_all, tallies = words[0].lower() == b"flushall", self._data.loans.tallied()
        emptied = {
            place for place in range(layout.DATABASES) if tallies[place][0] and (is_all or place == session.database)
        }
        if emptied:
            self._rearrange([None if place in emptied else place for place in range(layout.DATABASES)], emptied)
        return OK_LINE

    def _swap(self, _session: Session, words: Sequence[bytes]) -> bytes:
        first, second = map(integer_of, words[1:])
        if first is None or second is None:
            return b"-ERR invalid %b DB index\r\n" % (b"first" if first is None else b"second")
        if not (0 <= first < layout.DATABASES and 0 <= second < layout.DATABASES):
            return encode_reply(NO_DATABASE, 2)
        if first != second:
            swapped = {first: second, second: first}
            self._rearrange([swapped.get(place, place) for place in range(layout.DATABASES)], {first, second})
        return OK_LINE

    def _rearrange(self, places: list[int | None], changed: set[int]) -> None:
        """Flush or swap databases. Every watched key of the `changed` ones counts as changed, even if it is missing."""
        spaces = {self._data.state.spaces[database] for database in changed}
        for row, sessions in self._watchers.items():
            for session in sessions if layout.space_of(row) in spaces else ():
                self._dealings[session].has_seen_change = True
        self._tracked = None if self._trackers else []
        self._data.rearrange(places)

    def _save(self, _session: Session, _words: Sequence[bytes]) -> bytes:
        self._upkeep.is_hurried = True
        return b"+Background saving started\r\n"

    def _snapshot(self, session: Session, words: Sequence[bytes]) -> Reply:
        """See disk_notices.SNAPSHOT."""
        if (most := integer_of(words[-1])) is None or most < 0:
            return NO_INTEGER
        if (snapshot := self._upkeep.snapshots.get(session)) is None:
            try:
                snapshot = self._upkeep.snapshots[session] = Snapshot(self._data)
            except (OSError, sqlite3.Error) as problem:
                return Error(f"ERR no snapshot can begin: {problem}")
            self._upkeep.is_hurried = True
        reply = snapshot.page(most) if most and snapshot.has_begun and not snapshot.failure else int(snapshot.has_begun)
        return Error(f"ERR the snapshot has ended: {snapshot.failure}") if snapshot.failure else reply

    def _configure(self, session: Session, words: Sequence[bytes]) -> bytes:
        for name in words[2::2]:
            if not SETTABLE.fullmatch(name.lower()):
                return self._unserved(f"the setting {repr(name[:60])[1:]}")
        return self._data.bench.ask([request(*words)], session.protocol)[0]

    def _modules(self, session: Session, words: Sequence[bytes]) -> bytes:
        """Answer MODULE LIST without the store's own module, which clients cannot use."""
        listed = elements_of(self._data.bench.ask([request(*words)], session.protocol)[0])
        return array_of([module for module in listed if b"\r\ndynomite\r\n" not in module])

    def _info(self, session: Session, words: Sequence[bytes]) -> bytes:
        """Answer INFO with the helper Valkey's text, in which the store's own fields are replaced or added."""
        text = OF_WORKBENCH.sub(b"", self._data.bench.info(*words[1:]))
        for name, value in ((b"run_id", self._data.state.identity), (b"process_id", str(os.getpid()))):
            text = re.sub(rb"(?m)^%b:\w*" % name, b"%b:%b" % (name, value.encode()), text)
        if b"# Persistence\r\n" in text:
            lines = "".join(f"disk_{name}:{value}\r\n" for name, value in self._upkeep.statistics().items())
            text = text.replace(b"# Persistence\r\n", b"# Persistence\r\n" + lines.encode())
        if b"# Keyspace\r\n" in text:
            text = text.replace(b"# Keyspace\r\n", b"# Keyspace\r\n" + b"".join(self._keyspace()))
        return plain_text(text, session.protocol)

    def _keyspace(self) -> list[bytes]:
        now_ms = self._records.now_ms
        return [
            b"db%d:keys=%d,expires=%d,avg_ttl=%d%b\r\n"
            % (database, keys, expiring, max(0, mean_s * 1000 - now_ms), b",subexpiry=%d" % timed if timed else b"")
            for database, (keys, expiring, mean_s, timed) in enumerate(self._data.loans.tallied())
            if keys
        ]
