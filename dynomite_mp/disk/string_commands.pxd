# Commands on strings and on keys as a whole, executed on the records. See string_commands.pyx.
from libc.stdint cimport int64_t, uint8_t

from dynomite_mp.disk.records cimport Records
from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.frames cimport RequestScan


cdef struct Call:
    const char* p
    RequestScan* scan
    Buf* out
    int database
    int protocol
    int variant                 # Plain.variant of the command


# Returns True if it executed and answered the call. False: nothing changed, and the helper Valkey must execute it.
cdef bint execute_plain(Records records, Call* call) except -1
# Returns False if execute_plain would decline the call because of its name or a checked-out key.
cdef bint may_be_plain(Records records, Call* call) except -1
# Adds the request's keys to the batch that Records.fetch reads.
cdef int want_keys(Records records, const char* p, RequestScan* scan, int database) except -1
