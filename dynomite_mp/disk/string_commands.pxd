# Commands on strings and on keys as a whole, executed on the records. See string_commands.pyx.
from libc.stdint cimport int64_t, uint8_t

from dynomite_mp.disk.record_table cimport Entry
from dynomite_mp.disk.records cimport Piece, Records
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport RequestScan


cdef enum:
    DIGITS_MOST = 24


cdef struct Call:
    const char* p
    RequestScan* scan
    Buf* out
    int database
    int protocol
    int variant                 # Plain.variant of the command


# Entry* is the key's entry for a single-key command, and NULL otherwise.
ctypedef bint (*Executor)(Records, Call*, Entry*) except -1


cdef inline Piece word(const Call* call, int index) noexcept nogil:
    return Piece(call.p + call.scan.args[index].off, call.scan.args[index].len)


cdef Piece decimal(int64_t number, char* room) noexcept nogil
cdef bint say_number(Call* call, int64_t number) except -1
cdef bint say_ok(Call* call) except -1
cdef bint say_none(Call* call) except -1
cdef bint say_text(Call* call, Piece text) except -1
# Adds a command to the table.
cdef int plain(str name, Executor execute, int variant=*, int most=*, int step=*) except -1
# Returns True if it executed and answered the call. False: nothing changed, and the helper Valkey must execute it.
cdef bint execute_plain(Records records, Call* call) except -1
# Returns False if execute_plain would decline the call because of its name or a checked-out key.
cdef bint may_be_plain(Records records, Call* call) except -1
# Adds the request's keys to the batch that Records.fetch reads.
cdef int want_keys(Records records, const char* p, RequestScan* scan, int database) except -1
