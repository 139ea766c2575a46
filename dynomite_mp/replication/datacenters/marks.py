"""What is left of a key's history when the log no longer has its writes: the last write of each origin.

The table of changed keys stores these marks, and a whole value carries them in a catch-up. They tell whether one value
has all writes of another, whatever the clocks say.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    CHECKPOINT,
    CREATE,
    DEADLINE,
    EMPTIED,
    EXPECT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    REPLAY,
    REPLY,
    RESERVED,
    SENT_VALUE,
    SEQ_BITS,
    SOURCE,
    WANTED,
    WRITES,
    Entry,
    Write,
    remembered,
    unpack,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.places import place_of
from dynomite_mp.replication.datacenters.write_times import timed_operations

FLOOR_KEY: Final = RESERVED + b"floor"
"""The row of the table whose `contains` is what the shard had merged when the table began. Its timestamp is the clock
of the table's first entry."""
OWN: Final = 0
"""In the table, in place of the shard's origin. A follower does not know that."""

NO_DEADLINE: Final = -1

Seen = dict[int, int]
"""A version vector: the highest merged number of each origin."""

# The fields of the reply of an operation with whole values. Only `copied_reply` adds the last two.
VALUE_CONTAINS, VALUE_LIFETIME, VALUE_KEY, VALUE_MARKS = range(4)
# The fields of the content of a WANTED write. That of a SENT_VALUE write has its lifetime at the same place.
WANTED_PLACE, WANTED_IS_NEEDED, WANTED_FORM, WANTED_LIFETIME, WANTED_IS_RELOAD = range(5)
LIFETIME_CREATED, LIFETIME_COMPLETE, LIFETIME_CHANGED, LIFETIME_DEADLINE = 0, 1, 3, 4  # see Lifetime.packed
LIFETIME_AWAITED, LIFETIME_WRITTEN = 8, 9  # see sent_lifetime; release 0.3.0 ignores them


def awaited_by(lifetime: Sequence[int]) -> int:
    """Return the supplier that a sent value names, or 0. See stale_values.py."""
    return abs(lifetime[LIFETIME_AWAITED]) if len(lifetime) > LIFETIME_AWAITED else 0


def awaits_reload(lifetime: Sequence[int]) -> bool:
    """The supplier of a reload is sent as a negative number."""
    return len(lifetime) > LIFETIME_AWAITED and lifetime[LIFETIME_AWAITED] < 0


def is_reload(request: Sequence[Any]) -> bool:
    """Return whether a WANTED write asks for a key that the shard has lost, and not for a write that it has skipped."""
    return any(request[WANTED_IS_RELOAD:])


def covers(seen: Mapping[int, int], other: Mapping[int, int]) -> bool:
    return all(seen.get(origin, 0) >= number for origin, number in other.items())


def joined(seen: Seen, other: Mapping[int, int]) -> Seen:
    return seen | {origin: number for origin, number in other.items() if number > seen.get(origin, -1)}


class Mark(NamedTuple):
    number: int
    clock: int = 0
    """0: it is unknown."""
    overwritten: int = 0
    """The clock of the origin's last overwrite."""


class ValueMark(NamedTuple):
    origin: int
    number: int
    clock: int


class Gap(NamedTuple):
    """A part of the log that has no write of the key. The table also indexes entries that the log still has, so without
    the gap any mark could hide an earlier write that the log has dropped."""

    earlier: Seen
    """The numbers of the marks before the gap."""
    next_seq: int
    """No entry between those writes and this entry has changed the key."""
    last_seq: int
    """No entry behind this one has changed the key."""


