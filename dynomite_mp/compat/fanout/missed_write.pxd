# The face of missed_write.pyx: one record of a replica's log of missed writes.
from libc.stdint cimport uint32_t, uint64_t


cdef class MissedWrite:
    cdef readonly uint64_t at_ms            # when it was logged
    cdef readonly uint64_t timestamp
    cdef uint32_t conflict_class
    cdef readonly bytes request
    cdef readonly bytes extension
    cdef readonly bytes name                # of writes of one name only the newest counts; empty: it names no key
    cdef readonly bint is_resent            # else its keys are copied, if it names any
