"""Pages of memcached's keys for one replica: the answers to its KeyPage exchanges.

memcached has no cursor. `lru_crawler metadump hash` lists every key that exists from its start to its end, and holds a
lock whenever its reader is slow. So each listing has its own connection, is read at full speed, and stays in memory
until nobody asks for it any more.
"""

import asyncio
import itertools
import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote_to_bytes

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import READ_BYTES, open_store

METADUMP: Final = b"lru_crawler metadump hash\r\n"
ITEM: Final = re.compile(rb"key=(\S+) .* size=(\d+)")
BUSY: Final = (b"BUSY", b"ERROR locked")  # memcached has one crawler, which also does its own housekeeping
BUSY_S: Final = 0.02
PAGE_KEYS, PAGE_BYTES = 512, 512 << 10
PAGE_BITS: Final = 32  # of a cursor; the bits above number the listing
LISTINGS_MOST: Final = 8
UNUSED_S: Final = 30.0


@dataclass(slots=True)
class Listing:
    pages: list[bytes] = field(default_factory=list)
    """The keys of each page as memcached encodes them, separated by spaces."""
    is_complete: bool = False
    failure: bytes = b""
    task: asyncio.Task[None] | None = None
    expiry: asyncio.TimerHandle | None = None


class KeyListings:
    def __init__(self, store: DatastoreAddress, dialect: Dialect) -> None:
        self._store = store
        self._dialect = dialect
        self._loop = asyncio.get_running_loop()
        self._listings: dict[int, Listing] = {}  # the least recently used first
        self._numbers = itertools.count(1)

    def page(self, cursor: int) -> list[bytes]:
        """Return the next cursor and the keys, or an error line. An unknown cursor starts a new listing."""
        number, at = divmod(cursor, 1 << PAGE_BITS)
        if number not in self._listings:
            number, at = self._start(), 0
        listing = self._listings[number] = self._listings.pop(number)
        if listing.expiry is not None:
            listing.expiry.cancel()
        listing.expiry = self._loop.call_later(UNUSED_S, self._drop, number)
        if listing.failure:
            self._drop(number)
            return [listing.failure]
        keys = listing.pages[at].split() if at < len(listing.pages) else []
        at = min(at + 1, len(listing.pages))
        after = 0 if listing.is_complete and at == len(listing.pages) else number << PAGE_BITS | at
        return [b"%d" % after, *map(unquote_to_bytes, keys)]

    def clear(self) -> None:
        for number in list(self._listings):
            self._drop(number)

    def _start(self) -> int:
        if len(self._listings) >= LISTINGS_MOST:
            self._drop(next(iter(self._listings)))
        number = next(self._numbers)
        listing = self._listings[number] = Listing()
        listing.task = self._loop.create_task(self._list(listing))
        return number

    def _drop(self, number: int) -> None:
        listing = self._listings.pop(number)
        for pending in (listing.task, listing.expiry):
            if pending is not None:
                pending.cancel()

    async def _list(self, listing: Listing) -> None:
        try:
            reader, writer = await open_store(self._store, self._dialect)
            try:
                while (last := await _read(reader, writer, listing)).startswith(BUSY):
                    await asyncio.sleep(BUSY_S)
            finally:
                writer.close()
        except (OSError, DatastoreUnreachable) as problem:
            last = f"(no answer: {problem})".encode()
        listing.is_complete = last.rstrip() == b"END"
        listing.failure = b"" if listing.is_complete else last


async def _read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, listing: Listing) -> bytes:
    """Ask for the listing and add its pages. Return the line that ends it."""
    writer.write(METADUMP)
    rest, keys, size_bytes = b"", list[bytes](), 0
    while data := await reader.read(READ_BYTES):
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            item = ITEM.match(line)
            if keys and (item is None or len(keys) >= PAGE_KEYS or size_bytes >= PAGE_BYTES):
                listing.pages.append(b" ".join(keys))
                keys, size_bytes = [], 0
            if item is None:
                return line or b"(an empty line)"
            keys.append(item[1])
            size_bytes += int(item[2])
        await asyncio.sleep(0)  # `read` does not yield while it has buffered data
    raise DatastoreUnreachable("it has closed the connection")
