"""What the log and a datastore's module hand each other for every entry. The stub explains the fields."""

from cpython.object cimport PyObject
from cpython.ref cimport Py_XDECREF

from dynomite_mp.protocol.log.slices cimport Deadlines, Keys, Strings

cdef extern from "Python.h":
    int PyIter_Send(object generator, object value, PyObject** result) except -1


cdef class Work:
    """One request in the leader's next transaction."""

    def __init__(self, bint is_write, keys, plan, Py_ssize_t size_bytes, int protocol=0, bint is_overwrite=False,
                 bint has_other_keys=False, reply=b""):
        self.is_write, self.keys, self.plan, self.size_bytes, self.protocol = is_write, keys, plan, size_bytes, protocol
        self.is_overwrite, self.has_other_keys, self.reply = is_overwrite, has_other_keys, reply
        self.overwritten = self.watched = self.writes = self.strays = self.messages = self.failed = ()


cdef class Executed:
    """The fields of an Entry that describe a transaction's keys."""

    def __cinit__(self):
        self.keys = Keys.__new__(Keys)
        self.present, self.absent = Deadlines.__new__(Deadlines), Strings.__new__(Strings)
        self.doubtful = self.outdated = self.uncreated = ()


cdef class Applied:
    """Keys that a follower could not bring up to date."""

    def __cinit__(self):
        self.dirty, self.partial, self.replaced, self.refusal = {}, [], set(), ""
        self.fields, self.dropped = {}, []


cpdef resume(job, replies):
    """Return the job's next exchange, or None at its end. Catching StopIteration would build a traceback."""
    cdef PyObject* result = NULL
    exchange = <object>result if PyIter_Send(job, replies, &result) else None
    Py_XDECREF(result)
    return exchange
