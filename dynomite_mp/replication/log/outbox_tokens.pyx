"""The tokens of the overwrites in a node's outboxes. A read of such a key must not go to a replica directly.

Each write has one key, whose number is its token. A count for each hash rules out nearly all other tokens at once.
"""

from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport calloc, free

from dynomite_mp.protocol.log.slices cimport Writes, WriteView, next_write, tuple_of

cdef enum:
    HASH_BITS = 15


cdef inline uint32_t hash_of(int64_t token) noexcept:
    return <uint32_t>(<uint32_t>token * 2654435761U) >> 32 - HASH_BITS


cdef class OutboxTokens:
    def __cinit__(self):
        self.runs, self.counts = [], <uint32_t*>calloc(1 << HASH_BITS, sizeof(uint32_t))
        if self.counts == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.counts)

    def __len__(self):
        return len(self.runs)

    cdef void count(self, Writes writes, int step) noexcept:
        cdef WriteView write
        cdef Py_ssize_t at = 0
        while next_write(writes, &at, &write):
            self.counts[hash_of(write.keys[0].number)] += step

    cpdef add(self, Writes run, Writes writes):
        """Append the writes to a run, which may be new."""
        assert writes.count and not writes.has_keyless
        if not run.count:
            self.runs.append(run)
        run.extend(writes)
        self.count(writes, 1)

    cpdef remove(self, Writes run):
        """Forget a run, if it is still known."""
        cdef Py_ssize_t at
        for at in range(len(self.runs)):
            if self.runs[at] is run:
                self.count(self.runs.pop(at), -1)
                return

    cdef bint find(self, int64_t token, WriteView* found) noexcept:
        cdef WriteView write
        cdef Py_ssize_t place = len(self.runs), at
        cdef uint32_t wanted = hash_of(token), left = self.counts[wanted]
        cdef bint is_found = False
        while place and left and not is_found:
            place, at = place - 1, 0
            while left and next_write(<Writes>self.runs[place], &at, &write):
                left -= hash_of(write.keys[0].number) == wanted
                if write.keys[0].number == token:
                    found[0], is_found = write, True
        return is_found

    cpdef bint has(self, int64_t token) noexcept:
        cdef WriteView write
        return self.find(token, &write)

    cpdef newest(self, int64_t token):
        cdef WriteView write
        return tuple_of(&write) if self.find(token, &write) else None
