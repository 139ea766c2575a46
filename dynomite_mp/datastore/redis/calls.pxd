# The replies and writes of one script or transaction. See calls.pyx.
cimport cython

from dynomite_mp.datastore.redis.expectations cimport EntryKeys
from dynomite_mp.datastore.redis.plans cimport Plan, Script
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes


@cython.final
@cython.no_gc
cdef class Calls:
    cdef Plan plan
    cdef EntryKeys entry
    cdef object effects
    cdef public int database
    cdef readonly object now_ms
    cdef Py_ssize_t noted
    cdef Strings results            # the datastore's
    cdef Strings replies            # the client's
    cdef readonly Writes writes
    cdef readonly list messages

    cdef bint note_some(self) except -1
    cdef int note_script(self, Script script, Slice result) except -1
    cdef int take_notes(self, Slice notes) except -1
