# Adds the database prefix to the keys of a request, and removes it. See databases.pyx.

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan

# Appends the request with the database's prefix on its keys. A request without keys is appended unchanged.
cdef int in_database(const char* p, RequestScan* s, const CommandRow* row, int database, Buf* out) except -1
# Appends the request without key prefixes. Returns the database that its first key names, or 0.
cdef int without_database(const char* p, size_t n, Buf* out) except -1
cdef int put_select(Buf* out, int database) except -1
# Appends a key as one argument, with the database's prefix unless that is NO_DATABASE.
cdef int put_key(Buf* out, int database, const char* key, size_t n) noexcept nogil
# The row of the whole request at p, which is framed into `s`; NULL if it is none.
cdef const CommandRow* framed_row(const char* p, size_t n, RequestScan* s) noexcept nogil
