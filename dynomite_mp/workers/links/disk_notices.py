"""Lets the cluster wait while this node's disk store loads or writes back a large value (disk/large_values.py).

An election would not help, because the next leader has to load the same value. Repairs and scans wait too.

Invariant: the wait ends with the store's turn, and is bounded by the size of the values. A store that hangs is still
replaced. So is a node that becomes unresponsive, because each announcement covers only a short time.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.disk_notices import LISTEN, size_in
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.replication.log.environment import COPIED_BYTES_PER_MS
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import open_store

log = logging.getLogger("dynomite_mp.io")

LOADED_BYTES_PER_S: Final = 1_000_000  # at the least, for tiny elements on a busy machine
STEP_S: Final = 0.2
STEP_BYTES: Final = int(2 * STEP_S * 1000 * COPIED_BYTES_PER_MS)  # announces a wait of two steps


async def follow(store: DatastoreAddress, dialect: Dialect, note_large: Callable[[int], None]) -> None:
    """Run until cancelled."""
    while True:
        try:
            reader, writer = await open_store(store, dialect)
            with contextlib.closing(writer):
                writer.write(LISTEN)
                await relay(reader, note_large)
        except (OSError, DatastoreUnreachable) as problem:  # the io worker's own link to the datastore reports it
            log.debug("the disk store's notices cannot be read: %s", problem)
        await asyncio.sleep(STEP_S)


async def relay(reader: asyncio.StreamReader, note_large: Callable[[int], None]) -> None:
    """Announce waits until the connection ends."""
    now, until_s = asyncio.get_running_loop().time, 0.0
    while True:
        if is_loading := now() < until_s:
            note_large(STEP_BYTES)
        try:
            async with asyncio.timeout(STEP_S if is_loading else None):
                line = await reader.readline()
        except TimeoutError:
            continue
        if not line.endswith(b"\n"):
            return
        size_bytes = size_in(line)
        until_s = max(until_s, now() + size_bytes / LOADED_BYTES_PER_S) if size_bytes else 0.0
