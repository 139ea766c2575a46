"""How a leader merges the entries of another datacenter, so that all datacenters end with the same values.

Each write is merged by the datastore's rules (Conflicts). Concurrent writes with the same label give the same result
in any order, and that is the end of it. Any others may leave the datacenters with different values. So the datacenter
with the latest of those writes is asked for its whole value:

    a write does not commute with a concurrent one    WANTED, to the datacenter with the latest write
    a write builds on a key that is missing here      WANTED as needed, to its sender
    WANTED arrives                                    PUBLISHED: the whole value, to all datacenters
    PUBLISHED has lost more to expiry than the key    PUBLISHED in return, as needed by its sender (see lifetime.py)
    PUBLISHED arrives and has seen all writes here    it replaces the key; if it is only an offer, WANTED as a whole
    PUBLISHED has not seen them                       it is ignored; the one that needs it repeats them on top of it
    a write arrives that has not seen PUBLISHED       WANTED, to its sender

A large value is offered first, so it does not travel again and again while both sides still write the key.
WANTED and PUBLISHED are writes in the log, so a change of leader loses neither.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.cluster.log.datacenters.lifetime import EXPIRY, Lifetime, Lifetimes, Packed
from dynomite_mp.cluster.log.datacenters.origins import Sync, place_of
from dynomite_mp.cluster.log.datacenters.shipper import by_first_key, published
from dynomite_mp.cluster.log.datacenters.window import Item, KeyWindow, Seen, Window, marked
from dynomite_mp.cluster.log.local_copy import LocalCopy
from dynomite_mp.cluster.log.ports import Host
from dynomite_mp.enums import POPPED_TWICE
from dynomite_mp.proto.log.datastore import Conflicts, Executed, Job
from dynomite_mp.proto.log.entries import (
    CANCELLED,
    CREATE,
    EXPECT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    MODIFY,
    OVERWRITE,
    PUBLISHED,
    REMINDER,
    REPLAY,
    WANTED,
    Write,
    pack,
    remembered,
    reminder_of,
    unpack,
)

OFFERED_BYTES: Final = 4096
OVERWRITTEN: Final = "overwrite"  # see Conflicts.kind
WRITES_READ_PER_PAUSE: Final = 5000
FEW_WRITES: Final = 8  # of one key; reading them takes no longer than merging a write
# How a value is wanted
OFFER, WHOLE, PORTABLE = 0, 1, 2

Merged = tuple[Sequence[Write], bytes, int]
"""The writes of one operation in this shard's log, what it keeps as its reply, and its source."""


@dataclass(slots=True)
class Arrived:
    """One entry of another datacenter."""

    origin: int
    number: int
    clock: int
    seen: Seen
    present: dict[bytes, int]
    absent: Collection[bytes]
    is_early: bool
    """It has seen entries of a third datacenter that have not arrived."""


