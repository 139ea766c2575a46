"""TLS for one connection, using Python's `ssl` with memory BIOs.

TLS sits between the socket and the plain-text buffers of a `Conn` (conn.pyx), so parsers and subclasses see only plain
text. The connection makes all socket calls itself. security.py creates the layers for clients, peers and datastores.

    socket --recv--> free room of inbuf --decrypt--> inbuf
    outbuf --encrypt--> wire --send--> socket

Linking libssl would save about 2 us a request, but then every flaw in OpenSSL would need a release of this program.

Invariants:
- decrypt() takes every whole record, because no event comes for bytes that are left in a BIO;
- a BIO gets at most one record's worth at a time, because it never shrinks;
- a TLS error raises nothing: it is kept in `failure`, and the connection then closes.
"""

import ssl

from cpython.bytearray cimport PyByteArray_AS_STRING

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_free, buf_tail

cdef enum:
    TLS_RECORD_BYTES = 16384

cdef bytearray RECORD = bytearray(TLS_RECORD_BYTES)     # shared by all connections of the process
cdef object RECORD_SIZE = TLS_RECORD_BYTES


cdef class TlsLayer:
    def __init__(self, context, *, server_name=None, bint is_urgent=True, on_handshake=None):
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session = context.wrap_bio(self.incoming, self.outgoing, server_name is None, server_name)
        self.read_record, self.write_record = self.session.read, self.session.write
        self.is_urgent = is_urgent
        self.on_handshake = on_handshake

    def __dealloc__(self):
        buf_free(&self.wire)

    cdef int decrypt(self, Buf* plain, size_t n) except -1:
        """Take the n received bytes behind the tail of `plain`, and append what they decrypt to."""
        cdef bytes received = buf_tail(plain)[:n]
        cdef size_t at = 0
        while at < n and self.failure is None and not self.has_ended:
            self.incoming.write(received if n <= TLS_RECORD_BYTES else received[at:at + TLS_RECORD_BYTES])
            at += TLS_RECORD_BYTES
            if self.is_open:
                self.read_records(plain)
        return 0

    cdef int read_records(self, Buf* plain) except -1:
        cdef size_t size
        try:
            while self.incoming.pending and not self.has_ended:     # so the usual case raises no exception
                size = self.read_record(RECORD_SIZE, RECORD)
                if buf_append(plain, PyByteArray_AS_STRING(RECORD), size) < 0:
                    raise MemoryError
                self.decrypted += size
                self.has_ended = size == 0
        except ssl.SSLWantReadError:
            self.collect()                          # a key update has an answer
        except ssl.SSLZeroReturnError:
            self.has_ended = True
        except (ssl.SSLError, MemoryError) as failure:
            self.failure = failure
        return 0

    cdef int encrypt(self, const char* p, size_t n) except -1:
        """Append the bytes to `wire`, encrypted."""
        cdef size_t size
        try:
            while n:
                size = min(n, <size_t>TLS_RECORD_BYTES)
                self.write_record(p[:size])
                self.collect()
                p += size
                n -= size
        except (ssl.SSLError, MemoryError) as failure:
            self.failure = failure
        return 0

    cdef int handshake(self, Buf* plain) except -1:
        """Do the next step. After the last step, decrypt what has come behind it."""
        try:
            self.session.do_handshake()
            self.is_open = True
            self.read_records(plain)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as failure:
            self.failure = failure
        return self.collect()

    cdef int close(self) except -1:
        """Append the last record to `wire`: close_notify, or the alert of a failure."""
        self.on_handshake = None
        if self.is_open and self.failure is None:
            try:
                self.session.unwrap()
            except ssl.SSLError:
                pass                                # it wants the other side's close_notify, which is not awaited
        return self.collect()

    cdef int collect(self) except -1:
        cdef bytes output = self.outgoing.read()
        if buf_append(&self.wire, output, len(output)) < 0:
            raise MemoryError
        return 0
