# See folding.pyx.

cdef enum:                          # the fields of a datastore.interface.TimedWrite
    TIMED_WHEN, TIMED_WRITE