@dataclass(slots=True)
class Arrivals:
    """The entries of one origin that one transaction merges. `own` is this shard's origin."""

    copy: LocalCopy
    window: Window
    own: int
    now_ms: int
    is_filling: bool
    host: Host
    to_publish: dict[bytes, tuple[bool, int]] = field(default_factory=dict)
    """Whether each key is needed, and how it is wanted."""
    _to_want: dict[bytes, tuple[int, bool, int]] = field(default_factory=dict)
    """The same, behind the place that is asked."""
    _expected: dict[bytes, bool | None] = field(default_factory=dict)
    """Whether each key existed at the sender; None: that says nothing about this datacenter."""
    _values: dict[bytes, bool] = field(default_factory=dict)
    """The keys whose whole values were written, and whether only if they were absent."""
    _merged: dict[bytes, list[tuple[int, Write]]] = field(default_factory=dict)
    """The writes to keys of the window, with their clocks. The window gets them only after the transaction."""
    _dated: dict[bytes, tuple[int, Write]] = field(default_factory=dict)
    """Of those, the last one that has created its key or changed its expiry."""
    _lifetimes: Lifetimes = field(init=False)
    _sender: Arrived | None = None
    _read: int = 0

    def __post_init__(self) -> None:
        self._lifetimes = Lifetimes(self.window.lifetime_of, self.window.kind)

    def read_ahead(self, entry: Arrived, writes: Sequence[Write]) -> Job[None]:
        """Comes before `merge`. After a long partition, reading a key's concurrent writes can take seconds. Without
        pauses the supervisor would restart the io worker, and the next one would begin again."""
        datastore = self.copy.datastore
        for write in writes:
            for key in write[2] if write[0] not in (PUBLISHED, WANTED) else ():
                window = self.window.keys.get(key)
                if window is None or len(window.items) <= FEW_WRITES:
                    continue
                label = "" if write[0] == EXPECT else self.window.label(write)
                for _ in window.read_ahead(entry.origin, entry.seen, label, datastore.conflicts):
                    self._read += 1
                    if not self._read % WRITES_READ_PER_PAUSE:
                        yield from datastore.pause()

    def merge(self, entry: Arrived, writes: Sequence[Write]) -> list[Merged]:
        self._sender = entry
        merged: list[Write] = []
        values: list[Merged] = []
        by_key = self.copy.datastore.by_key
        for write in [part for whole in writes for part in (by_key(whole) if len(whole[2]) > 1 else (whole,))]:
            key = write[2][0]
            if write[0] == PUBLISHED:
                values += self._take_value(entry, key, *unpack(write[4]))
            elif write[0] == WANTED:
                self._take_wish(entry, key, *unpack(write[4])[:-1])
            else:
                own = self._merge_write(entry, marked(write, entry.absent) if key in entry.absent else write)
                merged += own
                self._lifetimes.merged.append((entry.clock, own))
                if entry.is_early:  # whatever it has done here, the writes that it has overtaken conflict with it
                    merged.append((CANCELLED, write[1], write[2], b"", b"", 0))
        return [(merged, b"", FROM_REMOTE), *values] if merged else values

    def take_page(self, entry: Arrived, writes: Sequence[Write], sync: Sync) -> list[Merged]:
        self._sender = entry
        taken: list[Write] = []
        for key, own in by_first_key(writes).items():
            window = self.window.keys.get(key)
            if window is not None and (any(window.unseen(entry.origin, entry.seen)) or self._has_later(entry, window)):
                if sync is not Sync.ADDS:
                    self._want(entry, key, place_of(entry.origin), is_needed=True)
            else:
                taken += own if sync is Sync.REPLACES else self.copy.datastore.if_absent(own)
                self._values[key], self._expected[key] = sync is not Sync.REPLACES, None
        return [(taken, pack((entry.seen, ())), FROM_REMOTE_VALUE)] if taken else []

    # ---- writes of clients

    def _merge_write(self, entry: Arrived, write: Write) -> list[Write]:
        kind, key, new = write[0], write[2][0], self.copy.datastore.conflicts
        window = self.window.keys.get(key)
        value = window.value if window is not None else None
        if window is not None and window.contains.get(entry.origin, 0) >= entry.number:
            return []  # a third datacenter's value had it already
        deadline = write[5] if kind == EXPECT else entry.present.get(key, 0)
        deadline = deadline if 0 < deadline <= self.now_ms else 0
        rival, is_concurrent = None, False
        if window is None:
            conflicts = new()
        else:
            label = "" if kind == EXPECT else self.window.label(write)
            concurrent = window.concurrent(entry.origin, entry.seen, label, new)
            conflicts, is_concurrent = concurrent.conflicts, bool(concurrent.latest)
            for other, last in concurrent.latest.items() if kind != EXPECT else ():
                if (other != label or not label) and (rival is None or last > rival):
                    rival = last
            self._recall(key, entry.clock, write, conflicts, is_new=concurrent.uses == 1)
        is_expiry = kind == MODIFY and conflicts.kind(write) == EXPIRY
        merged = None
        if window is not None and kind == MODIFY and not is_expiry and (deadline or self._has_expired(key)):
            merged = self._dropped(entry, write, deadline)
        if merged is None and kind != REPLAY:
            merged = conflicts.merge(entry.clock, write, deadline, self.now_ms)
        if merged is None and len(write[2]) > 1 and write[3] and not any(map(self.window.keys.get, write[2])):
            merged = [write]
        if window is not None and kind != EXPECT and window.has_unseen(entry.origin, entry.seen):
            self.host.note_conflict(key, conflicts.kind(write), _outcome(merged))
        for one in write[2]:
            if one not in self._expected:
                is_known = not is_concurrent and merged is not None and (one in entry.present or one in entry.absent)
                self._expected[one] = one in entry.present if is_known else None
            if merged is None and (rival is None or len(write[2]) > 1 or deadline or is_expiry):
                self._want(entry, one, place_of(entry.origin), is_needed=True, has_expired=bool(deadline or is_expiry))
        if value is not None and value.origin == self.own and value.number > entry.seen.get(self.own, 0):
            self._want(entry, key, place_of(entry.origin), is_needed=False)
        elif rival is not None and (latest := max(rival, (entry.clock, entry.origin))[1]) != self.own:
            self._want(entry, key, place_of(latest), is_needed=False)
        elif merged and not deadline and merged[0][0] == CANCELLED and merged[0][5]:
            self._want(entry, key, place_of(entry.origin), is_needed=False)  # it may not have expired at the sender
        if is_expiry:
            return self._logged_change(write, merged, deadline, is_in_window=window is not None)
        return [reminder_of(write, deadline)] if merged is None and deadline and kind != EXPECT else merged or []

    def _has_expired(self, key: bytes) -> bool:
        """Whether a deadline in the key's window has passed."""
        window = self.window.keys.get(key)
        return window is not None and window.lifetime.first_deadline <= self.now_ms * 1000

    def _dropped(self, entry: Arrived, write: Write, deadline: int) -> list[Write] | None:
        """The reminder of a write whose value has expired here; None for any other write."""
        lifetime = self._lifetimes.of(write[2][0], self.now_ms * 1000)
        if not lifetime.is_too_late(entry.clock, deadline, self.now_ms * 1000):
            return None
        return [reminder_of(write, deadline or lifetime.first_deadline // 1000)]

    def _logged_change(
        self, write: Write, merged: list[Write] | None, deadline: int, *, is_in_window: bool
    ) -> list[Write]:
        """A change of the expiry counts even if the key has expired here. Of one that has lost to a later change, the
        log keeps only a deadline that has passed."""
        if merged == []:
            passed = deadline or (write[5] if write[5] <= self.now_ms else 0)
            return [reminder_of((EXPECT, write[1], write[2], b"", b"", 0), passed)] if passed else []
        return [reminder_of(write, deadline), *(merged or [write])] if merged is None or is_in_window else merged

    def _recall(self, key: bytes, clock: int, write: Write, conflicts: Conflicts, *, is_new: bool) -> None:
        """The rules must know the key's last deadline, and for a CREATE the deletion before it. Both may be in the
        same transaction."""
        if is_new and key in self._dated:
            conflicts.outdate(*self._dated[key])
        if write[0] == OVERWRITE or (write[0] == MODIFY and (write[5] or conflicts.kind(write) == EXPIRY)):
            self._dated[key] = clock, write
        if write[0] == OVERWRITE:
            self._merged[key] = [(clock, write)]
        elif write[0] == MODIFY:
            self._merged.setdefault(key, []).append((clock, write))
        elif write[0] == CREATE:
            for earlier in self._merged.get(key, ()):
                conflicts.outdate(*earlier)

    # ---- whole values

    def _want(
        self, entry: Arrived, key: bytes, place: int, *, is_needed: bool, form: int = OFFER, has_expired: bool = False
    ) -> None:
        if is_needed and not has_expired:
            self._lifetimes.incomplete.add(key)
        window = self.window.keys.get(key)
        number, was_needed = window.wanted if window is not None else (0, False)
        is_asked = number > entry.seen.get(self.own, 0) and was_needed >= is_needed and place == place_of(entry.origin)
        if form != OFFER or not is_asked:
            asked, needed, before = self._to_want.get(key, (0, False, OFFER))
            place = asked if needed and not is_needed else place  # only that datacenter has what is missing here
            self._to_want[key] = place, needed or is_needed, max(before, form, WHOLE if is_needed else OFFER)

    def _take_wish(self, entry: Arrived, key: bytes, place: int, is_needed: bool, form: int) -> None:
        window = self.window.keys.get(key)
        lacks = window is not None and window.wanted[1] and window.wanted[0] > entry.seen.get(self.own, 0)
        if place != place_of(self.own):
            return
        if self.is_filling:  # its value may be only a part
            self._want(entry, key, place_of(entry.origin), is_needed=True)
        elif is_needed or not (lacks or self._to_want.get(key, (0, False))[1]):
            needed, before = self.to_publish.get(key, (False, OFFER))
            self.to_publish[key] = needed or is_needed, max(before, form)

    def _has_later(self, entry: Arrived, window: KeyWindow) -> bool:
        """Of two concurrent whole values, the later one wins."""
        value = window.value
        if value is None or value.origin == entry.origin:
            return False
        return value.number > entry.seen.get(value.origin, 0) and value.clock > entry.clock

    def _take_value(
        self, entry: Arrived, key: bytes, needed_at: int | None, writes: Sequence[Write], contains: Seen, age: Packed
    ) -> list[Merged]:
        theirs, now = Lifetime(*age), self.now_ms * 1000
        if self._lifetimes.of(key, now).outlasts(theirs, now):
            self.to_publish[key] = True, max(WHOLE, self.to_publish.get(key, (True, WHOLE))[1])
            return []
        is_needed = needed_at == place_of(self.own)
        window = self.window.keys.get(key) or KeyWindow()
        seen = {one: max(entry.seen.get(one, 0), contains.get(one, 0)) for one in (*entry.seen, *contains)}
        unseen = list(window.unseen(entry.origin, seen))
        if self._has_later(entry, window) or (unseen and not is_needed):
            return []
        if any(item.write[0] == OVERWRITE for item in unseen):
            return []
        if not writes:
            self._want(entry, key, place_of(entry.origin), is_needed=False, form=WHOLE)
            return []
        self._values[key], self._expected[key] = False, None
        value = [(MODIFY if at else OVERWRITE, *write[1:]) for at, write in enumerate(writes)]
        standing = self._standing(window, unseen, theirs) if unseen else []
        lifetime = self._lifetimes.replace(key, theirs, min((item.clock for item in standing), default=None), now)
        return [(self._repeated(value, standing), pack((seen, lifetime.packed)), FROM_REMOTE_VALUE)]

    def _repeated(self, value: list[Write], items: Sequence[Item]) -> list[Write]:
        """The writes of a whole value, and on top of it those that it lacks."""
        new = self.copy.datastore.conflicts
        if len(value) == 1 and any(write[5] > 0 for write in (*value, *(item.write for item in items))):
            conflicts = new()  # a deadline may have passed, so the result depends on when each write was made
            for item in items:
                conflicts.note(item.clock, item.write, False)
            if (merged := conflicts.merge(0, value[0], 0, self.now_ms)) is not None:
                return merged
        again = (one for item in items for one in new().merge(0, item.write, 0, self.now_ms) or ())
        return [*value, *((REPLAY, *write[1:]) for write in again)]

    def _standing(self, window: KeyWindow, items: Iterable[Item], value: Lifetime) -> list[Item]:
        """Those of the writes that count on top of a whole value. The others have expired, or a later overwrite or
        change of the expiry has replaced them."""
        kind = self.copy.datastore.conflicts().kind
        latest = {OVERWRITTEN: 0, EXPIRY: value.changed}
        for item in window.items:
            if item.is_write and (write := remembered(item.write))[0] in (OVERWRITE, MODIFY):
                own = kind(write)
                latest[own] = max(item.clock, latest.get(own, 0))
        later = (item for item in items if item.clock >= latest[OVERWRITTEN])
        kept = [item for item in later if item.clock >= latest[EXPIRY] or kind(item.write) != EXPIRY]
        first = value.cleared
        if latest[EXPIRY] == value.changed:  # otherwise the merge rules know the latest deadline
            first = value.first_to_count(((item.clock, item.write) for item in kept), self.now_ms * 1000)
        return [item for item in kept if item.clock >= first]

    # ---- after the transaction

    def finish(self, executed: Executed, failed: Sequence[bytes]) -> Job[list[Write]]:
        """Returns the writes that tell the other datacenters which whole values are wanted, and those that were."""
        datastore, entry = self.copy.datastore, self._sender
        assert entry is not None
        sender, absent = place_of(entry.origin), set(executed.absent)
        self.now_ms = self.host.wall_us() // 1000  # a deadline may have passed during the transaction
        for key, has_existed in self._expected.items():
            if key in absent and (has_existed or self._lacks_deadline(key)):
                self._want(entry, key, sender, is_needed=True)
            elif has_existed is False and key in executed.present and not self.is_filling:
                self.to_publish.setdefault(key, (True, WHOLE))
        kept = yield from datastore.values([key for key in failed if self._values.get(key)], False, self.now_ms)
        existing = {write[2][0] for write in datastore.if_absent(kept)}
        for key in failed:
            if key not in existing and not self._is_refused_again(key):
                self._want(entry, key, sender, is_needed=True, form=PORTABLE if key in self._values else WHOLE)
        for key, (_, is_lacking, _) in self._to_want.items():
            if is_lacking and key in self.to_publish and not self.to_publish[key][0]:
                del self.to_publish[key]  # its value would claim the writes that were not merged
        return (yield from self._notes(sender, absent))

    def _notes(self, sender: int, absent: Collection[bytes]) -> Job[list[Write]]:
        datastore, now = self.copy.datastore, self.now_ms * 1000
        is_removal = datastore.conflicts().is_removal
        writes: list[Write] = []
        for is_portable in (False, True):
            keys = [key for key, (_, form) in self.to_publish.items() if (form == PORTABLE) is is_portable]
            values = by_first_key((yield from datastore.values(keys, is_portable, self.now_ms)))
            for key, own in values.items():
                contains = (self.window.keys.get(key) or KeyWindow()).contains
                is_needed, form = self.to_publish[key]
                is_offer = form == OFFER and sum(len(write[3]) for write in own) > OFFERED_BYTES
                lifetime = self._lifetimes.of(key, now, was_absent=key in absent)
                lifetime.note_read(None if len(own) == 1 and is_removal(own[0]) else own[0][5], now)
                needed_at = sender if is_needed else None
                writes.append(published(key, () if is_offer else own, needed_at, contains, lifetime))
        for key, wish in self._to_want.items():
            self.host.count("log_merge_conflicts")
            writes.append(wanted(key, wish, self._lifetimes.of(key, now, was_absent=key in absent)))
        return writes

    def _lacks_deadline(self, key: bytes) -> bool:
        """Of a key that the transaction has created."""
        return self._has_expired(key) and self._lifetimes.of(key, self.now_ms * 1000, was_absent=True).lacks_deadline

    def _is_refused_again(self, key: bytes) -> bool:
        """The datastore refuses the value in its portable form too, so asking again would never end."""
        window = self.window.keys.get(key)
        wishes = [item.write for item in window.items if item.write[0] == WANTED] if window is not None else []
        if key in self._values and wishes and unpack(wishes[-1][4])[2] == PORTABLE:
            self.host.count("log_incomplete_merges")
            return True
        return False


def wanted(key: bytes, wish: tuple[int, bool, int], lifetime: Lifetime) -> Write:
    """`wish`: the place that is asked, whether the value is needed, and how it is wanted."""
    return WANTED, 0, (key,), b"", pack((*wish, lifetime.packed)), 0


def _outcome(merged: Sequence[Write] | None) -> str:
    if merged is None:
        return "the later value wins"
    if any(write[0] == CANCELLED and not write[4].startswith(REMINDER) for write in merged):
        return POPPED_TWICE
    return "merged" if any(write[0] != CANCELLED for write in merged) else "dropped"
