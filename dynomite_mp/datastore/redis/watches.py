"""WATCH at a shard's leader.

The leader sees every write of its shard, so it needs no help from the datastore. A watch ends with the leader's term,
and a transaction whose watch is unknown answers null.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.protocol.log.entries import NO_DEADLINE, Write
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

FLUSH: Final = request(b"FLUSHDB", b"ASYNC")
"""The request with which a node empties a database."""
WATCHES_MOST: Final = 65536
WATCH_MS: Final = 600_000  # the client's node may have gone without a word
EXPIRY_MARGIN_MS: Final = 50  # a watched key that expires this soon may expire before the transaction runs


@dataclass(slots=True)
class Watch:
    since_ms: int
    keys: set[bytes] = field(default_factory=set)
    databases: set[int] = field(default_factory=set)
    """Those in which a watched key exists. Only their flush changes a key."""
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

    def begin(
        self, name: bytes, keys: Sequence[bytes], left_ms: Mapping[bytes, int], written: Collection[bytes], now_ms: int
    ) -> None:
        """`left_ms` has the replies of PTTL at the start of the transaction, which has `written` those keys since."""
        number = name.partition(b":")[0]
        if number not in self._watches and len(self._watches) >= WATCHES_MOST:
            self.end(next(iter(self._watches)), 0)
        watch = self._watches.setdefault(number, Watch(now_ms))
        watch.times += 1
        for key in set(keys) - watch.keys:
            watch.keys.add(key)
            self.by_key.setdefault(key, []).append(watch)
            if (left := left_ms.get(key, NO_DEADLINE)) >= NO_DEADLINE:
                watch.databases.add(unaddressed(request(b"PTTL", key))[0])
            if key in written:  # its deadline is not known
                watch.has_changed = True
            elif left >= 0:
                watch.deadline = min(watch.deadline, now_ms + left)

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
        for write in writes:
            if write[3] == FLUSH:
                for watch in self._watches.values():
                    watch.has_changed |= write[1] in watch.databases
                continue
            for key in write[2] or list(self.by_key):  # a write without keys may change any
                for watch in self.by_key.get(key, ()):
                    watch.has_changed = True

    def forget_old(self, now_ms: int) -> None:
        while self._watches and next(iter(self._watches.values())).since_ms < now_ms - WATCH_MS:
            self.end(next(iter(self._watches)), now_ms)


def watched_keys(database: int, requests: Sequence[bytes]) -> list[bytes]:
    """Of WATCH commands, with SELECT between them."""
    found = []
    for name, *arguments in map(words_in, requests):
        if name.lower() == b"select":
            database = int(arguments[0])
        else:
            found += [named(database, key) for key in arguments]
    return found
