"""Copies some token ranges of a shard to their future owner, and keeps the copy up to date from the shard's log.

    future owner --Pull(position, dirty keys, cursor)--> any replica, between two of its transactions
                 <--Pulled(entries, values, cursor)-----

It works like a follower's full sync: an entry that meets a key which has not been copied yet makes that key dirty.
The values come from the copier's Source (answers.py). The future owner stores no position, so the copy begins again
when its datastore or its source fails.

Invariant: apart from dirty keys and keys that the scan has not reached, the copy is the result of the log up to
`position`.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from dynomite_mp.datastore.interface import ALL_KEYS, Datastore, Job, owned_writes
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.entries import CANCELLED, COMMAND, KEYS, KIND, WRITES, Entry, Position, Write, entry_of
from dynomite_mp.protocol.log.moves import Pull, Pulled
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.transaction_commands import words_in
from dynomite_mp.replication.log.linked_keys import linked_keys, with_results
from dynomite_mp.replication.log.local_copy import EXPIRED
from dynomite_mp.replication.moves.ranges import Ranges
from dynomite_mp.replication.pager import PAGE_KEYS_MOST, Pager, in_transactions

PAGE_LIMITS: Final = {True: (256, 256 << 10), False: (PAGE_KEYS_MOST, 1792 << 10)}
"""Keys and bytes of a page, by whether the rate is limited. The replica's clients wait while it reads one.
From 2 MiB on, Redis strings would be copied one by one."""
NO_ROOM: Final = "it is out of memory; raise its limit, or abort the change"


class Interrupted(Exception):
    """The copy cannot go on, and has to begin again."""


class Transfer:
    """The future owner's side, for one shard. `key` names the shard in reports, and `scan` is a random number."""

    def __init__(
        self, key: str, shard: str, ranges: Ranges, owns: Callable[[bytes], bool], scan: int, *, is_limited: bool
    ) -> None:
        self.key = key
        self.shard = shard
        self.ranges = ranges
        self.position: Position | None = None
        self.dirty: dict[bytes, None] = {}
        self.is_behind = True
        self.copied_keys = self.copied_bytes = 0
        self.pager = Pager[Pulled]()
        self._owns = owns
        self._strays: dict[bytes, None] = {}  # written since the last values were sent to the datastore
        self._linked: list[Sequence[bytes]] = []  # see strays.py
        self._old_links = 0
        self._scan = scan
        self._cursor: int | None = 0
        self._connection = self._log_id = 0
        self._limits = PAGE_LIMITS[is_limited]

    @property
    def trouble(self) -> str:
        return self.pager.trouble

    @property
    def is_scanning(self) -> bool:
        return self._cursor is not None

    @property
    def is_nearly_exact(self) -> bool:
        return not (self.is_scanning or self.is_behind or self.trouble) and len(self.dirty) <= self.pager.page_keys

    def reload(self, keys: Sequence[bytes]) -> list[bytes]:
        """Copy keys again that a script of this node has written. Return those of other ranges."""
        own = with_results(filter(self._owns, keys), self._linked)
        self.dirty |= own
        self._strays |= own
        return [key for key in keys if key not in own]

    def forget_links(self) -> None:
        """Call this between two answers, once every job of the replicas that ran at the last call has ended."""
        del self._linked[: self._old_links]
        self._old_links = len(self._linked)

    def pull(self, number: int, *, wants_page: bool) -> Pull:
        pager, keys = self.pager, list(islice(self.dirty, self.pager.page_keys))
        cursor = self._cursor if wants_page and len(keys) < pager.page_keys else None
        return Pull(
            number, self.shard, self.position, self.ranges, keys, cursor, pager.page_keys, pager.is_portable,
            self._scan, () if cursor is None else pager.skipped(self.dirty),
        )  # fmt: skip

    def join(self, pull: Pull, part: Pulled) -> Pulled | None:
        """Return the whole answer with its last part."""
        pulled = self.pager.join(part)
        if pulled is not None and pulled.writes is not None and pull.cursor is not None:
            self.pager.resize(pulled.writes, *self._limits)
        return pulled

    def pull_after(self, pull: Pull, pulled: Pulled, number: int) -> Pull | None:
        """Return the pull for the next page, which the replica can read while `pulled` is being taken. There is none if
        dirty keys wait, so that they get their turn."""
        if pull.cursor is None or pulled.cursor is None or pulled.writes is None or self.dirty or self.trouble:
            return None
        return self.pull(number, wants_page=True)._replace(position=pulled.position, cursor=pulled.cursor)

    def take(self, store: Datastore, record: bytes, pull: Pull, pulled: Pulled) -> Job[None]:
        """Apply the answer to a pull. Raise Interrupted."""
        if pulled.is_void or (self._cursor and pulled.position and pulled.connection != self._connection):
            raise Interrupted("its source has restarted or synced")
        if pulled.position is None or self._log_id not in (0, pulled.log_id):
            raise Interrupted("the log of its source does not continue where the copy is")
        self._connection, self._log_id = pulled.connection, pulled.log_id
        if entries := [entry for packed in pulled.entries if (entry := self._own_part(store, entry_of(packed)))]:
            self._linked += linked_keys(entries)
            applied = yield from store.apply(entries, self.dirty, record, self.is_scanning)
            if ALL_KEYS in applied.dirty:
                raise Interrupted(f"a flush cannot be applied: {applied.refusal}")
            self.dirty |= dict.fromkeys((*applied.dirty, *applied.dropped))
        if pulled.writes:
            yield from self._put(store, record, pulled.writes, pull.is_portable)
        if pulled.writes is not None and pull.cursor is not None:
            self._cursor = pulled.cursor
            self.pager.note_large(pulled.writes)
        self.position, self.is_behind = pulled.position, pulled.writes is None

    def _put(self, store: Datastore, record: bytes, writes: Sequence[Write], are_portable: bool) -> Job[None]:
        refused, refusal, self._strays = dict[bytes, None](), "", {}
        for part, _ in in_transactions(writes):
            applied = yield from store.apply([Entry(0, 0, 0, [(0, 0, 0, None, part, 0)])], (), record, False)
            refused |= dict.fromkeys((*applied.dirty, *applied.dropped))
            refusal = NO_ROOM if applied.dropped else applied.refusal or refusal
        keys = {key for write in writes for key in write[KEYS]}
        self.dirty = {key: None for key in self.dirty if key not in keys} | refused | self._strays
        self.copied_keys += len(keys)
        self.copied_bytes += sum(len(write[COMMAND]) for write in writes)
        self.pager.note_refused(refused, refusal, were_portable=are_portable)

    def _own_flush(self, write: Write) -> list[Write]:
        """Return the copy's part of a write without keys. A database from 1 up has one token, so the copy has all of it
        or nothing.

        A transaction or a script logs the command as its client has spelled it. Raises Interrupted."""
        kind, database, _, command, *_ = write
        name, *arguments = words_in(command) if command else [b""]
        if name.lower() == b"flushdb" and database:
            return [(kind, database, (), FLUSH, b"", 0)] if self._owns(anchor(database)) else []
        if name.lower() == b"swapdb" and all(one and not self._owns(anchor(one)) for one in map(int, arguments)):
            return []
        raise Interrupted("a flush or a script may have written keys that the log does not name")

    def _own_part(self, store: Datastore, entry: Entry) -> Entry | None:
        owns, writes = self._owns, list[Write]()
        if not entry.operations and entry.keys and entry.keys[0].startswith(EXPIRED):
            raise Interrupted("keys have expired early at the shard's leader")
        for whole in (write for operation in entry.operations for write in operation[WRITES]):
            if whole[KEYS]:
                writes += owned_writes(store, whole, owns)
            elif whole[KIND] != CANCELLED:
                writes += self._own_flush(whole)
        present = {key: deadline for key, deadline in entry.present.items() if owns(key)}
        absent = list(filter(owns, entry.absent))
        if not (writes or absent):
            return None
        return Entry(entry.term, entry.seq, 0, [(0, 0, 0, None, writes, 0)], (), present, absent)
