# The types with which batch.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.datastore.work cimport Work
from dynomite_mp.protocol.log.records cimport Asked
from dynomite_mp.protocol.log.slices cimport Keys, as_writes

cdef Py_ssize_t KEYS_MOST, BYTES_MOST, REMOTE_WRITES_MOST


@cython.final
@cython.no_gc
cdef class Answer:
    cdef public object sender, origin, number, reply
    cdef public int level


@cython.final
@cython.no_gc
cdef class Unanswered:
    cdef public int64_t seq, round
    cdef public double made_ms
    cdef public list answers
    cdef public object messages, sent, ready_ms


@cython.final
cdef class Batch:
    cdef public object started_us, entry, arrivals
    cdef public list works, heads, asked, ends, answers, messages, notes, overwrites
    cdef public dict origins, wanted
    cdef public Keys journal
    cdef public Asked last_remote
    cdef public bint has_commands, is_sent
    cdef public Py_ssize_t protocol, size_bytes, most_bytes, remote_writes

    cpdef add(self, Work work, origin, number, timestamp, reply, source)
    cpdef end_request(self, Asked asked)

    @cython.locals(answer=Answer)
    cpdef list answers_at(self, int level)
    cpdef bint has_room(self) except -1
    cpdef bint meets(self, overwrites, origin) except -1
    cpdef bint admits(self, Work work) except -1
