# Converts DUMP payloads to a form that datastores of other versions accept. See plain_values.pyx.
from dynomite_mp.proto.buffer cimport Buf


# Of a request and its reply: the version for which the value was refused; 0: it was not, or for something else.
cdef int unfit_version(const char* p, size_t n, const char* reply, size_t reply_len) except -1
# The request for a datastore that has refused this version: 1; 0: it stays as it is.
cdef int fit_value(const char* p, size_t n, int refused, Buf* out) except -1
# Whether an argument is larger than a datastore takes, which has no form at all then.
cdef bint has_larger(const char* p, size_t n, size_t largest) noexcept nogil
