"""The keys that an io worker is writing, or wants from their leads, in memory that outlives it: when it is killed,
their replicas are compared.

    io worker    note(key) ... settle() now and then: what was noted before the oldest open request is settled
    killed       | settled | under way, or just answered |  --unsettled()--> its successor, or the node's next start

A killed worker may have written to its own datastore, and to some racks, what others never heard of; or it may have
taken a write as its key's lead was to publish the value anyway. Nobody else knows which keys these are. Those that are
wanted have a journal of their own, which renew() makes shorter.

What it is not: it keeps no write and no value.

Invariants: one process writes; a key is noted before its write leaves. Where more is under way than there is room for,
the oldest keys are forgotten.
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer

cdef enum:
    MARK_NS = 20000000
    SLACK_NS = 50000000             # above LATE_NS + MARK_NS: effects leave later, and begin to wait anew

JOURNAL_BYTES = sizeof(JournalControl) + JOURNAL_DATA_BYTES


cdef class KeyJournal:
    def __cinit__(self, memory, offset=0):
        PyObject_GetBuffer(memory, &self.view, PyBUF_SIMPLE | PyBUF_WRITABLE)
        self.is_mapped = True
        if offset % 8 or offset + JOURNAL_BYTES > self.view.len:
            raise ValueError(f"no journal fits at {offset} of {self.view.len} bytes")
        self.control = <JournalControl*>(<char*>self.view.buf + <size_t>offset)
        self.data = <char*>self.control + sizeof(JournalControl)

    def __dealloc__(self):
        if self.is_mapped:
            PyBuffer_Release(&self.view)

    cdef void make_room(self, uint64_t end) noexcept nogil:
        """The oldest keys are forgotten until what is to be written up to this position fits."""
        cdef uint32_t length
        cdef uint64_t position = self.control.settled
        while position < self.control.end and end - position > JOURNAL_DATA_BYTES:
            position = self.step(position, &length)
        self.control.settled = position

    cdef uint64_t step(self, uint64_t position, uint32_t* length) noexcept nogil:
        """The position behind the key there; its length, or PASSED_OVER."""
        cdef uint64_t at = position & (JOURNAL_DATA_BYTES - 1)
        length[0] = (<uint32_t*>(self.data + at))[0]
        return position + (JOURNAL_DATA_BYTES - at if length[0] == PASSED_OVER else entry_stride(length[0]))

    cdef void settle(self, uint64_t now_ns, uint64_t oldest_ns) noexcept nogil:
        """`oldest_ns`: when the oldest request left that is not answered yet."""
        cdef Mark* mark
        self.next_ns = now_ns + MARK_NS
        while self.mark_count:
            mark = &self.marks[self.first_mark]
            if mark.at_ns + SLACK_NS >= oldest_ns:
                break
            self.control.settled = max(self.control.settled, mark.position)
            self.first_mark = (self.first_mark + 1) % MARKS
            self.mark_count -= 1
        if self.mark_count < MARKS:
            mark = &self.marks[(self.first_mark + self.mark_count) % MARKS]
            mark.at_ns, mark.position = now_ns, self.control.end
            self.mark_count += 1

    def unsettled(self):
        cdef uint64_t position = self.control.settled
        cdef uint32_t length
        cdef size_t at
        cdef dict found = {}
        if self.control.end - position > <uint64_t>JOURNAL_DATA_BYTES:
            return []
        while position < self.control.end:
            at = position & (JOURNAL_DATA_BYTES - 1)
            position = self.step(position, &length)
            if length != PASSED_OVER and at + 4 + length <= <size_t>JOURNAL_DATA_BYTES:
                found[self.data[at + 4:at + 4 + length]] = None
        return list(found)

    def clear(self):
        self.control.settled = self.control.end

    def renew(self, list keys):
        """From now on it has these only; at no time it lacks one."""
        cdef uint64_t position = self.control.end
        cdef bytes key
        for key in keys:
            self.note(key, len(key))
        self.control.settled = max(self.control.settled, position)

    def note_key(self, bytes key):
        self.note(key, len(key))

    def settle_until(self, now_ns, oldest_ns):
        self.settle(now_ns, oldest_ns)
