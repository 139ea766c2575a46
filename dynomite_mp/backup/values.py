"""Decodes DUMP payloads of every encoding, to compare values and to write them to a server of another version.

Most keys never come here: a payload that the target accepts is passed on as it is. Values of modules and the arrays of
Redis 8.8 are not decoded. They can only be copied to a server that knows them.

Every function raises StoreError for a damaged payload.
"""

import heapq
import math
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from dynomite_mp.backup.rdb_file import TRAILER_BYTES, VALKEY_VERSIONS, packed_length, packed_string, sealed, version_of
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.plain_values import has_ambiguous_element, listpack_elements, plain_value
from dynomite_mp.protocol.redis.snapshot import length_at, string_at

PORTABLE_VERSION: Final = 10  # Redis 7.0; every later Redis and every Valkey loads it
PORTABLE_TYPES: Final = 19
SET_LISTPACK: Final = 20
RELEASED: Final = b"dynomite-mp:released"
"""Consumer of the pending entries that XNACK has released. Before Redis 8.8, each pending entry needs a consumer."""
UNKNOWN_COUNT: Final = (1 << 64) - 1  # of a group's entries-read
ENTRY_DELETED, ENTRY_SAME_FIELDS = 1, 2
PLAIN_NODE: Final = 1  # of a quicklist: one large element
ZIPLIST_INTEGERS: Final = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}  # bytes, by encoding
PART_BYTES: Final = 256 * 1024
PART_WORDS: Final = 2000

T = TypeVar("T")
Words = tuple[bytes | int, ...]
StreamId = tuple[int, int]


class Value(NamedTuple):
    """`content` by kind. string: bytes. list, set: elements. zset: (member, score). hash: (field, value, expiry or 0).
    stream: a Stream. opaque: the undecoded bytes."""

    kind: str
    content: Any


@dataclass(slots=True)
class Group:
    name: bytes
    last_id: StreamId
    entries_read: int
    pending: dict[StreamId, tuple[int, int]]  # time and count of deliveries
    consumers: list[tuple[bytes, int, list[StreamId]]]  # name, last seen, pending entries


@dataclass(slots=True)
class Stream:
    nodes: list[tuple[bytes, bytes]]  # first id and listpack
    length: int
    last_id: StreamId
    counters: list[int]  # first id, highest deleted id, entries added; empty before Redis 7
    groups: list[Group] = field(default_factory=list)

    def entries(self) -> Iterator[tuple[StreamId, list[bytes]]]:
        for first, packed in self.nodes:
            first_ms, first_sequence = struct.unpack(">QQ", first)
            words = listpack_elements(packed)
            names = words[3 : 3 + int(words[2])]
            at = 4 + len(names)
            while at < len(words):
                flags, ms, sequence = map(int, words[at : at + 3])
                if flags & ENTRY_SAME_FIELDS:
                    end = at + 3 + len(names)
                    fields = [word for pair in zip(names, words[at + 3 : end], strict=True) for word in pair]
                else:
                    end = at + 4 + 2 * int(words[at + 3])
                    fields = words[at + 4 : end]
                if not at < end < len(words):
                    raise ValueError("wrong number of fields")
                if not flags & ENTRY_DELETED:
                    yield ((first_ms + ms) % (1 << 64), (first_sequence + sequence) % (1 << 64)), fields
                at = end + 1


