"""Keeps a shard from choosing between two datacenters that no longer know which keys they have written.

A source sends all keys if the shard is missing writes below the source's floor. Any copied value may then have one.
If a second source is missing those writes and sends all keys too, nothing shows which of two values is newer. A copied
floor passes on with the values to the next shard that copies them.

Invariant: a shard merges the writes below a source's floor only if that source has the writes below all copied floors.

A value's marks can also have a floor that the shard has not stored, as from its source's own unfinished catch-up. If a
later copy of all keys meets such a value, the shard skips the key, and counts that floor too.

A source that evicts may be missing a key for two reasons. So only an operator lets a shard that evicts less merge the
writes below that source's floor. The same holds once a page of a source with a wrong clock would remove a key or
fields that may have expired only there.

A floor is orphaned if its source loses those writes before the catch-up ends. No vector may ever cover it, but the
copied values still have the writes. So it counts until all datacenters have fetched those values. It does not count
against a source with a lower floor, because the marks of the copied values show that they are newer.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import reduce
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.messages import CatchingUp
from dynomite_mp.replication.datacenters import early_expiry
from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.marks import Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import UNNAMED_CLOCK, UNNAMED_SEQ, Slot, is_base, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.reloads import evicts_more, expired_until_ms
from dynomite_mp.replication.datacenters.rounds import Round
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.diagnosis import Choice, Diagnosis
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy

SOON_MS: Final = 60_000  # no operator would decide before such a key has expired anyway


class Floors:
    def __init__(
        self, env: Environment, copy: LocalCopy, positions: Positions, shippers: Mapping[int, Shipper]
    ) -> None:
        self._env = env
        self._copy = copy
        self._positions = positions
        self._shippers = shippers
        self._reported: dict[int, tuple[object, Seen]] = {}  # by place: the leader, and the floor in its last page
        self._found: dict[int, tuple[Seen, Seen]] = {}  # by place: Deferrals.unnamed of the last catch-up
        self._keeps_lost: set[Shipper] = set()  # an operator has given up the deletions below their floors
        self._has_expired: set[Shipper] = set()  # see `check_page`

    def note_end(self, own: Round) -> None:
        assert own.ended is not None
        self._found[own.ended.remote.place] = own.deferrals.unnamed if own.deferrals else ({}, {})
        if not (own.logged or (own.deferrals and own.deferrals.has_any)):
            self._keeps_lost.discard(own.ended)
            self._has_expired.discard(own.ended)

    def note(self, source: Shipper, floor: Seen) -> None:
        self._reported[source.remote.place] = (source.target, source.incarnation), floor

    def check_page(self, own: Round) -> Job[None]:
        """Block the round's source if its next page is missing something that it has either expired early, or deleted
        by a write below its floor."""
        source, values = own.sources[0].shipper, own.arrived[own.index]
        if own.mode is not Mode.MERGES or self._env.limits.is_cache or not (until_ms := self._expired_until_ms(source)):
            return
        self.note(source, values.floor)
        if self.missing(source):
            mine = self._positions.now(source.remote.place)
            rows = {key: value for key, value, marks in values.rows if not Marks.unpacked(marks).known_beyond(mine)}
            datastore, times = self._copy.datastore, (until_ms, self._env.wall_ms(), SOON_MS)
            keys = yield from early_expiry.expiring(datastore, list(early_expiry.removals(datastore, rows)), *times)
            if keys or (yield from early_expiry.missing_fields(datastore, rows, *times)):
                self._has_expired.add(source)

    def keeps_lost(self, source: Shipper) -> bool:
        return source in self._keeps_lost

    def _expired_until_ms(self, source: Shipper) -> int:
        return expired_until_ms(self._env, self._copy, source, self._positions.place)

    def missing(self, source: Shipper) -> Seen:
        """Return the part of a source's floor and copied floors that the shard's positions do not cover."""
        place, positions = source.remote.place, self._positions
        leader, floor = self._reported.get(place, (None, {}))
        if source.status is None or leader != (source.target, source.incarnation):
            return {}
        mine, theirs = positions.now(place), source.status.origins
        for origin, last in positions.shared(place, theirs, place).items():
            copied = max(theirs.get(slot(Slot.FLOOR, origin, one), 0) for one in positions.sharing[place])
            floor = joined(floor, {origin: min(copied, last)})
        return {origin: last for origin, last in floor.items() if last > mine.get(origin, 0) and not is_base(last)}

    def stored(self, source: Shipper, clock: int) -> dict[int, int]:
        """Return the origins that record the floor of a source whose values the next entry takes. The writes below
        a floor are earlier than the first page that has it."""
        found = {slot(Slot.FLOOR, origin, source.remote.place): last for origin, last in self.missing(source).items()}
        has_risen = not covers(self._copy.origins, found)
        return found | ({UNNAMED_SEQ: self._copy.log.last + 1, UNNAMED_CLOCK: clock} if has_risen else {})

    def _of_source(self, source: int, mine: Seen) -> tuple[Seen, Seen]:
        """Return the floor copied from that place, and the part of it that a vector can still cover."""
        origins = self._copy.origins
        floor = {origin: last for origin in mine if (last := origins.get(slot(Slot.FLOOR, origin, source)))}
        if not (floor and (status := self._shippers[source].status)):
            return floor, floor
        held = joined(mine, self._positions.shared(source, status.origins, source))
        kept = {one: last if one == status.origin else min(last, held[one]) for one, last in floor.items()}
        spread = {one: kept[one] for one in floor if origins.get(slot(Slot.SPREAD, one, source), 0) >= floor[one]}
        return floor | spread, kept

    def _copied(self, place: int) -> list[tuple[Seen, Seen]]:
        """Return the copied floors for the keys of that shard."""
        mine = self._positions.now(place)
        return [self._of_source(source, mine) for source in self._positions.sharing[place] & self._shippers.keys()]

    def given_up(self, place: int) -> Seen:
        """Return the floors whose values an operator gives up by choosing that shard. The shard's own floor may have
        returned in the marks of a third datacenter's values."""
        return reduce(joined, (floor for floor, _ in self._copied(place)), self._positions.floor(place))

    def give_up(self, place: int, marks: Iterable[Marks]) -> None:
        """Remove the writes that an operator has given up by choosing that shard."""
        given_up = self.given_up(place)
        for own in marks:
            own.writes = own.known_beyond(given_up)

    def diagnosis(self, sources: Sequence[Shipper], datacenter: str, me: str) -> Diagnosis:
        """Say why the shard is blocked by these sources, and what an operator can choose."""
        lossy = [one for one in sources if self._is_blocked_by_loss(one)]
        choices = [self._choice_of(one, datacenter) for one in sources]
        if names := " and ".join(sorted({one.remote.datacenter for one in lossy})):
            evicts = any(evicts_more(one.status, self._copy) for one in lossy)
            cause, lost = ("evicts keys", "evicted") if evicts else ("may have expired keys early", "expired")
            choices.append(Choice(f"the deletions that {names} has forgotten, and its {lost} writes", leader=me))
            return Diagnosis(f"{names} {cause}, and no longer knows which keys it has deleted", (), choices)
        names = " and ".join(sorted({one.remote.datacenter for one in sources}))
        return Diagnosis(f"it and {names} no longer know which keys they have written since they last met", (), choices)

    def keep_lost(self, sources: Sequence[Shipper]) -> None:
        self._keeps_lost.update([one for one in sources if self._is_blocked_by_loss(one)])

    def _is_blocked_by_loss(self, source: Shipper) -> bool:
        """Return whether that source would not block the shard if it had all its keys."""
        place, status = source.remote.place, source.status
        if status is None or not self._may_have_lost_keys(source):
            return False
        vector = self._positions.shared(place, status.origins, place)
        return self._can_name_writes(source, {**vector, status.origin: UNLIMITED})

    def _may_have_lost_keys(self, source: Shipper) -> bool:
        is_doubted = evicts_more(source.status, self._copy) or self._may_have_expired(source)
        return is_doubted and source not in self._keeps_lost and bool(self.missing(source))

    def _may_have_expired(self, source: Shipper) -> bool:
        return source in self._has_expired and bool(self._expired_until_ms(source))

    def losers(self, source: Shipper) -> set[int]:
        """Return the places whose writes an operator gives up by choosing that shard. This shard's positions go on
        claiming a third datacenter's writes that the copy has undone, so that datacenter loses them too. A third one
        that waits for a choice itself cannot send its writes to the source either."""
        place, name = source.remote.place, source.remote.datacenter
        theirs = self._positions.shared(place, source.status.origins, place) if source.status else {}
        thirds = {at: one.status for at, one in self._shippers.items() if one.remote.datacenter != name}
        waiting = {at for at, status in thirds.items() if status and status.catching_up == CatchingUp.WAITS}
        merged = {one: last for one, last in self._positions.now(place).items() if place_of(one) in waiting}
        lost = joined(self.given_up(place), merged)
        places = {place_of(one) for one, last in lost.items() if last > theirs.get(one, 0)}
        return {self._positions.place} | (places & thirds.keys())

    def _choice_of(self, source: Shipper, own_datacenter: str) -> Choice:
        name = source.remote.datacenter
        others = {self._shippers[one].remote.datacenter for one in self.losers(source) & self._shippers.keys()}
        writers = " and ".join([own_datacenter, *sorted(others)])
        evicted = ", and all keys that it has evicted" * evicts_more(source.status, self._copy)
        expired = ", and all keys and fields that it has expired early" * self._may_have_expired(source)
        return Choice(f"writes of {writers} that {name} lacks{evicted or expired}", leader=source.target.leader)

    def spread(self) -> dict[int, int]:
        """Return the origins that end the orphaned floors, once all datacenters have fetched the changed keys."""
        found: dict[int, int] = {}
        for source in self._shippers if slot(Slot.COPIED) in self._copy.origins else ():
            floor, kept = self._of_source(source, self._positions.now(source))
            found |= {slot(Slot.SPREAD, one, source): last for one, last in floor.items() if last > kept[one]}
        return found

    def may_merge(self, source: Shipper, vector: Seen) -> bool:
        """Return whether the shard can tell which values of a source with that vector are stale."""
        return self._can_name_writes(source, vector) and not self._may_have_lost_keys(source)

    def _can_name_writes(self, source: Shipper, vector: Seen) -> bool:
        place, positions = source.remote.place, self._positions
        if not covers(vector, positions.floor(place)):
            return False
        ours, theirs = self._found.get(place, ({}, {}))
        if not (covers(vector, ours) or covers(positions.now(place), theirs)):
            return False
        missing = self.missing(source)
        return not missing or all(
            covers(vector, kept if covers(floor, missing) and not positions.has_lost_marks else floor)
            for floor, kept in self._copied(place)
        )
