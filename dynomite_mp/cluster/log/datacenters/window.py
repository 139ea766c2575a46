"""The recent writes of a shard's log that another datacenter may not have seen, by key.

Each entry that arrives says how far its shard had merged every log. A write in the window that lies beyond that is
concurrent with the entry. The window is read from the log, so any new leader has it.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from dynomite_mp.cluster.log.datacenters.lifetime import Lifetime
from dynomite_mp.cluster.log.datacenters.origins import number_of
from dynomite_mp.cluster.log.local_copy import LocalCopy
from dynomite_mp.proto.log.datastore import Conflicts, Job
from dynomite_mp.proto.log.entries import (
    CANCELLED,
    EXPECT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    MODIFY,
    NEW_KEY,
    OVERWRITE,
    PUBLISHED,
    REPLAY,
    RESTATE,
    WANTED,
    Entry,
    Write,
    remembered,
    unpack,
)

Seen = Mapping[int, int]
"""The highest merged number of each origin."""

WRITES_READ_PER_USE: Final = 64
UNLABELLED: Final = frozenset({EXPECT, REPLAY, RESTATE, CANCELLED, PUBLISHED, WANTED})


class Item(NamedTuple):
    origin: int
    number: int
    clock: int
    write: Write
    label: str | None
    """See Conflicts.label. None: it is concurrent with no entry, or it is no write of a client."""
    is_write: bool = True
    """False for a part of a whole value."""

    def is_unseen(self, origin: int, seen: Seen) -> bool:
        return self.origin != origin and self.number > seen.get(self.origin, 0)


class Value(NamedTuple):
    """A whole value that this shard has sent or taken."""

    origin: int
    number: int
    clock: int


@dataclass(slots=True)
class Concurrent:
    """What the merge rules know of the writes that are concurrent with one origin's entries."""

    seen: Seen | None
    conflicts: Conflicts
    latest: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By label: the clock and the origin of the latest one."""
    read: int = 0
    uses: int = 0


@dataclass(slots=True)
class KeyWindow:
    items: deque[Item] = field(default_factory=deque)
    labels: dict[str, int] = field(default_factory=dict)
    """How many items have each."""
    by_origin: dict[int, Concurrent] = field(default_factory=dict)
    value: Value | None = None
    contains: Seen = field(default_factory=dict)
    """What the last value that was taken had seen. That can be more of a third datacenter than has arrived here."""
    wanted: tuple[int, bool] = (0, False)
    """The number of the entry that last asked for the whole value, and whether this shard lacked the key."""
    lifetime: Lifetime = field(default_factory=Lifetime)

    def note_value(self, value: Value) -> None:
        """The answer to an earlier wish may lose to this value, so that wish no longer counts."""
        self.value, self.wanted = value, (0, False)

    def concurrent(self, origin: int, seen: Seen, label: str, new: Callable[[], Conflicts]) -> Concurrent:
        found = self._current(origin, seen, label, new)
        if found.read < len(self.items):
            deque(self._read(origin, found), maxlen=0)
        found.uses += 1
        return found

    def read_ahead(self, origin: int, seen: Seen, label: str, new: Callable[[], Conflicts]) -> Iterable[None]:
        """Does the reading for `concurrent`, one write at a time."""
        found = self._current(origin, seen, label, new)
        return self._read(origin, found) if found.read < len(self.items) else ()

    def _current(self, origin: int, seen: Seen, label: str, new: Callable[[], Conflicts]) -> Concurrent:
        """A write that the origin has seen is older than its entry, so counting it as concurrent costs at most a
        whole value. That is used to keep the work for a hot key linear."""
        wanted = None if label and len(self.labels) <= (label in self.labels) else seen
        found = self.by_origin.get(origin)
        if found is None or (found.seen != wanted and (found.uses + 1) * WRITES_READ_PER_USE > len(self.items)):
            found = self.by_origin[origin] = Concurrent(wanted, new())
        return found

    def _read(self, origin: int, found: Concurrent) -> Iterator[None]:
        conflicts, latest, seen = found.conflicts, found.latest, found.seen or {}
        for source, number, clock, write, label, is_write in reversed(
            list(islice(reversed(self.items), len(self.items) - found.read))
        ):
            if label is None and write[0] == CANCELLED:
                conflicts.note(clock, write, source == origin)
            elif label is not None and source != origin and number > seen.get(source, 0):
                conflicts.note(clock, write, False)
                if (clock, source) > latest.get(label, (0, 0)):
                    latest[label] = clock, source
            elif (is_write and write[0] in (OVERWRITE, MODIFY)) or (write[0] == OVERWRITE and not latest):
                conflicts.outdate(clock, write)  # a whole value replaces the earlier deadline too
            found.read += 1
            yield

    def has_unseen(self, origin: int, seen: Seen) -> bool:
        """Whether one of its last few writes is concurrent with an entry. Only statistics rely on it."""
        for item in islice(reversed(self.items), 8):
            if item.label is not None and item.origin != origin and item.number > seen.get(item.origin, 0):
                return True
        return False

    def unseen(self, origin: int, seen: Seen) -> Iterator[Item]:
        """The writes that a whole value lacks, with those that had no effect here."""
        last = None
        for item in self.items:
            write = remembered(item.write)
            if item.is_unseen(origin, seen) and (item.label is not None or (write is not item.write and write[3])):
                own = item.origin, item.number, write[3]
                if own != last or item.label is None:
                    yield item._replace(write=write)
                last = own if item.label is None else None


class Window:
    """`has_third`: there are more than two datacenters, so merged writes can be concurrent with later ones too."""

    def __init__(self, copy: LocalCopy, has_third: bool) -> None:
        self._copy = copy
        self._has_third = has_third
        self.label, self.kind = copy.datastore.conflicts().label, copy.datastore.conflicts().kind
        self.keys: dict[bytes, KeyWindow] = {}
        self.expired: set[bytes] = set()  # keys with a merge after a deadline; `read` must not skip their lifetimes
        self._order: deque[tuple[int, int, int, bytes]] = deque()  # sequence number, origin, number and key of each
        self._since = self._until = copy.log.last  # the entries behind `_since` up to `_until` have been read

    @property
    def first(self) -> int | None:
        """The oldest entry that it holds."""
        return self._order[0][0] if self._order else None

    def lifetime_of(self, key: bytes) -> Lifetime | None:
        return self.keys[key].lifetime if key in self.keys else None

    def read(self, origin: int, since: int) -> Job[None]:
        """Afterwards it has every entry behind `since`. `origin` is this shard's."""
        if since < self._since or since > self._until:
            self.keys, self._order, self._since, self._until = {}, deque(), since, since
            self.expired.clear()
        for at, page in enumerate(self._copy.log.pages(self._until)):
            if at:
                yield from self._copy.datastore.pause()
            for entry in page:
                self.note(origin, entry)
        self._until = self._copy.log.last

    def note(self, own: int, entry: Entry) -> None:
        number = number_of(self._copy.log, entry.seq)
        absent, uncreated = set(entry.absent), set(entry.absent)
        for origin, remote_number, clock, reply, writes, source in entry.operations:
            is_own = source not in (FROM_REMOTE, FROM_REMOTE_VALUE)
            for write in [marked(one, absent) for one in writes] if absent and is_own else writes:
                for key in write[2]:
                    if is_own:
                        self._note_own(entry, key, Item(own, number, entry.clock, write, self._label_of(write)))
                    elif source == FROM_REMOTE_VALUE and self._has_third and write[0] != REPLAY:
                        window = self._add(entry.seq, key, Item(origin, remote_number, clock, write, None, False))
                        window.note_value(Value(origin, remote_number, clock))
                        window.contains = unpack(reply or b"")[0]
                    elif source == FROM_REMOTE and (self._has_third or write[0] == CANCELLED):
                        self._add(entry.seq, key, Item(origin, remote_number, clock, write, self._label_of(write)))
                    elif key not in self.keys:
                        continue
                    elif source == FROM_REMOTE and write[0] in (OVERWRITE, MODIFY):
                        self._add(entry.seq, key, Item(origin, remote_number, clock, write, None))
                    if source == FROM_REMOTE_VALUE or write[0] in (PUBLISHED, WANTED):
                        self.keys[key].lifetime = Lifetime(*unpack(write[4] if is_own else reply or b"")[-1])
                    else:
                        self._note_lifetime(entry, key, write, entry.clock if is_own else clock, uncreated)
                    if (not is_own or write[0] >= PUBLISHED) and self.keys[key].lifetime.first_deadline <= entry.clock:
                        self.expired.add(key)
        self._until = entry.seq

    def _note_lifetime(self, entry: Entry, key: bytes, write: Write, clock: int, uncreated: set[bytes]) -> None:
        lifetime = self.keys[key].lifetime
        if key in uncreated:
            uncreated.remove(key)
            lifetime.note_absent(entry.clock)
        elif entry.present.get(key, 0) > 0:
            lifetime.note_found(entry.present[key])
        lifetime.note(write, clock, entry.clock, self.kind)

    def _label_of(self, write: Write) -> str | None:
        if write[0] == CANCELLED and not write[4]:  # see Arrivals.merge
            return ""
        return None if write[0] in UNLABELLED else self.label(write)

    def _note_own(self, entry: Entry, key: bytes, item: Item) -> None:
        kind = item.write[0]
        window = self._add(entry.seq, key, item._replace(label="") if kind == REPLAY else item)
        if kind in (PUBLISHED, RESTATE):
            window.note_value(Value(item.origin, item.number, item.clock))
        elif kind == WANTED:
            window.wanted = item.number, unpack(item.write[4])[1]

    def _add(self, seq: int, key: bytes, item: Item) -> KeyWindow:
        window = self.keys.get(key)
        if window is None:
            window = self.keys[key] = KeyWindow()
        window.items.append(item)
        if item.label is not None:
            window.labels[item.label] = window.labels.get(item.label, 0) + 1
        self._order.append((seq, item.origin, item.number, key))
        return window

    def forget(self, is_seen: Callable[[int, int], bool]) -> None:
        """Drops the oldest writes for as long as every other datacenter has seen that number of that origin."""
        order, known = self._order, (0, 0)
        while order:
            _, origin, number, key = order[0]
            if (origin, number) != known and not is_seen(origin, number):
                return
            order.popleft()
            known, window = (origin, number), self.keys[key]
            label = window.items.popleft().label
            window.by_origin.clear()
            if label is not None:
                window.labels[label] -= 1
                if not window.labels[label]:
                    del window.labels[label]
            if not window.items:
                del self.keys[key]
                self.expired.discard(key)


def marked(write: Write, absent: Collection[bytes]) -> Write:
    """Tells the merge rules that the write's entry found no key."""
    is_new = write[0] == MODIFY and not write[5] and len(write[2]) == 1 and write[2][0] in absent
    return (*write[:5], NEW_KEY) if is_new else write
