"""WATCH at a shard's leader.

The leader sees every write of its shard, but no expiry. So it keeps the deadline of each watched key, and the size of
each hash whose fields can expire. A watch ends with the leader's term, and a transaction whose watch is unknown answers
null.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.merge import WRITTEN_KEYS, name_of
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    COMMAND,
    DATABASE,
    EXPECT,
    EXPECTED,
    KEYS,
    KIND,
    NO_DEADLINE,
    Write,
)
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

if TYPE_CHECKING:  # they import the joined module, which imports this one
    from dynomite_mp.datastore.redis.field_deadlines import FieldDeadlines
    from dynomite_mp.datastore.redis.transactions import Transactions

FLUSH: Final = request(b"FLUSHDB", b"ASYNC")
"""The request with which a node empties a database."""
WATCHES_MOST: Final = 65536
WATCH_MS: Final = 600_000  # the client's node may have gone without a word
EXPIRY_MARGIN_MS: Final = 50  # a watched key that expires this soon may expire before the transaction runs
NONE: Final = b":0\r\n"
ZADD_OPTIONS: Final = frozenset({b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"})
UNCHANGED_IF: Final[dict[bytes, Callable[[list[bytes], bytes, bool], bool]]] = {
    **dict.fromkeys((b"del", b"unlink", b"ltrim", b"flushdb", b"flushall"), lambda _words, _reply, exists: not exists),
    **dict.fromkeys((b"sadd", b"srem", b"pfadd"), lambda _words, reply, _exists: reply == NONE),
    **dict.fromkeys(
        (b"zadd", b"geoadd"),
        lambda words, reply, exists: reply == NONE and not (exists and {b"nx", b"ch"}.isdisjoint(_options(words))),
    ),
    # To WATCH, the consumer groups are no part of a stream.
    **dict.fromkeys((b"xack", b"xclaim", b"xgroup", b"xreadgroup", b"xsetid"), lambda _words, _reply, exists: exists),
    b"setbit": lambda words, reply, _exists: reply == b":1\r\n" and words[3] == b"1",
    b"setrange": lambda words, _reply, _exists: not words[3],
    b"bitfield": lambda words, _reply, _exists: {b"set", b"incrby"}.isdisjoint(words[2:]),
}
"""The logged writes that may have changed nothing. Each rule gets the words in lower case, the expected reply, and
whether the key existed."""


@dataclass(slots=True)
class Watch:
    since_ms: int
    keys: set[bytes] = field(default_factory=set)
    existing: set[bytes] = field(default_factory=set)
    """Those that existed at their WATCH."""
    expiring: set[bytes] = field(default_factory=set)
    """Those that had a deadline then."""
    sizes: dict[bytes, bytes] = field(default_factory=dict)
    members: set[tuple[bytes, bytes]] = field(default_factory=set)
    """Watched sets, each with a member that it is known to have."""
    times: int = 0
    deadline: float = float("inf")
    has_changed: bool = False


class Watches:
    """The name of a watch is its id, a colon, and the number of WATCH commands so far."""

    def __init__(self) -> None:
        self._watches: dict[bytes, Watch] = {}
        self.by_key: dict[bytes, list[Watch]] = {}

    def keys_of(self, name: bytes) -> Collection[bytes]:
        found = self._watches.get(name.partition(b":")[0])
        return found.keys if found else ()

    def begin(self, name: bytes, keys: Sequence[bytes], replies: Sequence[bytes], now_ms: int) -> None:
        """`replies` are those of PTTL for each key, at the place of the WATCH in its transaction."""
        number = name.partition(b":")[0]
        if number not in self._watches and len(self._watches) >= WATCHES_MOST:
            self.end(next(iter(self._watches)), 0)
        watch = self._watches.setdefault(number, Watch(now_ms))
        watch.times += 1
        for key, reply in zip(keys, replies, strict=True):
            if key in watch.keys:
                continue
            watch.keys.add(key)
            self.by_key.setdefault(key, []).append(watch)
            left_ms = NO_DEADLINE if is_error(reply) else int(reply[1:])
            if left_ms >= NO_DEADLINE:
                watch.existing.add(key)
            if left_ms >= 0:
                watch.expiring.add(key)
                watch.deadline = min(watch.deadline, now_ms + left_ms)

    def note_sizes(self, name: bytes, keys: Sequence[bytes], fields: "FieldDeadlines") -> Job[None]:
        """Call this after `begin`, and before the reply to WATCH."""
        watch = self._watches.get(name.partition(b":")[0])
        if watch and (new := [key for key in keys if key in watch.existing and key not in watch.sizes]):
            sizes = yield from fields.sizes_if_in_use(new)
            watch.sizes.update(sizes)

    def check_sizes(self, name: bytes, fields: "FieldDeadlines") -> Job[None]:
        """Call this before `end`. As in Redis, an expired field is a change once the datastore has deleted it."""
        watch = self._watches.get(name.partition(b":")[0])
        if watch and watch.sizes:
            sizes = yield from fields.sizes(list(watch.sizes))
            watch.has_changed |= sizes != watch.sizes

    def before_move(self, database: int, words: Sequence[bytes], connection: "Transactions") -> Job[None]:
        """Call this before the transaction of an SMOVE, whose reply does not tell whether its target has changed."""
        if len(words) == 4 and (key := named(database, words[2])) in self.by_key:
            (found,) = yield from connection.one_by_one([(database, request(b"SISMEMBER", *words[2:]))])
            for watch in self.by_key.get(key, ()) if found == b":1\r\n" else ():
                watch.members.add((key, words[3]))

    def end(self, name: bytes, now_ms: int) -> bool:
        """Returns whether the watch was kept here from its start, and none of its keys has changed."""
        number, _, times = name.partition(b":")
        watch = self._watches.pop(number, None)
        if watch is None:
            return False
        for key in watch.keys:
            self.by_key[key] = [other for other in self.by_key[key] if other is not watch]
            if not self.by_key[key]:
                del self.by_key[key]
        return b"%d" % watch.times == times and not watch.has_changed and watch.deadline > now_ms + EXPIRY_MARGIN_MS

    def note_writes(self, writes: Sequence[Write]) -> None:
        """Mark the watches of the keys that Redis would report as changed."""
        for write in writes:
            if write[KEYS] and self.by_key.keys().isdisjoint(write[KEYS]):
                continue
            if write[KIND] in (EXPECT, CANCELLED):
                continue
            name = name_of(write)
            is_unchanged = UNCHANGED_IF.get(name)
            words = [word.lower() for word in words_in(write[COMMAND])] if is_unchanged else []
            keys: Iterable[bytes] = write[KEYS][WRITTEN_KEYS.get(name, slice(None))]
            if name == b"flushdb":
                keys = [key for key in self.by_key if unaddressed(request(b"PTTL", key))[0] == write[DATABASE]]
            elif not write[KEYS]:  # it may change any key
                keys = self.by_key
            for key in keys:
                for watch in self.by_key.get(key, ()):
                    if name == b"sadd" and watch.members and (key, *words_in(write[COMMAND])[2:]) in watch.members:
                        continue
                    if name == b"persist" and key not in watch.expiring:  # GETEX does not report whether it had one
                        continue
                    is_same = is_unchanged and is_unchanged(words, write[EXPECTED], key in watch.existing)
                    watch.has_changed |= not is_same

    def forget_old(self, now_ms: int) -> None:
        while self._watches and next(iter(self._watches.values())).since_ms < now_ms - WATCH_MS:
            self.end(next(iter(self._watches)), now_ms)


def _options(words: list[bytes]) -> Iterable[bytes]:
    """Return the options of a ZADD or GEOADD. They end at the first number, so a member is never taken for one."""
    return takewhile(ZADD_OPTIONS.__contains__, words[2:])


def watched_keys(database: int, requests: Sequence[bytes]) -> list[bytes]:
    """Of WATCH commands, with SELECT between them."""
    found = []
    for name, *arguments in map(words_in, requests):
        if name.lower() == b"select":
            database = int(arguments[0])
        else:
            found += [named(database, key) for key in arguments]
    return found
