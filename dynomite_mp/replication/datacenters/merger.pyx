"""Merges the writes of another datacenter's clients by the datastore's rules, and finds the keys for which that is not
enough. arrivals.py asks for their whole values."""

cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.datastore.interface import EXPIRY, POPPED
from dynomite_mp.replication.datacenters.lifetime cimport Lifetime, Lifetimes
from dynomite_mp.replication.datacenters.window cimport Concurrent, Item, KeyWindow, Window, is_later, marked

from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.enums import POPPED_TWICE
from dynomite_mp.protocol.log.entries import (
    CANCELLED, CREATE, DATABASE, DEADLINE, EXPECT, EXPECTED, KEYS, KIND, MODIFY, OVERWRITE, RELOAD, REMINDER, REPLAY,
    SENT_VALUE, reminder_of,
)

OFFER, WHOLE, PORTABLE = 0, 1, 2    # how a value is wanted

cdef enum:
    FEW_WRITES = 8                  # of one key; reading them takes no longer than merging a write
    ALL_WRITES = 1 << 30


@cython.final
cdef class Arrived:
    """One entry of another datacenter. `is_early`: it has seen entries of a third one that have not arrived."""

    cdef readonly int64_t origin, number, clock
    cdef public int64_t time        # of the writes that are being merged; see write_times.py
    cdef readonly object place
    cdef readonly dict seen
    cdef dict present
    cdef readonly set absent
    cdef bint is_early

    def __init__(self, origin, number, clock, dict seen not None, dict present not None, absent, bint is_early):
        self.origin, self.number, self.clock, self.place = origin, number, clock, place_of(origin)
        self.seen, self.present, self.absent, self.is_early = seen, present, set(absent), is_early
        self.time = clock

    def without_keys(self):
        cdef Arrived new = Arrived(self.origin, self.number, self.clock, self.seen, {}, (), self.is_early)
        new.time = self.time
        return new


