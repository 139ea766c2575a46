"""Makes one answer from the outcomes of a request's targets: their replies, errors and losses.

The request's plan says which outcome is the answer.

    PLAN_ONE_WRITE    this rack's reply, or else another rack's
    PLAN_*QUORUM      what compat.fanout.quorum says
"""

from libc.stdint cimport uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from dynomite_mp.compat.fanout.quorum cimport (
    QUORUM_DIFFER, QUORUM_FAILED, QUORUM_WAIT, ReplySet, reply_set_again, reply_set_answer, reply_set_bad,
    reply_set_differing, reply_set_good, reply_set_keep, reply_set_kept,
)
from dynomite_mp.membership.route cimport PLAN_ONE_READ, PLAN_ONE_WRITE, PLAN_QUORUM
from dynomite_mp.protocol.command_lookup cimport command_row
from dynomite_mp.protocol.verdicts cimport FATE_OPEN
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY, E_NO_QUORUM, E_PEER_LOST, E_UNKNOWN
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_ERROR, OUT_GOOD, OUT_UNREACHABLE
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, Request, request_release


cdef enum:
    SAME_DIGEST = 1                 # of a write that one of our nodes says it applied
    TEXT_ROOM = 320


cdef class Outcomes:
    def __cinit__(self, DataPath path, Targets targets, Answers answers):
        self.path = path
        self.protocol = path.protocol
        self.targets = targets
        self.answers = answers

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        """Handle one target's outcome. p[:n] is the request, if it may go elsewhere; otherwise n is 0."""
        if request.pending:
            request.pending -= 1
        if request.state != REQUEST_WAITING:
            return 0
        if request.mode == PLAN_ONE_WRITE:
            return self.one_write_outcome(request, rack, what, reply, reply_len)
        return self.quorum_outcome(request, rack, what, reply, reply_len, p, n)

    cdef int one_write_outcome(self, Request* request, int rack, int what, const char* reply, size_t n) except -1:
        if request.is_forwarded:
            return self.every_outcome(request, rack, what, reply, n)
        cdef bint is_final = what == OUT_GOOD or (
            what == OUT_ERROR and not self.protocol.fate_of(reply, n) & FATE_OPEN)
        if is_final and (rack == request.own_rack or request.own_rack_failed):
            return self.answers.complete(request, reply, n)
        request.own_rack_failed |= rack == request.own_rack
        if what == OUT_GOOD or (what == OUT_ERROR and not request.has_reserve):
            self.keep_reserve(request, reply, n)
        if request.has_reserve and (request.pending == 0 or (request.own_rack_failed and request.is_taken)):
            return self.use_reserve(request)
        if request.pending == 0:                    # with hints, the write takes effect later
            return self.answers.fail(request, E_UNKNOWN if request.is_owed else request.error_code)
        return 0

    cdef int every_outcome(self, Request* request, int rack, int what, const char* reply, size_t n) except -1:
        """A write of another datacenter: answered when every rack has it, or its miss is on record."""
        if what != OUT_UNREACHABLE and not request.has_reserve:
            self.keep_reserve(request, reply, n)
        if request.pending:
            return 0
        if request.has_reserve:
            return self.use_reserve(request)
        if request.is_owed:
            return self.answers.complete(request, self.protocol.ok, self.protocol.ok_len)
        return self.answers.fail(request, request.error_code)

    cdef int keep_reserve(self, Request* request, const char* reply, size_t n) except -1:
        if n <= sizeof(request.reserve):
            memcpy(request.reserve, reply, n)
            request.reserve_len = <unsigned char>n
        else:
            request.reserve_len = 0
            request.has_reserve = False
            free(request.reply)                     # of a weaker one
            request.reply = <char*>malloc(n)
            if request.reply == NULL:
                return 0                            # then only this rack's reply will do
            memcpy(request.reply, reply, n)
            request.reply_len = n
        request.has_reserve = True
        return 0

    cdef int use_reserve(self, Request* request) except -1:
        if request.reserve_len:
            return self.answers.complete(request, request.reserve, request.reserve_len)
        return self.answers.complete(request, request.reply, request.reply_len)

    cdef int quorum_outcome(self, Request* request, int rack, int what, const char* reply, size_t n,
                            const char* p, size_t size) except -1:
        cdef ReplySet* replies = <ReplySet*>request.replies
        cdef uint64_t digest
        cdef int verdict
        if n:
            reply_set_keep(replies, rack, reply, n)
        if what == OUT_GOOD:
            # Our nodes say whether a write was applied; what INCR gives may differ while writes cross.
            if request.is_write and not request.has_c_owner:
                digest = SAME_DIGEST
            else:
                digest = self.protocol.digest_of(command_row(request.command), reply, n)
            verdict = reply_set_good(replies, rack, digest)
        else:
            verdict = reply_set_bad(replies, rack, what == OUT_ERROR)
        if ((verdict == QUORUM_FAILED or verdict == QUORUM_DIFFER) and size and replies.missed
                and request.put_off >= replies.missed and not request.is_write and not request.is_forced):
            return self.ask_missed(request, p, size)
        return self.decide(request, verdict)

    cdef int ask_missed(self, Request* request, const char* p, size_t n) except -1:
        """A read of a quorum that has none only because replicas put it off: they are asked once more, to answer."""
        cdef bytes copy = p[:n]                     # p is part of a buffer that may move now
        cdef int rack
        request.is_forced = True
        request.refs += 1
        for rack in range(self.targets.owners.table.racks):
            if reply_set_again(<ReplySet*>request.replies, rack):
                request.pending += 1
                if self.targets.to_node(request, rack, command_row(request.command), copy, n, False) == DOWN:
                    self.outcome(request, rack, OUT_UNREACHABLE, NULL, 0, NULL, 0)
        request_release(request)
        return 0

    cdef int decide(self, Request* request, int verdict) except -1:
        cdef ReplySet* replies = <ReplySet*>request.replies
        cdef const char* reply
        cdef size_t n
        if verdict == QUORUM_WAIT:
            return 0
        if verdict == QUORUM_FAILED or (verdict == QUORUM_DIFFER and request.mode != PLAN_QUORUM):
            return self.quorum_error(request, verdict)
        reply = reply_set_kept(replies, reply_set_answer(replies, request.own_rack), &n)
        if reply == NULL:
            return self.answers.fail(request, E_NO_MEMORY)
        if request.remote_pending:                  # the other datacenters have not said yet
            if not request.has_reserve:
                self.keep_reserve(request, reply, n)
            return 0
        return self.answers.complete(request, reply, n)

    cdef int remote_verdict(self, Request* request, bint is_good, const char* reply, size_t n) except -1:
        """What another datacenter says: its verdict for PLAN_EACH_SAFE_QUORUM, the reply to a read that went there."""
        if request.state != REQUEST_WAITING or request.remote_pending == 0:
            return 0
        request.remote_pending -= 1
        if request.mode == PLAN_ONE_READ:
            if is_good:
                return self.answers.complete(request, reply, n)
            return self.answers.fail(request, request.error_code)
        if not is_good:
            if n:
                return self.answers.complete(request, reply, n)
            return self.answers.fail(request, E_NO_QUORUM)
        if request.remote_pending == 0 and request.has_reserve:
            return self.use_reserve(request)
        return 0

    cdef int quorum_error(self, Request* request, int verdict) except -1:
        """The first error as it came; without one, C's sentence and what the racks did."""
        cdef ReplySet* replies = <ReplySet*>request.replies
        cdef char[TEXT_ROOM] text
        cdef const char* sentence
        cdef size_t n
        cdef int written
        if verdict == QUORUM_FAILED and replies.first_bad >= 0:
            sentence = reply_set_kept(replies, replies.first_bad, &n)
            if sentence != NULL:
                return self.answers.complete(request, sentence, n)
        sentence = self.protocol.error_text(E_NO_QUORUM if verdict == QUORUM_DIFFER else request.error_code, &n)
        if n == 0:
            sentence = self.protocol.error_text(E_PEER_LOST, &n)
        if verdict == QUORUM_DIFFER:
            written = snprintf(text, TEXT_ROOM, b"%.*s (%d of %d racks answered, %d differed)\r\n", <int>n, sentence,
                               <int>(replies.racks - replies.missed), <int>replies.racks, reply_set_differing(replies))
        else:
            written = snprintf(text, TEXT_ROOM, b"%.*s (%d of %d racks %s)\r\n", <int>n, sentence, <int>replies.good,
                               <int>replies.racks, b"applied it" if request.is_write else b"answered")
        if written >= TEXT_ROOM:
            return self.answers.fail(request, E_NO_QUORUM)
        self.path.slab.add(self.path.cells.no_quorum_writes if request.is_write else self.path.cells.no_quorum_reads, 1)
        self.path.slab.add(self.path.cells.error_responses, 1)
        return self.answers.complete(request, text, written)
