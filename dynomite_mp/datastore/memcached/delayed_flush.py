"""The item that stands for a flush_all with a delay, until the leader of the item's shard carries the flush out.

The log replicates it like any item. So it survives failovers, full syncs and moves, a later one replaces it, and any
flush deletes it, which is how memcached treats a delayed flush. memcached's own delay would end at another point of the
log in each replica, and a replica that was down or has restarted would miss it.

Invariant: only the log deletes the item. A replica remembers it, and stores it again after an eviction.
"""

import base64
import re
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Exchange, Job
from dynomite_mp.protocol.memcache.forms import text_of
from dynomite_mp.protocol.memcache.items import Item, item_in, line_of, put

KEY: Final = b"\xffdyno: delayed flush"  # no text command can name a key with a space
KEY_IN_LINE: Final = base64.b64encode(KEY)
READ: Final = line_of(b"mg", KEY, b"v f t")
VALUE: Final = re.compile(rb"(\d{1,18}) (\d{1,19}) (.*)", re.DOTALL)


class DelayedFlush(NamedTuple):
    deadline_ms: int
    number: int
    """It identifies the flush, so that a node carries it out once."""
    datacenter: bytes
    """The datacenter that carries it out for all."""

    def request(self) -> bytes:
        return put(KEY, Item(b"%d %d %b" % self, 0, 0))


class DelayedFlushItem:
    """What one replica knows of the item."""

    def __init__(self) -> None:
        self.flush: DelayedFlush | None = None

    def read(self) -> Job[None]:
        """Call this on a new connection, and after a transaction that may have written the item."""
        (reply,) = yield Exchange(READ, 1)
        item = item_in(reply, 0)
        found = VALUE.fullmatch(item.value) if item else None
        self.flush = DelayedFlush(int(found[1]), int(found[2]), found[3]) if found else None

    def keep(self) -> Job[None]:
        """Store the item again, which also marks it as recently used."""
        if self.flush is not None:
            yield Exchange(text_of(self.flush.request()), 1)
