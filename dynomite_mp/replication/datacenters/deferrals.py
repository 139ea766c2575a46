"""Decides which shard merges a key first, when the receiver of a catch-up and its source are both missing writes of it.

Only a shard whose log still has its side's writes of a key can repeat them on top of the other side's value. If another
shard merged that key first, the later value would win, and one side's increments would be lost. So a receiver that
cannot repeat its side's writes skips the key in these cases:

    the source will get those writes as entries
    the source can repeat its side's writes, and will copy the key
    the receiver has no new write of the key, and the source will copy it from the datacenters that have one
    the source cannot repeat only writes of third datacenters, from which the receiver will copy the key

A receiver also skips a key that it has renewed, if the key may have expired at the source. The receiver sends its
value as needed, so that the source repeats its own writes on top of it.

Its catch-up then claims nothing, like an interrupted one, and a later catch-up gets the result. A copy of all keys also
skips a key if neither side knows whether it has written that key. The source then blocks the shard; see floors.py.

Invariants, so that every deferral ends:
- a shard waits for the source's entries or notices only while the source needs no catch-up. An entry may wait for a
  catch-up, which may in turn wait for this shard;
- a writer waits for another writer only if that one can repeat more of the key's writes;
- after a deferral, the other sources come first, because one of them may wait for this shard.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import reduce
from typing import Final

from dynomite_mp.protocol.log.messages import CatchingUp, RemoteValues
from dynomite_mp.replication.datacenters.marks import Mark, Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.datacenters.window import KeyWindow
from dynomite_mp.replication.log.entry_log import UNLIMITED

ANSWERED_MOST: Final = 100_000  # keys


class Deferrals:
    """Of one catch-up. `orphaned`: see CatchUp."""

    def __init__(self, positions: Positions, shippers: Mapping[int, Shipper], orphaned: Callable[[Seen], Seen]) -> None:
        self._positions, self._shippers, self._orphaned = positions, shippers, orphaned
        self.has_any = False
        self.unnamed: tuple[Seen, Seen] = {}, {}
        """The floors in the marks of the skipped keys that only the shard has, and those that only the source has."""
        self._is_full = False
        self._mine: Seen = {}
        self._floor: Seen = {}
        self._spread: Seen = {}  # what all reachable datacenters have
        self._from_receiver: set[int] = set()  # the origins whose writes the source will copy from this shard,
        self._from_others: set[int] = set()  # or from third datacenters
        self._to_come: set[int] = set()  # those of third datacenters from which this shard will copy
        self._by_log: Seen = {}  # the writes that the source will get as entries
        self._will_fetch = False  # the source will fetch this shard's changed keys

    def note_page(self, place: int, values: RemoteValues, mine: Seen, notice: int, *, is_full: bool) -> None:
        """Call this before a page of that source is merged. `notice`: the shard's Slot.NOTICE."""
        positions, seen, self._mine, self._floor = self._positions, values.seen, mine, values.floor
        self._is_full = is_full
        statuses = {at: one.status for at, one in self._shippers.items() if one.status and one.status.supplies}
        others = {one.origin: one.first or 0 for at, one in statuses.items() if at != place}
        vectors = [positions.shared(at, one.origins, at) for at, one in statuses.items()]
        self._spread = {one: min((own.get(one, 0) for own in vectors), default=0) for one in mine}
        self._to_come = {one for one, first in others.items() if mine.get(one, 0) < first}
        self._from_others = {one for one, first in others.items() if seen.get(one, 0) < first}
        self._from_receiver = {one for one, last in self._orphaned(mine).items() if not is_base(last)}
        if seen.get(positions.origin, 0) >= positions.first:
            self._from_receiver.discard(positions.origin)
        if any(one.catching_up == CatchingUp.WAITS for one in statuses.values()) or place not in statuses:
            self._to_come = self._from_others = self._from_receiver = set()
            self._by_log, self._will_fetch = {}, False
            return
        self._will_fetch = any(mine[one] > seen.get(one, 0) for one in self._from_receiver)
        held = reduce(joined, vectors, mine)
        gone = self._orphaned({one: last for one, last in held.items() if one != positions.origin})
        shared = {one: last for one, last in gone.items() if place_of(one) in positions.sharing[place]}
        if self._will_fetch or self._from_others or not covers(seen, shared):
            self._by_log = {}
            return
        sent = {one.status.origin: one.status.sent for one in self._shippers.values() if one.status}
        self._by_log = {one: sent.get(one, UNLIMITED) for one in mine if one not in gone}
        has_notice = statuses[place].origins.get(slot(Slot.NOTICE, positions.origin), 0) < notice
        self._will_fetch = has_notice and covers(mine, values.floor)  # otherwise it waits for this catch-up's end

    def defers(self, key: bytes, theirs: Marks, ours: Marks, window: KeyWindow) -> bool:
        """Return whether to skip a key of which the later value would win. `theirs` and `ours`: after `judge`."""
        seen, mine = theirs.contains, joined(self._mine, ours.contains)
        marked, their_marks, our_marks = _unseen(ours, {}), theirs.unseen(mine), ours.unseen(seen)
        missing, new = _unseen(ours, seen), _unseen(theirs, mine)
        is_unknown = not (any(one.clock for one in (*their_marks, *our_marks)) or window.unseen(0, seen))
        if missing and new and is_unknown and self._is_full:
            self.unnamed, self.has_any = (joined(self.unnamed[0], missing), joined(self.unnamed[1], new)), True
            return True
        if not (missing and new):
            return False
        held = {one: last for one, last in missing.items() if one not in self._from_others}
        is_theirs_repeatable = _only_modify(their_marks, our_marks)
        unlogged = {one for one in new if not theirs.gap or theirs.gap.earlier.get(one, 0) > mine.get(one, 0)}
        if any(mark.number <= self._by_log.get(one, 0) for one, mark in ours.known_beyond(seen).items()):
            defers = is_theirs_repeatable or _only_modify(our_marks, their_marks)
        elif not (held.keys() <= self._from_receiver and (self._will_fetch or not held)):
            defers = False
        elif (unlogged and unlogged <= self._to_come) or not (held or self._has_written(ours, window)):
            defers = is_theirs_repeatable or _only_modify(our_marks, their_marks)
        elif is_theirs_repeatable and theirs.gap and covers(mine, joined(self._floor, theirs.gap.earlier)):
            has_lost_more = covers(joined(self._positions.dropped(), marked), theirs.gap.earlier)
            defers = has_lost_more and not self._positions.can_repeat(key, seen)
        else:
            defers = False
        self.has_any |= defers
        return defers

    def answers(self, key: bytes, place: int) -> bool:
        """Return whether to skip a key for which that source needs this shard's value, and to send that value. Each key
        is sent once until a catch-up completes."""
        answered, gets_it = self._shippers[place].answered, self._positions.origin in self._by_log or self._will_fetch
        if is_new := gets_it and key not in answered and len(answered) < ANSWERED_MOST:
            answered.add(key)
        self.has_any |= is_new
        return is_new

    def awaits_answer(self, key: bytes, place: int, theirs: Marks, window: KeyWindow) -> bool:
        """Return whether to skip such a key again, because an entry with its value is on the way. A source that
        copies the key instead may skip it too."""
        own = self._positions.origin
        is_sent = key in self._shippers[place].answered and window.has_sent_value(own)
        defers = is_sent and own in self._by_log and bool(window.unseen_value(theirs.contains))
        self.has_any |= defers
        return defers

    def _has_written(self, ours: Marks, window: KeyWindow) -> bool:
        """Return whether the key has a write of this shard for which another datacenter may wait."""
        has_logged = len(window.unseen(self._positions.origin, self._spread)) < len(window.unseen(0, self._spread))
        return has_logged or self._positions.place in map(place_of, _unseen(ours, self._spread))


def _unseen(marks: Marks, seen: Seen) -> Seen:
    return {one: mark.number for one, mark in marks.writes.items() if mark.number > seen.get(one, 0)}


def _only_modify(marks: list[Mark], others: Iterable[Mark]) -> bool:
    """Return whether one side's writes can count on top of the other side's value."""
    replaced = max((one.overwritten for one in others), default=0)
    return all(one.overwritten < one.clock for one in marks) and any(one.clock > replaced for one in marks)
