"""Adapts values that come from datastores of other versions to this node's datastore.

    RESTORE --> datastore: "-ERR DUMP payload version" --learn--> refused: later values are converted

The key that was refused is repaired, as after any refusal. This module also detects a value that is too large for the
datastore. Sending it would close the connection, and fail the requests of other clients on it.

protocol.protocol knows the formats of values.
"""

from libc.stdint cimport SIZE_MAX

from dynomite_mp.protocol.buffer cimport buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.workers.links.hooks cimport DataPath


cdef class ValueFit:
    def __cinit__(self, DataPath path):
        self.protocol = path.protocol
        self.largest = SIZE_MAX
        buf_init(&self.fitted)

    def __dealloc__(self):
        buf_free(&self.fitted)

    cdef int learn(self, const char* p, size_t n, const char* reply, size_t reply_len) except -1:
        """Learn from a refused request which value versions the datastore rejects. The oldest one counts."""
        cdef int version = self.protocol.unfit_version(p, n, reply, reply_len)
        if version and (self.refused == 0 or version < self.refused):
            self.refused = version
        return 0

    cdef bint is_too_large(self, const char* p, size_t n) noexcept:
        """Return whether a request has a value that is too large. Call it only for requests above `largest`."""
        return self.protocol.has_larger(p, n, self.largest)

    cdef int fit(self, const char** p, size_t* n) except -1:
        """Convert the request to a form that the datastore accepts. The new pointer is valid until the next call."""
        if self.protocol.fit_value(p[0], n[0], self.refused, &self.fitted):
            p[0], n[0] = buf_ptr(&self.fitted), buf_len(&self.fitted)
        return 0