@dataclass(slots=True)
class Marks:
    writes: dict[int, Mark] = field(default_factory=dict)
    value: ValueMark | None = None
    """The last whole value that a datacenter has sent after a conflict."""
    request: int = 0
    """The number of the entry that has asked for the whole value, until a whole value or an overwrite ends that."""
    contains: Seen = field(default_factory=dict)
    """The value has these writes, even if the shard's positions are lower."""
    supplier: int = 0
    """With a request: the place asked, if the value is missing a write that the positions claim. A shard skips
    a write that it cannot repeat, such as RENAME, and asks for its result."""
    gap: Gap | None = field(default=None, compare=False)
    """In the table, and in a page if the source's log has all entries behind the gap."""
    unlogged: Seen | None = field(default=None, compare=False)
    """Of a copied value in the log: the last writes that have reached the shard only in such values. None: any."""
    expired_by: int = field(default=0, compare=False)
    """With a request: the clock of the key's latest change of its deadline, if that deadline had passed."""
    complete_since: int = field(default=0, compare=False)
    """The clock at which the key was last created again, or has lost a write to its expiry. See lifetime.pyx.
    NO_DEADLINE: it cannot have expired since its last overwrite or removal."""
    requested_at: int = field(default=0, compare=False)
    """With a request: the clock of its entry."""
    is_of_range: bool = field(default=False, compare=False)
    """In a page: `contains` has only the positions of the key's token range, and not the vector of a copied value."""
    is_reload: bool = field(default=False, compare=False)
    """With a supplier: see `is_reload`."""

    @property
    def packed(self) -> bytes:
        fields = self.writes, self.value, self.request, self.contains, self.supplier if self.request else 0
        optional = [self.gap, self.unlogged, self.expired_by if self.request else 0, self.complete_since]
        optional += self.requested_at if self.request else 0, self.is_of_range, bool(self.request and self.is_reload)
        while optional and optional[-1] in (None, 0):
            optional.pop()
        return pack((*fields, *optional))

    @staticmethod
    def unpacked(packed: bytes) -> "Marks":
        if not packed:
            return Marks()
        writes, value, *others = unpack(packed)
        others[3:4] = [gap and Gap(*gap) for gap in others[3:4]]
        return Marks({origin: Mark(*mark) for origin, mark in writes.items()}, value and ValueMark(*value), *others)

    def note_entry(self, seq: int, log_first: int) -> None:
        """Call this before the marks of that entry are added. A gap begins when the log has no earlier write."""
        if self.gap is None or self.gap.last_seq < log_first:
            self.gap = Gap({origin: mark.number for origin, mark in self.writes.items()}, seq, seq)
        else:
            self.gap = Gap(self.gap.earlier, self.gap.next_seq, seq)

    def note_expiry(self, write: Write, clock: int, *, was_absent: bool) -> None:
        """Keep `complete_since`. A key that was deleted or emptied has lost its deadline, so it is missing by right.
        `clock` is the entry's, because a merged write can be older than the deadline at which the key has expired."""
        kind, _, _, _, content, deadline = write
        if kind == OVERWRITE or content == EMPTIED:
            self.complete_since = 0 if deadline > 0 else NO_DEADLINE
        elif self.complete_since == NO_DEADLINE:
            self.complete_since = 0 if deadline > 0 and kind != CANCELLED else NO_DEADLINE
        elif (was_absent and kind in (MODIFY, CREATE)) or _has_expired(write):
            self.complete_since = clock

    @property
    def has_skipped_write(self) -> bool:
        return bool(self.request and self.supplier and not self.is_reload)

    def end_request(self, clock: int) -> None:
        """Call this when the key takes a whole value that was sent at that clock. A request without a supplier outlasts
        an earlier value, because the shard may have ignored a later one that the other datacenters take."""
        if self.supplier or clock > self.requested_at:
            self.request = 0

    def note_copied(self, copied: "Marks") -> None:
        """Add the marks of a copied value. The writes that the log does not have count as before the gap."""
        self.join(copied)
        self.end_request(copied.value.clock if copied.value else 0)
        if self.gap:
            self.gap = self.gap._replace(earlier=joined(self.gap.earlier, copied.only_copied))

    def note_earlier_copy(self, earlier: "Marks") -> None:
        """Add the writes of a value that was copied before this one. The log still does not have those."""
        if self.unlogged is not None:
            self.unlogged = joined(self.unlogged, earlier.only_copied)
        self.join(Marks(earlier.writes))

    @property
    def only_copied(self) -> Seen:
        return {origin: mark.number for origin, mark in self.writes.items()} if self.unlogged is None else self.unlogged

    def through(self, seq: int) -> Seen | None:
        """Return the vector of the key's writes up to that entry, or None if the table cannot tell."""
        return self.gap.earlier if self.gap and self.gap.next_seq > seq else None

    def add(self, origin: int, mark: Mark) -> None:
        self.writes[origin] = Mark(*map(max, mark, self.writes[origin])) if origin in self.writes else mark

    def add_unknown(self, vector: Mapping[int, int], clock: int = 0) -> None:
        """Take note that any write of that vector may have been one of this key."""
        for origin, number in vector.items():
            self.add(origin, Mark(number, clock))

    def limit(self, most: Mapping[int, int]) -> None:
        """Lower the marks of those origins to their positions in that vector."""
        for origin in self.writes.keys() & most.keys():
            self.writes[origin] = self.writes[origin]._replace(number=min(self.writes[origin].number, most[origin]))

    def join(self, other: "Marks") -> None:
        for origin, mark in other.writes.items():
            self.add(origin, mark)
        if other.value and (not self.value or other.value.clock > self.value.clock):
            self.value = other.value
        self.contains = joined(self.contains, other.contains)

    def resolved(self, origin_of: Callable[[int], int]) -> "Marks":
        if own := self.writes.pop(OWN, None):
            self.add(origin_of(own.number), own)
        if self.value and self.value.origin == OWN:
            self.value = self.value._replace(origin=origin_of(self.value.number))
        self.writes.pop(OWN, None)  # it is from before the shard lost its position
        return self

    def unseen(self, seen: Mapping[int, int]) -> list[Mark]:
        return [mark for origin, mark in self.writes.items() if mark.number > seen.get(origin, 0)]

    def known_beyond(self, seen: Mapping[int, int]) -> dict[int, Mark]:
        """Return the marks that this vector is missing, except those that only a floor has added."""
        return {one: mark for one, mark in self.writes.items() if mark.clock and mark.number > seen.get(one, 0)}

    def has_overwrite(self, seen: Mapping[int, int]) -> bool:
        """Return whether that vector is certainly missing an overwrite, such as a deletion."""
        return any(0 < mark.overwritten == mark.clock for mark in self.unseen(seen))

    def unseen_value(self, seen: Mapping[int, int]) -> int:
        """Return the clock of the whole value if that vector does not have it, and otherwise 0."""
        return self.value.clock if self.value and self.value.number > seen.get(self.value.origin, 0) else 0


