# The face of staleness.pyx: what replicas may lack, and what that makes of their replies.
cimport cython
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport MissedWrites
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef enum:
    MISSING_KEYS = -1               # enums.Missing
    MISSING_MOMENT = 1
    MISSING_WRITES = 2
    MISSING_EVERYTHING = 3
    NO_RACK = -1

    # How good a reply to a write is; of wrong ones the best is the answer
    GRADE_NONE = 0
    GRADE_ERROR = 1                 # while another rack may take the write
    GRADE_EMPTY = 2                 # counted by a replica that may lack everything
    GRADE_GUESS = 3                 # by this rack's that has skipped the write, or may lack what it acknowledged
    GRADE_BEHIND = 4                # counted by a replica that lacks some writes
    GRADE_OWN = 5                   # the same, but by this rack's: it has what this node has acknowledged
    GRADE_MOMENT = 6                # counted by a replica that lacks those of a moment
    GRADE_OWN_MOMENT = 7
    GRADE_WHOLE = 8


@cython.final
cdef class Staleness:
    cdef DataPath path
    cdef Owners owners
    cdef Stamps stamps
    cdef Leads leads
    cdef Admission admission
    cdef MissedWrites missed
    cdef int is_catching_up         # enums.Missing, beside node_state: no reads but such as no other rack takes
    cdef bint is_store_closed       # the datastore gets the content of another one: neither reads nor writes
    cdef bint was_whole             # this node has had keys before
    cdef bint was_away              # is_catching_up was MISSING_EVERYTHING: what clients know may be missing here
    cdef set detours                # nodes of this rack that are read last
    cdef uint64_t detours_until_ns
    cdef uint64_t reads_elsewhere   # how often another rack was asked in the place of this one

    cdef int note_lacked(self, Request* request, uint64_t racks) except -1
    cdef int take_detour(self, Request* request) except -1
    cdef void put_off(self, Request* request, int missing, int rack) noexcept
    cdef void put_off_by(self, Request* request, TargetConn conn, int rack) noexcept
    cdef bint takes_nothing(self, Request* request) noexcept
    cdef bint has_way(self, Request* request) noexcept
    cdef bint leaves_silent(self, Request* request) noexcept
    cdef bint may_read_on(self, Request* request) except -1
    cdef uint16_t latest_rack(self, uint32_t token) except? 65535
    cdef bint is_put_off(self, Request* request) noexcept
    cdef bint may_wait(self, Request* request) noexcept
    cdef void forget_racks(self, Request* request) noexcept
    cdef void doubt(self, Request* request, int rack, int missing) noexcept
    cdef void lacks(self, Request* request, int rack) noexcept
    cdef void guess(self, Request* request, int rack) noexcept
    cdef int grade(self, Request* request, int rack) noexcept
    cdef bint has_answer(self, Request* request) noexcept
    cdef bint are_all_empty(self, Request* request) noexcept

cdef uint8_t marks_of(int missing) noexcept nogil
cdef int missing_by(uint32_t marks) noexcept nogil
