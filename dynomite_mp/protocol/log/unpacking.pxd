# Decodes msgpack. See unpacking.pyx.
from dynomite_mp.protocol.log.slices cimport Slice, Strings

# Each of these takes one value from the start of `rest`.
cdef Py_ssize_t take_count(Slice* rest, bint is_map) except -1
cdef int take_string(Slice* rest, Slice* found) except -1
cdef object take_value(Slice* rest, bint is_lua, int depth)

cpdef Strings strings_in(bytes packed)
cpdef sliced_entry(bytes packed, kind)
cpdef tuple frame_fields(frame, tuple kinds, requests_kind)