def marks_of_skipped(supplier: int, value: ValueMark, fields: Sequence[Any], asked_at: int) -> dict[int, Mark]:
    """Return the marks of the skipped write that a whole value brings. `fields`: see VALUE_CONTAINS.

    That write is the supplier's, also if another datacenter has answered, and it is earlier than the request. Any other
    mark could win against a later write of the key's only writer."""
    lifetime, seen = fields[VALUE_LIFETIME], {**fields[VALUE_CONTAINS], value.origin: value.number}
    clock = min(lifetime[LIFETIME_WRITTEN] if len(lifetime) > LIFETIME_WRITTEN else asked_at, value.clock)
    own = {one: last for one, last in seen.items() if place_of(one) == supplier and last >> SEQ_BITS}
    return {one: Mark(last, clock) for one, last in own.items() if value.origin not in own or one == value.origin}


def copied_reply(key: bytes, marks: Marks | None, lifetime: Any) -> bytes:
    """Return what an operation keeps of a value from a catch-up. Without marks, its keys have no history."""
    return pack((marks.contains if marks else {}, lifetime, key, marks.packed if marks else b""))


def writes_of_values(writes: Sequence[Write]) -> Sequence[Write]:
    """Return the writes for which the reply of an operation with whole values holds.

    The datastore adds checks and corrections for any key of an entry to its last operation."""
    if len(writes) < 2 or writes[-1][KIND] not in (EXPECT, REPLAY):
        return writes
    keys = {*writes[0][KEYS], *(key for one in writes if one[KIND] not in (EXPECT, REPLAY) for key in one[KEYS])}
    return [one for one in writes if keys.issuperset(one[KEYS])]


