"""What a shard has of every log, its own included: its version vector, now and behind each of its entries.

A vector is always for the keys that the shard shares with one shard of another datacenter. That matters if datacenters
have unequal shapes. A catch-up from a third datacenter raises a position only for the keys of its source, and the
position of the whole shard is the lowest of those.

A shard takes a new origin when it may have lost entries that were sent, so that no number is used twice. Its former
origin is then a log like any other, and the shard catches up with it from the other datacenters.

Invariant: a vector never claims a write that the datastore is missing, unless a merge has dropped that write.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import (
    FIRST_SEQ,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    RESET,
    SEQ_BITS,
    SOURCE,
    WRITES,
    Entry,
    entry_of,
)
from dynomite_mp.replication.datacenters.deadlines import own_offset
from dynomite_mp.replication.datacenters.marks import FLOOR_KEY, OWN, Mark, Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import (
    BASE_LEAST,
    HAS_RANGES,
    LOG_BITS,
    PART,
    PART_OF_FILL,
    WRITTEN,
    RemoteShard,
    Slot,
    is_base,
    is_in_fill,
    origin_of,
    overlaps,
    place_of,
    remote_origins,
    seq_of,
    slot,
)
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

START: Final = slot(Slot.START)
UNSENT: Final = slot(Slot.UNSENT)
SEQ_MASK: Final = (1 << SEQ_BITS) - 1


class Positions:
    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy) -> None:
        self._env = env
        self._copy = copy
        self.place = RemoteShard(env.datacenter, shard).place
        remote = (RemoteShard(name, one) for name, shards in env.remote.items() for one in shards)
        self.remote = {one.place: one for one in remote if overlaps(shard, one.shard)}
        self.sharing = {
            place: {self.place} | {own for own, other in self.remote.items() if overlaps(shard, one.shard, other.shard)}
            for place, one in self.remote.items()
        }
        self._owns = {place: env.host.keys_in(one.shard) for place, one in self.remote.items()}
        self._floor: Seen = {}
        self._floor_key: object = None  # `_floor` and `_first` are cached while their keys stay the same
        self._first_key, self._first = -1, 0

    def owners(self, key: bytes) -> list[int]:
        """Return the places of the key in the other datacenters."""
        return [place for place, owns in self._owns.items() if owns(key)]

    def are_split(self, keys: Sequence[bytes]) -> bool:
        return any(len(set(map(owns, keys))) > 1 for owns in self._owns.values())

    def flushes_in(self, origins: Mapping[int, int], place: int = 0) -> dict[int, int]:
        """Return the times of the flushes of the shard's keys, or of those that it shares with a place."""
        if self._copy.datastore.flush_rules is None:
            return {}
        names = (slot(Slot.FLUSH, one) for one in (self.sharing[place] if place else (self.place, *self.remote)))
        return {name: origins[name] for name in names if name in origins}

    # ---- the shard's own origins

    @property
    def origin(self) -> int:
        return origin_of(self.place, self._copy.ballot.log_id, self._copy.origins)

    @property
    def start(self) -> int:
        """The entries behind this one have the current origin."""
        return self._copy.origins.get(START, 0)

    def origin_at(self, seq: int) -> int:
        """Return 0 for an entry from before the shard lost its position."""
        if seq > self.start:
            return self.origin
        origins = self._copy.origins
        ends = ((origins.get(slot(Slot.END, one), 0), one) for one in remote_origins(origins))
        _, origin = min(((end, one) for end, one in ends if end >= seq > 0), default=(0, 0))
        return origin

    @property
    def former(self) -> list[int]:
        origins, last = self._copy.origins, self._copy.log.last
        return [one for one in remote_origins(origins) if 0 < origins.get(slot(Slot.END, one), 0) <= last]

    def renewed_behind(self, fork: int) -> dict[int, int]:
        """Like `renewed`, but the same entries always get the same origin, if their first epoch has an id."""
        log, last = self._copy.log, max(fork, self.start)
        epoch_id = log.epoch_ids.get(log.term_at(last + 1)) if last < log.last else None
        return self.renewed(fork, epoch_id + last if epoch_id else 0)

    def undone_renewal(self, heard: Sequence[Mapping[int, int]]) -> int | None:
        """Return the fork of a `renewed_behind` that only the other datacenters remember. A history begins with an
        election, so only the first entries of epochs can follow a fork."""
        log = self._copy.log
        for fork in (first - 1 for term, first in log.terms if first > self.start and term in log.epoch_ids):
            origin = origin_of(self.place, self._copy.ballot.log_id, self.renewed_behind(fork))
            if any(any(self.held_of(theirs, origin)) for theirs in heard):
                return fork
        return None

    def renewed(self, fork: int, nonce: int = 0) -> dict[int, int]:
        """Return the origins that give the entries behind `fork` a new origin."""
        reset = self._copy.origins.get(RESET, 0) + 1 + (nonce or self._env.host.nonce()) % (1 << LOG_BITS - 2)
        if fork <= self.start or not self._copy.ballot.log_id:
            return {RESET: reset}
        former = {self.origin: self._copy.log.number_of(fork), slot(Slot.END, self.origin): fork}
        return {**former, RESET: reset, START: fork}

    def new_base(self, others: Iterable[Mapping[int, int]] = ()) -> dict[int, int]:
        """Return an origin for the keys that no entry has written. The other datacenters then scan all keys.

        The values of the older base win. So this one is later than all known bases, whatever the clocks say."""
        known = (last for one in (self._copy.origins, *others) for last in remote_origins(one).values())
        number = max(self._env.wall_ms() // 1000, BASE_LEAST, *(last + 1 for last in known if is_base(last)))
        return {origin_of(self.place, self._env.host.nonce(), {}): number}

    def fork_before(self, theirs: Mapping[int, int]) -> int | None:
        """Return the last shared entry, if another datacenter has writes of entries that this log is missing."""
        return self._fork_in(self.origin, theirs, UNLIMITED)

    def former_forks(self, former: Iterable[int], theirs: Mapping[int, int]) -> Seen:
        """Like `fork_before`, as a number for these former origins. A shard may take a new origin, as after a power
        failure, before it has noticed an earlier rollback."""
        origins, log = self._copy.origins, self._copy.log
        forks = {one: self._fork_in(one, theirs, origins[slot(Slot.END, one)]) for one in former}
        return {one: log.number_of(fork) for one, fork in forks.items() if fork is not None}

    def _fork_in(self, origin: int, theirs: Mapping[int, int], end: int) -> int | None:
        merged, merged_clock, paged, clock, held = self.held_of(theirs, origin)
        is_later = paged and self._clock_at(seq_of(self._copy.log, paged)) > clock  # no entry is later than its page
        named = [(merged, merged_clock), (paged, clock if is_later else 0), (held, 0)]
        if end < UNLIMITED:  # the shard claims no entry behind the end, so those count only if they are earlier than it
            last, last_clock = self._copy.log.number_of(end), self._clock_at(end)
            named = [(min(number, last), at) for number, at in named if number <= last or 0 < at < last_clock]
        forks = (self._fork_before(*one) for one in named)
        return next((fork for fork in forks if fork is not None), None)

    def has_lost_origin(self, theirs: Mapping[int, int]) -> bool:
        """Return whether another datacenter has entries of an origin of this shard that the shard does not know."""
        own = {one for one, last in remote_origins(theirs).items() if last and place_of(one) == self.place}
        return bool(own - {self.origin, *self._copy.origins})

    @staticmethod
    def held_of(theirs: Mapping[int, int], origin: int) -> tuple[int, ...]:
        """Return what a shard has of that origin: the number and clock of the last entry, those of the last page, and
        the last number whose writes it may have. A third datacenter's page raises that number, and gives no clock."""
        names = slot(Slot.NUMBER, origin), slot(Slot.CLOCK, origin), slot(Slot.PAGE, origin, 1), slot(Slot.PAGE, origin)
        held = max(theirs.get(origin, 0), theirs.get(slot(Slot.COPIED, origin), 0))
        return *(theirs.get(name, 0) for name in names), held

    def _fork_before(self, number: int, clock: int) -> int | None:
        log = self._copy.log
        seq = seq_of(log, number)
        if seq < log.first and (not log.terms or seq < log.terms[0][FIRST_SEQ]):
            return None
        if not number or (log.number_of(seq) == number and not (clock and self._clock_at(seq) not in (0, clock))):
            return None
        later = range(log.first, seq + 1)  # an entry is later than the lost ones if it was made after the rollback
        return seq - len(later) + bisect_left(later, True, key=lambda one: 0 < clock < self._clock_at(one))

    def _entry(self, seq: int) -> Entry | None:
        return next(map(entry_of, self._copy.log.read(seq, 0)), None)

    def _clock_at(self, seq: int) -> int:
        return entry.clock if (entry := self._entry(seq)) else 0

    # ---- vectors

    def shared(self, place: int, origins: Mapping[int, int], holder: int = 0) -> Seen:
        """Return the positions for the keys of that shard. `holder`: they are that shard's, and not this one's."""
        sharing, source = self.sharing[place], self.place if holder else place
        found = {one: last for one, last in remote_origins(origins).items() if place_of(one) in sharing}
        if HAS_RANGES not in origins:
            return found
        return {one: max(last, origins.get(slot(Slot.RANGE, one, source), 0)) for one, last in found.items()}

    def seen(self, origins: Mapping[int, int]) -> Seen:
        """Return Entry.seen. During a catch-up, it also says which writes the copied values may have."""
        found = remote_origins(origins)
        copied = {own: origins[own] for one in found if origins.get(own := slot(Slot.COPIED, one), 0) > found[one]}
        offset = own_offset(self._env) if self._copy.datastore.flush_rules else {}
        if is_in_fill(origins):
            copied[PART] = PART_OF_FILL
        if HAS_RANGES in origins:
            slots = ((slot(Slot.RANGE, one, place), last) for one, last in found.items() for place in self.remote)
            if ranges := {own: origins[own] for own, last in slots if origins.get(own, 0) > last}:
                return {**found, **copied, **offset, **ranges, HAS_RANGES: 1}
        return found | copied | offset

    def ranges(self) -> list[tuple[Callable[[bytes], bool], Seen]]:
        """Return the positions that only some keys have, each with the test for those keys."""
        origins = self._copy.origins
        if HAS_RANGES not in origins:
            return []
        ahead = (
            (owns, {one: last for one, last in self.shared(place, origins).items() if last > origins[one]})
            for place, owns in self._owns.items()
        )
        return [(owns, vector) for owns, vector in ahead if vector]

    def now(self, place: int) -> Seen:
        return {**self.shared(place, self._copy.origins), self.origin: self._copy.log.number_of(self._copy.log.last)}

    def behind(self, seq: int) -> Seen:
        """Return at least what the shard had behind that entry, for `shared`. That includes the writes of copied
        values, although the positions rise only with the last page."""
        seen, origins = self._seen_at(seq), self._copy.origins
        if slot(Slot.COPIED) in origins:
            paged = ((one, last, seen.get(slot(Slot.COPIED, one))) for one, last in remote_origins(origins).items())
            seen = joined(seen, {one: min(last, most) for one, last, most in paged if most})
        return self._with_own(seen, self._copy.log.highest_number_of(seq))

    def copied_at(self, seq: int) -> Seen:
        """Return the writes that copied values may have had behind that entry, and that the positions are still
        missing."""
        return self._unclaimed(self._seen_at(seq)) if slot(Slot.COPIED) in self._copy.origins else {}

    def _unclaimed(self, seen: Seen) -> Seen:
        mine = remote_origins(self._copy.origins).items()
        return {one: most for one, last in mine if (most := seen.get(slot(Slot.COPIED, one), 0)) > last}

    def _seen_at(self, seq: int) -> Seen:
        entry = self._entry(max(seq, self._copy.log.first)) if seq else None
        return entry.seen if entry else self.seen(self._copy.origins) if seq else {}

    def _with_own(self, seen: Seen, number: int) -> Seen:
        own = self.origin_at(number & SEQ_MASK)
        found = {one: last for one, last in seen.items() if one % 2 or not is_base(last)}
        return {**found, own: number} if own else found

    @property
    def first(self) -> int:
        """See RemoteStatus. Dropped entries count only if they had writes for other datacenters."""
        log = self._copy.log
        if self._first_key != log.first:
            self._first_key, self._first = log.first, self._written(self._seen_at(log.first - 1), log.first - 1)
        first = max(self._first, self._unsent)
        return first if first & SEQ_MASK > self.start else 0

    @property
    def _unsent(self) -> int:
        seq = self._copy.origins.get(UNSENT, 0)
        return seq and self._copy.log.highest_number_of(seq)

    def _written(self, following: Seen, seq: int) -> int:
        """Return the number of the last entry with writes up to `seq`. `following` is Entry.seen of the next entry."""
        number = self._copy.log.highest_number_of(seq)
        return min(number, following.get(WRITTEN, number))

    @property
    def last_written(self) -> int:
        """The number of the last entry with writes of the shard's clients."""
        log = self._copy.log
        number = log.number_of(log.last)
        return number if self._has_own_writes(log.last) else self._written(self._seen_at(log.last), log.last)

    def last_sent_to(self, seen: Seen) -> int:
        """Return the last entry whose own writes that vector has."""
        log = self._copy.log
        return max(seq_of(log, seen.get(self.origin, 0)), min(self.start, log.last))

    def last_seen(self, place: int, seen: Seen) -> int:
        """Return the last entry up to which that vector has all writes, or the one before the log's first."""
        candidates = range(self._copy.log.first, self.last_sent_to(seen) + 1)

        def is_unseen(seq: int) -> bool:
            return not covers(seen, self.shared(place, self.behind(seq)))

        if not (candidates and is_unseen(candidates[-1])):
            return candidates.start + len(candidates) - 1
        return candidates.start + bisect_left(candidates, True, key=is_unseen) - 1

    def _seen_at_floor(self) -> Seen:
        log = self._copy.log
        after = log.indexed_after
        if self._floor_key != (after, self.origin):
            row = log.changes.get([FLOOR_KEY]).get(FLOOR_KEY) if after + 1 < log.first else None
            seen = Marks.unpacked(row.marks).contains if row and after else self._seen_at(after)
            # A table that has overflowed begins behind an entry of the log. `seen` is then that entry's own vector.
            number = log.number_of(after) if self._has_own_writes(after) else self._written(seen, after)
            self._floor_key, self._floor = (after, self.origin), self._with_own(seen, number)
        return self._floor

    def _has_own_writes(self, seq: int) -> bool:
        entry = self._entry(seq) if seq >= self._copy.log.first else None
        operations = entry.operations if entry else ()
        return any(one[WRITES] and one[SOURCE] not in (FROM_REMOTE, FROM_REMOTE_VALUE) for one in operations)

    @property
    def has_lost_marks(self) -> bool:
        """Whether the shard no longer knows which values it has from an unfinished catch-up."""
        return bool(self._unclaimed(self._seen_at_floor()))

    def floor(self, place: int) -> Seen:
        """Return the vector of the writes whose keys neither the log nor the table of changed keys names."""
        origins, seen, now = self._copy.origins, self._seen_at_floor(), self.now(place)
        # A fill stores one floor for all its sources, and only some of them may have had an origin's writes.
        copied = {one: own for one, last in now.items() if (own := min(last, origins.get(slot(Slot.FLOOR, one), 0)))}
        # The log may have dropped the first pages of a catch-up, and the positions have risen only with the last.
        paged = ((one, last, seen.get(slot(Slot.COPIED, one), 0)) for one, last in now.items())
        copied = joined(copied, {one: min(last, most) for one, last, most in paged if most and not is_base(most)})
        return self.shared(place, joined(joined(seen, copied), self._with_own({}, self._unsent)))

    def may_have_copied(self, origin: int, number: int) -> bool:
        """Return whether a value may already have that entry's writes, and the shard has lost the marks that say so."""
        origins = self._copy.origins
        if number <= origins.get(slot(Slot.HELD, origin), 0):
            return True
        is_contained = number <= origins.get(slot(Slot.COPIED, origin), 0)
        return is_contained and self._copy.log.indexed_after >= origins.get(slot(Slot.COPIED, origin, 1), 0)

    def copying(self, seen: Seen, mine: Seen) -> dict[int, int]:
        """Return the origins for the next entry, whose values have that vector. The entry of an origin's first such
        value counts until the position has passed all of them, also during later catch-ups."""
        origins, found = self._copy.origins, {slot(Slot.COPIED): 1}
        for origin in (one for one, last in seen.items() if last > mine.get(one, 0)):
            found[slot(Slot.COPIED, origin)] = seen[origin]
            if origins.get(slot(Slot.COPIED, origin), 0) <= origins.get(origin, 0):
                found[slot(Slot.COPIED, origin, 1)] = self._copy.log.last + 1
        return found

    def marks_of(self, keys: Iterable[bytes]) -> dict[bytes, Marks]:
        return {key: self.resolved(row.marks) for key, row in self._copy.log.changes.get(keys).items() if row.marks}

    def resolved(self, packed: bytes) -> Marks:
        """Give the shard's own writes in a row of the table their origin.

        A row has only the last of them, so any former origin may have written the key too. That matters to a datacenter
        that has merged the later write while it was missing the end of a former origin."""
        marks = self._resolved(Marks.unpacked(packed))
        if marks.gap:
            earlier = self._resolved(Marks({one: Mark(number) for one, number in marks.gap.earlier.items()}))
            marks.gap = marks.gap._replace(earlier={one: mark.number for one, mark in earlier.writes.items()})
        return marks

    def _resolved(self, marks: Marks) -> Marks:
        if self.start and (own := marks.writes.get(OWN)):
            origins, log = self._copy.origins, self._copy.log
            ends = ((one, origins.get(slot(Slot.END, one), 0)) for one in remote_origins(origins))
            former = {one: log.highest_number_of(end) for one, end in ends if 0 < end < own.number & SEQ_MASK}
            marks.add_unknown({one: min(last, origins[one]) for one, last in former.items()})
        return marks.resolved(lambda number: self.origin_at(number & SEQ_MASK))

    def restrict(self, place: int, marks: Marks) -> Marks:
        """Drop the marks of origins that have no key of that shard, which never hears of them. A floor adds those."""
        sharing = self.sharing[place]
        marks.writes = {origin: mark for origin, mark in marks.writes.items() if place_of(origin) in sharing}
        return marks

    def dropped(self) -> Seen:
        """Return the vector of the writes that have left the log."""
        return self.behind(self._copy.log.first - 1)

    def can_repeat(self, key: bytes, seen: Seen) -> bool:
        """Return whether the table shows that the log has all writes of the key that this vector is missing."""
        earlier = self.marks_of([key]).get(key, Marks()).through(self._copy.log.first - 1)
        return earlier is not None and covers(seen, earlier)

    def raised(self, results: Mapping[int, Seen]) -> dict[int, int]:
        """Return the origins after a catch-up. `results` has the vector that each source has supplied, by place."""
        origins, found = self._copy.origins, dict[int, int]()
        for place, vector in results.items():
            siblings = [own for own, one in self.remote.items() if one.datacenter == self.remote[place].datacenter]
            for origin in vector.keys() - {self.origin}:
                is_unlisted = place_of(origin) not in self.sharing[place]  # only the source knows its datacenter
                ranges = {
                    own: max(results.get(own, {}).get(origin, 0), origins.get(slot(Slot.RANGE, origin, own), 0))
                    for own in siblings
                    if is_unlisted or place_of(origin) in self.sharing[own]
                }
                found[origin] = max(min(ranges.values()), found.get(origin, 0))
                if ranges[place] > max(found[origin], origins.get(origin, 0)):
                    found |= {slot(Slot.RANGE, origin, place): ranges[place], HAS_RANGES: 1}
        return found
