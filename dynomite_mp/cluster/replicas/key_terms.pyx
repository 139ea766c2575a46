"""The first write of each key that a new lead executes, when the one before it was lost.

    term 7 begins    the lead of some keys was lost: what it told last may have reached some racks only
    begin(key)       the first write of the key since then; the newest stamp that this node had of it until then
    take(key)        goes with the first effect, to the other racks: those that had another one ask for the key

What it is not: it does not know who leads (cluster.leader), and tells nobody (workers.io.path.leader_commands).

Invariant: bounded memory. Where two keys share a place, the first write of one may count twice, and is told twice.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free

cdef enum:
    TERMS = 65536


cdef class KeyTerms:
    def __cinit__(self):
        self.terms = <KeyTerm*>calloc(TERMS, sizeof(KeyTerm))
        if self.terms == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.terms)

    cdef bint begin(self, uint32_t key, uint32_t term, uint64_t before) noexcept nogil:
        cdef KeyTerm* seen = &self.terms[key & (TERMS - 1)]
        if seen.key == key and seen.term == term:
            return False
        seen.key, seen.term, seen.before = key, term, before
        return True

    cdef uint64_t take(self, uint32_t key, uint32_t term) noexcept nogil:
        cdef KeyTerm* seen = &self.terms[key & (TERMS - 1)]
        cdef uint64_t before = seen.before if seen.key == key and seen.term == term else 0
        if before:
            seen.before = 0
        return before
