# Declarations of codes.pyx.
from libc.stdint cimport uint16_t


cdef enum:
    MS = 1000000                    # in nanoseconds
    POSITION_BITS = 48              # of an id on a ring buffer; the other bits are the sender's boot count
    RACKS_WATCHED = 64              # racks whose refusal is remembered until another one has taken the write


# Rows of errors.WIRE_ERRORS
cdef uint16_t E_CALL_LOST
cdef uint16_t E_DATASTORE_DOWN
cdef uint16_t E_DATASTORE_TIMEOUT
cdef uint16_t E_NOT_LEADER
cdef uint16_t E_NO_MEMORY
cdef uint16_t E_NO_OWNER
cdef uint16_t E_NO_QUORUM
cdef uint16_t E_OLDER_NODES
cdef uint16_t E_PEER_DOWN
cdef uint16_t E_PEER_LOST
cdef uint16_t E_PEER_TIMEOUT
cdef uint16_t E_SEVERAL_NODES
cdef uint16_t E_WORKER_LOST
cdef uint16_t E_WORKER_TIMEOUT
cdef uint16_t E_SPILL_FAILED
cdef uint16_t E_STATE
cdef uint16_t E_TAKES_LESS
cdef uint16_t E_TOO_LARGE
cdef uint16_t E_UNKNOWN


# enums.NodeState
cdef int STATE_NORMAL
cdef int STATE_RESUMING
cdef int STATE_STANDBY
cdef int STATE_WRITES_ONLY
