# The face of key_holds.pyx: keys whose writes wait while a copy of the key is fetched.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.fanout cimport Fanout
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class HeldWrite:
    cdef Request* request           # counted
    cdef const CommandRow* row
    cdef int rack
    cdef bytes payload


@cython.final
cdef class KeyHold:
    cdef bytes key
    cdef uint32_t token
    cdef uint64_t copy_id
    cdef uint64_t since_ns
    cdef list commands              # what makes the key equal to the copy, as requests; None: still being fetched
    cdef list writes                # HeldWrite in the order in which they came, and reads that wait behind writes
    cdef size_t held_bytes
    cdef size_t awaited             # replies to `commands` that have not come
    cdef bytes error                # the first error among them
    cdef bint meets_script          # one was at the datastore when it began
    cdef object newest              # the id of the key's last write then


@cython.final
cdef class CopySource(SourceConn):
    cdef KeyHolds holds


@cython.final
cdef class KeyHolds:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef WriteOrder order
    cdef Owners owners
    cdef Stamps stamps
    cdef Leads leads
    cdef UnsureKeys unsure
    cdef Staleness staleness
    cdef Outcomes outcomes
    cdef Fanout fanout
    cdef dict holds                 # key -> KeyHold
    cdef list draining              # KeyHold whose commands and writes are to go to the datastore
    cdef dict applying              # number of a command -> KeyHold
    cdef uint64_t next_command
    cdef object on_applied          # (copy id, key, error or b"")
    cdef CopySource copy_source
    cdef KeyHold passing            # whose write is just going on
    cdef KeyHold of_scripts         # in which scripts wait, and behind them all that this node leads
    cdef KeyHold last_hold          # in which the last write came to wait,
    cdef Request* last_held         # and that one; not counted

    cdef int passing_flag(self, bytes key) except -1
    cdef bint is_busy(self, bytes key) noexcept
    cdef bint is_mine(self, bytes key) noexcept
    cdef told(self, bytes key, found)
    cdef known_since(self, bytes key, int most, uint64_t since)
    cdef bytes key_answer(self, bytes key)
    cdef int give_up(self, KeyHold hold) except -1
    cdef int command_done(self, KeyHold hold, bytes reply) except -1

    cdef int meets(self, Request* request, int rack, const CommandRow* row, const char* p, size_t n) except -1
    cdef KeyHold hold_for_led(self, Request* request, const CommandRow* row)
    cdef int wait_in(self, KeyHold hold, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n) except -1
    cdef newest_id(self, bytes key)
    cdef bint is_overtaken(self, KeyHold hold, known) except -1
    cdef int drain(self) except -1
    cdef bint drain_one(self, KeyHold hold) except -1
    cdef int send_command(self, KeyHold hold, bytes command) except -1
    cdef bint send_write(self, KeyHold hold, HeldWrite write) except -1
    cdef int applied(self, Request* request, const char* p, size_t n) except -1
