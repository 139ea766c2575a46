"""The history against which a leader merges: the writes of its log that the sender has not seen, by key.

    the log has them, and they are few       a Window in memory
    the log has them, and they are many      a Window in a scratch file, with the keys in use in memory
    the log has dropped them                 the marks in the table of changed keys
    the table has dropped them too           any key may have such a write

The log is the only durable copy. So the window holds only what a reachable datacenter has not seen, and is read again
from the log when an absent one returns.

Invariants:
- the window's memory is limited by Limits.history_bytes, and it is read in slices between clients' requests;
- the window is replaced only between two transactions.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import KEYS, WRITES, Entry, Write, entry_of
from dynomite_mp.protocol.log.messages import REMOTE_PRESENT, REMOTE_WRITES
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import LIFETIME_COMPLETE, Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.window import KeyWindow, Window
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.ports import Disk

UNREAD_MOST: Final = 8  # a merge reads a slice itself if at most this many log entries are unread
SLICE_ENTRIES: Final = 4  # more than clients append between two slices
SLICE_WRITES: Final = 256
SLICE_WRITES_ON_DISK: Final = 96  # each also costs a row in the scratch file, and later one in the table
EARLIER_ENTRIES: Final = 1000  # a new leader reads these too, for the lifetimes of their keys
DROPPED_AT_ONCE: Final = 5000  # writes
KEY_SHARE: Final = 32  # of history_bytes; a key's older writes count as marks
LOADED_PER_PAUSE: Final = 5000
LOADED_PER_TURN: Final = 1000  # before a merge, or for a page; clients get a turn in between


class MergeHistory:
    def __init__(self, env: Environment, copy: LocalCopy, disk: Disk, positions: Positions) -> None:
        self._env = env
        self._copy = copy
        self._disk = disk
        self._positions = positions
        self._has_third = len(env.remote) > 1
        self.window = Window(copy, self._has_third, copy.log.last)
        self._former: list[Window] = []  # freeing all their writes at once would delay clients
        self._base: Seen | None = None  # behind `window.since`; None until the first merge
        self._bases: dict[int, Seen] = {}
        self._first = 0  # `since` when the window began
        self._last = 0  # the log's end at the last slice
        self._is_wanted = self._has_more_to_forget = False
        self._unloaded: dict[int, tuple[int, Iterator[tuple[bytes, str]]]] = {}  # by origin: a request and its keys
        self.own_writes = 0  # in the last entry that had any
        self.loaded = 0
        """Counts the writes that were read from the scratch file."""

    def _begin(self, since: int, *, is_on_disk: bool = False) -> None:
        self._former.append(self.window)
        self.window = Window(self._copy, self._has_third, since, self._disk.scratch() if is_on_disk else None)
        self._first = since
        self._move_base(since)

    def _move_base(self, since: int) -> None:
        self.window.since, self._base, self._bases = since, self._positions.behind(since), {}

    def reset(self) -> None:
        """Reset the history when the shard gets a new origin."""
        self._base = None

    def note_catch_up(self) -> None:
        """Record that the shard's positions now include the values of earlier entries."""
        if self._base is not None:
            self._move_base(self.window.since)

    def _is_covered(self, place: int, seen: Seen) -> bool:
        """Return whether the window has all writes that this vector is missing."""
        if place not in self._bases:
            self._bases[place] = self._positions.shared(place, self._base or {})
        return covers(seen, self._bases[place])

    # ---- reading the log

    def _cover(self, place: int, seen: Seen, *, may_skip: bool) -> None:
        """Make the window begin where the writes of that shard with this vector need it."""
        log, positions, window = self._copy.log, self._positions, self.window
        if not self._has_third:
            merged = positions.shared(place, self._copy.origins).items()
            if any(last > seen.get(one, 0) and not is_base(last) for one, last in merged):  # the sender has lost some
                self._has_third, self._base = True, None
        if self._base is None or window.until + 1 < log.first:
            self._begin(max(positions.last_seen(place, seen) - EARLIER_ENTRIES, log.first - 1))
        elif not self._is_covered(place, seen):
            if window.since >= log.first and (since := positions.last_seen(place, seen)) < window.since:
                self._begin(since)
        elif may_skip and not (window.expired or self._has_third or positions.remote.keys() - {place}):
            since = positions.last_seen(place, seen) if positions.last_sent_to(seen) > window.until else 0
            if since > window.until:
                self._begin(since)

    @property
    def is_slow(self) -> bool:
        """Whether the leader's next job may take several milliseconds, for which no finished reply should wait."""
        return self._is_wanted or self.window.is_on_disk

    def next_job(self) -> Job[None] | None:
        return self._work() if self._is_wanted or self._former or self._has_more_to_forget else None

    def _work(self) -> Job[None]:
        if self._former:
            self._former = self._former[not self._former[0].discard(DROPPED_AT_ONCE) :]
        if self._has_more_to_forget:
            self._has_more_to_forget = self.window.forget(DROPPED_AT_ONCE)
        if self._is_wanted:
            self._read_slice()
            self._is_wanted = self.window.until < self._copy.log.last
        if self._is_wanted or self._former or self._has_more_to_forget:
            yield from self._copy.datastore.pause()

    def _read_slice(self) -> None:
        """Read more entries than clients have appended since the last slice, or more writes."""
        log, count, room = self._copy.log, 0, SLICE_WRITES_ON_DISK + 2 * self.own_writes
        least, self._last = min(log.last - self._last + 1, SLICE_ENTRIES), log.last
        while count < least and room > 0 and self.window.until < log.last:
            if not (page := log.read(self.window.until + 1)):
                self._begin(log.first - 1)
            for entry in map(entry_of, page):
                self.note(entry)
                room -= sum(len(one[WRITES]) for one in entry.operations)
            count += len(page)
        self.window.flush()

    def note(self, entry: Entry) -> None:
        window, most_bytes = self.window, self._env.limits.history_bytes
        if entry.seq == window.until + 1:
            window.note(self._positions.origin_at(entry.seq), entry)
            if window.is_on_disk:
                window.evict(most_bytes)
            elif window.size_bytes > most_bytes:
                self._begin(max(window.since, self._copy.log.first - 1), is_on_disk=True)

    def read_some(self, place: int, seen: Seen, *, may_skip: bool = True) -> bool:
        """Return whether writes of that shard with this vector can be merged now. If not, `next_job` reads on."""
        self._cover(place, seen, may_skip=may_skip)
        if self._copy.log.last - self.window.until <= UNREAD_MOST:
            self._read_slice()
        if self.window.is_on_disk:
            self.window.evict(self._env.limits.history_bytes)
        self._is_wanted = self.window.until < self._copy.log.last
        return not self._is_wanted

    def read_for_page(self, place: int, seen: Seen, earlier: Seen) -> bool:
        """Like `read_some`. `earlier` is the vector of that shard's last merged entry. A page stands for all writes
        since, so it may have one that has not seen a renewal, although the page's vector has."""
        oldest = {one: min(last, earlier.get(one, last)) for one, last in seen.items()}
        return self.read_some(place, oldest, may_skip=False)

    def load_some(self, origin: int, request: Request) -> bool:
        """Load the history of some more of a request's keys. Return whether all have had their turn.

        Clients wait for all that `look_up` loads, which is little after this. Each key has only one turn, because the
        keys may not fit into memory together."""
        number, keys = self._unloaded.pop(origin, (0, iter(())))
        if not self.window.is_on_disk:
            return True
        if number != request.number:
            writes, deadlines = request.payload[REMOTE_WRITES], request.payload[REMOTE_PRESENT]
            labels = self._accumulations(writes, deadlines)
            keys = ((key, labels[key]) for write in writes for key in write[KEYS])
        until, most_bytes = self.loaded + LOADED_PER_TURN, self._env.limits.history_bytes // KEY_SHARE
        for key, accumulation in keys:
            self.loaded += self.window.load(key, most_bytes, accumulation)
            if self.loaded > until:
                self._unloaded[origin] = request.number, keys
                return False
        return True

    def fitting(self, keys: Iterable[bytes]) -> int:
        """Return how many of a page's keys one transaction takes, and load their history.

        A copied value is compared with every write of its key, and those writes may be repeated on top of it."""
        window, most_bytes = self.window, self._env.limits.history_bytes
        count = writes = 0
        for key in keys:
            if window.is_on_disk:
                self.loaded += window.load(key, most_bytes // KEY_SHARE, None)
            count, writes = count + 1, writes + (len(window.keys[key].items) if key in window.keys else 0)
            if writes > LOADED_PER_TURN or window.size_bytes > most_bytes + most_bytes // KEY_SHARE:
                break
        self._env.note_many(writes)  # one key is never divided
        return count

    @property
    def slice_writes(self) -> int:
        """So many writes of one origin are merged between two turns of the clients. In memory, a slice grows with the
        clients' transactions, so that merging keeps up with any load."""
        return SLICE_WRITES_ON_DISK if self.window.is_on_disk else 2 * (SLICE_WRITES + self.own_writes)

    def forget(self, seq: int) -> None:
        """Drop the writes up to that entry, which every reachable datacenter has seen."""
        window, seq = self.window, max(seq, self._copy.log.first - 1)
        if self._base is None or self._is_wanted or seq <= window.since:
            return
        if seq > window.until or (window.is_on_disk and 2 * seq >= self._first + window.until):
            self._begin(seq)
        else:
            self._move_base(seq)
            self._has_more_to_forget = window.forget(DROPPED_AT_ONCE)

    # ---- one entry or page

    def lifetime_of(self, key: bytes) -> Lifetime | None:
        """A key that waits for a value stays incomplete when the window drops the request. See lifetime.pyx."""
        known = self.window.lifetime_of(key)
        if not self._copy.missing.supplier_of(key) or (known and (known.changed or known.packed[LIFETIME_COMPLETE])):
            return known
        marks = self._positions.marks_of([key]).get(key, Marks())
        since = marks.complete_since if marks.request else self._env.host.wall_us()
        return (known or Lifetime()).incomplete_before(since)

    def look_up(
        self, place: int, seen: Seen, keys: Iterable[bytes], floor: Seen | None, *, is_page: bool = False,
        writes: Sequence[Write] = (), deadlines: Mapping[bytes, int] | None = None,
    ) -> Job[Mapping[bytes, Marks]]:  # fmt: skip
        """Make the window ready for these keys. Return the marks of the writes that it does not have.

        `floor`: see Positions.floor; None: that of the shard. `writes` and `deadlines` are those of an entry."""
        window, positions = self.window, self._positions
        is_covered, ranges = self._is_covered(place, seen), positions.ranges()
        if is_page and not covers(seen, positions.shared(place, positions.copied_at(window.since))):
            is_covered = False  # the window has dropped values of an unfinished catch-up, which the source may not have
            while not self._copy.log.index(window.since):
                yield from self._copy.datastore.pause()
        if floor is None:
            floor = positions.floor(place)
        floor = {} if covers(seen, floor) else floor
        if window.is_on_disk:
            keys = dict.fromkeys(keys)
            yield from self._load(keys, None if is_page else self._accumulations(writes, deadlines or {}))
        has_omitted = bool(window.omitted) and not window.omitted.keys().isdisjoint(keys)
        if is_covered and not (has_omitted or window.has_marks or ranges or floor):
            return {}
        found = {key: Marks() for key in keys}
        for key, marks in () if is_covered else positions.marks_of(found).items():
            base = self._bases[place]  # the table may also have entries that the window has
            copied = ((one, self._copy.origins.get(slot(Slot.COPIED, one), 0)) for one in marks.contains)
            base = joined(base, {one: min(most, marks.contains[one]) for one, most in copied})
            if (earlier := marks.through(window.since)) is not None:
                base = {one: min(last, earlier.get(one, 0)) for one, last in base.items()}
            listed = marks.writes.items()
            marks.writes = {one: own._replace(number=min(own.number, base.get(one, 0))) for one, own in listed}
            found[key] = marks
        for key, marks in found.items():
            if own := window.keys.get(key):
                marks.join(_without_logged(own, seen) if is_page else own.marks or Marks())
                marks.contains = joined(marks.contains, own.contains)
            if key in window.omitted:
                seq, clock = window.omitted[key]
                behind = positions.shared(place, positions.behind(seq))
                if is_page:  # a mark of an origin that has not written the key would make the older value win
                    marks.join(window.omitted_marks(key, behind))
                else:
                    marks.add_unknown(behind, clock)
            positions.restrict(place, marks).add_unknown(floor)
            for owns, vector in ranges:
                marks.contains = joined(marks.contains, vector) if owns(key) else marks.contains
        return found

    def _accumulations(self, writes: Sequence[Write], deadlines: Mapping[bytes, int]) -> dict[bytes, str]:
        found = {key: "" for key, deadline in deadlines.items() if deadline > 0}
        for write in writes:
            label = self.window.accumulation_of(write)
            for key in write[KEYS]:
                found[key] = label if found.get(key, label) == label else ""
        return found

    def _load(self, keys: Iterable[bytes], accumulations: Mapping[bytes, str] | None) -> Job[None]:
        paused, most_bytes = self.loaded, self._env.limits.history_bytes // KEY_SHARE
        for key in keys:
            accumulation = None if accumulations is None else accumulations.get(key, "")
            self.loaded += self.window.load(key, most_bytes, accumulation)
            if self.loaded > paused + LOADED_PER_PAUSE:
                paused = self.loaded
                yield from self._copy.datastore.pause()


def _without_logged(window: KeyWindow, seen: Seen) -> Marks:
    """Return the marks of the key's copied values. Such a value also has writes that the window has, and a mark would
    keep the shard from repeating those on top of a value with that vector."""
    copied = window.marks or Marks()
    marks = Marks(dict(copied.writes), copied.value, 0, copied.contains)
    if copied.unlogged is not None:
        unseen = (one for one, mark in copied.writes.items() if mark.number > seen.get(one, 0))
        logged = [one for one in unseen if window.has_write(one, copied.writes[one].number)]
        marks.limit({one: copied.unlogged.get(one, 0) for one in logged})
    return marks
