"""The interface through which a part of the request path calls a later part. There is no other way to do so.

    owners -> answers -> stamps -> leads -> unsure_keys -> admission -> missed_writes -> staleness -> errands
           -> write_spread -> outcomes -> store_forms -> fanout -> shipping -> leader_commands -> publishing
           -> key_holds -> conversations

Each part holds references to the earlier parts in this order, and calls them directly. Some work belongs to a later
part, such as sending a read to the next rack or a write to its key's leader. A part requests such work through `Steps`,
and request_path implements the calls.
"""

from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.workers.io.path.shard_link cimport ShardLink
from dynomite_mp.workers.links.request cimport Request


cdef class Steps:
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Send a read to the next rack."""
        raise NotImplementedError

    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        """Send a request to the key's owner in one rack."""
        raise NotImplementedError

    cdef int to_lead(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Send a replicated write to its leader, if it is of class lead."""
        raise NotImplementedError

    cdef int lead_asked(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Handle a request from a peer that takes this node for the leader."""
        raise NotImplementedError

    cdef int lead_outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                          const char* p, size_t n) except -1:
        """Handle the outcome of a request with PLAN_LEAD, PLAN_EFFECT or PLAN_PROBE."""
        raise NotImplementedError

    cdef int asked_to_publish(self, Request* request, const char* p, size_t n) except -1:
        """Handle another node's request to push a key's value to all replicas."""
        raise NotImplementedError

    cdef int ask_later(self, Request* request, const char* p, size_t n) except -1:
        """Send the request again shortly. Return TAKEN."""
        raise NotImplementedError

    cdef int meets_hold(self, Request* request, int rack, const CommandRow* row, const char* p, size_t n) except -1:
        """Check whether a key of the request waits for a copy. Return NOT_HELD, IS_HELD or GOES_ELSEWHERE."""
        raise NotImplementedError

    cdef int from_shard(self, ShardLink link, Request* request, const char* p, size_t n) except -1:
        """Handle a request that another io worker has read. Return TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int begin_anew(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Dispatch again a request that was not executed anywhere. Return TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int told_behind(self) except -1:
        """Report that a peer keeps hints for this node."""
        raise NotImplementedError

    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1:
        """Route a complete request to the owners of its keys."""
        raise NotImplementedError