class _Cursor:
    """Reads the parts of one payload in order."""

    def __init__(self, dump: bytes) -> None:
        self.dump = dump
        self.at = 1

    def length(self) -> int:
        number, self.at = length_at(self.dump, self.at)
        return number

    def string(self) -> bytes:
        text, self.at = string_at(self.dump, self.at)
        return text

    def fixed(self, layout: str) -> Any:
        numbers = struct.unpack_from(layout, self.dump, self.at)
        self.at += struct.calcsize(layout)
        return numbers if len(numbers) > 1 else numbers[0]

    def repeated(self, read: Callable[[], T]) -> list[T]:
        return [read() for _ in range(self.length())]

    def listpack(self) -> list[bytes]:
        return listpack_elements(self.string())

    def ziplist(self) -> list[bytes]:
        data, at, elements = self.string(), 10, []
        while data[at] != 0xFF:
            at += 5 if data[at] == 0xFE else 1  # the length of the previous element
            code = data[at]
            if code < 0xC0:
                head = (1, 2, 5)[code >> 6]
                size = int.from_bytes(data[at + 1 : at + 5]) if head == 5 else int.from_bytes(data[at : at + head])
                size &= (0x3F, 0x3FFF, 0xFFFFFFFF)[code >> 6]
                elements.append(data[at + head : at + head + size])
            else:
                head, size = 1, ZIPLIST_INTEGERS.get(code, 0)
                number = int.from_bytes(data[at + 1 : at + 1 + size], "little", signed=True) if size else code - 0xF1
                elements.append(b"%d" % number)
            at += head + size
        return elements

    def zipmap(self) -> list[bytes]:
        data, at, elements = self.string(), 1, list[bytes]()
        while data[at] != 0xFF:
            size, at = (data[at], at + 1) if data[at] < 254 else (struct.unpack_from("<I", data, at + 1)[0], at + 5)
            unused, at = (data[at], at + 1) if len(elements) % 2 else (0, at)
            elements.append(data[at : at + size])
            at += size + unused
        return elements

    def intset(self) -> list[bytes]:
        data = self.string()
        width, count = struct.unpack_from("<II", data)
        return [b"%d" % number for number in struct.unpack(f"<{count}{'hiq'[width // 4]}", data[8:])]

    def quicklist_node(self) -> list[bytes]:
        return [self.string()] if self.length() == PLAIN_NODE else self.listpack()

    def text_score(self) -> float:
        size = self.fixed("B")
        return {253: math.nan, 254: math.inf, 255: -math.inf}.get(size) or float(self.fixed(f"{size}s"))

    def redis_timed_hash(self, base_ms: int) -> list[tuple[bytes, bytes, int]]:
        rows = self.repeated(lambda: (self.length(), self.string(), self.string()))
        return [(name, value, after and base_ms + after) for after, name, value in rows]

    def timed_listpack(self, skipped: int) -> list[tuple[bytes, bytes, int]]:
        self.at += skipped
        words = self.listpack()
        return list(zip(words[::3], words[1::3], map(int, words[2::3]), strict=True))

    def stream(self) -> Stream:
        kind = self.dump[0]
        nodes = self.repeated(lambda: (self.string(), self.string()))
        length, last_id = self.length(), (self.length(), self.length())
        counters = [self.length() for _ in range(5 if kind >= 19 else 0)]
        return Stream(nodes, length, last_id, counters, self.repeated(lambda: self._group(kind)))

    def _group(self, kind: int) -> Group:
        def stream_id() -> Any:
            return self.fixed(">QQ")

        def consumer() -> tuple[bytes, int, list[StreamId]]:
            name, seen_ms = self.string(), self.fixed("<q")
            self.at += 8 if kind >= 21 else 0  # when it was last active
            return name, seen_ms, self.repeated(stream_id)

        name, last_id = self.string(), (self.length(), self.length())
        entries_read = self.length() if kind >= 19 else UNKNOWN_COUNT
        pending = dict(self.repeated(lambda: (stream_id(), (self.fixed("<q"), self.length()))))
        consumers = self.repeated(consumer)
        if kind >= 27 and (released := self.repeated(stream_id)):
            consumers.append((RELEASED, 0, sorted(released)))
        return Group(name, last_id, entries_read, pending, consumers)


def _hash(words: Sequence[bytes]) -> list[tuple[bytes, bytes, int]]:
    return [(name, value, 0) for name, value in zip(words[::2], words[1::2], strict=True)]


def _zset(words: Sequence[bytes]) -> list[tuple[bytes, float]]:
    return list(zip(words[::2], map(float, words[1::2]), strict=True))


