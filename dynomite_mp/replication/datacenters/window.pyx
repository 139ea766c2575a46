"""The recent writes of a shard's log that another datacenter may not have seen, by key.

Each entry that arrives says how far its shard had merged every log. A write in the window that lies beyond that is
concurrent with the entry. The window is read from the log, so any new leader has it.

A window on disk writes a note of each write to a scratch file, and builds a key's window from its notes on demand.
While all writes of a key only accumulate, as increments do, their history changes no merge. That key's window then has
only its last writes. Any other write that arrives loads all of them again.
"""

from cpython.object cimport PyObject
from libc.stdint cimport int64_t

from dynomite_mp.replication.datacenters.lifetime cimport Lifetime

from collections import deque

from dynomite_mp.replication.datacenters.marks import (
    VALUE_CONTAINS, VALUE_KEY, VALUE_LIFETIME, VALUE_MARKS, WANTED_IS_NEEDED, WANTED_LIFETIME, WANTED_PLACE, Mark,
    Marks, ValueMark, awaited_by, is_reload, joined, marks_of_skipped, writes_of_values,
)
from dynomite_mp.replication.datacenters.results import as_overwrites
from dynomite_mp.replication.datacenters.write_times import timed_operations
from dynomite_mp.replication.log.ports import NoteKind
from dynomite_mp.protocol.log.entries import (
    CANCELLED, COMMAND, DATABASE, DEADLINE, EMPTIED, EXPECT, EXPECTED, FROM_REMOTE, FROM_REMOTE_VALUE, KEYS, KIND,
    MODIFY, NEW_KEY, OVERWRITE, SENT_VALUE, REMINDER, REPLAY, CHECKPOINT, WANTED, remembered, unpack,
)
from dynomite_mp.protocol.log.packing import pack

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void* value)

cdef enum:
    WRITES_READ_PER_USE = 64
    LAST_FEW = 8
    COMPARED_MOST = 256
    KEY_BYTES = 512
    ITEM_BYTES = 8

cdef enum:                          # where a write comes from
    OWN, MERGED, VALUE, COPIED

cdef enum:                          # the first fields of a note
    NOTE_SEQ, NOTE_ORIGIN, NOTE_NUMBER, NOTE_CLOCK, NOTE_NOW, NOTE_WRITE, NOTE_SOURCE

cdef frozenset UNLABELLED = frozenset({EXPECT, REPLAY, CHECKPOINT, CANCELLED, SENT_VALUE, WANTED})


cdef class Item:
    """One write of one key."""

    @property
    def write(self):
        return self.as_write()

    cdef tuple as_write(self):
        cdef tuple write = self.shared
        if write[EXPECTED] is self.expected:
            return write
        return write[KIND], write[DATABASE], write[KEYS], write[COMMAND], self.expected, write[DEADLINE]

    cdef int share(self, Item other) except -1:
        """Use the other item's objects. The increments of a counter differ only in their replies, and a write is far
        larger than an Item."""
        cdef tuple own = self.shared, write = other.shared
        self.key = other.key
        self.label = other.label if self.label == other.label else self.label
        self.expected = other.expected if self.expected == other.expected else self.expected
        if own[COMMAND] != write[COMMAND] or not own[COMMAND]:      # sharing a note would keep an old value in memory
            return 0
        if own[:COMMAND] == write[:COMMAND] and own[DEADLINE] == write[DEADLINE]:
            self.shared = write
        return 0

    cdef bint is_unseen(self, int64_t origin, dict seen) except -1:
        return self.origin != origin and (seen is None or self.number > seen.get(self.origin, 0))


cdef Item new_item(int64_t seq, bytes key, int64_t origin, int64_t number, int64_t clock, tuple write):
    cdef Item item = Item.__new__(Item)
    item.seq, item.key, item.origin, item.number, item.clock, item.shared = seq, key, origin, number, clock, write
    item.expected, item.is_write, item.time = write[EXPECTED], True, clock
    return item


cdef bint is_later(Item one, int64_t clock, int64_t origin) noexcept:
    return one.clock > clock or (one.clock == clock and one.origin > origin)