def _has_expired(write: Write) -> bool:
    """Return whether it is the reminder of a change that was dropped, because its value had expired."""
    dropped = remembered(write) if write[KIND] == CANCELLED and write[DEADLINE] else None
    return dropped is not None and dropped[KIND] == MODIFY and dropped[DEADLINE] <= 0


def marked_keys(entries: Iterable[Entry]) -> set[bytes]:
    """Return the keys that `note_marks` may need."""
    operations = [operation for entry in entries for operation in entry.operations]
    keys = {key for operation in operations for write in operation[WRITES] for key in write[KEYS]}
    replies = (unpack(one[REPLY]) for one in operations if one[SOURCE] == FROM_REMOTE_VALUE and one[REPLY])
    return keys | {fields[VALUE_KEY] for fields in replies if fields[VALUE_MARKS:] and fields[VALUE_MARKS]}


def note_marks(
    entry: Entry, own_number: int, marks: Mapping[bytes, Marks], replaces: Callable[[Write], bool]
) -> set[bytes]:
    """Add an entry to the marks of its keys. Return the keys whose marks have changed."""
    changed, absent = set[bytes](), set(entry.absent)
    for (origin, number, _, reply, writes, source), _, clock in timed_operations(entry):
        fields: Any = unpack(reply) if source == FROM_REMOTE_VALUE and reply else ()
        if fields[VALUE_KEY:]:
            if fields[VALUE_MARKS]:
                changed.add(fields[VALUE_KEY])
                marks[fields[VALUE_KEY]].note_copied(Marks.unpacked(fields[VALUE_MARKS]))
                marks[fields[VALUE_KEY]].complete_since = fields[VALUE_LIFETIME][LIFETIME_COMPLETE]
            continue
        if source not in (FROM_REMOTE, FROM_REMOTE_VALUE):
            origin, number = OWN, own_number
        for write in writes_of_values(writes) if fields else writes:
            kind, _, keys, _, content, _ = write
            for key in keys if kind != EXPECT else ():
                changed.add(key)
                own = marks[key]
                if kind == WANTED:
                    place, is_needed, _, lifetime, *_ = request = unpack(content)
                    if changed_us := lifetime[LIFETIME_CHANGED]:
                        own.expired_by = changed_us if lifetime[LIFETIME_DEADLINE] <= clock else 0
                    own.supplier = place if is_needed else own.supplier if own.request else 0
                    own.is_reload = is_reload(request) if is_needed else own.is_reload and bool(own.request)
                if fields and own.has_skipped_write and not awaited_by(fields[VALUE_LIFETIME]):
                    value = ValueMark(origin, number, clock)
                    own.join(Marks(marks_of_skipped(own.supplier, value, fields, own.requested_at or clock)))
                if kind == WANTED:
                    own.request, own.requested_at = number, entry.clock
                elif fields:
                    own.end_request(clock)
                elif source != FROM_REMOTE and kind != MODIFY:  # a change builds on the incomplete value
                    own.request = 0
                if fields:
                    own.complete_since = fields[VALUE_LIFETIME][LIFETIME_COMPLETE]
                else:
                    own.note_expiry(write, entry.clock, was_absent=key in absent)
                if fields or kind in (SENT_VALUE, CHECKPOINT):
                    own.value = ValueMark(origin, number, clock)
                    own.contains = fields[VALUE_CONTAINS] if fields else own.contains
                elif kind != WANTED:
                    own.add(origin, Mark(number, clock, clock if replaces(write) else 0))
    return changed
