"""One outcome per rack, one answer per request: what becomes of the replies, errors and losses that fanout collects.

What it is: each target of a request yields one outcome; the request's plan says which of them make the answer, or that
it goes on to another rack.

    PLAN_ONE_READ     the first reply                PLAN_ONE_WRITE    this rack's; in doubt, the best of the others'
    PLAN_*QUORUM      what replicas.quorum says      PLAN_LEAD ...     leader_commands

What it is not: it sends nothing itself; what is to be sent once more, it asks of the path (steps).
"""

from libc.stdint cimport uint8_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from dynomite_mp.cluster.replicas.quorum cimport (
    QUORUM_DIFFER, QUORUM_FAILED, QUORUM_WAIT, ReplySet, reply_set_again, reply_set_answer, reply_set_bad,
    reply_set_differing, reply_set_free, reply_set_good, reply_set_keep, reply_set_kept, reply_set_new,
)
from dynomite_mp.cluster.route cimport PLAN_LEAD, PLAN_ONE_READ, PLAN_ONE_WRITE, PLAN_QUORUM
from dynomite_mp.ipc.message_codec cimport COPY_READ
from dynomite_mp.proto.command_lookup cimport command_row
from dynomite_mp.proto.verdicts cimport FATE_OPEN
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY, E_NO_QUORUM, E_PEER_LOST, E_UNKNOWN
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.errands cimport Errands
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.staleness cimport GRADE_EMPTY, GRADE_ERROR, GRADE_NONE, GRADE_WHOLE, Staleness
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_ERROR, OUT_GOOD, OUT_UNREACHABLE, Steps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, Request, RequestQueue, request_release


cdef enum:
    SAME_DIGEST = 1                 # of a write that one of our nodes says it applied
    TEXT_ROOM = 320


