"""The checksums of the log's files. Every read checks one, so that a damaged file never yields a wrong value."""

import zlib
from typing import Any, Final

from dynomite_mp.protocol.log.entries import unpack
from dynomite_mp.protocol.log.packing import pack

MARK: Final = b"\xc1"
"""Begins a small file that has a checksum. No msgpack value begins so, and the files of format 1 are plain msgpack."""

checksum_of: Final = zlib.crc32


def is_intact(content: bytes | memoryview, checksum: int) -> bool:
    return zlib.crc32(content) == checksum


def sealed(fields: Any) -> bytes:
    """Encode the content of a small file."""
    packed = pack(fields)
    return MARK + checksum_of(packed).to_bytes(4, "little") + packed


def unsealed(stored: bytes | None) -> tuple[Any, ...] | None:
    """Decode a small file. Return None if it is missing or damaged."""
    if stored and stored.startswith(MARK):
        stored = stored[5:] if is_intact(stored[5:], int.from_bytes(stored[1:5], "little")) else None
    try:
        fields = unpack(stored) if stored else None
    except (ValueError, TypeError):
        return None
    return fields if isinstance(fields, tuple) else None
