# The face of admission.pyx: what a replica decides about a write before its datastore sees it.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.proto.split_request cimport SplitRequest
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


cdef enum:
    ARRIVALS = 32                   # one a second

cdef struct Arrival:
    uint64_t known                  # stamp of the moment
    uint64_t reached                # writes with lower stamps had reached the first datacenter by then


@cython.final
cdef class Admission:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Stamps stamps
    cdef Leads leads
    cdef UnsureKeys unsure
    cdef uint64_t resent_ns         # when the last write came that was sent again
    cdef uint64_t late_after        # stamps: what comes again so late was missed, and not only repeated
    cdef Arrival[ARRIVALS] arrivals  # of writes at the first datacenter, as it became known
    cdef int latest_arrival
    cdef SplitRequest kept             # of the write at hand: the part whose keys have nothing newer; None: all of it

    cdef int has_copy(self, uint64_t contained_ms, uint64_t until_ms) except -1
    cdef bint was_slow(self, Request* request, uint64_t newer) noexcept
    cdef int note(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef bint may_wipe(self, Request* request, int klass) except -1
    cdef bint is_built_on(self, Request* request, uint64_t hash, int coming) noexcept
    cdef bint is_key_by_key(self, const CommandRow* row, const char* p, RequestScan* scan, int keys) except -1
    cdef int compare_before(self, Request* request, const char* p, size_t n) except -1
    cdef void note_arrival(self, uint64_t reached) noexcept
    cdef uint64_t arrived_before(self, uint64_t stamp) noexcept
    cdef bint lacks_own(self, Request* request) noexcept
    cdef bint is_poor(self, Request* request) noexcept
    cdef int put_off_value(self, Request* request, const char* p, size_t n) except -1
    cdef int admit(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int mend_skipped(self, Request* request, const CommandRow* row, int verdict, bint is_out_of_turn,
                          const char* p, size_t n) except -1
    cdef int note_keys(self, Request* request, const CommandRow* row, int klass, int family, int coming,
                       const char* p, size_t n) except -1
    cdef int keep_new(self, const CommandRow* row, const char* p, RequestScan* scan, list is_old) except -1
