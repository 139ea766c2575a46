# Framing of RESP2 and RESP3, requests and replies: where a frame ends, where its arguments lie. See resp.pyx.
from libc.stdint cimport int64_t, uint16_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport ArgWalk, KeyWalk, ReplyScan, RequestScan, Span


cdef enum:
    CR = 13
    LF = 10


cdef int next_request(const char* p, size_t n, RequestScan* s) noexcept nogil
cdef int next_reply(const char* p, size_t n, ReplyScan* s) noexcept nogil

# Appends a complete inline command as an array of bulk strings; bytes appended, 0 when memory is short.
cdef size_t inline_to_array(const char* p, const RequestScan* s, Buf* out) noexcept nogil

# First key of a complete frame: 1 found, 0 the command has no key here, -1 malformed (s.error_code is the answer).
cdef int request_key(const char* p, RequestScan* s, const CommandRow* row, Span* key) noexcept nogil
# Wire error code if the arguments ask for something that the row alone does not refuse (XREAD .. BLOCK, SORT .. BY or
# GET of other keys, COPY .. DB other than 0), else 0. Worth a call only if row.options is not 0.
cdef uint16_t request_refusal(const char* p, const RequestScan* s, const CommandRow* row) noexcept nogil

# Argument `index` (the command's name is 0) of a complete frame; False: there is none.
cdef bint nth_arg(const char* p, const RequestScan* s, int64_t index, Span* arg) noexcept nogil
cdef void walk_args(ArgWalk* w, const char* p, const RequestScan* s) noexcept nogil
cdef bint walk_next(ArgWalk* w, Span* arg) noexcept nogil
# 1 the walk has keys, 0 none, -1 malformed (s.error_code); then walk_key gives each key in the order of the frame.
cdef int walk_keys(KeyWalk* w, const char* p, RequestScan* s, const CommandRow* row) noexcept nogil
cdef bint walk_key(KeyWalk* w, Span* key, int64_t* index) noexcept nogil

# Whether any argument behind the one with index `first` is this word of lower case, in whatever case.
cdef bint has_word(const char* p, const RequestScan* s, int64_t first, const char* word) noexcept nogil
# An argument as a decimal integer, by Redis's strict rule; 1 and *value, or 0.
cdef bint arg_integer(const char* p, const Span* arg, int64_t* value) noexcept nogil

cdef void set_max_bulk(int64_t size_bytes) noexcept nogil
