# Converts DUMP payloads to a form that datastores of other versions accept. See plain_values.pyx.
from dynomite_mp.protocol.buffer cimport Buf


# Returns the DUMP version for which a datastore refused this request, or 0 if the reply is not such a refusal.
cdef int unfit_version(const char* p, size_t n, const char* reply, size_t reply_len) except -1
# Rewrites the request for a datastore that has refused this version. Returns 1, or 0 if it is unchanged.
cdef int fit_value(const char* p, size_t n, int refused, Buf* out) except -1
# Whether an argument exceeds the datastore's size limit, in which case no conversion helps.
cdef bint has_larger(const char* p, size_t n, size_t largest) noexcept nogil
