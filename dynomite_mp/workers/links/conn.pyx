"""TCP and unix sockets, plain or with TLS, on a private epoll set below uvloop.

`PollSet` owns an epoll fd that uvloop watches with `add_reader`. When the fd is readable, `turn()` runs once. `Conn` is
a socket with an input and an output buffer. Its subclasses interpret the bytes: this module knows no protocol, request
or peer. A source is a connection that sends requests, and a rest is a short sleep that lets requests form a batch.

    uvloop -- add_reader(PollSet.fd) --> turn(), repeated while replies are awaited, for up to LINGER_NS:
        rest            if many sources each send few requests; or until the reply that all of them wait for
        epoll_wait      timeout 0 in the first turn, otherwise no timeout
        ready           feed() of connections that stopped at the request limit
        readable        recv <= 64 KB into inbuf -> feed() (<= 512 requests)
        writable        flush()
        TLS handshakes  for up to HANDSHAKES_NS, those of peers first
        again           with several events: send() to clients, epoll_wait, readable and writable once more
        dirty           one send() per connection that has output
        graveyard       connections closed in this turn are freed

Invariants:
- a turn calls `epoll_wait` once or twice, with one `recv` and one `send` per connection for each call;
- after share_calls(), one system call reads or writes several clients, so a client may have been read before its event
  is served;
- a connection with pending output is on the dirty list or has EPOLLOUT armed; outside a turn, `mark_dirty` schedules
  one;
- an edge-triggered connection (a client) is read again without a new event if a read filled its buffer, or if the end
  of the input came with the data: see look_once_more();
- a Conn pointer held by epoll or by the dirty list stays valid until the end of the turn, because closed connections
  wait in the graveyard;
- with TLS, encrypted bytes count as sent: a request that may have left must never be reported as not executed;
- buffers have read and write offsets, so a send moves no memory;
- the GIL is held during system calls, because releasing it would cost more than they do. Only a lingering turn waits or
  rests, at most until its timer expires. Other threads of this process (a name look-up) then wait too.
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
from dynomite_mp.protocol.buffer cimport (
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
    LINGER_NS = 5000000             # the longest that the event loop's own events have to wait
    STALL_NS = 400000000            # shorter than the time after which peers consider this node unresponsive
    ASKING_NS = 100000000           # a source counts as active for this long after its last request
    WINDOW_NS = 1000000             # sources are counted for this long before the next rest is set
    PAUSE_NS = 5000000              # a gap between turns in which a client may have sent two requests
    RESTING_SOURCES = 16            # fewer sources are served without a rest
    REST_NS_PER_SOURCE = 1250       # a small part of the time that one round of all sources takes
    REST_NS_PER_REQUEST = 500
    REST_NS = 60000                 # the longest ordinary rest
    LONG_REST_NS = 100000           # the longest rest if pipelined requests go to peers
    PIECES_REST_NS = 200000         # the longest rest if the datastore answers pipelines in pieces
    AWAITED_MS = 2                  # two windows, so a wait that times out is not followed by another
    HANDSHAKES_NS = 2000000         # per turn: clients that all reconnect must not make this node look unresponsive
    ENCRYPTED_BYTES = 262144        # at a time
    ENCRYPTED_SENDS = 4             # of that size for one connection in one turn
    TIMER_SLACK_NS = 1000           # how late the kernel may end a rest; the default is as long as a rest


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
            self.awake_ns = self.now_ns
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
        """Send the connection's output at the end of this turn. Outside a turn, schedule one."""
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

    def want_turn(self):
        """Run a turn soon although epoll may not fire."""
        if not self.turn_scheduled:
            self.turn_scheduled = True
            self.schedule_turn()

    cpdef int turn(self) except -1:
        """Run one turn of the data plane, and further turns while replies are awaited."""
        cdef uint64_t until
        self.turn_scheduled = self.must_leave = False
        self.one_turn(0)
        if not self.lingers:
            return 0
        until = self.now_ns + LINGER_NS
        while self.awaits_events() and self.lingers and not self.turn_scheduled and not self.must_leave and (
                self.now_ns < until):
            if self.rest_ns:
                rest_for(self.awaited_fd() if self.may_await else -1, self.rest_ns)
            self.one_turn(-1)

    cdef bint awaits_events(self) noexcept:
        """Hook: return whether an event is expected soon. If so, a timer in this set must bound the wait."""
        return False

    cdef int awaited_fd(self) noexcept:
        """Hook: return the socket whose next reply all new requests would have to wait for, or -1."""
        return -1

    cdef void count_source(self, Conn conn, int requests) noexcept:
        """Count requests that were read from a source in the current window."""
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
        self.sources = self.reads = self.requests = self.sent_on = 0

    def linger(self, doorbell_fd):
        """From now on wait here, not in the event loop, while replies are awaited; leave when the doorbell rings."""
        Watch(self, doorbell_fd)
        prctl(PR_SET_TIMERSLACK, TIMER_SLACK_NS)
        self.lingers = True

    def share_calls(self):
        """Batch the socket calls of clients from now on. Raise OSError if the kernel does not support it."""
        self.calls = SocketCalls()

    cdef int one_turn(self, int wait_ms) except -1:
        """Run one turn of the data plane, as in the module's diagram."""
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
        if self.ready:
            self.serve_ready()
        if count > 0:
            self.serve_events(count)
        if self.has_handshakes:
            self.serve_handshakes()
        if count > 1 and self.dirty_count > 1:
            self.look_again()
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
        """Under load, send replies first and poll again, so that new requests join those that are still unsent."""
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
        """Do the recv calls for a range of events in one system call, for the connections that allow it."""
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
        """Flush consecutive dirty connections that share calls, from `first` on. Return how many were flushed.

        All buffers are updated before any connection acts on its result, because that may add output to another.
        """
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

    cdef void put_first(self, int count) noexcept:
        """After a pause, move the connections with `goes_first` to the front of the events.

        Epoll orders sockets by their first unread byte, which says nothing about later bytes. A write that another node
        has acknowledged must not be overtaken by its client's next request, sent here or through a third node.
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
        """Call feed() so that an exception closes only this connection."""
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
        """Hook: the events of this turn are served, and the dirty connections are not flushed yet."""
        return 0

    cdef int after_flush_turn(self) except -1:
        """Hook: the output of this turn has been sent."""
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
        """Free the buffers that are empty. A source that was active recently keeps room for one read."""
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
        self.lingers = False            # the timer that bounds the wait is closed too
        for conn in list(self.conns.values()):
            conn.close_now(0)
        self.dirty_count = 0
        self.graveyard = []
        self.ready = []


cpdef uint64_t rest_after(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests,
                          uint64_t sent_on) noexcept:
    """Return how many nanoseconds to rest before a turn, from the counts of the last window.

    `reads` from `sources` brought `requests`, for which `sent_on` frames went to peers. Pipelined requests already form
    batches for the datastore. They do not if they are divided among peers, unless every peer gets every request.
    """
    if window_ns >= 2 * WINDOW_NS or sources < RESTING_SOURCES:
        return 0
    if requests < 2 * reads:
        return min(sources * REST_NS_PER_SOURCE, <uint64_t>REST_NS)
    if 4 * sent_on >= requests > sent_on:
        return min(2 * sources * REST_NS_PER_SOURCE, <uint64_t>LONG_REST_NS)
    return 0


cpdef uint64_t rest_for_pieces(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests) noexcept:
    """Return the rest for pipelines that the datastore answers in small pieces, each of which would cost a turn."""
    if window_ns >= 2 * WINDOW_NS or 2 * sources < RESTING_SOURCES or requests < 2 * reads:
        return 0
    return min(requests * REST_NS_PER_REQUEST, <uint64_t>PIECES_REST_NS)


cdef void rest(uint64_t rest_ns) noexcept:
    cdef timespec wanted
    wanted.tv_sec = 0
    wanted.tv_nsec = <long>rest_ns
    nanosleep(&wanted, NULL)


cdef void rest_for(int fd, uint64_t rest_ns) noexcept:
    """Wait until `fd` is readable, for at most AWAITED_MS. Without an fd, sleep for `rest_ns`."""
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
    """One socket, which owns its fd. A subclass interprets the input in feed()."""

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
        """Consume the complete messages in inbuf."""
        raise NotImplementedError

    cdef int on_closed(self, int error) except -1:
        """Hook: the connection is closed. `error` is an errno or 0. Called once."""

    cdef int after_flush(self) except -1:
        """Hook: all output has been sent."""

    cdef int on_unsent(self, int error) except -1:
        """Hook: a send has failed, so the other side takes no more output."""
        self.close_now(error)

    cdef int on_hangup(self, int error) except -1:
        """Hook: the other side has hung up, and there is nothing to read."""
        self.close_now(error)

    cdef int on_eof(self) except -1:
        self.close_now(0)
        return 0

    cdef size_t make_room(self) noexcept:
        """Reserve room in inbuf for the next recv, and return its size. Return 0 if memory is out."""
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
        """Handle the result of the last recv, whose bytes are already in inbuf."""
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
        """Handle the result of a send of n bytes. `sent` is a byte count or -errno."""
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
        """Return the number of plain bytes that may be encrypted now."""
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
        """Return all output, encrypted, in a buffer that lives as long as the connection. NULL: call flush()."""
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
        """Set the same mask again, so that the kernel reports unread input for which no new edge will come."""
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
        # close() does not remove a file from epoll if another process also has it open, as with listeners and
        # doorbells.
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
        """Stop accepting connections until restart()."""
        self.pause()

    def restart(self):
        self.resume()

    def close(self):
        self.close_now(0)


cdef class Watch(Conn):
    """Watches a file of the event loop, and ends lingering when it is readable. The file's owner reads it."""

    def __init__(self, PollSet poll, fd):
        self.poll = poll
        self.fd = os.dup(fd)
        poll.add(self, EPOLLIN)

    cdef int readable(self) except -1:
        self.poll.must_leave = True
        return 0


cdef class Timer(Conn):
    """A periodic kernel timer in the epoll set, which calls `on_expiry()`.

    A short event loop timer would put a deadline on each of the loop's sleeps, and a sleep with a near deadline costs
    more. On a virtual machine, the kernel reprograms its timer at the start and at the end of such a sleep, each time
    with an exit to the host.
    """

    def __init__(self, PollSet poll, on_expiry):
        self.poll = poll
        self.on_expiry = on_expiry
        self.fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC)
        if self.fd < 0:
            raise OSError(c_errno, "timerfd_create failed")
        poll.add(self, EPOLLIN)

    def every(self, uint32_t period_ms):
        """Call `on_expiry()` with this period from now on. A period of 0 stops the timer."""
        cdef itimerspec spec
        if self.fd < 0:     # closing the other connections can still queue requests
            return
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
