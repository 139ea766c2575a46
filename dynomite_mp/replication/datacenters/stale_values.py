"""Keeps a key waiting for its supplier while the other datacenters exchange their values of it.

A stale value is missing a write that its shard's positions claim; see missing_values.py. The supplier may be lost for
good, so the other datacenters make their values equal without it. The supplier may also return, and its value must
then win.

Invariant: a stale value ends no wait. Its SENT_VALUE names the supplier. The sender and each receiver ask the supplier
again, and the supplier ignores the value. If two shards wait for each other, the value with the later write counts.
"""

from collections.abc import Collection, Sequence

from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.datacenters.copied_values import is_ahead
from dynomite_mp.replication.datacenters.marks import WANTED_FORM, Seen
from dynomite_mp.replication.datacenters.merger import WHOLE, Arrived, Merger
from dynomite_mp.replication.datacenters.missing_values import MissingValues
from dynomite_mp.replication.datacenters.window import KeyWindow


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

    def wait(
        self, entry: Arrived, key: bytes, supplier: int, value: Sequence[Write], *, is_reload: bool = False
    ) -> None:
        """Let the key wait for the same supplier as that value."""
        self.note(key, value)
        self.ask(entry, key, supplier, is_reload=is_reload)

    def ask(self, entry: Arrived, key: bytes, place: int, form: int = WHOLE, *, is_reload: bool) -> None:
        """Ask for a needed value. `is_reload`: see missing_values.py."""
        if is_reload:
            self._merger.reload(entry, key, place, form)
        else:
            self._merger.want(entry, key, place, True, form)

    def has_later_value(self, entry: Arrived, key: bytes, window: KeyWindow, own: int) -> bool:
        """Return whether a later concurrent value wins over the entry's. A stale one does not, against its supplier."""
        is_stale = self._missing.supplier_of(key) == entry.place and window.has_sent_value(own)
        return not is_stale and window.has_later_value(entry.origin, entry.seen, entry.clock)

    def still_awaited(self, entry: Arrived, key: bytes, mine: Seen, seen: Seen) -> int:
        """Return the key's supplier, or 0, if a third datacenter's value with the vector `seen` may be stale too."""
        supplier = self._missing.supplier_of(key)
        return supplier if supplier != entry.place and is_ahead(mine, seen, supplier) else 0

    def end_wait(self, entry: Arrived, key: bytes) -> None:
        """End the key's wait if the sender is its supplier. Call this when the sender has no better value."""
        if self._missing.supplier_of(key) == entry.place:
            self._missing.remove((key,))
        if self._merger.to_want.get(key, ())[:WANTED_FORM] == (entry.place, True):
            del self._merger.to_want[key]

    def note_mutual_wait(self, entry: Arrived, key: bytes, *, is_offer: bool) -> None:
        """Call this when the key's supplier sends a value that waits for this shard. An offer brings no write, so the
        key must not pass for complete yet."""
        if is_offer:
            self.ask(entry, key, entry.place, is_reload=self._missing.awaits_reload(key))
        else:
            self.end_wait(entry, key)

    def note_sent(self, entry: Arrived, key: bytes, value: Sequence[Write], *, has_expired: bool) -> int:
        """Return the supplier that a sent value names, or 0. After a deadline has passed, the supplier's value may be
        the less complete one. The supplier then compares the two; see lifetime.pyx. See marks.awaits_reload for the
        sign."""
        supplier = self._missing.supplier_of(key)
        if not supplier or (supplier == entry.place and has_expired):
            return 0
        self.wait(entry, key, supplier, value, is_reload=self._missing.awaits_reload(key))
        return -supplier if key in self._merger.to_reload else supplier

    def places_to_ask(self, entry: Arrived, key: bytes, place: int, *, is_needed: bool) -> tuple[int, ...]:
        """The sender answers in place of an absent datacenter. The last request decides for whom the key waits."""
        if place not in self._absent or place == entry.place or key in self._known:
            return (place,)
        return (entry.place, place) if is_needed else (entry.place,)
