# What the log and a datastore's module hand each other for every entry. work.pyi explains the fields.
cimport cython

from dynomite_mp.protocol.log.slices cimport Deadlines, Keys, Strings


@cython.final
@cython.no_gc
cdef class Work:
    cdef public bint is_write, is_overwrite, has_other_keys
    cdef public Py_ssize_t size_bytes
    cdef public int protocol
    cdef public object keys, plan, overwritten, watched, reply, writes, strays, messages, failed


@cython.final
@cython.no_gc
cdef class Executed:
    cdef readonly Keys keys
    cdef readonly Deadlines present
    cdef readonly Strings absent
    cdef public object doubtful, outdated, uncreated


@cython.final
@cython.no_gc
cdef class Applied:
    cdef public dict dirty, fields
    cdef public list partial, dropped
    cdef public set replaced
    cdef public object refusal
    cdef public bint has_moved_keys, is_torn


cpdef resume(job, replies)
