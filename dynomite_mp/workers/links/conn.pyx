"""TCP and unix sockets, plain or with TLS, on an epoll set of our own, below uvloop.

What it is: `PollSet` owns an epoll fd that uvloop watches by `add_reader`; when it is readable, `turn()` runs once.
`Conn` is a socket with an input and an output buffer. Its subclasses decide what the bytes mean.

What it is not: it knows no protocol, no request and no peer.

    uvloop -- add_reader(PollSet.fd) --> turn(), and again while replies are awaited, up to LINGER_NS:
        rest      when many sources ask, each for little at a time; or until the reply that all wait for
        epoll_wait; timeout 0 at first and while output is postponed, else none
        ready     feed() of connections that stopped at the request limit
        readable  recv <= 64 KB into inbuf -> feed()     (<= 512 requests)
        writable  flush()
        TLS       handshakes for up to HANDSHAKES_NS, those of peers first
        again     with several events: send() to clients, epoll_wait, readable and writable once more
        dirty     one send() per connection that has output
        graveyard connections closed in this turn are freed

Invariants:
- one or two `epoll_wait` a turn; one `recv` and one `send` per connection and `epoll_wait`;
- after share_calls() those of clients are made several in one system call: a client may have been read before its
  event is served;
- a connection on which output was put is on the dirty list, is postponed or has EPOLLOUT armed; outside a turn
  `mark_dirty` schedules one;
- edge-triggered connections (clients) are read again without a new event when a read has filled its room, or the end
  of the input has come with it: see look_once_more();
- a Conn pointer held by epoll or by the dirty list stays valid until the end of the turn: closed connections
  wait in the graveyard;
- with TLS, what is encrypted counts as sent: a request that may have left must never be reported as not executed;
- buffers are never moved per send; they have read and write offsets;
- the GIL is kept over system calls: giving it back would cost more than they do. Only a lingering turn waits or rests,
  until its timer at the latest; another thread of this process (a name look-up) then waits as long.
"""

import errno
import logging
import os
import socket as socket_module
from collections import deque

cimport cython
from libc.errno cimport EAGAIN, EINTR, EMFILE, ENFILE, ENOBUFS, ENOMEM, EPROTO, errno as c_errno
from libc.stdlib cimport free, malloc, realloc
from libc.stdint cimport uint32_t, uint64_t
from posix.time cimport CLOCK_MONOTONIC, timespec
from posix.unistd cimport close as c_close, read as c_read

from dynomite_mp.ipc.clock cimport monotonic_ns
from dynomite_mp.proto.buffer cimport (
    Buf, buf_clear, buf_consume, buf_free, buf_init, buf_len, buf_ptr, buf_reserve, buf_shrink_idle,
)
from dynomite_mp.workers.links.socket_calls cimport (
    CALLS_MOST, MSG_DONTWAIT, MSG_MORE, MSG_NOSIGNAL, SocketCalls, c_recv, c_send,
)
from dynomite_mp.workers.links.tls_layer cimport TlsLayer

cdef extern from "<sys/epoll.h>" nogil:
    enum:
        EPOLLERR
        EPOLLHUP
        EPOLL_CTL_ADD
        EPOLL_CTL_MOD
        EPOLL_CTL_DEL
        EPOLL_CLOEXEC
    int epoll_create1(int flags)
    int epoll_ctl(int epfd, int op, int fd, epoll_event* event)
    int epoll_wait(int epfd, epoll_event* events, int maxevents, int timeout)

cdef extern from "<sys/timerfd.h>" nogil:
    enum:
        TFD_NONBLOCK
        TFD_CLOEXEC
    cdef struct itimerspec:
        timespec it_interval
        timespec it_value
    int timerfd_create(int clockid, int flags)
    int timerfd_settime(int fd, int flags, const itimerspec* new_value, itimerspec* old_value)

cdef extern from "<sys/prctl.h>" nogil:
    enum:
        PR_SET_TIMERSLACK
    int prctl(int option, unsigned long value)

cdef extern from "<poll.h>" nogil:
    enum:
        POLLIN
    cdef struct pollfd:
        int fd
        short events
    int c_poll "poll"(pollfd* watched, unsigned long count, int timeout)

cdef extern from "<time.h>" nogil:
    int nanosleep(const timespec* wanted, timespec* left)

log = logging.getLogger("dynomite_mp.io")

