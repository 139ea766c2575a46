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
    int variant                 # of its row in the table


# True: it is executed and answered. False: nothing has happened, the workbench has to do it.
cdef bint execute_plain(Records records, Call* call) except -1
# False: execute_plain would leave it to the workbench, because of its name or because a key is lent.
cdef bint may_be_plain(Records records, Call* call) except -1
# Its keys are fetched with those of the others.
cdef int want_keys(Records records, const char* p, RequestScan* scan, int database) except -1
