# Encodes the log's entries, messages and records as msgpack. See packing.pyx.

cdef enum:
    DEPTH_MOST = 512

cpdef bytes pack(value)
cpdef bytes with_checksum(tuple fields)