def _joined(lists: Iterable[list[bytes]]) -> list[bytes]:
    return [element for part in lists for element in part]


Decoder = tuple[str, Callable[[_Cursor], Any]]
SHARED_TYPES: Final[dict[int, Decoder]] = {
    0: ("string", _Cursor.string),
    1: ("list", lambda c: c.repeated(c.string)),
    2: ("set", lambda c: c.repeated(c.string)),
    3: ("zset", lambda c: c.repeated(lambda: (c.string(), c.text_score()))),
    4: ("hash", lambda c: c.repeated(lambda: (c.string(), c.string(), 0))),
    5: ("zset", lambda c: c.repeated(lambda: (c.string(), c.fixed("<d")))),
    9: ("hash", lambda c: _hash(c.zipmap())),
    10: ("list", _Cursor.ziplist),
    11: ("set", _Cursor.intset),
    12: ("zset", lambda c: _zset(c.ziplist())),
    13: ("hash", lambda c: _hash(c.ziplist())),
    14: ("list", lambda c: _joined(c.repeated(c.ziplist))),
    16: ("hash", lambda c: _hash(c.listpack())),
    17: ("zset", lambda c: _zset(c.listpack())),
    18: ("list", lambda c: _joined(c.repeated(c.quicklist_node))),
    20: ("set", _Cursor.listpack),
    **dict.fromkeys((15, 19, 21), ("stream", _Cursor.stream)),
}
REDIS_TYPES: Final[dict[int, Decoder]] = {
    **SHARED_TYPES,
    22: ("hash", lambda c: c.redis_timed_hash(0)),
    23: ("hash", lambda c: c.timed_listpack(0)),
    24: ("hash", lambda c: c.redis_timed_hash(c.fixed("<q") - 1)),
    25: ("hash", lambda c: c.timed_listpack(8)),
    **dict.fromkeys((26, 27), ("stream", _Cursor.stream)),
}
VALKEY_TYPES: Final[dict[int, Decoder]] = {
    **SHARED_TYPES,
    22: ("hash", lambda c: c.repeated(lambda: (c.string(), c.string(), max(c.fixed("<q"), 0)))),
}


def decoded(dump: bytes) -> Value:
    decoder = (VALKEY_TYPES if version_of(dump) >= VALKEY_VERSIONS else REDIS_TYPES).get(dump[0])
    if decoder is None:
        return Value("opaque", dump[:-TRAILER_BYTES])
    try:
        value = Value(decoder[0], decoder[1](_Cursor(dump)))
        if value.kind == "stream" and sum(1 for _ in value.content.entries()) != value.content.length:
            raise ValueError("wrong length")
    except (IndexError, ValueError, struct.error):
        raise StoreError(f"a {decoder[0]} of RDB type {dump[0]} is damaged") from None
    return value


def are_equal(left: bytes, right: bytes, now_ms: int) -> bool:
    """Compare two payloads as clients see them, whatever their encodings."""
    if left[:-TRAILER_BYTES] == right[:-TRAILER_BYTES]:
        return True
    one, other = decoded(left), decoded(right)
    if _canonical(one, now_ms) != _canonical(other, now_ms):
        return False
    have_lag = one.kind == "stream" and one.content.counters and other.content.counters  # Redis 6 has none
    return not have_lag or _entries_read(one.content) == _entries_read(other.content)


def _entries_read(stream: Stream) -> dict[bytes, int | None]:
    """Return the counter behind each group's lag.

    A server needs none for a group at either end of the stream, and newer servers limit it to `entries-added`.
    """
    added = stream.counters[4]
    implied = {(0, 0): 0, stream.last_id: added}
    return {
        one.name: implied.get(one.last_id) if one.entries_read == UNKNOWN_COUNT else min(one.entries_read, added)
        for one in stream.groups
    }


