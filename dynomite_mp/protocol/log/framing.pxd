# The types with which framing.py is compiled.
from dynomite_mp.protocol.log.packing cimport pack
from dynomite_mp.protocol.log.unpacking cimport frame_fields

cdef dict INDEX
cdef tuple MESSAGES
cdef object Requests, ZLIB_MARK

cpdef bytes frame_of(sender, messages)
cpdef tuple opened(frame)