cdef enum:
    EVENTS_PER_TURN = 1024
    FIRST_READ_BYTES = 16384
    CALLS_LEAST = 4                 # fewer sockets are served as cheaply one by one
    LINGER_NS = 5000000             # so long the event loop's own events may have to wait
    STALL_NS = 400000000            # less than what others take for silence
    ASKING_NS = 100000000           # so long after its last request a source is expected to ask again
    WINDOW_NS = 1000000             # so long sources are counted before the next rest is set
    PAUSE_NS = 5000000              # without a turn: so long that a client may have asked twice meanwhile
    RESTING_SOURCES = 16            # fewer are served as they come
    REST_NS_PER_SOURCE = 1250       # a small part of what one round of all of them takes
    REST_NS_PER_REQUEST = 500
    REST_NS = 60000                 # at most
    LONG_REST_NS = 100000           # the same where pipelined requests go to peers
    PIECES_REST_NS = 200000         # or are answered in pieces
    AWAITED_MS = 2                  # two windows: behind a wait that has run out, none follows
    HANDSHAKES_NS = 2000000         # of a turn: clients that all reconnect must not make this node look unresponsive
    ENCRYPTED_BYTES = 262144        # at a time
    ENCRYPTED_SENDS = 4             # of that size for one connection in one turn
    TIMER_SLACK_NS = 1000           # how late the kernel may end a rest; its default is as long as a rest


