"""All items of one shard in memcached: listing them, and deleting them."""

from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job
from dynomite_mp.datastore.memcached.transactions import Transactions, trouble
from dynomite_mp.datastore.memcached.writes import deletion
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.memcache.forms import text_of

FLUSH_ALL: Final = b"flush_all\r\n"


class KeyPage(Exchange):
    """Asks for a page of memcached's keys. The payload is a cursor in decimal.

    memcached can only list all keys at once, which would block the replica's connection for seconds. So the io worker
    answers this exchange from a listing on another connection. The replies are the next cursor and then the keys, or
    one error line. A page is empty while the listing has not got that far.
    """


class Keyspace:
    """`owns(key)` says whether a key is of this shard."""

    def __init__(self, transactions: Transactions, owns: Callable[[bytes], bool], is_only_shard: bool) -> None:
        self._transactions = transactions
        self._owns = owns
        self._is_only_shard = is_only_shard
        self.is_flush_allowed = True
        self.item_bytes_most = 0

    def scan(self, cursor: int) -> Job[tuple[int, list[bytes]]]:
        if not cursor:
            yield from self._transactions.delayed.keep()
        after, *keys = yield KeyPage(b"%d" % cursor, 1)
        if not after.isdigit():
            raise trouble(after, "it must list its keys, so start it without -X and with the LRU crawler")
        return int(after), [key for key in keys if not key.startswith(RESERVED) and self._owns(key)]

    def flush(self) -> Job[None]:
        """Delete the shard's items, within the transaction that is under way.

        Each replica lists its own keys, because it may hold items that the leader has evicted.
        """
        self._transactions.delayed.flush = None
        if self._is_only_shard:
            self._transactions.flushes.note_own()
            (reply,) = yield from self._transactions.write([FLUSH_ALL], None, is_last=False)
            if reply.startswith(b"OK"):
                return
        cursor = 0
        while True:
            cursor, keys = yield from self.scan(cursor)
            if keys:
                yield from self._transactions.write([text_of(deletion(key)) for key in keys], None, is_last=False)
            if not cursor:
                return
