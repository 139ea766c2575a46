# The face of shipping.pyx: what a key's lead has executed goes to the other racks.
cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.cluster.replicas.key_terms cimport KeyTerms
from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.fanout cimport Fanout
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


cdef enum:
    LEAD_EPOCHS = 8


@cython.final
cdef class Shipping:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Answers answers
    cdef Stamps stamps
    cdef Leads leads
    cdef UnsureKeys unsure
    cdef MissedWrites missed
    cdef Outcomes outcomes
    cdef Fanout fanout
    cdef Buf effects
    cdef uint32_t[8] open_leads     # requests executed here and not finished, by epoch
    cdef int lead_epoch             # modulo LEAD_EPOCHS; a new one begins when somebody takes or gives up the lead
    cdef KeyTerms key_terms

    cdef void close_lead(self, Request* request) noexcept
    cdef int ship_same(self, Request* request, const CommandRow* row, const char* p, size_t n,
                       const char* reply, size_t reply_len) except -1
    cdef int ship(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1
    cdef int ship_all(self, Request* request, const char* p, size_t n) except -1
    cdef int sent_all(self, Request* request, const char* reply, size_t reply_len) except -1
    cdef int ship_one(self, Request* request, const CommandRow* row, int conflict, const char* p, size_t n,
                      bint is_refused, bint is_further) except -1
    cdef int note_shipped(self, Request* request, Request* effect, const CommandRow* row, const char* p, size_t n,
                          bint is_further) except -1
    cdef int missed_first(self, Request* effect, int rack, const char* p, size_t n) except -1
    cdef int ship_far(self, Request* effect, const CommandRow* row, const char* p, size_t n) except -1
    cdef int effect_verdict(self, Request* request, bint is_good, const char* reply, size_t n) except -1
    cdef int shipped(self, Request* effect, int rack, int what) except -1
    cdef int finish_lead(self, Request* request, const char* reply, size_t reply_len) except -1
    cdef void tell_before(self, Request* effect) noexcept