cdef class Outcomes:
    def __cinit__(self, DataPath path, Steps steps, Owners owners, Answers answers, UnsureKeys unsure,
                  Staleness staleness, Errands errands):
        self.path = path
        self.protocol = path.protocol
        self.steps = steps
        self.owners = owners
        self.answers = answers
        self.unsure = unsure
        self.staleness = staleness
        self.errands = errands

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        """What became of one target; p[:n] are the request's own bytes, where it may go elsewhere (else n == 0)."""
        if request.pending:
            request.pending -= 1
        if request.mode >= PLAN_LEAD:
            return self.steps.lead_outcome(request, rack, what, reply, reply_len, p, n)
        if request.mode >= PLAN_QUORUM and self.mends_reads and not request.is_write:
            self.watch_read(request, what, reply, reply_len, p, n)
        if request.state != REQUEST_WAITING:
            return 0
        if what == OUT_UNREACHABLE and n and self.errands.may_go(request) and self.errands.may_repeat(request):
            if self.errands.send(request, command_row(request.command), p, n):
                return 0
        if request.mode == PLAN_ONE_WRITE:
            return self.one_write_outcome(request, rack, what, reply, reply_len)
        if request.mode >= PLAN_QUORUM:
            return self.quorum_outcome(request, rack, what, reply, reply_len, p, n)
        if what != OUT_UNREACHABLE:
            return self.answers.complete(request, reply, reply_len)
        if request.mode == PLAN_ONE_READ and n and self.staleness.may_read_on(request):
            return self.read_on(request, p, n)
        if reply_len:
            return self.answers.complete(request, reply, reply_len)
        return self.answers.fail(request, request.error_code)

    cdef int read_on(self, Request* request, const char* p, size_t n) except -1:
        cdef bytes copy = p[:n]                     # the buffer may move: the same rack may be asked
        self.steps.read_next(request, command_row(request.command), copy, n, False)
        return 0

    cdef int one_write_outcome(self, Request* request, int rack, int what, const char* reply, size_t n) except -1:
        """This rack's reply is the answer; when it will not come, or is in doubt, the best of the others."""
        cdef int grade
        if request.is_foreign:
            return self.every_outcome(request, rack, what, reply, n)
        cdef bint is_open = what == OUT_ERROR and self.protocol.fate_of(reply, n) & FATE_OPEN
        if rack == request.primary:
            if what != OUT_UNREACHABLE and not is_open and (what == OUT_ERROR or not request.primary_failed):
                return self.answers.complete(request, reply, n)
            request.primary_failed = True
        if what != OUT_UNREACHABLE:
            grade = GRADE_ERROR if is_open else self.staleness.grade(request, rack)
            if request.primary_failed and grade == GRADE_WHOLE:
                return self.answers.complete(request, reply, n)
            if what == OUT_ERROR:
                grade = GRADE_ERROR
            if grade > request.reserve_grade:
                self.keep_reserve(request, reply, n)
                request.reserve_grade = <uint8_t>(grade if request.has_reserve else GRADE_NONE)
        if request.primary_failed and request.reserve_grade == GRADE_WHOLE:
            return self.use_reserve(request)
        if request.pending == 0:
            if request.reserve_grade == GRADE_EMPTY and not self.staleness.are_all_empty(request):
                return self.answers.fail(request, request.error_code)  # whoever knows the count has not said
            if request.has_reserve:
                return self.use_reserve(request)
            # Who missed it gets it later, and other datacenters have it: it is not refused.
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
        cdef ReplySet* replies = request.replies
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
        if verdict == QUORUM_DIFFER and size and self.may_read_anew(request):
            return self.read_anew(request, p, size)
        return self.decide(request, verdict)

    cdef bint may_read_anew(self, Request* request) noexcept:
        """Of three replies that differ one may be older than what a quorum has taken. Not with later requests of its
        client under way: it would see their writes."""
        cdef RequestQueue* queue
        cdef Request* whole = request.parent if request.parent != NULL else request
        if request.is_write or request.is_restamped or request.mode != PLAN_QUORUM or whole.client == NULL or (
                whole.shard or self.owners.table.racks < 3 or request.pending):
            return False
        queue = &(<SourceConn>whole.client).queue
        return queue.tail != queue.head and whole == queue.items[(queue.tail - 1) & queue.mask]

    cdef int read_anew(self, Request* request, const char* p, size_t n) except -1:
        """Once: who has answered has come to the writes that were sent to it before."""
        cdef bytes copy = p[:n]                     # p is part of a buffer that may move now
        cdef int rack
        reply_set_free(request.replies)
        request.replies = reply_set_new(self.owners.table.racks)
        if request.replies == NULL:
            return self.answers.fail(request, E_NO_MEMORY)
        request.is_restamped = True
        request.put_off = 0
        request.pending = <uint16_t>self.owners.table.racks
        request.refs += 1
        for rack in range(self.owners.table.racks):
            if self.steps.to_node(request, rack, command_row(request.command), copy, n, False) == DOWN:
                self.outcome(request, rack, OUT_UNREACHABLE, NULL, 0, NULL, 0)
        request_release(request)
        return 0

    cdef int ask_missed(self, Request* request, const char* p, size_t n) except -1:
        """A read of a quorum that has none only because replicas put it off: they are asked once more, to answer."""
        cdef bytes copy = p[:n]                     # p is part of a buffer that may move now
        cdef int rack
        request.is_forced = True
        request.refs += 1
        for rack in range(self.owners.table.racks):
            if reply_set_again(request.replies, rack):
                request.pending += 1
                if self.steps.to_node(request, rack, command_row(request.command), copy, n, False) == DOWN:
                    self.outcome(request, rack, OUT_UNREACHABLE, NULL, 0, NULL, 0)
        request_release(request)
        return 0

    cdef int watch_read(self, Request* request, int what, const char* reply, size_t reply_len,
                        const char* p, size_t n) except -1:
        """With read repair: when a reply, late ones too, differs from an earlier one, the keys are looked at again."""
        cdef ReplySet* replies = request.replies
        cdef uint64_t digest
        if what != OUT_GOOD or replies == NULL or replies.first_good < 0 or n == 0 or request.is_differing:
            return 0
        digest = self.protocol.digest_of(command_row(request.command), reply, reply_len)
        if replies.replicas[replies.first_good].digest != digest:
            request.is_differing = True
            self.path.slab.add(self.path.cells.read_repairs, 1)
            self.unsure.copy_keys(request, p, n, COPY_READ)
        return 0

    cdef int decide(self, Request* request, int verdict) except -1:
        cdef uint64_t[3] lacking
        cdef ReplySet* replies = request.replies
        cdef const char* reply
        cdef size_t n
        if verdict == QUORUM_WAIT:
            return 0
        if verdict == QUORUM_FAILED or (verdict == QUORUM_DIFFER and request.mode != PLAN_QUORUM):
            return self.quorum_error(request, verdict)
        lacking[0], lacking[1], lacking[2] = request.empty_racks, request.away_racks, request.doubtful_racks
        reply = reply_set_kept(replies, reply_set_answer(replies, request.primary, lacking), &n)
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
        cdef ReplySet* replies = request.replies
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

    def set_read_repairs(self, bint mends_reads):
        """Whether replicas whose replies to a read differ are mended."""
        self.mends_reads = mends_reads
