# The state that is kept from a client's request until its reply. See client_notes.pyx and protocol.protocol.
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport RequestScan


cdef int note_request(const char* p, const RequestScan* s, Buf* notes) noexcept nogil
cdef int as_noted(Buf* notes, const char* p, size_t n, Buf* out) except -1
