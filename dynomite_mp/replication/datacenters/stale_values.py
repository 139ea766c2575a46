"""Keeps a key waiting for its supplier while the other datacenters exchange their values of it.

A stale value is missing a write that its shard's positions claim; see missing_values.py. The supplier may be lost for
good, so the other datacenters make their values equal without it. The supplier may also return, and its value must
then win.

Invariant: a stale value ends no wait. Its SENT_VALUE names the supplier. The sender and each receiver ask the supplier
again, and the supplier ignores the value.
"""

from collections.abc import Collection, Sequence

from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.datacenters.merger import WHOLE, Arrived, Merger
from dynomite_mp.replication.datacenters.missing_values import MissingValues


class StaleValues:
    """Of one transaction. `absent` are the places that answer no request."""

    def __init__(self, missing: MissingValues, merger: Merger, absent: Collection[int]) -> None:
        self._missing, self._merger, self._absent = missing, merger, absent
        self._known: dict[bytes, list[Write]] = {}

    def note(self, key: bytes, value: Sequence[Write]) -> None:
        """Record that the sender has that stale value, or gets it from this transaction."""
        self._known[key] = list(value)

    def is_known(self, key: bytes, value: Sequence[Write]) -> bool:
        return value == self._known.get(key)

    def wait(self, entry: Arrived, key: bytes, supplier: int, value: Sequence[Write]) -> None:
        """Let the key wait for the same supplier as that value."""
        self.note(key, value)
        self._merger.want(entry, key, supplier, True, WHOLE)

    def note_sent(self, entry: Arrived, key: bytes, value: Sequence[Write]) -> int:
        """Return the supplier that a sent value names, or 0. If two shards wait for each other, one value counts."""
        supplier = self._missing.supplier_of(key)
        if supplier in (0, entry.place):
            return 0
        self.wait(entry, key, supplier, value)
        return supplier

    def places_to_ask(self, entry: Arrived, key: bytes, place: int, *, is_needed: bool) -> tuple[int, ...]:
        """The sender answers in place of an absent datacenter. The last request decides for whom the key waits."""
        if place not in self._absent or place == entry.place or key in self._known:
            return (place,)
        return (entry.place, place) if is_needed else (entry.place,)