@cython.final
cdef class Merger:
    """For the entries of one origin that one transaction merges. `own` is this shard's origin."""

    cdef Window window
    cdef object datastore, new, note_conflict, own, missing
    cdef bint has_missing
    cdef public int64_t now_ms
    cdef readonly dict to_want      # the place that is asked, whether the value is needed, and how it is wanted
    cdef readonly set to_offer
    cdef readonly set to_reload     # the keys of `to_want` that are needed only because the shard has lost them
    cdef readonly set evicted       # keys that the sender may have evicted, and that predate the concurrent writes
    cdef readonly dict expected     # whether each key existed at the sender; None: that says nothing about this side
    cdef readonly Lifetimes lifetimes
    cdef dict merged                # the writes to keys of the window, which gets them only after the transaction
    cdef dict dated                 # of those, the last one that has created its key or changed its expiry
    cdef dict deadlines             # the earliest that this transaction gives each key
    cdef dict checked               # each key's last write whose timestamp was ahead, behind its entry's number
    cdef dict early                 # the sender's deadline of each expected key whose first write is of an early entry
    cdef Py_ssize_t reads

    def __init__(self, Window window not None, lifetime_of, datastore, missing, own, now_ms, note_conflict):
        self.window, self.datastore, self.new = window, datastore, datastore.conflicts
        self.own, self.now_ms, self.missing, self.has_missing = own, now_ms, missing, missing.has_any
        label_of = window.label if datastore.flush_rules is None else None      # a cache labels only logged writes
        self.note_conflict, self.lifetimes = note_conflict, Lifetimes(lifetime_of, window.kind, label_of)
        self.to_want, self.expected, self.merged, self.dated, self.deadlines = {}, {}, {}, {}, {}
        self.to_offer, self.to_reload, self.evicted, self.early, self.checked = set(), set(), set(), {}, {}

    def read_ahead(self, Arrived entry not None, writes, Py_ssize_t per_pause):
        cdef KeyWindow window
        cdef Concurrent found
        cdef tuple write
        for write in writes:
            for key in write[KEYS] if write[KIND] < SENT_VALUE else ():
                window = self.window.keys.get(key)
                if window is None or len(window.all) - window.start <= FEW_WRITES:
                    continue
                found = window.concurrent(entry.origin, entry.seen, self.label_of(write), self.new)
                while found.read < len(window.all):
                    self.reads += window.read(entry.origin, found, per_pause - self.reads)
                    if self.reads >= per_pause:
                        self.reads = 0
                        yield from self.datastore.pause()

    cdef str label_of(self, tuple write):
        return "" if write[KIND] == EXPECT else self.window.label(write)

    def merge_parts(self, Arrived entry not None, tuple whole not None, list parts not None):
        """Merge a write with several keys. A command that cannot be divided is repeated, so that it takes effect
        together with the rest of its entry. The keys that it reads may differ here, so the sender's result follows."""
        cdef bint repeats = whole[KIND] == MODIFY and not entry.is_early
        for part in parts:
            repeats = repeats and not self.has_conflict(entry, part[KEYS][0])
        if not repeats:
            return [write for part in parts for write in self.merge(entry, part)]
        for part in parts:
            self.expected.setdefault(part[KEYS][0], None)
            self.want(entry, part[KEYS][0], entry.place, False)
        self.lifetimes.merged += (entry.clock, parts)
        return [whole]

    cdef bint has_conflict(self, Arrived entry, bytes key) except -1:
        """Return whether the key has a concurrent write, or a whole value that already includes the entry."""
        cdef KeyWindow window = self.window.keys.get(key)
        if window is None:
            return False
        cdef Concurrent found = window.concurrent(entry.origin, entry.seen, "", self.new)
        window.read(entry.origin, found, ALL_WRITES)
        found.uses += 1
        return bool(found.latest) or window.contains.get(entry.origin, 0) >= entry.number

    def merge(self, Arrived entry not None, tuple write not None):
        cdef KeyWindow window = self.window.keys.get(write[KEYS][0])
        cdef list merged = []
        if window is None or not window.contains or window.contains.get(entry.origin, 0) < entry.number:
            merged = self.merge_write(entry, marked(write, entry.absent) if entry.absent else write, window)
            if write[KIND] == CREATE and write[KEYS][0] in self.evicted:
                merged = [one for one in merged if one[KIND] != REPLAY]     # they would reset a concurrent increment
            self.lifetimes.merged += (entry.clock, merged)
            if merged and entry.clock // 1000 > self.now_ms and write[KIND] not in (EXPECT, CANCELLED):
                merged = self.clock_checks(entry, write) + merged
        if self.has_missing and OVERWRITE in [one[KIND] for one in merged]:     # as MissingValues.note will
            self.missing.remove(write[KEYS])
        if entry.is_early and write[KIND] == MODIFY and self.window.kind(write) == POPPED:
            # It may have overtaken the push of its element.
            merged = [own for one in merged for own in ([reminder_of(one), one] if one[KIND] == MODIFY else [one])]
        if entry.is_early:          # whatever it has done here, the writes that it has overtaken conflict with it
            return [*merged, (CANCELLED, write[DATABASE], write[KEYS], b"", b"", 0)]
        return merged

    cdef list merge_write(self, Arrived entry, tuple write, KeyWindow window):
        cdef list merged = None
        cdef Item rival = None
        cdef Concurrent found = None
        cdef int64_t when = entry.clock
        kind, key = write[KIND], write[KEYS][0]
        deadline = write[DEADLINE] if kind == EXPECT else entry.present.get(key, 0)
        cdef int64_t passed = deadline if 0 < deadline <= self.now_ms else 0
        cdef bint is_expiry = kind == MODIFY and self.window.kind(write) == EXPIRY
        if write[DEADLINE] > 0:
            self.deadlines[key] = min(write[DEADLINE], self.deadlines.get(key, write[DEADLINE]))
        if window is not None:
            label = self.label_of(write)
            found = window.concurrent(entry.origin, entry.seen, label, self.new)
            window.read(entry.origin, found, ALL_WRITES)
            found.uses += 1
            if self.window.last_flush is not None:
                found.conflicts.outdate(*self.window.last_flush)
            rival = None if kind == EXPECT else rival_of(found, label)
            if kind != EXPECT and found.overlaps(entry.origin, entry.seen, entry.time, entry.clock):
                when = max(entry.time, found.seen_time)
                if rival is None:
                    self.want(entry, key, entry.place, False, OFFER, False)
            if kind == OVERWRITE:       # the sender's next writes have come after it, whatever their times
                found.seen_time = max(found.seen_time, entry.time)
            self.recall(when, write, found, is_expiry)
            if kind == MODIFY and not is_expiry and (passed or window.lifetime.first_deadline <= self.now_ms * 1000):
                merged = self.dropped(entry, write, passed)
        if merged is None and kind != REPLAY:
            merged = (self.new() if found is None else found.conflicts).merge(when, write, passed, self.now_ms)
        if window is not None and kind != EXPECT and window.has_unseen(entry.origin, entry.seen):
            self.note_conflict(key, self.window.kind(write), outcome_of(merged))
        if key not in self.expected:
            is_known = not (found is not None and found.latest) and merged is not None
            is_known = is_known and (key in entry.present or key in entry.absent)
            self.expected[key] = key in entry.present if is_known else None
            if entry.is_early and key in entry.present:
                self.early[key] = entry.present[key]
        cdef bint wins = rival is not None and is_latest(entry, rival, window)
        if merged is None and (rival is None or (wins and kind == RELOAD) or passed or is_expiry):
            self.want(entry, key, entry.place, True, OFFER, passed or is_expiry)
        elif merged is None and wins and self.window.has_third:
            # The key must wait, or a third datacenter's copy of it would undo the write. An offer still comes first.
            _, _, form = self.to_want.get(key, (0, False, OFFER))
            self.want(entry, key, entry.place, True, OFFER, False)
            if key in self.to_want:
                self.to_want[key] = entry.place, True, form
        if window is not None:
            window.has_skipped |= merged is None
            if merged is None and wins and not is_later(rival_of(found, ""), entry.clock, entry.origin):
                window.note_skipped(entry.origin, entry.number, entry.clock, not (passed or is_expiry))
            self.want_if_it_may_differ(entry, key, window, rival, merged)
            if is_expired(merged) and not is_concurrent(found, entry):  # its sender may have emptied and filled the key
                self.want(entry, key, entry.place, True, OFFER, passed)
        if is_expiry:
            return logged_change(write, merged, passed, self.now_ms, window is not None)
        if merged is not None and rival is None and deadline > self.now_ms:
            if self.expected[key] is None or (found is not None and found.latest):
                return [*merged, *(self.new() if found is None else found.conflicts).deadline_checks(write)]
        return [reminder_of(write, passed)] if merged is None and passed and kind != EXPECT else merged or []

    cdef list clock_checks(self, Arrived entry, tuple write):
        key = write[KEYS][0]
        number, earlier = self.checked.get(key, (0, None))
        self.checked[key] = entry.number, write
        earlier = earlier if number == entry.number else None
        return self.new().clock_checks(write, earlier, entry.clock // 1000 - self.now_ms, key in entry.absent)

    cdef int want_if_it_may_differ(self, Arrived entry, key, KeyWindow window, Item rival, list merged) except -1:
        cdef Item value = window.value
        cdef bint loses = rival is not None and is_later(rival, entry.clock, entry.origin)
        cdef bint is_own = value is not None and value.origin == self.own
        cdef bint has_sent = is_own and value.is_unseen(entry.origin, entry.seen)
        if has_sent and loses and rival.origin == self.own and not window.was_needed:
            self.to_offer.add(key)  # those that have this write have ignored the value, and its sender may never ask
        elif has_sent and not loses:
            self.want(entry, key, entry.place, False, OFFER, False)
        elif rival is not None and not loses:
            self.want(entry, key, entry.place, False, OFFER, False)
        elif rival is not None and rival.origin != self.own:
            self.want(entry, key, place_of(rival.origin), False, OFFER, False)
        elif is_expired(merged):   # it may not have expired at the sender
            self.want(entry, key, entry.place, False, OFFER, False)
        return 0

    cdef list dropped(self, Arrived entry, tuple write, int64_t passed):
        """Return the reminder of a write whose value has expired here; None for any other write."""
        cdef Lifetime lifetime = self.lifetimes.of(write[KEYS][0], self.now_ms * 1000)
        if not lifetime.is_too_late(entry.clock, passed, self.now_ms * 1000):
            return None
        return [reminder_of(write, passed or lifetime.first_deadline // 1000)]

    cdef int recall(self, clock, tuple write, Concurrent found, bint is_expiry) except -1:
        """Tell the merge rules the key's earlier state. The rules must know the key's last deadline, and for a CREATE
        the deletion before it. Both may be in the same transaction."""
        kind, key = write[KIND], write[KEYS][0]
        if found.uses == 1 and key in self.dated:
            found.conflicts.outdate(*self.dated[key])
        if kind == OVERWRITE or (kind == MODIFY and (write[DEADLINE] or is_expiry)):
            self.dated[key] = clock, write
        if kind == OVERWRITE:
            self.merged[key] = [(clock, write)]
        elif kind == MODIFY:
            self.merged.setdefault(key, []).append((clock, write))
        elif kind == CREATE:
            for earlier in self.merged.get(key, ()):
                found.conflicts.outdate(*earlier)
        return 0

    cpdef int want(self, Arrived entry, bytes key, place, bint is_needed, form=OFFER, bint has_expired=False) except -1:
        cdef KeyWindow window = self.window.keys.get(key)
        cdef bint is_asked = (window is not None and window.was_needed >= is_needed and place == entry.place
                              and window.asked == place and window.wanted > entry.seen.get(self.own, 0))
        if is_needed and is_asked:  # only a new request makes the key wait again, after an overwrite has ended its wait
            is_asked = self.missing.awaits_write(key)
        if is_needed:
            self.to_reload.discard(key)
        if is_needed and not has_expired and not self.has_renewed(key):
            self.lifetimes.incomplete.add(key)
        if form != OFFER or not is_asked:
            asked, needed, before = self.to_want.get(key, (0, False, OFFER))
            place = asked if needed and not is_needed else place    # only that datacenter has what is missing here
            self.to_want[key] = place, needed or is_needed, max(before, form, WHOLE if is_needed else OFFER)
        return 0

    def reload(self, Arrived entry not None, bytes key, place, form):
        asked, is_needed, _ = self.to_want.get(key, (0, False, OFFER))
        if is_needed and key not in self.to_reload:
            self.want(entry, key, asked, True, form)
        elif self.missing.awaits_write(key):
            self.want(entry, key, self.missing.supplier_of(key), True, form)
        else:
            self.want(entry, key, place, True, form)
            self.to_reload.add(key)

    cpdef bint has_renewed(self, bytes key) except -1:
        """Return whether this shard has replaced the key's deadline in time, and no other one has changed it since. Its
        value then stays more complete than one that has expired, even while it waits for another write."""
        cdef KeyWindow window = self.window.keys.get(key)
        cdef Item item
        if window is None or window.lifetime.first_deadline >= window.lifetime.deadline:
            return False
        for at in range(len(window.all) - 1, window.start - 1, -1):
            item = window.all[at]
            if item.clock == window.lifetime.changed:
                return item.origin == self.own and not window.lifetime.is_absent(self.now_ms * 1000)
        return False

    def may_precede_creation(self, bytes key):
        is_early = key in self.early and self.datastore.flush_rules is None
        return is_early and not 0 < self.early[key] <= self.now_ms

    def awaits_value(self, Arrived entry not None, bytes key):
        cdef KeyWindow window = self.window.keys.get(key)
        return key in self.to_want or (window is not None and window.wanted > entry.seen.get(self.own, 0))

    def is_exact(self, bytes key, marks):
        cdef KeyWindow window = self.window.keys.get(key)
        if key in self.expected or key in self.to_want or self.missing.supplier_of(key):
            return False            # the window does not have this transaction yet, so all its merges count as late
        if key in marks and (marks[key].contains or marks[key].writes.keys() - {self.own}):
            return False
        return window is None or window.has_lost_nothing()

    def has_no_deadline(self, bytes key, bint was_absent):
        cdef KeyWindow window = self.window.keys.get(key) if was_absent else None
        cdef int64_t now = self.now_ms * 1000
        cdef bint has_passed = key in self.deadlines and self.deadlines[key] <= self.now_ms
        has_passed = has_passed or (window is not None and window.lifetime.first_deadline <= now)
        return has_passed and self.lifetimes.of(key, now, was_absent).has_no_deadline


cdef bint is_latest(Arrived entry, Item rival, KeyWindow window) noexcept:
    """A later write may also have come in a whole value."""
    return not is_later(rival, entry.clock, entry.origin) and window.lifetime.decided <= entry.clock


cdef bint is_expired(list merged) except -1:
    """Return whether a write was dropped because its value has expired here."""
    return bool(merged and merged[0][KIND] == CANCELLED and merged[0][DEADLINE])


cdef bint is_concurrent(Concurrent found, Arrived entry) except -1:
    """`found` can also have writes that the entry has seen; see KeyWindow.concurrent."""
    cdef Item last
    for last in found.latest.values():
        if last.is_unseen(entry.origin, entry.seen):
            return True
    return False


cdef Item rival_of(Concurrent found, str label):
    """Return the latest of the concurrent writes that do not commute with one that has this label."""
    cdef Item rival = None, last
    for other, last in found.latest.items():
        if (not label or other != label) and (rival is None or is_later(last, rival.clock, rival.origin)):
            rival = last
    return rival


cdef list logged_change(tuple write, list merged, passed, now_ms, bint is_in_window):
    """Return the writes to log for a change of the expiry. A change of the expiry counts even if the key has expired
    here. Of one that has lost to a later change, the log keeps only a deadline that has passed."""
    if merged is not None and not merged:
        passed = passed or (write[DEADLINE] if write[DEADLINE] <= now_ms else 0)
        return [reminder_of((EXPECT, write[DATABASE], write[KEYS], b"", b"", 0), passed)] if passed else []
    return [reminder_of(write, passed), *(merged or [write])] if merged is None or is_in_window else merged


cdef str outcome_of(list merged):
    cdef str outcome = "dropped"
    if merged is None:
        return "the later value wins"
    for write in merged:
        if write[KIND] != CANCELLED:
            outcome = "merged"
        elif not write[EXPECTED].startswith(REMINDER):
            return POPPED_TWICE
    return outcome