def _canonical(value: Value, now_ms: int) -> tuple[str, Any]:
    kind, content = value
    if kind == "string" and content.startswith(b"HYLL"):  # PFCOUNT caches its result in bytes 8 to 15
        return kind, content[:8] + content[16:]
    if kind == "hash":
        return kind, sorted(row for row in content if not 0 < row[2] <= now_ms)
    if kind == "stream":  # delivery times and counts differ between replicas, and are left out
        groups = {g.name: (g.last_id, {name: ids for name, _, ids in g.consumers if ids}) for g in content.groups}
        return kind, (list(content.entries()), content.last_id, groups, content.counters[4:] or [content.length])
    return kind, sorted(content) if kind in ("set", "zset") else content


# ---- other forms of a value


def portable(dump: bytes) -> bytes | None:
    """Return a payload that Redis 7.0 and all later servers load.

    There is none for expiring hash fields, for opaque values, and for a stream with an ambiguous listpack element.
    """
    if dump[0] == SET_LISTPACK or has_ambiguous_element(dump):
        return plain_value(dump)
    if dump[0] <= PORTABLE_TYPES:
        return dump if version_of(dump) <= PORTABLE_VERSION else sealed(dump[:-TRAILER_BYTES], PORTABLE_VERSION)
    kind, content = decoded(dump)
    return sealed(_stream_body(content), PORTABLE_VERSION) if kind == "stream" else None


def _timed_fields(dump: bytes) -> list[tuple[bytes, bytes, int]]:
    """Return all fields of a hash whose type can have expiring ones, or nothing for another value."""
    decoder = (VALKEY_TYPES if version_of(dump) >= VALKEY_VERSIONS else REDIS_TYPES).get(dump[0], ("opaque",))
    return decoded(dump).content if dump[0] not in SHARED_TYPES and decoder[0] == "hash" else []


def last_field_expiry(dump: bytes) -> int:
    """Return when a hash loses its last field, or 0 if the value does not end that way."""
    expiries = [ms for _, _, ms in _timed_fields(dump)]
    return max(expiries, default=0) if all(expiries) else 0


def with_shifted_fields(dump: bytes, shift_ms: int) -> bytes:
    """Move the expiries of a hash's fields. The result is type 22 of Valkey, or type 24 of Redis."""
    rows = [
        (packed_string(name) + packed_string(text), ms and max(ms + shift_ms, 1))
        for name, text, ms in _timed_fields(dump)
    ]
    if not (first_ms := min((ms for _, ms in rows if ms), default=0)):
        return dump
    if version_of(dump) >= VALKEY_VERSIONS:
        head, fields = b"\x16", (pair + struct.pack("<q", ms or -1) for pair, ms in rows)
    else:
        head = b"\x18" + struct.pack("<q", first_ms)
        fields = (packed_length(ms and ms - first_ms + 1) + pair for pair, ms in rows)
    return sealed(head + packed_length(len(rows)) + b"".join(fields), version_of(dump))


def without_field_expiries(dump: bytes, now_ms: int) -> bytes | None:
    """Make the expiring fields of a hash permanent. Return None if all of its fields have expired."""
    if not (rows := _timed_fields(dump)):
        return dump
    fields = [packed_string(name) + packed_string(text) for name, text, ms in rows if not 0 < ms <= now_ms]
    return sealed(b"\x04" + packed_length(len(fields)) + b"".join(fields), 9) if fields else None


def _stream_body(stream: Stream) -> bytes:
    """Encode type 19."""
    parts = [b"\x13", packed_length(len(stream.nodes))]
    parts += (packed_string(text) for node in stream.nodes for text in node)
    parts += map(packed_length, (stream.length, *stream.last_id, *stream.counters, len(stream.groups)))
    for group in stream.groups:
        parts.append(packed_string(group.name))
        parts += map(packed_length, (*group.last_id, group.entries_read, len(group.pending)))
        for entry_id, (delivered_ms, count) in group.pending.items():
            parts += (struct.pack(">QQ", *entry_id), struct.pack("<q", delivered_ms), packed_length(count))
        parts.append(packed_length(len(group.consumers)))
        for name, seen_ms, ids in group.consumers:
            parts += (packed_string(name), struct.pack("<q", seen_ms), packed_length(len(ids)))
            parts += (struct.pack(">QQ", *entry_id) for entry_id in ids)
    return b"".join(parts)


