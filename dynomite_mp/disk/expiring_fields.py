"""Tracks when the fields of checked-out hashes expire, so that the store can remove them before a command runs.

Valkey hides an expired field from HGET, but only its active expiry removes the field. Until then HLEN counts it, and
its key exists. The helper Valkey runs without active expiry, because the journal must name every key that changes.

Invariant: every expiring field of a checked-out hash is tracked, at its deadline or earlier. A tracked field may have
been renewed or deleted since, so the caller asks the helper Valkey before it removes one.
"""

import heapq
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from dynomite_mp.disk.workbench import Name
from dynomite_mp.protocol.redis.field_expiry import valkey_deadlines, valkey_field_count
from dynomite_mp.protocol.redis.framer import frame_replies
from dynomite_mp.protocol.redis.replies import elements_of, text_of
from dynomite_mp.protocol.redis.requests import integer_of
from dynomite_mp.protocol.redis.transaction_commands import words_in

FIELD_COST: Final = 200  # bytes that a tracked field uses in this process
DUE_AT_ONCE: Final = 4096
SETTING: Final = re.compile(rb"\n(?i:hpexpireat|hsetex|restore)\r")  # Valkey logs every new deadline as one of these
CARRYING: Final = re.compile(rb"\n(?i:rename|renamenx|copy|move)\r")


class ExpiringFields:
    def __init__(self, note_progress: Callable[[int], None] = lambda _: None) -> None:
        self._note_progress = note_progress
        self._deadlines: dict[Name, dict[bytes, int]] = {}
        self._heaps: dict[Name, list[tuple[int, bytes]]] = {}
        self.used_bytes = 0

    def track(self, name: Name, deadlines: Iterable[tuple[bytes, int]]) -> None:
        """Track these fields, except those whose deadline is not positive."""
        for field, at_ms in deadlines:
            if at_ms > 0 and at_ms < self._deadlines.setdefault(name, {}).get(field, at_ms + 1):
                self._deadlines[name][field] = at_ms
                heapq.heappush(self._heaps.setdefault(name, []), (at_ms, field))
                self.used_bytes += FIELD_COST
                if self.used_bytes % (FIELD_COST * DUE_AT_ONCE) == 0:
                    self._note_progress(DUE_AT_ONCE)

    def forget(self, name: Name) -> None:
        self._deadlines.pop(name, None)
        self.used_bytes -= FIELD_COST * len(self._heaps.pop(name, ()))

    def take_due(self, name: Name, now_ms: int) -> list[bytes]:
        """Return some fields that may have expired, and stop tracking them."""
        heap, due = self._heaps.get(name), list[bytes]()
        while heap and heap[0][0] < now_ms and len(due) < DUE_AT_ONCE:
            at_ms, field = heapq.heappop(heap)
            self.used_bytes -= FIELD_COST
            if self._deadlines[name].get(field) == at_ms:
                del self._deadlines[name][field]
                due.append(field)
        return due

    def see_value(self, name: Name, dump: bytes) -> None:
        """Read the deadlines from a key's current value, if none is tracked or most are of deleted fields."""
        if not 0 < len(self._heaps.get(name, ())) <= 2 * valkey_field_count(dump):
            self.forget(name)
            self.track(name, valkey_deadlines(dump))

    def see_log(self, database: int, commands: bytes) -> None:
        """Read the deadlines from a part of the helper Valkey's log, which begins in this database."""
        if not (SETTING.search(commands) or (self._heaps and CARRYING.search(commands))):
            return
        for frame in frame_replies(commands)[0]:
            self._note_progress(1)
            command, *words = map(text_of, elements_of(frame.raw))
            match command.lower():
                case b"select":
                    database = int(words[0])
                case b"restore":
                    self.track((database, words[0]), valkey_deadlines(words[2]))
                case b"hpexpireat":
                    fields = words[_lowered(words).index(b"fields", 2) + 2 :]
                    self.track((database, words[0]), ((field, int(words[1])) for field in fields))
                case b"hsetex":
                    end = _lowered(words).index(b"fields", 1)
                    at_ms = _option(words[1:end], b"pxat", 0)
                    self.track((database, words[0]), ((field, at_ms) for field in words[end + 2 :: 2]))
                case b"rename" | b"renamenx" | b"move":
                    self._move(*_source_and_target(database, command, words))
                case b"copy":
                    self._copy(*_source_and_target(database, command, words))

    def _copy(self, source: Name, target: Name) -> None:
        if source in self._heaps and source != target:
            self.forget(target)
            self._deadlines[target], self._heaps[target] = self._deadlines[source].copy(), self._heaps[source].copy()
            self.used_bytes += FIELD_COST * len(self._heaps[target])
            self._note_progress(1)

    def _move(self, source: Name, target: Name) -> None:
        if source in self._heaps and source != target:
            self.forget(target)
            self._deadlines[target], self._heaps[target] = self._deadlines.pop(source), self._heaps.pop(source)


def carried(database: int, commands: bytes) -> Iterator[tuple[Name, Name]]:
    """Yield the source and the target of each RENAME, COPY or MOVE in a part of the helper Valkey's log."""
    for frame in frame_replies(commands)[0] if CARRYING.search(commands) else ():
        command, *words = words_in(frame.raw)
        if command.lower() == b"select":
            database = int(words[0])
        elif CARRYING.fullmatch(b"\n%b\r" % command):
            yield _source_and_target(database, command, words)


def _source_and_target(database: int, command: bytes, words: list[bytes]) -> tuple[Name, Name]:
    if command.lower() == b"move":
        return (database, words[0]), (int(words[1]), words[0])
    return (database, words[0]), (_option(words[2:], b"db", database), words[1])


def _lowered(words: list[bytes]) -> list[bytes]:
    return [word.lower() for word in words]


def _option(words: list[bytes], name: bytes, default: int) -> int:
    number = integer_of(dict(zip(_lowered(words), words[1:], strict=False)).get(name, b""))
    return default if number is None else number
