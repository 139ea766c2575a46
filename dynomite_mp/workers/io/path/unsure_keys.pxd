# The face of unsure_keys.pyx: keys whose replicas may differ, and how each is mended.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.cluster.replicas.key_mends cimport KeyMends
from dynomite_mp.ipc.key_journal cimport KeyJournal
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.write_order cimport ORDER_BUCKETS
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


cdef enum:
    PASSED_ON = 2                   # Request.is_lead_open: it is counted in `passing` too


@cython.final
cdef class UnsureKeys:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Stamps stamps
    cdef Leads leads
    cdef KeyJournal wanted          # keys that their leads are to publish
    cdef KeyMends mends
    cdef dict held                  # keys that wait for a copy (key_holds)
    cdef uint32_t[ORDER_BUCKETS] passing    # late writes of other datacenters that this lead has, and other racks not
    cdef int noted                  # keys in the journal of those that are wanted
    cdef bint mending               # keys may be due
    cdef uint64_t refused_ns        # when the datastore last took no value
    cdef uint64_t unanswered_ns

    cdef int note_late(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int copy_keys(self, Request* request, const char* p, size_t n, int reason) except -1
    cdef int executed_late(self, const char* p, size_t n) except -1
    cdef int refused_late(self, const char* p, size_t n, int fate) except -1
    cdef int unanswered(self, Request* unsent, const char* p, size_t n) except -1
    cdef int refused(self, Request* request, const char* p, size_t n, int fate) except -1
    cdef int value_refused(self, uint32_t token, bytes key, int fate) except -1
    cdef int mend_keys(self, const CommandRow* row, Request* request, const char* p, size_t n, int reason) except -1
    cdef int mend_key(self, uint32_t token, bytes key, int reason, Request* request=*) except -1
    cdef bint publishes(self, uint32_t token, bytes key, int reason, Request* request=*) except -1
    cdef bint may_be_twice(self, const Request* request, bytes key) except -1
    cdef void note_passing(self, Request* request) noexcept
    cdef void note_passed(self, const Request* request) noexcept
    cdef bint has_crossed(self, Request* request, int reason) noexcept
    cdef int now_wanted(self, bytes key, bint is_new) except -1
    cdef int publish_copied(self, uint32_t token, bytes key) except -1
    cdef bint publishes_to(self, Request* request, bytes node, const char* p, size_t n) except -1
    cdef bint awaits_copy(self, bytes key) except -1
    cdef bint takes_late(self, Request* request) except -1
    cdef bint is_fresh(self, Request* request) noexcept
    cdef bint keeps_own(self, Request* request, const char* p, size_t n) except -1
    cdef bint may_come_again(self, const char* p, size_t n) except -1
    cdef bint is_unsure(self, Request* request, const char* p, list keys) except -1
    cdef int note_published(self, Request* request, const char* p, size_t n) except -1
    cdef int mend_soon(self) except -1
    cdef bint is_unheard(self, Request* request, const char* p, size_t n) except -1

cdef bytes key_of(const Protocol* protocol, const char* p, size_t n)
