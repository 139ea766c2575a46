"""Passes requests between io workers. Each worker serves a subset of the keys.

A key belongs to io worker number `mixed token * workers / 2^32` (owners.worker_of), whichever worker accepted the
client. A request for another worker's key travels over a ring buffer and is served there like any other. Its reply
returns the same way. In a cluster with replicas, all keys belong to the first worker.

    send --record--> the io worker that serves it          serve:  a request --steps.from_worker--> the path
         <--record-- its reply --> answers.complete                answers.complete --> WorkerLink.send_reply

If another io worker leaves a read unanswered, this worker does the read on its own connections.

owners maps keys to workers, and worker_link handles the ring buffers.
"""

from libc.stdint cimport uint8_t, uint16_t

from dynomite_mp.protocol.command_lookup cimport ACCESS_READ, ACCESS_WRITE, CommandRow, command_row
from dynomite_mp.workers.io.path.codes cimport E_WORKER_LOST, E_WORKER_TIMEOUT, E_SPILL_FAILED
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.placing cimport Place
from dynomite_mp.workers.io.path.worker_link cimport (
    OFFER_FAILED, OFFER_FULL, LINK_NOTHING, LINK_TOOK_REPLY, LINK_TOOK_REQUEST, WorkerLink,
)
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.io.path.write_order cimport order_bucket
from dynomite_mp.workers.links.conn cimport REQUESTS_PER_TURN
from dynomite_mp.workers.links.hooks cimport HOLD, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, Request, request_release


cdef enum:
    WORKER_GRACE_NS = 200000000      # added to the target's own time-out at the other io worker


cdef class OtherWorkers:
    def __cinit__(self, DataPath path, Steps steps, Owners owners, Answers answers):
        self.path = path
        self.steps = steps
        self.owners = owners
        self.answers = answers
        self.answers.worker_links = [None] * owners.worker_count

    def connect(self, index, WorkerLink link):
        """Register the link to another io worker."""
        self.answers.worker_links[index] = link

    def open(self):
        """Start serving the records of other io workers. Earlier, they would have found no datastore."""
        self.is_open = self.owners.worker_count > 1
        self.path.want_turn()

    cdef int send(self, Request* request, const Place* place, const char* p, size_t n) except -1:
        """Send a request as one record to the io worker that serves it."""
        cdef WorkerLink link = <WorkerLink>self.answers.worker_links[place.worker]
        cdef const CommandRow* row = command_row(request.command)
        # A request that needs that worker's own state of a key is never taken back, just like a write.
        cdef bint stays = row.access != ACCESS_READ or row.is_planned
        cdef int kind = 2 * stays + (place.has_several != 0)
        cdef int taken = link.send_request(request, place.flags, self.path.now_ns, self.path.timeout_ns, p, n,
                                           request.parent != NULL, kind, <uint16_t>order_bucket(place.token))
        if taken == OFFER_FULL:
            return HOLD
        if taken == OFFER_FAILED:
            self.answers.fail(request, E_SPILL_FAILED)
            return REFUSED
        request.refs += 1
        self.path.in_flight += 1
        if not self.path.ticking:
            self.path.start_ticking()
        self.path.slab.add(self.path.cells.worker_sent, 1)
        if not self.path.in_turn:
            self.path.want_turn()
        return TAKEN

    cdef int serve(self) except -1:
        """Handle the records from other io workers: their requests for this worker's keys, and their replies."""
        cdef WorkerLink link
        cdef Request* request
        cdef const char* p
        cdef size_t n
        cdef int what, handled
        self.path.receives += 1
        for link in self.answers.worker_links:
            if link is None:
                continue
            link.send_overflow()
            handled = 0
            while handled < REQUESTS_PER_TURN:
                what = link.next_record(&p, &n, &request)
                if what == LINK_NOTHING:
                    break
                if what == LINK_TOOK_REPLY:
                    link.heard_ns = self.path.now_ns
                    self.path.in_flight -= 1
                    self.path.slab.add(self.path.cells.worker_replies_received, 1)
                    request.reply_marks = <uint8_t>link.reply_status
                    self.answers.complete(request, p, n)
                    request_release(request)
                elif what == LINK_TOOK_REQUEST and self.steps.from_worker(link, request, p, n) == HOLD:
                    request_release(request)
                    break                           # the record stays in the ring buffer, which slows its sender down
                link.done_record()
                handled += 1
            if handled == REQUESTS_PER_TURN:
                self.path.want_turn()
        return 0

    cdef int expire(self) except -1:
        """Fail the requests at other io workers that are past their deadline."""
        cdef WorkerLink link
        cdef Request* request
        for link in self.answers.worker_links:
            if link is None:
                continue
            while True:
                request = link.next_expired(self.path.now_ns, self.path.timeout_ns + WORKER_GRACE_NS)
                if request == NULL:
                    break
                self.path.in_flight -= 1
                self.path.slab.add(self.path.cells.timeouts, 1)
                self.answers.fail(
                    request, E_WORKER_TIMEOUT if command_row(request.command).access == ACCESS_WRITE else E_WORKER_LOST)
                request_release(request)
        return 0

    cdef int read_here(self) except -1:
        """Take over the reads that an unresponsive io worker has not answered."""
        cdef WorkerLink link
        cdef Request* request
        cdef void* client
        cdef bytes data
        for link in self.answers.worker_links:
            if link is None:
                continue
            for number, data in link.overdue_reads(self.path.now_ns, self.owners.peer_silence_ns):
                request = link.take(number)
                self.path.in_flight -= 1
                client = request.client if request.parent == NULL else request.parent.client
                if client != NULL:
                    (<SourceConn>client).wait_for_all()
                if request.state == REQUEST_WAITING and self.steps.begin_anew(
                        request, command_row(request.command), data, len(data)) == HOLD:
                    self.answers.fail(request, E_WORKER_LOST)
                request_release(request)
        return 0

    cdef void ring_doorbells(self) noexcept:
        cdef WorkerLink link
        for link in self.answers.worker_links:
            if link is not None:
                link.ring_doorbell()