cdef class PollSet:
    """The epoll set of one io worker. `schedule_turn` is called when a turn is wanted although no event will come."""

    def __cinit__(self):
        self.fd = epoll_create1(EPOLL_CLOEXEC)
        if self.fd < 0:
            raise OSError(c_errno, "epoll_create1 failed")
        self.events = <epoll_event*>malloc(EVENTS_PER_TURN * sizeof(epoll_event))
        self.dirty_room = 1024
        self.dirty = <void**>malloc(self.dirty_room * sizeof(void*))
        if self.events == NULL or self.dirty == NULL:
            raise MemoryError
        self.ready = []
        self.postponed = []
        self.graveyard = []
        self.urgent_handshakes, self.handshakes = deque(), deque()
        self.conns = {}
        self.read_clock()

    def __init__(self, schedule_turn):
        self.schedule_turn = schedule_turn

    def __dealloc__(self):
        free(self.events)
        free(self.dirty)
        if self.fd >= 0:
            c_close(self.fd)

    cdef uint64_t read_clock(self) noexcept nogil:
        cdef uint64_t before = self.now_ns
        self.now_ns = monotonic_ns()
        if self.now_ns - before > STALL_NS:
            self.stalled_ns = self.awake_ns = self.now_ns
        return self.now_ns

    cdef int add(self, Conn conn, uint32_t events) except -1:
        """Registers the connection; the set keeps it alive until close_now()."""
        cdef epoll_event event
        event.events = events
        event.data.ptr = <void*>conn
        if epoll_ctl(self.fd, EPOLL_CTL_ADD, conn.fd, &event) < 0:
            raise OSError(c_errno, "epoll_ctl failed")
        conn.mask = events
        self.conns[conn.fd] = conn
        return 0

    cdef void mark_dirty(self, Conn conn) noexcept:
        """Its output is sent at the end of this turn, or of one that is scheduled now."""
        cdef void** grown
        if conn.is_dirty or conn.fd < 0:
            return
        if self.dirty_count == self.dirty_room:
            grown = <void**>realloc(self.dirty, 2 * self.dirty_room * sizeof(void*))
            if grown == NULL:
                return              # EPOLLOUT is not armed, but the next output marks it again
            self.dirty = grown
            self.dirty_room *= 2
        conn.is_dirty = True
        self.dirty[self.dirty_count] = <void*>conn
        self.dirty_count += 1
        if not self.in_turn:
            self.want_turn()

    cdef int mark_ready(self, Conn conn) except -1:
        if not conn.is_ready and conn.fd >= 0:
            conn.is_ready = True
            self.ready.append(conn)
            if not self.in_turn:
                self.want_turn()

    cdef int postpone(self, Conn conn) except -1:
        """For its flush(): that is called again in the next turn, which comes after a rest, events or not."""
        self.postponed.append(conn)

    def want_turn(self):
        """Run a turn soon although epoll may not fire."""
        if not self.turn_scheduled:
            self.turn_scheduled = True
            self.schedule_turn()

    cpdef int turn(self) except -1:
        """Turns of the data plane: one, and more while replies are awaited."""
        cdef uint64_t until
        self.turn_scheduled = self.must_leave = False
        self.one_turn(0)
        if not self.lingers:
            return 0
        until = self.now_ns + LINGER_NS
        while self.awaits_events() and self.lingers and not self.turn_scheduled and not self.must_leave and (
                self.now_ns < until):
            if self.postponed:
                rest(min(2 * self.rest_ns, <uint64_t>(2 * REST_NS)))
            elif self.rest_ns and self.now_ns >= self.all_wait_until_ns:
                rest_for(self.awaited_fd() if self.may_await else -1, self.rest_ns)
            self.one_turn(0 if self.postponed else -1)
        if self.postponed:
            self.want_turn()

    cdef bint awaits_events(self) noexcept:
        """For the orchestrator: whether something will come soon, and a timer in this set ends the waiting else."""
        return False

    cdef int awaited_fd(self) noexcept:
        """For the orchestrator: the socket whose next reply all that is read meanwhile would wait for; -1: none."""
        return -1

    cdef void count_source(self, Conn conn, int requests) noexcept:
        """So many requests have been read from it."""
        if requests == 0:
            return
        self.reads += 1
        self.requests += <uint64_t>requests
        if conn.window != self.window:
            conn.window = self.window
            self.sources += 1

    cdef void end_window(self) noexcept:
        """Sets how long to rest before each turn of the next window."""
        self.rest_ns = rest_after(self.now_ns - self.window, self.sources, self.reads, self.requests, self.sent_on)
        self.may_await = self.hears_pieces and self.rest_ns == 0 and self.sent_on == 0
        if self.hears_pieces and self.rest_ns == 0:
            self.rest_ns = rest_for_pieces(self.now_ns - self.window, self.sources, self.reads, self.requests)
        self.window = self.now_ns
        self.crowd = self.sources
        self.sources = self.reads = self.requests = self.sent_on = 0

    def linger(self, doorbell_fd):
        """From now on wait here, not in the event loop, while replies are awaited; leave when the doorbell rings."""
        Watch(self, doorbell_fd)
        prctl(PR_SET_TIMERSLACK, TIMER_SLACK_NS)
        self.lingers = True

    def share_calls(self):
        """From now on one system call reads many clients, or sends to them. OSError: not with this kernel."""
        self.calls = SocketCalls()

    cdef int one_turn(self, int wait_ms) except -1:
        """One turn of the data plane; see the picture above."""
        cdef int count
        cdef uint64_t started
        self.in_turn = True
        count = epoll_wait(self.fd, self.events, EVENTS_PER_TURN, wait_ms)
        started = self.read_clock()
        self.turns += 1
        if started - self.window >= WINDOW_NS:
            if started - self.window >= PAUSE_NS:
                self.put_first(count)
            self.end_window()
        if self.stall_ns and started > self.beat_ns + self.stall_ns:
            self.stalled(self.beat_ns)
        if self.ready:
            self.serve_ready()
        if count > 0:
            self.serve_events(count)
        if self.has_handshakes:
            self.serve_handshakes()
        if count > 1 and self.dirty_count > 1:
            self.look_again()
        if self.postponed:
            for conn in self.postponed:
                self.mark_dirty(<Conn>conn)
            self.postponed = []
        try:
            self.before_flush()
            self.end_turn()
            self.after_flush_turn()
        finally:
            self.in_turn = False
        if self.ready or self.has_handshakes:
            self.want_turn()
        self.busy_ns += self.read_clock() - started

    cdef int look_again(self) except -1:
        """Under load replies leave before requests do, and what comes meanwhile joins those requests."""
        cdef size_t i = 0, left = 0
        cdef int count
        cdef Conn conn
        while i < self.dirty_count:
            conn = <Conn>self.dirty[i]
            if conn.shares_calls and self.calls is not None and i + CALLS_LEAST <= self.dirty_count:
                i += self.send_together(i)
                continue
            i += 1
            if conn.keeps_sent:
                self.dirty[left] = <void*>conn
                left += 1
                continue
            conn.is_dirty = False
            if conn.fd >= 0:
                conn.flush()
        self.dirty_count = left
        count = epoll_wait(self.fd, self.events, EVENTS_PER_TURN, 0)
        self.read_clock()
        if count > 0:
            self.serve_events(count)

    cdef int receive_together(self, int first, int count) except -1:
        """The recv of those among so many events whose readable() would begin with one."""
        cdef void* conns[CALLS_MOST]
        cdef int i
        cdef Conn conn
        for i in range(first, first + count):
            conn = <Conn>self.events[i].data.ptr
            if conn.shares_calls and conn.fd >= 0 and (conn.tls is None or conn.tls.is_open) and (
                    self.events[i].events & (EPOLLIN | EPOLLERR | EPOLLHUP) == EPOLLIN):
                conn.room = conn.make_room()
                if conn.room:
                    conns[self.calls.count] = <void*>conn
                    self.calls.recv(conn.fd, conn.inbuf.data + conn.inbuf.tail, conn.room)
        for i in range(self.calls.run() if self.calls.count else 0):
            conn = <Conn>conns[i]
            conn.got = self.calls.results[i]
            if conn.got > 0:
                conn.arrived()
        return 0

    cdef size_t send_together(self, size_t first) except? 0:
        """Flushes dirty connections from this one on, as long as they share calls; how many. All know what has left of
        their output before any acts on it, which may give output to another."""
        cdef void* conns[CALLS_MOST]
        cdef size_t sizes[CALLS_MOST]
        cdef Buf* outputs[CALLS_MOST]
        cdef Buf* output
        cdef size_t at = first
        cdef int i, count
        cdef Conn conn
        while at < self.dirty_count and self.calls.count < CALLS_MOST:
            conn = <Conn>self.dirty[at]
            if not conn.shares_calls or conn.fd < 0 or buf_len(&conn.outbuf) == 0:
                break
            output = &conn.outbuf if conn.tls is None else conn.shared_output()
            if output == NULL:
                break
            at += 1
            conn.is_dirty = False
            conns[self.calls.count], sizes[self.calls.count] = <void*>conn, buf_len(output)
            outputs[self.calls.count] = output
            self.calls.send(conn.fd, buf_ptr(output), buf_len(output))
        if at == first:
            conn.is_dirty = False
            if conn.fd >= 0:
                conn.flush()
            return 1
        count = self.calls.run()
        for i in range(count):
            conn = <Conn>conns[i]
            if conn.tls is None:
                conn.bytes_out += <uint64_t>max(self.calls.results[i], 0)
            buf_consume(outputs[i], <size_t>max(self.calls.results[i], 0))
        for i in range(count):
            conn = <Conn>conns[i]
            if conn.fd >= 0:
                conn.after_send(self.calls.results[i], sizes[i])
        return count

    cdef int stalled(self, uint64_t since_ns) except -1:
        """Hook: the process stood still for a while, and nothing has been handled since."""
        return 0

    def beat(self):
        """To be called well within stall_ns, again and again. After a stop a timer may be due before any turn is."""
        cdef uint64_t before = self.beat_ns
        self.beat_ns = self.read_clock()
        if self.stall_ns and self.beat_ns > before + self.stall_ns:
            self.stalled(before)

    cdef void put_first(self, int count) noexcept:
        """Epoll names sockets by their first byte, which says nothing of those behind it. A write that another node has
        acknowledged meanwhile must not be overtaken by what its client has asked next, here or by way of a third node.
        """
        cdef int i, first = 0
        cdef epoll_event event
        for i in range(count):
            if (<Conn>self.events[i].data.ptr).goes_first:
                event = self.events[first]
                self.events[first] = self.events[i]
                self.events[i] = event
                first += 1

    cdef int serve_events(self, int count) except -1:
        cdef int i
        cdef uint32_t events
        cdef Conn conn
        for i in range(count):
            if i % CALLS_MOST == 0 and i + CALLS_LEAST <= count and self.calls is not None:
                self.receive_together(i, min(count - i, <int>CALLS_MOST))
            conn = <Conn>self.events[i].data.ptr
            if conn.fd < 0:
                continue            # closed earlier in this turn
            events = self.events[i].events
            try:
                if events & (EPOLLERR | EPOLLHUP) and not (events & EPOLLIN and conn.mask & EPOLLIN):
                    conn.on_hangup(socket_error(conn.fd))
                    continue
                if events & EPOLLRDHUP:
                    conn.has_ended = True
                if events & EPOLLOUT:
                    conn.writable()
                if events & EPOLLIN and conn.fd >= 0:
                    conn.readable()
            except Exception:
                log.exception("connection %r failed and is closed", conn)
                conn.close_now(0)

    cdef int serve_ready(self) except -1:
        cdef list ready = self.ready
        cdef Conn conn
        self.ready = []
        for conn in ready:
            conn.is_ready = False
            if conn.fd >= 0 and not conn.is_paused:
                self.guarded_feed(conn)

    cdef int queue_handshake(self, Conn conn) except -1:
        """The connection is not read until its handshake has done the next step."""
        if not conn.tls.is_queued:
            conn.tls.is_queued, conn.tls.queued_ns = True, self.now_ns
            (self.urgent_handshakes if conn.tls.is_urgent else self.handshakes).append(conn)
            self.has_handshakes = True
            if not self.in_turn:
                self.want_turn()
        return 0

    cdef int serve_handshakes(self) except -1:
        cdef Conn conn
        cdef uint64_t until_ns = self.read_clock() + HANDSHAKES_NS
        while self.has_handshakes and self.read_clock() < until_ns:
            conn = (self.urgent_handshakes or self.handshakes).popleft()
            self.has_handshakes = bool(self.urgent_handshakes or self.handshakes)
            try:
                if conn.fd >= 0:
                    conn.shake_hands()
            except Exception:
                log.exception("connection %r failed and is closed", conn)
                conn.close_now(0)
        return 0

    cdef int guarded_feed(self, Conn conn) except -1:
        """feed() outside the event loop's own guard: an exception closes this connection, no other."""
        try:
            conn.feed()
        except Exception:
            log.exception("connection %r failed and is closed", conn)
            conn.close_now(0)

    cdef int end_turn(self) except -1:
        """Flush what is dirty; a flush may close a connection and make others dirty, so the list may grow meanwhile."""
        cdef size_t i = 0
        cdef Conn conn
        while i < self.dirty_count:
            conn = <Conn>self.dirty[i]
            if conn.shares_calls and self.calls is not None and i + CALLS_LEAST <= self.dirty_count:
                i += self.send_together(i)
                continue
            i += 1
            conn.is_dirty = False
            if conn.fd >= 0:
                conn.flush()
        self.dirty_count = 0
        if self.graveyard:
            self.graveyard = []

    cdef int before_flush(self) except -1:
        """For the orchestrator: events are served, nothing is sent yet."""
        return 0

    cdef int after_flush_turn(self) except -1:
        """For the orchestrator: everything is sent."""
        return 0

    def connections(self):
        """Every open connection, listeners included."""
        return list(self.conns.values())

    def buffered_bytes(self):
        """Memory held in the buffers of all connections."""
        cdef Conn conn
        cdef size_t total = 0
        for conn in self.conns.values():
            total += conn.inbuf.cap + conn.outbuf.cap + (0 if conn.tls is None else conn.tls.wire.cap)
        return total

    def shrink_idle(self):
        """Gives back the memory of buffers that are empty now; who has just asked keeps the room for one read."""
        cdef Conn conn
        cdef uint64_t now_ns = monotonic_ns()
        for conn in self.conns.values():
            buf_shrink_idle(&conn.inbuf, FIRST_READ_BYTES if now_ns - conn.window < ASKING_NS else 0)
            buf_shrink_idle(&conn.outbuf, 0)
            if conn.tls is not None:
                buf_shrink_idle(&conn.tls.wire, 0)

    def close_all(self):
        """Close every connection; the set itself stays usable."""
        cdef Conn conn
        self.lingers = False            # the timer that ends the waiting is one of them
        for conn in list(self.conns.values()):
            conn.close_now(0)
        self.dirty_count = 0
        self.graveyard = []
        self.ready = []
        self.postponed = []


