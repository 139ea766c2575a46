"""Finds the transactions that an append-only file has lost, by the stored positions in it.

Each transaction of a replica stores a record, which ends with a link to the record before it and with its own checksum.
A record that links to another one than the file's previous record follows a gap.

Invariant: intact files have no broken link. So a link is not checked if the previous record is unknown.
"""

import mmap
import zlib
from pathlib import Path
from typing import Final

from dynomite_mp.datastore.redis.script_journal import CHECKSUM, HEAD_BYTES, UNFINISHED_MARK, link_to
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.script_probes import JOURNAL_MARK
from dynomite_mp.protocol.redis.snapshot import string_at

LINK_HEAD, LINK = slice(-13, -11), slice(-11, -6)  # of a record
FIVE_BYTES: Final = b"\xc4\x05"  # in msgpack


class PositionChain:
    """Takes the stored positions of a server's files, in the order in which the server loads them."""

    def __init__(self) -> None:
        self._links: dict[bytes, list[bytes]] = {}  # by key: those that the next record may have
        self._snapshot: tuple[Path, int] | None = None
        self._is_from_start = False

    def begin(self, snapshot: Path, end: int, *, is_from_start: bool) -> None:
        """Take the RDB that the commands follow. `is_from_start`: they are all that the server has ever executed."""
        self._snapshot, self._is_from_start = (snapshot, end), is_from_start

    def accepts(self, key: bytes, stored: bytes) -> bool:
        """Take a SET of a reserved key. Return False if it follows a gap. A record may be stored repeatedly."""
        links = self._links.get(key) or self._links_in_snapshot(key)
        self._links[key] = [link_to(stored)]
        if stored[LINK] in links or any(link[CHECKSUM] == stored[CHECKSUM] for link in links):
            return True
        return not ((links or self._is_from_start) and _has_link(stored))

    def _links_in_snapshot(self, key: bytes) -> list[bytes]:
        """Search for the key, which is far faster than parsing every value. A client's value may match too."""
        if self._snapshot is None:
            return []
        (path, end), links, at = self._snapshot, [], 0
        head = b"\0" + (bytes([len(key)]) if len(key) < 64 else (0x4000 | len(key) & 0x3FFF).to_bytes(2, "big")) + key
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
            while (at := pages.find(head, at, end)) >= 0:
                at += len(head)
                links += [link_to(stored)] if (stored := _string_at(pages, at, end)) else []
        return links


def _string_at(pages: mmap.mmap, at: int, end: int) -> bytes | None:
    """Return None if no RDB string begins there."""
    size_bytes = 1 << 16
    while True:
        try:
            return string_at(pages[at : at + size_bytes], 0)[0]
        except StoreError:
            if at + size_bytes >= end:
                return None
            size_bytes *= 4


def _has_link(stored: bytes) -> bool:
    """A first record has none, and neither has one of release 0.3.0."""
    record = stored[HEAD_BYTES:] if stored.startswith(JOURNAL_MARK) else stored.removeprefix(UNFINISHED_MARK)
    checksum = zlib.crc32(record[: CHECKSUM.start]).to_bytes(4, "little")
    return record[LINK_HEAD] == FIVE_BYTES and record[CHECKSUM] == checksum
