# What a follower must find in its datastore for an entry to apply. See expectations.pyx.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.datastore.work cimport Executed
from dynomite_mp.protocol.log.slices cimport Keys, Slice, Strings, Writes


@cython.final
@cython.no_gc
cdef class EntryKeys:
    cdef Executed executed          # its keys have the deadlines that writes of this entry have just given them
    cdef Keys before                # with the replies of PTTL
    cdef bint has_unknown           # a write is a RELOAD
    cdef int64_t started_ms, ended_ms

    cdef int probe(self, Strings names) except -1
    cdef int note_probes(self, Strings replies) except -1
    cdef int note_probe(self, Slice name, int64_t left_ms) except -1
    cdef Writes note_missing(self, Strings names)
    cdef Writes checked(self, Writes writes, int removal_kind)
    cdef int before_first(self, Writes found, Slice key, int database) except -1
    cdef int after_deadline(self, Writes found, Slice key, int64_t deadline, int removal_kind) except -1


cpdef add_entry(Writes writes, entry, bint checks_all)
cpdef bint are_expected(Writes writes, Strings replies) noexcept
