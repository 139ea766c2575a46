"""SCAN, KEYS and RANDOMKEY: lists the keys of a database in the order of their hashes.

A cursor is the first 40 bits of a hash, so it stays valid across restarts and fits into a node's SCAN cursor. A page
merges the engine's rows in a range of hashes with the changes that the engine does not have yet. The helper Valkey is
asked about checked-out keys, and about hashes whose fields have all expired, which removes them.
"""

import random
from collections.abc import Sequence
from typing import Final

from dynomite_mp.disk import layout
from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.layout import Record
from dynomite_mp.protocol.redis import field_expiry, patterns
from dynomite_mp.protocol.redis.replies import Error, Reply
from dynomite_mp.protocol.redis.requests import integer_of

SHIFT: Final = 64 - 40
END: Final = 1 << 64
PAGE_MOST, PAGE_BYTES = 2000, 8 << 20
SYNTAX: Final = Error("ERR syntax error")


class Listing:
    def __init__(self, data: DataSet) -> None:
        self._data = data
        self._mean_bytes = 0

    def scan(self, database: int, words: Sequence[bytes]) -> Reply:
        if not words[1].isdigit() or len(words[1]) > 20 or int(words[1]) >= END:
            return Error("ERR invalid cursor")
        options = {name.lower(): value for name, value in zip(words[2::2], words[3::2], strict=False)}
        if len(words) % 2 or options.keys() - {b"match", b"count", b"type"}:
            return SYNTAX
        count = integer_of(options.get(b"count", b"10"))
        if count is None or count < 1:
            return Error("ERR value is not an integer or out of range") if count is None else SYNTAX
        cursor, found = self._page(database, int(words[1]) % (END >> SHIFT), count)
        if b"type" in options:
            found = [one for one in found if one[1] == options[b"type"].lower()]
        return [b"%d" % cursor, _matching(found, options.get(b"match", b"*"))]

    def keys(self, database: int, words: Sequence[bytes]) -> Reply:
        cursor, keys = -1, []
        while cursor:
            cursor, found = self._page(database, max(cursor, 0), PAGE_MOST)
            keys += _matching(found, words[1])
        return keys

    def any_key(self, database: int, _words: Sequence[bytes]) -> Reply:
        self._data.loans.settle_new(are_all=True)
        for cursor in (random.randrange(END >> SHIFT), 0):
            while True:
                cursor, found = self._page(database, cursor, 16)
                if found:
                    return random.choice(found)[0]
                if not cursor:
                    break
        return None

    def _page(self, database: int, cursor: int, count: int) -> tuple[int, list[tuple[bytes, bytes]]]:
        """Return the next cursor, and one page of keys with their types."""
        if not cursor:
            self._data.loans.settle_new(are_all=True)
        records, space = self._data.records, self._data.state.spaces[database]
        first = layout.space_row(space, cursor << SHIFT)
        count = max(1, min(count, PAGE_MOST, PAGE_BYTES // (max(self._mean_bytes, records.mean_bytes) + 1)))
        stored, end = self._stored(first, count)
        unstored, end = records.unstored(first, end, count)
        found, lent = [], []
        current = records.current(stored)
        empty = self._empty_hashes(dict(stored), current, unstored)
        for head in (*current, *unstored):
            record, is_due = Record.of(head[layout.ROW_BYTES :]), layout.position_of(head) < end
            if is_due and ((row := head[: layout.ROW_BYTES]) in records.lent or row in empty):
                lent.append(record.key)
            elif is_due and not 0 < record.expires_ms < records.now_ms:
                found.append((record.key, layout.TYPE_NAMES[record.kind]))
        new = self._data.loans.unrecorded().items()
        lent += [key for row, key in new if row >= first and row[:4] == first[:4] and layout.position_of(row) < end]
        found += [one for one in zip(lent, self._data.loans.kinds(database, lent), strict=True) if one[1] != b"none"]
        return end % END >> SHIFT, found

    def _empty_hashes(self, stored: dict[bytes, bytes], current: list[bytes], unstored: list[bytes]) -> set[bytes]:
        """Return the rows of those heads whose records have only expired fields."""
        records, changed = self._data.records, _timed_rows(unstored)
        found = [(row, stored[row]) for row in _timed_rows(current)]
        cached = zip(changed, records.get(changed, as_stored=True), strict=True)
        return {row for row, data in (*found, *cached) if data and _is_empty(Record.of(data).value, records.now_ms)}

    def _stored(self, first: bytes, count: int) -> tuple[list[tuple[bytes, bytes]], int]:
        """Read rows from the engine. Also return the hash position up to which they are complete."""
        while True:
            rows = self._data.engine.after(first, count + 1)
            self._mean_bytes = sum(len(value) for _, value in rows) // (len(rows) or 1)
            own = [one for one in rows if one[0][:4] == first[:4]]
            end = layout.position_of(own[-1][0]) >> SHIFT << SHIFT if len(own) > count else END
            if end > layout.position_of(first):
                return own, end
            count *= 2  # all of these rows have the same cursor


def _timed_rows(heads: Sequence[bytes]) -> list[bytes]:
    return [head[: layout.ROW_BYTES] for head in heads if head[layout.ROW_BYTES] == layout.TIMED_HASH]


def _is_empty(dump: bytes, now_ms: int) -> bool:
    deadlines = field_expiry.valkey_deadlines(dump)
    return field_expiry.valkey_field_count(dump) > 0 and all(0 < at_ms < now_ms for _, at_ms in deadlines)


def _matching(found: Sequence[tuple[bytes, bytes]], pattern: bytes) -> list[bytes]:
    keys = [key for key, _ in found]
    return keys if pattern == b"*" else list(filter(patterns.compiled(pattern).fullmatch, keys))
