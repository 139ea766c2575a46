"""Format 3 of a data set: the rows of the engine, and the entries (notes) of the journal.

    row                                      value
    0 (4) | "state"                          State, as of the last checkpoint that was written to its end
    0 (4) | "begun"                          the segment (8) and the id of the last checkpoint that was begun
    0 (4) | "batch" | number (8)             nothing: see engines/leveldb.py
    space (4) | hash of a key (16)           kind (1) | expiry in ms, or 0 (8) | size of the key (4) | key | value
    PARTS + space (4) | a hash (16)          the same, for a part of a large hash; it has no key and no expiry
    255 | expiry (8) | a row of a key        nothing: the list of expiries

Numbers in rows are big-endian, and all others are little-endian. A string is stored as its bytes, a hash as
hash_records.pyx says, and any other value as its DUMP payload. Each database has a row prefix, called its space. A
flushed database gets a new space, and the rows of the old one are deleted in the background.

An engine without checksums stores each value behind a head that has them (checked_engine.py). Formats 1 and 2 had no
such heads, and format 1 stored every hash as its DUMP payload. Their records are still valid, and are converted later.
So opening an earlier data set only raises the number in its state, after which earlier releases refuse it.

    note    tag (1) | size (4) | content
"""

import struct
import zlib
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from typing import Final, NamedTuple

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.errors import StoreError

FORMAT: Final = 3
DATABASES: Final = 16
STATE_ROW: Final = bytes(4) + b"state"
BEGUN_ROW: Final = bytes(4) + b"begun"
CLUSTER_ROW: Final = bytes(4) + b"cluster"  # only in MySQL
BATCHES: Final = bytes(4) + b"batch"  # only in LevelDB
PARTS: Final = 1 << 30  # above every space
EXPIRIES: Final = b"\xff"
ROW_BYTES: Final = 20
RECORD_BYTES_MOST: Final = 0x7FFFFF00
HEAD: Final = struct.Struct("<BqI")
HASH_HEAD: Final = struct.Struct("<qqq")  # the start of HashHead in records.pxd
NOTE_HEAD: Final = struct.Struct("<BI")

NOTE_RECORD: Final = 1  # a row, then its record unless the key was deleted
NOTE_COMMANDS: Final = 2  # [database, [[database, key]..], what the workbench wrote to its log]
NOTE_STATE: Final = 3  # the state; all earlier commands have been applied to records

STRING, LIST, SET, ZSET, HASH, STREAM, TIMED_HASH, FIELDS, PART = range(9)
TYPE_NAMES: Final = (b"string", b"list", b"set", b"zset", b"hash", b"stream", b"hash", b"hash")
KIND_OF_DUMP: Final = {
    0: STRING,
    **dict.fromkeys((1, 10, 14, 18), LIST),
    **dict.fromkeys((2, 11, 20), SET),
    **dict.fromkeys((3, 5, 12, 17), ZSET),
    **dict.fromkeys((4, 9, 13, 16), HASH),
    **dict.fromkeys((15, 19, 21, 26, 27), STREAM),
}
"""The kind of a DUMP payload by its first byte. All other types are hashes with expiring fields."""


class Damaged(StoreError):
    """The engine's files are damaged or missing."""


class Record(NamedTuple):
    kind: int
    expires_ms: int
    key: bytes
    value: bytes

    @classmethod
    def of(cls, data: bytes) -> "Record":
        kind, expires_ms, size = HEAD.unpack_from(data)
        return cls(kind, expires_ms, data[HEAD.size : HEAD.size + size], data[HEAD.size + size :])

    def packed(self) -> bytes:
        return b"".join((HEAD.pack(self.kind, self.expires_ms, len(self.key)), self.key, self.value))


@dataclass(slots=True)
class State:
    """The metadata of a data set: everything except its keys."""

    seed: bytes
    """The seed of the key hash. It also distinguishes data sets."""
    identity: str
    """The data set's `run_id`. It changes when acknowledged writes may have been lost."""
    segment: int = 1
    """The number of the journal segment that this state belongs to."""
    boot: str = ""
    """The page cache's identity while the journal may have unsynced parts, and otherwise empty."""
    spaces: list[int] = field(default_factory=lambda: list(range(1, DATABASES + 1)))
    tallies: list[list[int]] = field(default_factory=lambda: [[0] * 4 for _ in range(DATABASES)])
    """Per database: keys, expiring keys, the sum of their expiries in seconds, and hashes with expiring fields."""
    functions: bytes = b""
    has_old_values: bool = False
    """The engine may have values of format 1 or 2, which have no checksums."""
    checkpoint: bytes = b""
    """The random id of the last checkpoint. After a restore of older files, segment numbers are used again."""
    format: int = FORMAT

    @classmethod
    def of(cls, data: bytes) -> "State":
        try:
            fields = dict(msgpack.unpackb(data))
            is_old = "crc32" not in fields and fields["format"] < 3
            if not is_old and fields.pop("crc32") != zlib.crc32(msgpack.packb(fields)):
                raise ValueError("its checksum is wrong")
            if fields["format"] > FORMAT:
                raise StoreError(f"the data set has format {fields['format']}", "start the release that wrote it")
            fields.setdefault("has_old_values", is_old)
            fields["format"] = FORMAT
            return cls(**fields)
        except (ValueError, TypeError, KeyError) as problem:
            raise Damaged(f"the state cannot be read: {problem}") from problem

    def packed(self) -> bytes:
        fields = asdict(self)
        return bytes(msgpack.packb(fields | {"crc32": zlib.crc32(msgpack.packb(fields))}))


def counted(tally: list[int], record: Record) -> list[int]:
    """Return one of State.tallies with this key added."""
    own = (1, bool(record.expires_ms), min(record.expires_ms // 1000, 1 << 33), record.kind == TIMED_HASH)
    return [before + more for before, more in zip(tally, own, strict=True)]


def value_bytes(record: bytes | None) -> int:
    """Return the size of a record, or that of all fields if it is the head of a hash."""
    if not record or record[0] != FIELDS:
        return len(record or b"")
    return int(HASH_HEAD.unpack_from(record, HEAD.size + HEAD.unpack_from(record)[2])[2])


def begun(segment: int, checkpoint: bytes = b"") -> tuple[bytes, bytes]:
    """Return a checkpoint's first change. The engine is missing the rest while its state has an earlier segment."""
    return BEGUN_ROW, segment.to_bytes(8, "little") + checkpoint


def space_row(space: int, position: int = 0) -> bytes:
    """Return the lowest row of a space whose hash begins with the 64 bits of `position`."""
    return struct.pack(">IQ8x", space, position)


def space_of(row: bytes) -> int:
    return int.from_bytes(row[:4])


def position_of(row: bytes) -> int:
    return int.from_bytes(row[4:12])


def expiry_row(expires_ms: int, row: bytes) -> bytes:
    return EXPIRIES + expires_ms.to_bytes(8) + row


def expiry_of(listed: bytes) -> int:
    return int.from_bytes(listed[1:9])


def notes_in(frame: bytes) -> Iterator[tuple[int, bytes]]:
    at = 0
    while at < len(frame):
        tag, size = NOTE_HEAD.unpack_from(frame, at)
        at += NOTE_HEAD.size + size
        yield tag, frame[at - size : at]