def as_commands(
    key: bytes, dump: bytes, part_bytes: int = PART_BYTES, *, has_counters: bool = True
) -> list[Words] | None:
    """Return ordinary commands that build the value under a key that does not exist. None: the value is opaque."""
    kind, content = decoded(dump)
    if kind == "opaque":
        return None
    if kind == "stream":
        return list(_stream_commands(key, content, has_counters))
    if kind == "string":
        return [(b"APPEND", key, content[at : at + part_bytes]) for at in range(0, len(content) or 1, part_bytes)]
    if kind == "zset":
        return [(b"ZADD", key, *part) for part in _parts((repr(score).encode(), name) for name, score in content)]
    if kind != "hash":
        command = b"RPUSH" if kind == "list" else b"SADD"
        return [(command, key, *part) for part in _parts((element,) for element in content)]
    commands: list[Words] = [(b"HSET", key, *part) for part in _parts(row[:2] for row in content)]
    return commands + [(b"HPEXPIREAT", key, ms, b"FIELDS", 1, name) for name, _, ms in content if ms]


def _parts(rows: Iterable[tuple[bytes, ...]]) -> Iterator[list[bytes]]:
    part, size = list[bytes](), 0
    for row in rows:
        part += row
        size += sum(map(len, row))
        if size >= PART_BYTES or len(part) >= PART_WORDS:
            yield part
            part, size = [], 0
    if part:
        yield part


def _stream_commands(key: bytes, stream: Stream, has_counters: bool) -> Iterator[Words]:
    """XCLAIM needs an entry that exists. So a deleted entry that is still pending is added, and deleted again."""
    entries = dict(stream.entries())
    deleted = sorted({one for group in stream.groups for one in group.pending} - entries.keys())
    if not entries:  # only XGROUP CREATE makes a stream without an entry
        yield b"XGROUP", b"CREATE", key, RELEASED, b"0", b"MKSTREAM"
        yield b"XGROUP", b"DESTROY", key, RELEASED
    for entry_id in heapq.merge(entries, deleted):
        yield b"XADD", key, b"%d-%d" % entry_id, *entries.get(entry_id, (b"", b""))
    for group in stream.groups:
        yield from _group_commands(key, group)
    if deleted:
        first = next(iter(entries), deleted[-1])
        for part in _parts((b"%d-%d" % one,) for one in deleted if one > first):
            yield b"XDEL", key, *part
        yield b"XTRIM", key, b"MAXLEN", len(entries)  # unlike XDEL, it does not change `max-deleted-entry-id`
    yield b"XSETID", key, b"%d-%d" % stream.last_id
    if has_counters and (stream.counters or deleted):  # Redis 6 has none
        *_, deleted_ms, deleted_sequence, added = stream.counters or (0, 0, stream.length)
        counters = b"ENTRIESADDED", added, b"MAXDELETEDID", b"%d-%d" % (deleted_ms, deleted_sequence)
        yield b"XSETID", key, b"%d-%d" % stream.last_id, *counters
        for group in stream.groups:  # after XSETID, because newer servers limit this counter to `entries-added`
            if stream.counters and group.entries_read != UNKNOWN_COUNT:
                yield b"XGROUP", b"SETID", key, group.name, b"%d-%d" % group.last_id, b"ENTRIESREAD", group.entries_read


def _group_commands(key: bytes, group: Group) -> Iterator[Words]:
    yield b"XGROUP", b"CREATE", key, group.name, b"%d-%d" % group.last_id
    for name, _, ids in group.consumers:
        yield b"XGROUP", b"CREATECONSUMER", key, group.name, name
        for entry_id in ids:
            delivered_ms, count = group.pending[entry_id]
            options = b"TIME", delivered_ms, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"
            yield b"XCLAIM", key, group.name, name, 0, b"%d-%d" % entry_id, *options
