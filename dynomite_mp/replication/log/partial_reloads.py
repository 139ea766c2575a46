"""The dirty keys of which only some hash fields or the deadline can be wrong.

A follower applies no entry while a value travels. So after the reload of a large value, it applies later writes of that
key late, and finds that fields or the key itself have expired before their renewals. Another whole reload would have
the same end. It reloads only the parts that differ instead, which takes one short round trip:

    the replies for some fields differ                      those fields
    a large value with a near deadline arrives once more    it gets a later deadline at first, and then the leader's

Invariants:
- such a key is dirty like any other, in the record too. So a restart or a new leader costs a whole reload;
- the datastore has run all writes of the key. Any other reason to doubt the key removes it from this table;
- every partial reload sets the key's deadline.
"""

from collections.abc import Container, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    DEADLINE,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    SOURCE,
    WRITES,
    Entry,
    Write,
)
from dynomite_mp.replication.pager import PAGE_BYTES

FIELDS_MOST: Final = 1 << 17  # of one key
ASKED_MOST: Final = 4096  # fields of one key
NEAR_MS, POSTPONED_MS = 30_000, 60_000


class PartialReloads:
    def __init__(self, datastore: Datastore) -> None:
        self._datastore = datastore
        self.fields: dict[bytes, set[bytes]] = {}
        self._until_ms: dict[bytes, int] = {}  # the later deadlines; they count only for the keys in `fields`
        self._near_ms: dict[bytes, int] = {}  # the deadlines of the last large values

    def forget(self) -> None:
        self.fields, self._until_ms = {}, {}

    # ---- entries

    def before(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the entries as the datastore is to apply them. None of their deadlines may delete a postponed key."""
        assert self._datastore.partial_values is not None
        self._datastore.partial_values.keep_applying(key for one in entries for key in one.keys if key in self.fields)
        self._until_ms = {key: until_ms for key, until_ms in self._until_ms.items() if key in self.fields}
        return [self._postponed(entry) for entry in entries] if self._until_ms else entries

    def _postponed(self, entry: Entry) -> Entry:
        """A key that is replaced is no longer dirty, so no reload would correct its later deadlines."""

        def postponed(write: Write) -> Write:
            for key in write[KEYS] if write[KIND] == OVERWRITE else ():
                self._until_ms.pop(key, None)
            until_ms = self._until_ms.get(write[KEYS][0], 0) if write[KIND] == MODIFY and write[KEYS] else 0
            return self._datastore.with_deadline(write, until_ms) if 0 < write[DEADLINE] < until_ms else write

        for key in entry.absent:
            self._until_ms.pop(key, None)
        operations = [(*one[:WRITES], list(map(postponed, one[WRITES])), one[SOURCE]) for one in entry.operations]
        return entry._replace(operations=operations)

    def after(
        self, entries: Sequence[Entry], differing: Mapping[bytes, set[bytes]], dirty: Container[bytes]
    ) -> dict[bytes, set[bytes]]:
        """Take Applied.fields and the keys that were dirty before. Return the rows of the entries' keys. The caller
        adds them when it has marked those keys as dirty."""
        writes = [write for entry in entries for one in entry.operations for write in one[WRITES]]
        if self._datastore.evicts or not all(write[KEYS] for write in writes):
            self.forget()
            return {}
        keys = {key for write in writes for key in write[KEYS]}.union(*(entry.keys for entry in entries))
        rows = {key: self.fields.pop(key) for key in keys if key in self.fields}
        for key in differing:
            if key not in dirty:
                rows[key] = set()
                self._until_ms.pop(key, None)
            rows.get(key, set()).update(differing[key])
        return {key: own for key, own in rows.items() if key in differing and len(own) <= FIELDS_MOST}

    # ---- values

    def to_ask(self, keys: Sequence[bytes]) -> dict[bytes, list[bytes]]:
        """Return the fields to ask for. Keys that need whole values go first, because those delay the entries."""
        if not all(key in self.fields for key in keys):
            return {}
        return {key: sorted(self.fields[key])[:ASKED_MOST] for key in keys}

    def take_parts(
        self, asked: Mapping[bytes, Sequence[bytes]], writes: Sequence[Write], now_ms: int
    ) -> Job[tuple[list[Write], dict[bytes, set[bytes]]]]:
        """Return the writes of an answer that still fit, and the rows of the keys that they do not finish."""
        answered = {write[KEYS][0] for write in writes}.difference((yield from self._datastore.missing(list(asked))))
        answered -= {key for key, until_ms in self._until_ms.items() if until_ms < now_ms + NEAR_MS}
        rows = {key: self.fields.pop(key).difference(asked[key]) for key in asked if key in self.fields}
        rows = {key: own for key, own in rows.items() if key in answered}
        return [write for write in writes if write[KEYS][0] in rows], {key: own for key, own in rows.items() if own}

    def take_values(self, writes: Sequence[Write], now_ms: int) -> tuple[list[Write], dict[bytes, set[bytes]]]:
        """Like `take_parts`, for whole values."""
        found, rows, values = list(writes), dict[bytes, set[bytes]](), self._datastore.partial_values
        near_ms = {one[KEYS][0]: one[DEADLINE] for one in writes if 0 < one[DEADLINE] < now_ms + NEAR_MS}
        if values is None or self._datastore.evicts or not near_ms:
            return found, rows
        places: dict[bytes, list[int]] = {}
        for at, write in enumerate(writes):
            places.setdefault(write[KEYS][0], []).append(at)
        large = [key for key in near_ms if sum(len(writes[at][COMMAND]) for at in places[key]) > PAGE_BYTES]
        for key in filter(self._near_ms.__contains__, large):
            if last := values.with_deadline(writes[places[key][-1]], now_ms + POSTPONED_MS):
                found[places[key][-1]], rows[key], self._until_ms[key] = last, set(), now_ms + POSTPONED_MS
        recent_ms = {key: end_ms for key, end_ms in self._near_ms.items() if end_ms > now_ms - 10 * POSTPONED_MS}
        self._near_ms = recent_ms | {key: near_ms[key] for key in large}
        return found, rows
