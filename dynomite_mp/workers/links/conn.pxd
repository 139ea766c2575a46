# Declarations of conn.pyx: the epoll set and the connections on it.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.workers.links.socket_calls cimport SocketCalls
from dynomite_mp.workers.links.tls_layer cimport TlsLayer

cdef extern from "<sys/epoll.h>" nogil:
    enum:
        EPOLLIN
        EPOLLOUT
        EPOLLRDHUP
    unsigned int EPOLLET
    ctypedef union epoll_data_t:
        void* ptr
    cdef struct epoll_event:
        uint32_t events
        epoll_data_t data


cdef enum:
    READ_CHUNK_BYTES = 65536        # at most this is received per connection and turn
    REQUESTS_PER_TURN = 512         # and at most this many requests are handled
    ACCEPTS_PER_TURN = 64
    KEEP_BYTES = 1048576            # an emptied buffer above this size is freed at once


cdef class PollSet:
    cdef readonly int fd
    cdef epoll_event* events
    cdef void** dirty               # borrowed Conn pointers, flushed at the end of the turn
    cdef size_t dirty_count
    cdef size_t dirty_room
    cdef list ready                 # connections with whole requests left in their buffer
    cdef list graveyard             # closed in this turn, freed at its end
    cdef object urgent_handshakes   # deque of connections whose TLS handshake can do a step: peers and datastores
    cdef object handshakes          # the same for clients
    cdef bint has_handshakes
    cdef dict conns                 # fd -> Conn: the one strong reference
    cdef uint64_t now_ns            # CLOCK_MONOTONIC, read once a turn
    cdef uint64_t awake_ns          # when this process last resumed; deadlines count from then at the earliest
    cdef uint64_t turns
    cdef uint64_t receives          # the number of successful receives
    cdef uint64_t busy_ns
    cdef object schedule_turn       # () -> None: run turn() once more soon
    cdef bint in_turn
    cdef bint turn_scheduled
    cdef bint lingers               # see linger()
    cdef SocketCalls calls          # None: each recv and send is a system call
    cdef bint must_leave            # the event loop has work to do

    cdef uint64_t window            # when the current counting window began
    cdef uint64_t sources           # connections that sent requests in this window
    cdef uint64_t reads             # reads that brought requests in this window
    cdef uint64_t requests
    cdef uint64_t sent_on           # frames sent to peers in this window
    cdef bint hears_pieces          # the datastore sends the replies to a batch a few at a time
    cdef uint64_t rest_ns           # sleep before a lingering turn; 0: none
    cdef bint may_await             # wait for that datastore's reply instead: no pipelined request went to peers

    cdef int add(self, Conn conn, uint32_t events) except -1
    cdef void mark_dirty(self, Conn conn) noexcept
    cdef int mark_ready(self, Conn conn) except -1
    cdef int end_turn(self) except -1
    cdef uint64_t read_clock(self) noexcept nogil
    cpdef int turn(self) except -1
    cdef bint awaits_events(self) noexcept
    cdef int awaited_fd(self) noexcept
    cdef int look_again(self) except -1
    cdef int receive_together(self, int first, int count) except -1
    cdef size_t send_together(self, size_t first) except? 0
    cdef void count_source(self, Conn conn, int requests) noexcept
    cdef void end_window(self) noexcept
    cdef int one_turn(self, int wait_ms) except -1
    cdef void put_first(self, int count) noexcept
    cdef int serve_events(self, int count) except -1
    cdef int serve_ready(self) except -1
    cdef int queue_handshake(self, Conn conn) except -1
    cdef int serve_handshakes(self) except -1
    cdef int guarded_feed(self, Conn conn) except -1
    cdef int before_flush(self) except -1
    cdef int after_flush_turn(self) except -1


cdef class Conn:
    cdef object __weakref__
    cdef PollSet poll
    cdef readonly int fd            # -1 when closed
    cdef uint32_t mask              # events registered with epoll
    cdef uint32_t edge              # flags that go with EPOLLIN where it is edge-triggered, else 0
    cdef Buf inbuf
    cdef Buf outbuf
    cdef Buf* sendbuf               # what flush() sends: outbuf, or its encrypted twin
    cdef bint is_dirty
    cdef bint is_ready
    cdef bint is_paused             # EPOLLIN taken out: a source of requests over its budget
    cdef bint is_eof                # the other side has sent its last byte
    cdef bint has_ended             # edge-triggered: epoll has reported EOF, but some input may be unread
    cdef bint send_blocked          # a partial send: EPOLLOUT armed
    cdef bint is_last               # the socket is closed after this send; data and FIN should arrive together
    cdef bint keeps_sent            # sent bytes stay in outbuf until the subclass consumes them
    cdef size_t kept                # bytes at the start of outbuf that were sent
    cdef size_t withheld            # bytes at the end of outbuf that must not be sent yet
    cdef bint goes_first            # after a pause of the process it is read before the others: see put_first
    cdef bint shares_calls          # may use SocketCalls: readable() and flush() do no more than Conn's; nothing kept
    cdef size_t room                # buffer size of a recv whose result, `got`, is not handled yet; 0: none
    cdef ssize_t got                # bytes, or -errno
    cdef bint reads_much            # the last read filled its buffer, so the next gets a larger one
    cdef uint64_t window            # the PollSet.window in which it last sent a request
    cdef readonly TlsLayer tls      # None: plain text
    cdef uint64_t bytes_in          # plain bytes, also with TLS
    cdef uint64_t bytes_out

    cdef int feed(self) except -1
    cdef int readable(self) except -1
    cdef size_t make_room(self) noexcept
    cdef int writable(self) except -1
    cdef int on_eof(self) except -1
    cdef int on_closed(self, int error) except -1
    cdef int after_flush(self) except -1
    cdef int on_unsent(self, int error) except -1
    cdef int on_hangup(self, int error) except -1
    cdef int flush(self) except -1
    cdef void set_mask(self, uint32_t mask) noexcept
    cdef void look_once_more(self) noexcept
    cdef void update_mask(self) noexcept
    cdef void pause(self) noexcept
    cdef void resume(self) noexcept
    cdef int close_now(self, int error) except -1

    @cython.final
    cdef int received(self) except -1

    @cython.final
    cdef int after_send(self, ssize_t sent, size_t n) except -1

    @cython.final
    cdef int arrived(self) except -1

    @cython.final
    cdef int after_decrypt(self) except -1

    @cython.final
    cdef int shake_hands(self) except -1

    @cython.final
    cdef size_t unsent_bytes(self) noexcept

    @cython.final
    cdef int encrypt(self) except -1

    @cython.final
    cdef int flush_encrypted(self) except -1

    @cython.final
    cdef Buf* shared_output(self) except? NULL

    @cython.final
    cdef int end_tls(self) except -1

    @cython.final
    cdef int swap_socket(self, Conn other) except -1


cpdef uint64_t rest_for_pieces(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests) noexcept
cpdef uint64_t rest_after(uint64_t window_ns, uint64_t sources, uint64_t reads, uint64_t requests,
                          uint64_t sent_on) noexcept

cdef int socket_error(int fd)


cdef class Listener(Conn):
    cdef object sock
    cdef object on_accept           # (fd, address) -> None
    cdef object on_exhausted        # () -> None: out of file descriptors


cdef class Watch(Conn):
    pass


cdef class Timer(Conn):
    cdef object on_expiry           # () -> None
