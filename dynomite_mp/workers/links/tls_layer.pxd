# Declarations of tls_layer.pyx: TLS between a socket and the buffers of its connection.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf


@cython.final
cdef class TlsLayer:
    cdef readonly object session    # ssl.SSLObject
    cdef readonly object failure    # the error that ended the session, or None
    cdef readonly bint is_open      # the handshake is complete
    cdef readonly bint is_queued    # the next step of the handshake waits for its turn
    cdef readonly uint64_t waited_ns  # in that queue, all steps together
    cdef uint64_t queued_ns
    cdef bint is_urgent             # its handshake goes before those of clients
    cdef bint has_ended             # the other side has sent close_notify
    cdef size_t decrypted           # bytes added to the input that the connection has not been told of
    cdef Buf wire                   # encrypted bytes that are not sent yet
    cdef object on_handshake        # (conn) -> None, after success or failure; None: nobody is told
    cdef object incoming
    cdef object outgoing
    cdef object read_record
    cdef object write_record

    cdef int decrypt(self, Buf* plain, size_t n) except -1
    cdef int read_records(self, Buf* plain) except -1
    cdef int encrypt(self, const char* p, size_t n) except -1
    cdef int handshake(self, Buf* plain) except -1
    cdef int close(self) except -1
    cdef int collect(self) except -1