cpdef uint64_t rest_after(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests,
                          uint64_t sent_on) noexcept:
    """How long to rest before a turn, ns, when in a window of that length so many sources asked for something.

    `reads` brought those `requests`, of which `sent_on` frames went to peers. Requests that come several at a time make
    batches for the datastore already; not so for peers, among which they are dealt out, unless each peer gets each.
    """
    if window_ns >= 2 * WINDOW_NS or sources < RESTING_SOURCES:
        return 0
    if requests < 2 * reads:
        return min(sources * REST_NS_PER_SOURCE, <uint64_t>REST_NS)
    if 4 * sent_on >= requests > sent_on:
        return min(2 * sources * REST_NS_PER_SOURCE, <uint64_t>LONG_REST_NS)
    return 0


cpdef uint64_t rest_for_pieces(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests) noexcept:
    """The same for pipelines where the datastore answers a batch in small pieces, each of which would make a turn."""
    if window_ns >= 2 * WINDOW_NS or 2 * sources < RESTING_SOURCES or requests < 2 * reads:
        return 0
    return min(requests * REST_NS_PER_REQUEST, <uint64_t>PIECES_REST_NS)


cdef void rest(uint64_t rest_ns) noexcept:
    cdef timespec wanted
    wanted.tv_sec = 0
    wanted.tv_nsec = <long>rest_ns
    nanosleep(&wanted, NULL)