cdef class Concurrent:
    """What the merge rules know of the writes that are concurrent with one origin's entries."""

    cdef bint overlaps(self, int64_t origin, dict seen, int64_t time, int64_t clock) except -1:
        """Tell whether the times may order a write and a concurrent one differently than the clocks do."""
        cdef Item item
        cdef bint found = False
        cdef Py_ssize_t at = self.first_unseen
        if time == clock and not self.has_late:
            return False
        while at < min(len(self.noted), self.first_unseen + COMPARED_MOST):
            item = self.noted[at]
            if item.is_unseen(origin, seen):
                found |= item.time <= clock and time <= item.clock
            else:
                self.seen_time = max(self.seen_time, item.time)
                self.first_unseen += at == self.first_unseen
            at += 1
        return found or at < len(self.noted)


cdef class KeyWindow:
    def __cinit__(self):
        self.all, self.labels, self.by_origin, self.contains = [], {}, {}, {}
        self.lifetime = Lifetime.__new__(Lifetime)

    @property
    def items(self):
        return self.all[self.start:]

    cdef Concurrent concurrent(self, int64_t origin, dict seen, str label, new):
        """Return the writes that are concurrent with an origin's entry. The caller reads those that are still unread. A
        write that the origin has seen is older than its entry, so counting it as concurrent costs at most a whole
        value. That is used to keep the work for a hot key linear."""
        cdef dict wanted = None if label and len(self.labels) <= (label in self.labels) else seen
        cdef Concurrent found = self.by_origin.get(origin)
        if found is None or (
                (found.uses + 1) * WRITES_READ_PER_USE > len(self.all) - self.start and found.seen != wanted):
            found = self.by_origin[origin] = Concurrent.__new__(Concurrent)
            found.seen, found.conflicts, found.latest, found.read = wanted, new(), {}, self.start
            found.noted = []
        return found

    cdef int read(self, int64_t origin, Concurrent found, Py_ssize_t most) except -1:
        """Tell the merge rules of at most so many writes. Return their number."""
        cdef Py_ssize_t first = found.read
        cdef Item item, last
        while found.read < len(self.all) and found.read - first < most:
            item = self.all[found.read]
            kind = item.shared[KIND]
            if item.label is None and kind == CANCELLED:
                is_reminder = item.expected.startswith(REMINDER)
                is_seen = not item.is_unseen(origin, found.seen) if is_reminder else item.origin == origin
                found.conflicts.note(item.time, item.as_write(), is_seen)
            elif item.label is not None and item.is_unseen(origin, found.seen):
                found.conflicts.note(item.time, item.as_write(), False)
                found.noted.append(item)
                found.has_late |= item.time != item.clock
                last = found.latest.get(item.label)
                if last is None or is_later(item, last.clock, last.origin):
                    found.latest[item.label] = item
            elif (kind == OVERWRITE and (item.is_write or not found.latest)) or (kind == MODIFY and item.is_write):
                found.conflicts.outdate(item.time, item.as_write())   # a whole value replaces the earlier deadline too
                if kind == OVERWRITE and item.is_write:
                    found.seen_time = max(found.seen_time, item.time)
            found.read += 1
        return found.read - first

    cdef bint has_unseen(self, int64_t origin, dict seen) except -1:
        """Return whether one of its last few writes is concurrent with an entry. Only statistics rely on it."""
        cdef Item item
        cdef Py_ssize_t at
        for at in range(len(self.all) - 1, max(self.start, len(self.all) - LAST_FEW) - 1, -1):
            item = self.all[at]
            if item.label is not None and item.is_unseen(origin, seen):
                return True
        return False

    def unseen(self, int64_t origin, dict seen not None):
        cdef Item item
        cdef list found = []
        last = None
        for item in self.items:
            write = remembered(noted := item.as_write())
            if item.is_unseen(origin, seen) and (
                    item.label is not None or (write is not noted and write[COMMAND])):
                own = item.origin, item.number, write[COMMAND]
                if own != last or item.label is None:       # a write that had an effect follows its reminder
                    found.append(new_item(item.seq, item.key, item.origin, item.number, item.clock, write))
                last = own if item.label is None else None
        return found

    def has_write(self, int64_t origin, int64_t number):
        cdef Item item
        for item in self.items:
            if item.origin == origin and item.number == number and item.label is not None:
                return True
        return False

    def has_later_value(self, int64_t origin, dict seen not None, int64_t clock):
        return self.value is not None and self.value.is_unseen(origin, seen) and self.value.clock > clock

    def unseen_value(self, dict seen not None):
        return self.value.clock if self.value is not None and self.value.is_unseen(0, seen) else 0

    cdef int note_skipped(self, int64_t origin, int64_t number, int64_t clock, bint has_no_rule) except -1:
        """Keep the latest skipped write. Requests for the value are passed on to its writer, so each step must lead to
        a later write, or they would go round for ever."""
        if not self.skipped or (clock, origin) >= (self.skipped_clock, max(self.skipped)):
            self.lost_before = clock if has_no_rule else self.lost_before if self.skipped else 0
            self.skipped, self.skipped_clock = {origin: number}, clock
        return 0

    cdef bint has_lost_nothing(self) except -1:
        """Return whether every merged write has taken effect, and no whole value was asked for or taken."""
        cdef Item item
        for item in self.items:
            if not item.is_write or (item.shared[KIND] in (CANCELLED, WANTED) and item.expected != EMPTIED):
                return False
        return not self.has_skipped

    def has_sent_value(self, int64_t own):
        return self.value is not None and self.value.origin == own

    def unseen_requests(self, int64_t own, int64_t seen):
        cdef Item item
        cdef list found = []
        for item in self.items:
            if item.origin == own and item.number > seen and item.shared[KIND] == WANTED:
                found.append(unpack(item.expected)[:WANTED_LIFETIME])
        return found

    def has_asked_in_vain(self, int64_t place, int64_t seen):
        return self.asked == place and 0 < self.wanted <= seen

    def awaits_value(self, int64_t seen):
        return self.was_needed and self.wanted > seen

    cdef void note_accumulation(self, str label) noexcept:
        self.accumulation = label if self.accumulation is None or self.accumulation == label else ""

    cdef Py_ssize_t shorten(self) except -1:
        """Keep the last few writes, and each origin's last one: it shows that an entry is concurrent with that origin.
        Return the size of the others."""
        cdef Item item
        cdef Py_ssize_t before_bytes = self.size_bytes, first = len(self.all) - LAST_FEW
        self.all = [*{item.origin: item for item in self.all[:first]}.values(), *self.all[first:]]
        self.size_bytes, self.by_origin, self.is_shortened = sum([size_of(item) for item in self.all]), {}, True
        return before_bytes - self.size_bytes

    cdef int drop_first(self) except -1:
        cdef Item item = self.all[self.start]
        self.all[self.start] = None
        self.start += 1
        self.by_origin.clear()
        if item.label is not None:
            self.labels[item.label] -= 1
            if not self.labels[item.label]:
                del self.labels[item.label]
        if 2 * self.start >= len(self.all):
            del self.all[:self.start]
            self.start = 0
        return 0


