"""Copies some token ranges of a shard to their future owner, and keeps the copy up to date from the shard's log.

    future owner --Pull(position, dirty keys, cursor)--> any replica, between two of its transactions
                 <--Pulled(entries, values, cursor)-----

It works like a follower's full sync: an entry that meets a key which has not been copied yet makes that key dirty.
The replica keeps no state, and the future owner stores no position. After any interruption the copy begins again.

Invariant: apart from dirty keys and keys that the scan has not reached, the copy is the result of the log up to
`position`.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from dynomite_mp.datastore.interface import Datastore, Job, owned_writes
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.entries import CANCELLED, Entry, Position, Write, entry_of
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.protocol.log.moves import Pull, Pulled
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.replication.copy import next_page_keys
from dynomite_mp.replication.log.follower import Follower
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.moves.ranges import Ranges

ENTRIES_BYTES: Final = 2 << 20
PAGE_KEYS_FIRST: Final = 16
PAGE_LIMITS: Final = {True: (256, 256 << 10), False: (4096, 2 << 20)}
"""Keys and bytes of a page, by whether the rate is limited. The replica's clients wait while it reads one."""
RECORD: Final = b"move"


class Interrupted(Exception):
    """The copy cannot go on, and has to begin again."""


def is_exact(replica: Replica) -> bool:
    """Whether its datastore is the result of its log, which an elected leader has made."""
    role, copy = replica.role, replica.copy
    is_led = (isinstance(role, Leader) and role.term == copy.log.term > 0) or (
        isinstance(role, Follower) and role.is_matched
    )
    return is_led and copy.contents is Contents.EXACT and not (copy.dirty or copy.ballot.is_founder or copy.expired_ms)


def serve(
    replica: Replica, pull: Pull, owns: Callable[[bytes], bool], connection: Callable[[], int], now_ms: int
) -> Job[Pulled | None]:
    """Returns None if the replica cannot answer now."""
    log = replica.copy.log
    if not is_exact(replica):
        return None
    term, seq = pull.position or (log.term, log.last)
    if seq > log.last or log.term_at(seq) != term:
        return Pulled(pull.number, None)
    entries: list[bytes] = []
    size_bytes = 0
    while seq < log.last and size_bytes < ENTRIES_BYTES:
        if not (packed := log.read(seq + 1)):
            return Pulled(pull.number, None)
        entries += packed
        seq, size_bytes = seq + len(packed), size_bytes + sum(map(len, packed))
    pulled = Pulled(pull.number, (log.term_at(seq), seq), connection(), entries, None, pull.cursor)
    if seq < log.last:
        return pulled
    keys, after = dict.fromkeys(pull.keys), 0
    if pull.cursor is not None:
        after, found = yield from replica.copy.datastore.scan(pull.cursor, pull.page_keys)
        keys |= dict.fromkeys(filter(owns, found))
    writes = yield from replica.copy.datastore.page_values(keys, pull.is_portable, now_ms)
    return pulled._replace(writes=writes, cursor=after or None)


class Transfer:
    """The future owner's side, for one shard. `key` names the shard in reports."""

    def __init__(
        self, key: str, shard: str, ranges: Ranges, owns: Callable[[bytes], bool], *, is_limited: bool
    ) -> None:
        self.key = key
        self.ranges = ranges
        self.position: Position | None = None
        self.dirty: dict[bytes, None] = {}
        self.is_behind = True
        self.trouble = ""
        self.copied_keys = self.copied_bytes = 0
        self._shard = shard
        self._owns = owns
        self._cursor: int | None = 0
        self._connection = 0
        self._page_keys = PAGE_KEYS_FIRST
        self._keys_most, self._bytes_most = PAGE_LIMITS[is_limited]
        self._is_portable = False

    @property
    def is_scanning(self) -> bool:
        return self._cursor is not None

    @property
    def is_nearly_exact(self) -> bool:
        return not (self.is_scanning or self.is_behind or self.trouble) and len(self.dirty) <= self._page_keys

    def pull(self, number: int, *, wants_page: bool) -> Pull:
        keys = list(islice(self.dirty, self._page_keys))
        cursor = self._cursor if wants_page and len(keys) < self._page_keys else None
        return Pull(number, self._shard, self.position, self.ranges, keys, cursor, self._page_keys, self._is_portable)

    def pull_after(self, pull: Pull, pulled: Pulled, number: int) -> Pull | None:
        """The pull for the next page, which the replica can read while `pulled` is being taken. There is none if
        dirty keys wait, so that they get their turn."""
        if pull.cursor is None or pulled.cursor is None or pulled.writes is None or self.dirty or self.trouble:
            return None
        page_keys = self._keys_after(pulled.writes)
        return self.pull(number, wants_page=True)._replace(
            position=pulled.position, cursor=pulled.cursor, page_keys=page_keys
        )

    def _keys_after(self, page: Sequence[Write]) -> int:
        return next_page_keys(self._page_keys, page, self._keys_most, self._bytes_most)

    def take(self, store: Datastore, pull: Pull, pulled: Pulled) -> Job[None]:
        """Raises Interrupted."""
        if pulled.position is None:
            raise Interrupted("the log of its source does not continue where the copy is")
        if self._cursor and pulled.connection != self._connection:
            raise Interrupted("its source has restarted")
        self._connection = pulled.connection
        if entries := [entry for packed in pulled.entries if (entry := self._own_part(store, entry_of(packed)))]:
            applied = yield from store.apply(entries, self.dirty, RECORD, self.is_scanning)
            self.dirty |= dict.fromkeys(applied.dirty)
        if pulled.writes:
            yield from self._put(store, pulled.writes, pull.is_portable)
        if pulled.writes is not None and pull.cursor is not None:
            self._cursor, self._page_keys = pulled.cursor, self._keys_after(pulled.writes)
        self.position, self.is_behind = pulled.position, pulled.writes is None

    def _put(self, store: Datastore, writes: Sequence[Write], are_portable: bool) -> Job[None]:
        applied = yield from store.apply([Entry(0, 0, 0, [(0, 0, 0, None, list(writes), 0)])], (), RECORD, False)
        keys = {key for write in writes for key in write[2]}
        self.dirty = {key: None for key in self.dirty if key not in keys} | dict.fromkeys(applied.dirty)
        self.copied_keys += len(keys)
        self.copied_bytes += sum(len(write[3]) for write in writes)
        self.trouble = ""
        if applied.dirty and are_portable:
            self.trouble = f"it cannot take the value of {next(iter(applied.dirty))!r:.200}: {applied.refusal}"
        self._is_portable = self._is_portable or bool(applied.dirty)

    def _own_part(self, store: Datastore, entry: Entry) -> Entry | None:
        owns, writes = self._owns, list[Write]()
        for whole in (write for operation in entry.operations for write in operation[4]):
            if whole[2]:
                writes += owned_writes(store, whole, owns)
            elif whole[1] and whole[3] == FLUSH:  # a database from 1 up has one token
                writes += [whole] if owns(anchor(whole[1])) else ()
            elif whole[0] != CANCELLED:
                raise Interrupted("a flush or a script may have written keys that the log does not name")
        present = {key: deadline for key, deadline in entry.present.items() if owns(key)}
        absent = list(filter(owns, entry.absent))
        if not (writes or absent):
            return None
        return Entry(entry.term, entry.seq, 0, [(0, 0, 0, None, writes, 0)], (), present, absent)