cdef void rest_for(int fd, uint64_t rest_ns) noexcept:
    """Until it is readable; without one, so long."""
    cdef pollfd watched
    watched.fd, watched.events = fd, POLLIN
    if fd < 0 or c_poll(&watched, 1, AWAITED_MS) < 0:
        rest(rest_ns)


cdef int socket_error(int fd):
    """Pending error of the socket (errno), 0 for none."""
    try:
        with socket_module.socket(fileno=fd) as sock:
            try:
                return sock.getsockopt(socket_module.SOL_SOCKET, socket_module.SO_ERROR)
            finally:
                sock.detach()
    except OSError as failure:
        return failure.errno or errno.EIO


cdef class Conn:
    """One socket; owns the fd. A subclass says what its bytes mean in feed()."""

    def __cinit__(self):
        self.fd = -1
        buf_init(&self.inbuf)
        buf_init(&self.outbuf)
        self.sendbuf = &self.outbuf

    def __dealloc__(self):
        if self.fd >= 0:
            c_close(self.fd)
        buf_free(&self.inbuf)
        buf_free(&self.outbuf)

    def __repr__(self):
        return (f"<{type(self).__name__} fd={self.fd} in={buf_len(&self.inbuf)} out={buf_len(&self.outbuf)}"
                f"{' paused' if self.is_paused else ''}{' eof' if self.is_eof else ''}>")

    cdef int feed(self) except -1:
        """Bytes stand in inbuf; consume what is whole."""
        raise NotImplementedError

    cdef int on_closed(self, int error) except -1:
        """The connection is gone (error: errno or 0); called once."""

    cdef int after_flush(self) except -1:
        """All output has left."""

    cdef int on_unsent(self, int error) except -1:
        """Nobody takes what is sent any more."""
        self.close_now(error)

    cdef int on_hangup(self, int error) except -1:
        """Nobody is there any more, and nothing is to be read."""
        self.close_now(error)

    cdef int on_eof(self) except -1:
        self.close_now(0)
        return 0

    cdef size_t make_room(self) noexcept:
        """For the next recv; 0: there is no memory."""
        if buf_reserve(&self.inbuf, READ_CHUNK_BYTES if self.reads_much else FIRST_READ_BYTES) < 0:
            return 0
        return min(self.inbuf.cap - self.inbuf.tail, <size_t>READ_CHUNK_BYTES)

    cdef int readable(self) except -1:
        if self.room:
            return self.received()
        if self.tls is not None and self.tls.is_queued:
            return 0
        self.room = self.make_room()
        if self.room == 0:
            self.close_now(ENOMEM)
            return 0
        self.got = c_recv(self.fd, self.inbuf.data + self.inbuf.tail, self.room, MSG_DONTWAIT)
        if self.got < 0:
            self.got = -c_errno
        elif self.got > 0:
            self.arrived()
        return self.received()

    @cython.final
    cdef int arrived(self) except -1:
        """Take what the last recv has put behind the tail of inbuf. Nothing may touch inbuf in between."""
        if self.tls is not None:
            return self.tls.decrypt(&self.inbuf, <size_t>self.got)
        self.inbuf.tail += <size_t>self.got
        return 0

    @cython.final
    cdef int received(self) except -1:
        """What the last recv has brought stands in inbuf."""
        cdef ssize_t got = self.got
        cdef bint is_full = <size_t>got == self.room
        self.room = 0
        if got > 0:
            self.reads_much = is_full or (self.reads_much and got > FIRST_READ_BYTES)
            if self.edge and (is_full or self.has_ended):
                self.look_once_more()
            self.poll.receives += 1
            if self.tls is not None:
                return self.after_decrypt() if self.tls.is_open else self.poll.queue_handshake(self)
            self.bytes_in += <uint64_t>got
            return self.feed()
        if got == 0:
            self.is_eof = True
            self.update_mask()
            return self.on_eof()
        if got != -EAGAIN and got != -EINTR:
            self.close_now(<int>-got)
        return 0

    cdef int writable(self) except -1:
        self.flush()
        return 0

    cdef int flush(self) except -1:
        """One send; what does not fit waits for EPOLLOUT."""
        cdef bint keeps = self.keeps_sent and self.sendbuf == &self.outbuf
        cdef size_t skip = self.kept if keeps else 0
        cdef size_t n = buf_len(self.sendbuf) - skip - self.withheld
        cdef ssize_t sent
        if self.tls is not None:
            return self.flush_encrypted()
        if n == 0:
            if self.send_blocked:
                self.send_blocked = False
                self.update_mask()
            self.after_flush()
            return 0
        sent = c_send(self.fd, buf_ptr(self.sendbuf) + skip, n,
                      MSG_NOSIGNAL | MSG_DONTWAIT | (MSG_MORE if self.is_last else 0))
        if sent < 0:
            sent = -c_errno
        elif sent > 0:
            self.bytes_out += <uint64_t>sent
            if keeps:
                self.kept += <size_t>sent
            else:
                buf_consume(self.sendbuf, <size_t>sent)
        return self.after_send(sent, n)

    @cython.final
    cdef int after_send(self, ssize_t sent, size_t n) except -1:
        """So many of n bytes have left; or -errno."""
        if sent < 0 and sent != -EAGAIN and sent != -EINTR and sent != -ENOBUFS:
            self.on_unsent(<int>-sent)
            return 0
        if sent < <ssize_t>n:
            if not self.send_blocked:
                self.send_blocked = True
                self.update_mask()
            return 0
        if self.sendbuf.cap > KEEP_BYTES:
            buf_shrink_idle(self.sendbuf, 0)
        if self.send_blocked:
            self.send_blocked = False
            self.update_mask()
        self.after_flush()

    # ---- TLS

    def accept_tls(self, TlsLayer layer not None):
        self.tls = layer
        if buf_len(&self.inbuf):
            layer.incoming.write(buf_ptr(&self.inbuf)[:buf_len(&self.inbuf)])
            buf_clear(&self.inbuf)
            self.bytes_in = 0
            self.poll.queue_handshake(self)

    @cython.final
    cdef int shake_hands(self) except -1:
        cdef TlsLayer tls = self.tls
        tls.is_queued = False
        tls.waited_ns += self.poll.now_ns - tls.queued_ns
        tls.handshake(&self.inbuf)
        if tls.on_handshake is not None and (tls.is_open or tls.failure is not None):
            tls.on_handshake(self)
        if self.fd < 0:
            return 0
        if self.edge:
            self.look_once_more()                   # it was not read while it was queued
        self.poll.mark_dirty(self)
        return self.after_decrypt()

    @cython.final
    cdef int after_decrypt(self) except -1:
        cdef TlsLayer tls = self.tls
        if tls.failure is not None:
            return self.close_now(EPROTO)
        if buf_len(&tls.wire):
            self.poll.mark_dirty(self)
        if tls.decrypted:
            self.bytes_in += tls.decrypted
            tls.decrypted = 0
            self.feed()
        if tls.has_ended and self.fd >= 0 and not self.is_eof:
            self.is_eof = True
            self.update_mask()
            self.on_eof()
        return 0

    @cython.final
    cdef size_t unsent_bytes(self) noexcept:
        """Plain bytes that may be encrypted now."""
        return buf_len(&self.outbuf) - (self.kept if self.keeps_sent else 0) - self.withheld

    @cython.final
    cdef int encrypt(self) except -1:
        cdef size_t n = min(self.unsent_bytes(), <size_t>ENCRYPTED_BYTES)
        self.tls.encrypt(buf_ptr(&self.outbuf) + (self.kept if self.keeps_sent else 0), n)
        self.bytes_out += n
        if self.keeps_sent:
            self.kept += n
        else:
            buf_consume(&self.outbuf, n)
        return 0

    @cython.final
    cdef Buf* shared_output(self) except? NULL:
        """Valid as long as the connection: all its output, encrypted. NULL: it needs a flush() of its own."""
        if not self.tls.is_open or buf_len(&self.tls.wire) or buf_len(&self.outbuf) > ENCRYPTED_BYTES:
            return NULL
        self.encrypt()
        return &self.tls.wire if self.tls.failure is None else NULL

    @cython.final
    cdef int flush_encrypted(self) except -1:
        """Encrypt more only when `wire` is empty, so that a slow reader holds little beside outbuf."""
        cdef TlsLayer tls = self.tls
        cdef size_t n
        cdef ssize_t sent
        cdef int _
        for _ in range(ENCRYPTED_SENDS):
            if tls.is_open and buf_len(&tls.wire) == 0:
                self.encrypt()
            if tls.failure is not None:
                return self.close_now(EPROTO)
            n = buf_len(&tls.wire)
            sent = c_send(self.fd, buf_ptr(&tls.wire), n, MSG_NOSIGNAL | MSG_DONTWAIT) if n else 0
            if sent < 0:
                sent = -c_errno
                if sent != -EAGAIN and sent != -EINTR and sent != -ENOBUFS:
                    buf_clear(&tls.wire)            # on_unsent() may flush again
                return self.after_send(sent, n)
            buf_consume(&tls.wire, <size_t>sent)
            if <size_t>sent < n or self.unsent_bytes() == 0:
                return self.after_send(sent, n)
            if not tls.is_open:                     # the output waits for the end of the handshake
                self.send_blocked = False
                self.update_mask()
                return 0
        self.send_blocked = True                    # other connections get their turn; EPOLLOUT brings the next one
        self.update_mask()
        self.look_once_more()
        return 0

    @cython.final
    cdef int end_tls(self) except -1:
        """Send close_notify or an alert, if the socket takes it at once."""
        self.tls.close()
        if buf_len(&self.tls.wire) and not self.send_blocked:
            c_send(self.fd, buf_ptr(&self.tls.wire), buf_len(&self.tls.wire), MSG_NOSIGNAL | MSG_DONTWAIT)
        buf_clear(&self.tls.wire)
        return 0

    @cython.final
    cdef int swap_socket(self, Conn other) except -1:
        """Exchange sockets, with their TLS. Neither may have a message half sent or half received."""
        cdef Conn conn
        self.fd, other.fd = other.fd, self.fd
        self.tls, other.tls = other.tls, self.tls
        for conn in (self, other):
            self.poll.conns[conn.fd] = conn
            conn.look_once_more()                   # epoll learns whose socket it is
        return 0

    # ---- epoll

    cdef void set_mask(self, uint32_t mask) noexcept:
        cdef epoll_event event
        if self.fd < 0 or mask == self.mask:
            return
        event.events = mask
        event.data.ptr = <void*>self
        if epoll_ctl(self.poll.fd, EPOLL_CTL_MOD, self.fd, &event) == 0:
            self.mask = mask

    cdef void look_once_more(self) noexcept:
        """There may be more to read, for which no edge will come: setting the same mask anew makes the kernel look."""
        cdef uint32_t mask = self.mask
        self.mask = 0
        self.set_mask(mask)

    cdef void update_mask(self) noexcept:
        cdef uint32_t mask = 0
        if not self.is_paused and not self.is_eof:
            mask |= EPOLLIN | self.edge
        if self.send_blocked:
            mask |= EPOLLOUT
        self.set_mask(mask)

    cdef void pause(self) noexcept:
        """Stop reading: a source of requests is over its budget, or waits for a condition."""
        if not self.is_paused:
            self.is_paused = True
            self.update_mask()

    cdef void resume(self) noexcept:
        if self.is_paused:
            self.is_paused = False
            self.update_mask()

    cdef int close_now(self, int error) except -1:
        """Close the socket; the object lives on in the graveyard until the end of the turn."""
        cdef int fd = self.fd
        if fd < 0:
            return 0
        if self.tls is not None:
            self.end_tls()
        self.fd = -1
        self.poll.graveyard.append(self)
        self.poll.conns.pop(fd, None)
        # Closing does not take out a file that another process holds open too: a listener's, the doorbell's.
        epoll_ctl(self.poll.fd, EPOLL_CTL_DEL, fd, NULL)
        c_close(fd)
        self.on_closed(error)
        if not self.poll.in_turn:
            self.poll.want_turn()       # a turn's end frees the graveyard