cdef class Window:
    """`has_third`: merged writes can be concurrent with later ones too, as with more than two datacenters."""

    def __init__(self, copy, bint has_third, int64_t since, scratch=None):
        self.copy, self.has_third, self.scratch = copy, has_third, scratch
        self.label, self.kind = copy.datastore.conflicts().label, copy.datastore.conflicts().kind
        self.keys, self.expired, self.order = {}, set(), deque()
        self.unwritten, self.loaded, self.omitted = [], {}, {}
        self.since = self.until = since

    @property
    def is_on_disk(self):
        return self.scratch is not None

    @property
    def size_bytes(self):
        return self.item_bytes + KEY_BYTES * max(len(self.keys), len(self.loaded))

    def lifetime_of(self, bytes key):
        return (<KeyWindow>self.keys[key]).lifetime if key in self.keys else None

    def note(self, int64_t own, entry):
        entry = as_overwrites(self.copy.datastore, entry)
        seq, now, own_number = entry.seq, entry.clock, self.copy.log.number_of(entry.seq)
        cdef set absent = set(entry.absent), unnoted = set(absent)
        cdef dict present = entry.present
        cdef int source
        cdef tuple write
        for (origin, number, timestamp, reply, writes, kind), time, clock in timed_operations(entry):
            source = VALUE if kind == FROM_REMOTE_VALUE else MERGED if kind == FROM_REMOTE else OWN
            origin, number = (own, own_number) if source == OWN else (origin, number)
            reply = source == VALUE and reply
            if source == VALUE and len(fields := unpack(reply)) > VALUE_KEY:
                if fields[VALUE_MARKS]:
                    write = writes[0] if writes else (EXPECT, 0, (fields[VALUE_KEY],), b"", b"", 0)
                    self.take(fields[VALUE_KEY], (seq, 0, 0, clock, now, write, COPIED, reply, 0, time))
                continue
            for write in self.divided(writes_of_values(writes) if source == VALUE else writes):
                write = marked(write, absent) if absent and source == OWN else write
                if not write[KEYS] and (rules := self.copy.datastore.flush_rules):
                    self.last_flush = max(self.last_flush or (), (timestamp, rules.flush_except(())))
                for key in write[KEYS]:
                    found = 0
                    if source != VALUE and write[KIND] < SENT_VALUE:
                        found = -1 if key in unnoted else max(present.get(key, 0), 0)
                        unnoted.discard(key)
                    self.take(key, (seq, origin, number, clock, now, write, source, reply, found, time))
        self.until = seq

    cdef int take(self, bytes key, tuple note) except -1:
        cdef tuple write = note[NOTE_WRITE]
        cdef int source = note[NOTE_SOURCE]
        if self.scratch is not None:
            kind = NoteKind.WRITE
            if source == COPIED or (source == VALUE and write[KIND] == OVERWRITE):
                kind = NoteKind.TAKEN_VALUE
            elif write[KIND] in (SENT_VALUE, CHECKPOINT):
                kind = NoteKind.SENT_VALUE
            elif write[KIND] == WANTED:
                kind = NoteKind.VALUE_REQUEST
            elif write[KIND] == OVERWRITE:
                kind = NoteKind.OVERWRITE
            self.unwritten.append((key, kind, note[NOTE_SEQ], note[NOTE_CLOCK], note[NOTE_ORIGIN], pack(note)))
        if self.scratch is None or key in self.loaded:
            self.apply(key, note)
        return 0

    cdef int apply(self, bytes key, tuple note) except -1:
        cdef int64_t seq, origin, number, clock, now
        cdef int source
        cdef tuple write
        cdef KeyWindow window
        seq, origin, number, clock, now, write, source, reply, found, time = note
        cdef Item item = new_item(seq, key, origin, number, clock, write)
        item.time = time
        if source == COPIED:
            window = self.note_copied(item, reply)
        else:
            window = self.note_own(item) if source == OWN else self.note_merged(item, source == VALUE, reply)
        if window is None:
            return 0
        if self.scratch is not None and window.accumulation != "":
            window.note_accumulation(self.accumulation_of(write) if source < VALUE and found <= 0 else "")
        if source >= VALUE or write[KIND] >= SENT_VALUE:
            packed = unpack(reply)[VALUE_LIFETIME] if source >= VALUE else unpack(write[EXPECTED])[WANTED_LIFETIME]
            window.lifetime = window.lifetime.logged_as(packed, source >= VALUE)
        else:
            if found < 0:
                window.lifetime.note_absent(now)
            elif found:
                window.lifetime.note_found(found)
            window.lifetime.note(write, clock, now, self.kind)
            window.lifetime.note_write(write, clock, now, item.label)
        if window.lifetime.first_deadline <= now and (source != OWN or write[KIND] >= SENT_VALUE):
            self.expired.add(key)
        return 0

    cdef KeyWindow note_copied(self, Item item, reply):
        item.is_write = False
        cdef KeyWindow window = self.add(item)
        earlier, window.marks = window.marks, Marks.unpacked(unpack(reply)[VALUE_MARKS])
        if earlier is not None:     # the window may not have had that value when this one was taken
            window.marks.note_earlier_copy(earlier)
        window.contains, window.wanted = window.marks.contains, 0
        window.was_needed, window.skipped = False, None
        self.has_marks = True
        return window

    # ---- on disk

    def flush(self):
        if self.unwritten:
            unwritten, self.unwritten = self.unwritten, []
            self.scratch.add(unwritten)

    cpdef str accumulation_of(self, tuple write):
        return self.label(write) if len(write[KEYS]) == 1 and self.copy.datastore.accumulates(write) else ""

    def load(self, bytes key, Py_ssize_t most_bytes, str accumulation=""):
        cdef KeyWindow window = self.keys.get(key)
        cdef bint is_loaded = self.loaded.pop(key, False)
        if window is not None and window.is_shortened and not (accumulation and accumulation == window.accumulation):
            self.item_bytes, is_loaded = self.item_bytes - window.size_bytes, False
            del self.keys[key]
        self.loaded[key] = True
        count = 0 if is_loaded else self.read_notes(key, most_bytes)
        if (window := self.keys.get(key)) is not None:
            if accumulation is None:
                return count
            window.note_accumulation(accumulation)
            if window.accumulation and len(window.all) > 4 * LAST_FEW:
                self.item_bytes -= window.shorten()
        return count

    cdef Py_ssize_t read_notes(self, bytes key, Py_ssize_t most_bytes) except -1:
        self.flush()
        notes, omitted = self.scratch.get(key, self.since, most_bytes)
        for note in notes:
            self.apply(key, unpack(note))
        if omitted is not None:
            self.omitted[key] = omitted
            if key in self.keys:
                (<KeyWindow>self.keys[key]).lifetime.written = 0
        return len(notes) + 1

    def omitted_marks(self, bytes key, origins):
        seq, _ = self.omitted[key]
        packed = [self.scratch.last_write(key, origin, self.since, seq) for origin in origins]
        notes = [unpack(one) for one in packed if one is not None]
        return Marks({note[NOTE_ORIGIN]: Mark(note[NOTE_NUMBER], note[NOTE_CLOCK]) for note in notes})

    def evict(self, Py_ssize_t most_bytes):
        cdef KeyWindow window
        if self.size_bytes <= most_bytes:
            return
        evicted = []
        cdef Py_ssize_t left = self.size_bytes - most_bytes + most_bytes // 16  # finding the first key takes a while
        for key in self.loaded:
            if left <= 0:
                break
            evicted.append(key)
            window = self.keys.pop(key, None)
            left -= KEY_BYTES + (0 if window is None else window.size_bytes)
            self.item_bytes -= 0 if window is None else window.size_bytes
        for key in evicted:
            del self.loaded[key]
            self.omitted.pop(key, None)
            self.expired.discard(key)

    # ---- one write

    cdef divided(self, writes):
        """Split the writes into writes of at most one key each."""
        cdef tuple write
        for write in writes:
            if len(write[KEYS]) > 1:
                return [part for whole in writes for part in self.copy.datastore.by_key(whole)]
        return writes

    cdef KeyWindow note_own(self, Item item):
        kind = item.shared[KIND]
        item.label = "" if kind == REPLAY else self.label_of(item.as_write())
        cdef KeyWindow window = self.add(item)
        if item.label is not None:
            window.skipped = None
        if kind == SENT_VALUE or kind == CHECKPOINT:
            note_value(window, item)
        elif kind == WANTED:
            request = unpack(item.expected)
            window.wanted, window.asked, window.asked_at = item.number, request[WANTED_PLACE], item.clock
            window.was_needed, window.was_reload = request[WANTED_IS_NEEDED], is_reload(request)
        return window

    cdef KeyWindow note_merged(self, Item item, bint is_value, reply):
        """Add a merged write to its key's window. Return None if the key is not in the window."""
        cdef KeyWindow window
        kind = item.shared[KIND]
        if is_value and self.has_third and kind != REPLAY:
            item.is_write = False
            window, fields = self.add(item), unpack(reply)
            if window.was_needed and not window.was_reload and not awaited_by(fields[VALUE_LIFETIME]):
                self.note_skipped_write(window, item, fields)
            note_value(window, item)
            window.contains = fields[VALUE_CONTAINS]
            return window
        if not is_value and (self.has_third or kind == CANCELLED):
            item.label = self.label_of(item.as_write())
            return self.add(item)
        window = self.keys.get(item.key)
        if window is not None and is_value:
            window.skipped = None
        if window is not None and not is_value and (kind == OVERWRITE or kind == MODIFY):
            self.add(item)
        return window

    cdef int note_skipped_write(self, KeyWindow window, Item value, fields) except -1:
        """Mark the write that this value has brought, as note_marks does. That write has left no item, so a concurrent
        value without it would seem to have all writes."""
        window.marks, self.has_marks = window.marks or Marks(), True
        sent = ValueMark(value.origin, value.number, value.clock)
        for origin, mark in marks_of_skipped(window.asked, sent, fields, window.asked_at).items():
            window.marks.add(origin, mark)
            if window.marks.unlogged is not None:
                window.marks.unlogged = joined(window.marks.unlogged, {origin: mark.number})
        return 0

    cdef str label_of(self, tuple write):
        if write[KIND] == CANCELLED and not write[EXPECTED]:  # see Arrivals.merge
            return ""
        return None if write[KIND] in UNLABELLED else self.label(write)

    cdef KeyWindow add(self, Item item):
        cdef KeyWindow window = self.keys.get(item.key)
        if window is None:
            window = self.keys[item.key] = KeyWindow.__new__(KeyWindow)
        cdef Item last = window.all[len(window.all) - 1] if window.all else None
        if last is not None:
            item.share(last)
        # A write has no cycles, and after a long partition the collector would take seconds to find that out.
        PyObject_GC_UnTrack(<PyObject*>item.shared)
        if type(item.shared[KEYS]) is tuple:
            PyObject_GC_UnTrack(<PyObject*>item.shared[KEYS])
        window.all.append(item)
        if item.label is not None:
            window.labels[item.label] = window.labels.get(item.label, 0) + 1
        if self.scratch is None:
            self.order.append(item)
        window.size_bytes += size_of(item)
        self.item_bytes += size_of(item)
        return window

    def forget(self, Py_ssize_t most):
        cdef Item item
        cdef KeyWindow window
        for _ in range(min(most, len(self.order))):
            item = self.order[0]
            if item.seq > self.since:
                return False
            self.order.popleft()
            window = self.keys[item.key]
            window.drop_first()
            self.item_bytes -= size_of(item)
            if not window.all:
                del self.keys[item.key]
                self.expired.discard(item.key)
        self.has_marks &= bool(self.keys)
        return bool(self.order)

    def discard(self, Py_ssize_t most):
        for _ in range(min(most, len(self.order))):
            self.order.pop()
        while most > 0 and self.keys and not self.order:
            most -= 1 + len((<KeyWindow>self.keys.popitem()[1]).all)
        return bool(self.keys)


cdef Py_ssize_t size_of(Item item) except -1:
    return ITEM_BYTES + len(item.shared[COMMAND]) + len(item.expected)


cdef void note_value(KeyWindow window, Item value) noexcept:
    """Record the key's latest whole value. The answer to an earlier request may lose to this value, so that request no
    longer counts."""
    window.value, window.wanted, window.was_needed, window.skipped = value, 0, False, None


cdef tuple marked(tuple write, absent):
    """Tell the merge rules that the write's entry found no key."""
    is_new = write[KIND] == MODIFY and not write[DEADLINE] and len(write[KEYS]) == 1 and write[KEYS][0] in absent
    return (write[KIND], write[DATABASE], write[KEYS], write[COMMAND], write[EXPECTED], NEW_KEY) if is_new else write
