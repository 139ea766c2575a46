"""What a part of the request path may ask of those behind it: the only way back.

    owners -> answers -> stamps -> leads -> unsure_keys -> admission -> missed_writes -> staleness -> errands
           -> write_spread -> outcomes -> store_forms -> fanout -> shipping -> leader_commands -> publishing
           -> key_holds -> conversations

What it is: each part holds those before it in this line, and calls them directly. A read that has to go on to another
rack, or a write that is for its key's lead, is the business of one behind: that is asked for here, and carried out by
request_path.

What it is not: it does nothing itself.
"""

from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.workers.io.path.shard_link cimport ShardLink
from dynomite_mp.workers.links.request cimport Request


cdef class Steps:
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """A read goes to the next rack."""
        raise NotImplementedError

    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        """A request goes to a rack's owner."""
        raise NotImplementedError

    cdef int to_lead(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """A write that has other replicas and may be of class lead."""
        raise NotImplementedError

    cdef int lead_asked(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """A peer takes this node for the lead."""
        raise NotImplementedError

    cdef int lead_outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                          const char* p, size_t n) except -1:
        """What became of a request of PLAN_LEAD, PLAN_EFFECT or PLAN_PROBE."""
        raise NotImplementedError

    cdef int asked_to_publish(self, Request* request, const char* p, size_t n) except -1:
        """Another node asks for the value of a key, for all of its replicas."""
        raise NotImplementedError

    cdef int ask_later(self, Request* request, const char* p, size_t n) except -1:
        """TAKEN; the request is sent again in a moment."""
        raise NotImplementedError

    cdef int meets_hold(self, Request* request, int rack, const CommandRow* row, const char* p, size_t n) except -1:
        """Whether a key of the request waits for a copy."""
        raise NotImplementedError

    cdef int from_shard(self, ShardLink link, Request* request, const char* p, size_t n) except -1:
        """A request that another io worker has read: TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int begin_anew(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """A request that nobody has executed: TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int told_behind(self) except -1:
        """A peer keeps writes for this node."""
        raise NotImplementedError

    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1:
        """A whole request goes its way."""
        raise NotImplementedError