cdef class Listener(Conn):
    """A listening socket: calls `on_accept(fd, address)` for each new connection, `on_exhausted()` on EMFILE."""

    def __init__(self, PollSet poll, sock, on_accept, on_exhausted):
        self.poll = poll
        self.on_accept = on_accept
        self.on_exhausted = on_exhausted
        sock.setblocking(False)
        self.sock = sock
        self.fd = sock.fileno()
        poll.add(self, EPOLLIN)

    cdef int readable(self) except -1:
        cdef int _i
        for _i in range(ACCEPTS_PER_TURN):
            try:
                # The raw call: socket.accept() would build an object that has to be detached again.
                fd, address = self.sock._accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                break
            except OSError as failure:
                if failure.errno in (EMFILE, ENFILE, ENOBUFS, ENOMEM):
                    self.pause()
                    self.on_exhausted()
                    break
                raise
            self.on_accept(fd, address)
        return 0

    cdef int on_closed(self, int error) except -1:
        self.sock.detach()

    def stop(self):
        """Take the listener out of the set (no file descriptors left)."""
        self.pause()

    def restart(self):
        self.resume()

    def close(self):
        self.close_now(0)


cdef class Watch(Conn):
    """A file of the event loop's; when it is readable the set stops lingering. Whose it is reads it."""

    def __init__(self, PollSet poll, fd):
        self.poll = poll
        self.fd = os.dup(fd)
        poll.add(self, EPOLLIN)

    cdef int readable(self) except -1:
        self.poll.must_leave = True
        return 0


cdef class Timer(Conn):
    """A periodic timer of the kernel, in the epoll set: calls `on_expiry()`.

    Short timers of the event loop would bound each of its sleeps, and a sleep with a near end costs more: on a virtual
    machine the kernel's timer is programmed anew, by an exit to the host, at its begin and again at its end.
    """

    def __init__(self, PollSet poll, on_expiry):
        self.poll = poll
        self.on_expiry = on_expiry
        self.fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC)
        if self.fd < 0:
            raise OSError(c_errno, "timerfd_create failed")
        poll.add(self, EPOLLIN)

    def every(self, uint32_t period_ms):
        """From now on with this period; 0: no more."""
        cdef itimerspec spec
        spec.it_value.tv_sec = period_ms // 1000
        spec.it_value.tv_nsec = period_ms % 1000 * 1000000
        spec.it_interval = spec.it_value
        if timerfd_settime(self.fd, 0, &spec, NULL) < 0:
            raise OSError(c_errno, "timerfd_settime failed")

    cdef int readable(self) except -1:
        cdef uint64_t expirations
        if c_read(self.fd, &expirations, sizeof(expirations)) > 0:
            try:
                self.on_expiry()
            except Exception:
                log.exception("what a timer does failed")
        return 0
