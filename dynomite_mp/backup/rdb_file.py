"""RDB files as streams: entries to bytes and back, plain or compressed with gzip.

Invariant: a reader that finishes without an exception has seen the whole file, with a matching checksum.
"""

import itertools
import os
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from dynomite_mp.errors import BackupError, StoreError
from dynomite_mp.node.memory_limit import memory_limit_bytes
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.snapshot import FLAGS_FIELD, RdbEntry, RdbReader, crc64

PIECE_BYTES: Final = 128 * 1024
TRAILER_BYTES: Final = 10  # version and checksum of a DUMP payload
COPIES: Final = 4  # of a value that are in memory while it is written
GZIP_WINDOW: Final = 31
GZIP_MAGIC: Final = b"\x1f\x8b"
VALKEY_VERSIONS: Final = 80  # and higher

Batch = list[RdbEntry]


def is_reserved(key: bytes) -> bool:
    """Return whether the key stores its datastore's log position. Such a key must never reach another datastore."""
    return key.startswith(RESERVED)


def packed_length(number: int) -> bytes:
    if number < 1 << 6:
        return number.to_bytes(1)
    if number < 1 << 14:
        return (number | 0x4000).to_bytes(2)
    return b"\x80" + number.to_bytes(4) if number < 1 << 32 else b"\x81" + number.to_bytes(8)


def packed_string(text: bytes) -> bytes:
    return packed_length(len(text)) + text


def sealed(body: bytes, version: int) -> bytes:
    """Make a DUMP payload of a type byte and a value."""
    body += version.to_bytes(2, "little")
    return body + crc64(body).to_bytes(8, "little")


def version_of(dump: bytes) -> int:
    return int.from_bytes(dump[-TRAILER_BYTES:-8], "little")


def header_of(version: int) -> bytes:
    return b"VALKEY%03d" % version if version >= VALKEY_VERSIONS else b"REDIS%04d" % version


class RdbWriter:
    """Encodes one file. The caller stores what `start`, `add` and `end` return, in that order."""

    def __init__(self) -> None:
        self._checksum = 0
        self._database = -1

    def start(self, header: bytes, libraries: Iterable[bytes]) -> bytes:
        return self._summed([header, *(b"\xf5" + packed_string(code) for code in libraries)])

    def add(self, entries: Iterable[RdbEntry]) -> bytes:
        parts = []
        for entry in entries:
            if entry.database != self._database:
                self._database = entry.database
                parts.append(b"\xfe" + packed_length(entry.database))
            if entry.flags:
                parts.append(b"\xfa" + packed_string(FLAGS_FIELD) + packed_string(b"%d" % entry.flags))
            if entry.expires_ms:
                parts.append(b"\xfc" + entry.expires_ms.to_bytes(8, "little"))
            dump, key = entry.dump, entry.key
            if dump[0] == 0xF3:
                raise BackupError(f"the key {key!r} has metadata of a module, which cannot be saved")
            parts += (dump[:1], packed_length(len(key)), key, dump[1:-TRAILER_BYTES])
        return self._summed(parts)

    def end(self) -> bytes:
        return self._summed([b"\xff"]) + self._checksum.to_bytes(8, "little")

    def _summed(self, parts: list[bytes]) -> bytes:
        data = b"".join(parts)
        self._checksum = crc64(data, self._checksum)
        return data


def largest_record_bytes() -> int:
    """Return how large a record may be. A damaged length would otherwise pull the rest of a file into memory."""
    machine_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min(machine_bytes, memory_limit_bytes() or machine_bytes) // COPIES


def read_batches(name: str, pieces: Iterable[bytes], reader: RdbReader | None = None) -> Iterator[Batch]:
    """Yield the keys of a whole file, without reserved ones. Pass a `reader` to get the libraries too."""
    reader, held_bytes, most_bytes = reader or RdbReader(), 0, largest_record_bytes()
    try:
        for piece in decompressed(name, pieces):
            held_bytes += len(piece)
            if batch := reader.feed(piece):
                held_bytes = 0
                yield [entry for entry in batch if not is_reserved(entry.key)]
            elif held_bytes > most_bytes:
                raise BackupError(
                    f"{name} is damaged, or has a value of more than {most_bytes >> 20} MiB",
                    f"a value may take 1/{COPIES} of the memory of the machine or container that reads it",
                )
            if reader.rest:
                raise BackupError(
                    f"{name} has data after the end of the RDB", "if it is an append-only file, use SAVE to get an RDB"
                )
    except StoreError as error:
        raise BackupError(f"{name}: {error.detail}", error.hint) from None
    if not reader.is_over:
        what = "is truncated" if reader.header else "is not an RDB file: it is empty or too short"
        raise BackupError(f"{name} {what}", "get a complete copy")


def file_pieces(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while piece := file.read(PIECE_BYTES):
            yield piece


def compressed(pieces: Iterable[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(1, wbits=GZIP_WINDOW)
    yield from filter(None, map(compressor.compress, pieces))
    yield compressor.flush()


def decompressed(name: str, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Undo gzip, if the data has it. No piece of the result is larger than PIECE_BYTES, whatever the ratio."""
    pieces, first = iter(pieces), b""
    while len(first) < len(GZIP_MAGIC) and (piece := next(pieces, None)) is not None:
        first += piece
    pieces = itertools.chain([first], pieces)
    if not first.startswith(GZIP_MAGIC):
        yield from pieces
        return
    decompressor = zlib.decompressobj(GZIP_WINDOW)
    try:
        for piece in pieces:
            while piece:
                if decompressor.eof:  # a gzip file may have several members
                    decompressor = zlib.decompressobj(GZIP_WINDOW)
                yield decompressor.decompress(piece, PIECE_BYTES)
                piece = decompressor.unused_data if decompressor.eof else decompressor.unconsumed_tail
        yield decompressor.flush()
    except zlib.error as error:
        raise BackupError(f"{name} is damaged: gzip reports '{error}'", "get an intact copy") from None
    if not decompressor.eof:
        raise BackupError(f"{name} is truncated", "get a complete copy")
