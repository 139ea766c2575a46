"""Converts the DUMP of a hash with expiring fields between the formats of Redis (from 7.4) and Valkey (from 9).

    Redis, type 24     earliest expiry (8) | count | per field: 1 + ms after the earliest, or 0 | field | value
    Redis, type 25     earliest expiry (8) | listpack, per field: field | value | expiry, or 0
    Valkey, type 22    count | per field: field | value | expiry (8), or -1

Neither server reads the other's format, and no older format can hold the expiries.
"""

import struct
from collections.abc import Callable, Iterator
from typing import Final

from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.snapshot import crc64, length_at, string_at

REDIS_VERSION, VALKEY_VERSION = 12, 80  # the first ones with these types; Valkey counts from 80
REDIS_TABLE, REDIS_LISTPACK, VALKEY_TABLE = 24, 25, 22
PLAIN_TABLE, PLAIN_LISTPACK = 4, 16  # of hashes without expiries
FOOTER: Final = struct.Struct("<HQ")
TIME: Final = struct.Struct("<q")

ListpackReader = Callable[[bytes], list[bytes]]
Field = tuple[bytes, bytes, int]
"""Name, value, and expiry as Unix time in ms, or 0."""


def has_expiring_fields(dump: bytes) -> bool:
    """Tell whether this payload has one of the three types."""
    if len(dump) <= FOOTER.size:
        return False
    is_of_valkey = FOOTER.unpack(dump[-FOOTER.size :])[0] >= VALKEY_VERSION
    return dump[0] in ((VALKEY_TABLE,) if is_of_valkey else (REDIS_TABLE, REDIS_LISTPACK))


def valkey_field_count(dump: bytes) -> int:
    """Return the number of fields in a valid payload of Valkey's type, and 0 for any other type."""
    return length_at(dump, 1)[0] if has_expiring_fields(dump) and dump[0] == VALKEY_TABLE else 0


def field_count(dump: bytes, listpack_elements: ListpackReader) -> int | None:
    """Return the number of fields of a hash, with or without expiries. Return None for any other payload."""
    kind = dump[0] if dump else None
    at = 1 + TIME.size if kind in (REDIS_TABLE, REDIS_LISTPACK) else 1
    if kind in (PLAIN_TABLE, REDIS_TABLE, VALKEY_TABLE):
        return length_at(dump, at)[0]
    if kind in (PLAIN_LISTPACK, REDIS_LISTPACK):
        return len(listpack_elements(string_at(dump, at)[0])) // (3 if kind == REDIS_LISTPACK else 2)
    return None


def field_names(dump: bytes, listpack_elements: ListpackReader) -> set[bytes]:
    """Return the fields of a payload that has a `field_count`."""
    return {name for name, _, _ in _fields(dump, listpack_elements)}


def valkey_deadlines(dump: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield each field of a valid payload of Valkey's type with its expiry, or 0. Yield nothing for any other type."""
    if valkey_field_count(dump):
        yield from ((name, expires_ms) for name, _, expires_ms in _fields(dump, lambda _: []))


def converted(dump: bytes, listpack_elements: ListpackReader, *, for_valkey: bool) -> bytes | None:
    """Return the hash in the format of Valkey or of Redis. Return None for another or a damaged payload."""
    if not has_expiring_fields(dump) or crc64(dump[:-8]) != FOOTER.unpack(dump[-FOOTER.size :])[1]:
        return None
    try:
        fields = list(_fields(dump[: -FOOTER.size], listpack_elements))
        parts = _as_valkey(fields) if for_valkey else _as_redis(fields)
        body = b"".join((*parts, (VALKEY_VERSION if for_valkey else REDIS_VERSION).to_bytes(2, "little")))
    except (StoreError, ValueError, OverflowError, struct.error):
        return None  # the datastore rejects the original with its own error
    return body + crc64(body).to_bytes(8, "little")


def _fields(body: bytes, listpack_elements: ListpackReader) -> Iterator[Field]:
    kind = body[0]
    if kind == REDIS_LISTPACK:
        words = listpack_elements(string_at(body, 1 + TIME.size)[0])
        yield from zip(words[::3], words[1::3], map(int, words[2::3]), strict=True)
        return
    if kind == PLAIN_LISTPACK:
        words = listpack_elements(string_at(body, 1)[0])
        yield from ((name, value, 0) for name, value in zip(words[::2], words[1::2], strict=True))
        return
    count, at = length_at(body, 1 + TIME.size if kind == REDIS_TABLE else 1)
    expires_ms = 0
    for _ in range(count):
        if kind == REDIS_TABLE:
            after_ms, at = length_at(body, at)
            expires_ms = after_ms and TIME.unpack_from(body, 1)[0] + after_ms - 1
        name, at = string_at(body, at)
        value, at = string_at(body, at)
        if kind == VALKEY_TABLE:
            expires_ms, at = max(TIME.unpack_from(body, at)[0], 0), at + TIME.size
        yield name, value, expires_ms


def _as_valkey(fields: list[Field]) -> Iterator[bytes]:
    yield bytes([VALKEY_TABLE]) + _length(len(fields))
    for name, value, expires_ms in fields:
        yield from (_length(len(name)), name, _length(len(value)), value, TIME.pack(expires_ms or -1))


def _as_redis(fields: list[Field]) -> Iterator[bytes]:
    earliest_ms = min((expires_ms for _, _, expires_ms in fields if expires_ms), default=0)
    yield bytes([REDIS_TABLE]) + TIME.pack(earliest_ms) + _length(len(fields))
    for name, value, expires_ms in fields:
        after_ms = expires_ms and expires_ms - earliest_ms + 1
        yield from (_length(after_ms), _length(len(name)), name, _length(len(value)), value)


def _length(number: int) -> bytes:
    if number < 1 << 14:
        return number.to_bytes(1) if number < 64 else (0x4000 | number).to_bytes(2)
    return b"\x81" + number.to_bytes(8)
