"""The item that stands for a flush_all with a delay, until every shard of its datacenter has carried the flush out.

The log replicates it like any item. So it survives failovers, full syncs and moves, and a later one replaces it.
memcached's own delay would end at another point of the log in each replica, and a replica that was down or has
restarted would miss it.

Invariants:
- only a write of its key deletes the item. A replica remembers it, and stores it again after an eviction or a flush;
- a finished flush deletes only its own item. A client's flush_all without a delay deletes any;
- the leader's clock sets the deadline, and a later step of a clock does not change the time that is left.
"""

import base64
import re
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Exchange, Job, StoreOptions
from dynomite_mp.protocol.memcache.forms import text_of
from dynomite_mp.protocol.memcache.items import Item, item_in, line_of, put
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

KEY: Final = b"\xffdyno: delayed flush"  # no text command can name a key with a space
KEY_IN_LINE: Final = base64.b64encode(KEY)
READ: Final = line_of(b"mg", KEY, b"v f t")
IF_PENDING: Final = b"Opending"
"""With a flush's number, this flag limits a request to the item of that flush."""
VALUE: Final = re.compile(rb"(\d{1,18}) (\d{1,19}) (.*)", re.DOTALL)
RELATIVE_MOST_MS: Final = 30 * 86_400_000  # a larger delay is a Unix time
EARLY_MS: Final = 500  # as in memcached, a delayed flush is over at its deadline, and spares what is stored afterwards
NOISE_MS: Final = 100  # a smaller change of the clock leaves the item equal in all replicas


class DelayedFlush(NamedTuple):
    deadline_ms: int
    """A Unix time. On its way to the leader, it may be a delay."""
    number: int
    """It identifies the flush, so that a node carries it out once."""
    datacenter: bytes
    """The datacenter that carries it out for all. If it has been removed, the first one by name does."""

    def request(self) -> bytes:
        return put(KEY, Item(b"%d %d %b" % self, 0, 0))

    def counted_from(self, now_ms: int) -> "DelayedFlush":
        deadline_ms = self.deadline_ms + (0 if self.deadline_ms > RELATIVE_MOST_MS else now_ms)
        return self._replace(deadline_ms=max(deadline_ms, now_ms + EARLY_MS))

    def check(self) -> bytes:
        """Return a request that the leader answers with HD, unless this flush is finished or replaced."""
        return request(b"mc:mg.led", KEY, line_of(b"mg", KEY, b"%b%d" % (IF_PENDING, self.number)))

    def removal(self) -> bytes:
        return request(b"mc:md", KEY, line_of(b"md", KEY, b"%b%d" % (IF_PENDING, self.number)))

    def command(self, overdue_s: float) -> bytes:
        """Return the flush for the leaders. Its id rises with the deadline, because a shard keeps only the highest."""
        flush_id = self.deadline_ms << 16 | self.number & 0xFFFF
        return request(b"mc:flush_all", b"%d %d" % (max(1000 * overdue_s, 0), flush_id))


def _flush_in(value: bytes) -> DelayedFlush | None:
    found = VALUE.fullmatch(value)
    return DelayedFlush(int(found[1]), int(found[2]), found[3]) if found else None


def with_deadline(command: bytes, now_ms: int) -> bytes:
    """Return a command for the item, with its delay counted from `now_ms`. A past deadline becomes due now."""
    flush = _flush_in(words_in(command)[-1].removesuffix(b"\r\n"))
    return command if flush is None else flush.counted_from(now_ms).request()


class DelayedFlushItem:
    """What one replica knows of the item."""

    def __init__(self, options: StoreOptions) -> None:
        self.flush: DelayedFlush | None = None
        self._options = options
        self._due_ms = 0  # by the monotonic clock

    @property
    def left_ms(self) -> int:
        return self._due_ms + self._options.clock_offset_ms() - self._options.clock_ms()

    def _leader_offset_ms(self) -> int:
        return self._options.clock_offset_ms() - self._options.clock_error_ms()

    def read(self) -> Job[None]:
        """Call this on a new connection, and after a transaction that may have written the item."""
        (reply,) = yield Exchange(READ, 1)
        item = item_in(reply, 0)
        self.flush = _flush_in(item.value) if item else None
        if self.flush is not None:
            self._due_ms = self.flush.deadline_ms - self._leader_offset_ms()

    def keep(self) -> Job[None]:
        """Store the item again with its deadline by the current clock, which also marks it as recently used."""
        if (flush := self.flush) is not None:
            deadline_ms = self._due_ms + self._leader_offset_ms()
            if abs(deadline_ms - flush.deadline_ms) > NOISE_MS:
                flush = flush._replace(deadline_ms=deadline_ms)
            yield Exchange(text_of(flush.request()), 1)
