# The replies and writes of one script or transaction. See calls.pyx.
cimport cython

from dynomite_mp.protocol.buffer cimport ByteBuffer
from dynomite_mp.datastore.redis.plans cimport Plan, Script


@cython.final
cdef class Calls:
    cdef Plan plan
    cdef object entry               # an EntryKeys
    cdef ByteBuffer room
    cdef object note_other
    cdef public int database
    cdef readonly object now_ms
    cdef Py_ssize_t noted
    cdef list replies
    cdef readonly list writes, messages

    cdef bint note_some(self) except -1
    cdef bytes note_script(self, Script script, bytes reply)
