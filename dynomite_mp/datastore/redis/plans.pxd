# What a leader sends its datastore for one command, script or transaction. See plans.pyx.
cimport cython

from dynomite_mp.datastore.redis.per_write cimport Run
from dynomite_mp.datastore.redis.steps cimport Steps
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes


@cython.final
@cython.no_gc
cdef class Plan:
    cdef int database, protocol
    cdef bint is_write, is_overwrite, has_other_keys
    cdef bytes request              # as the coordinator sent it; None for a run or given writes
    cdef list commands
    cdef Strings keys               # those that it names
    cdef Strings probed             # those whose state before it is needed
    cdef object row, words          # of a single command that is no script
    cdef list asked                 # of a script or transaction: its commands as the client gave them
    cdef object rules               # the rights of each of them; empty if none is restricted
    cdef dict scripts               # by their places among them: those that may write
    cdef bint is_unjournalled       # it may write keys that it neither names nor journals
    cdef bytes how, watch
    cdef list watched               # the keys of a WATCH
    cdef Writes given               # writes that were acknowledged elsewhere; None: it is a client's
    cdef Run run
    cdef dict refused               # of a run: the datastore's replies to those that it does not queue, by their places
    cdef Steps steps                # empty if it is not executed

    # The results; see Work. The reply of a run is the list of its replies.
    cdef Writes writes
    cdef object reply, strays, messages, failed
    cdef list attempts              # see interface.Attempts; None if there are none

    cdef bint is_transaction(self) except -1


@cython.final
@cython.no_gc
cdef class Script:
    cdef list words                 # the client's; those of EVAL, once a function has become a script
    cdef int database
    cdef bytes noted                # the text with notes, unless its plan has the whole command
    cdef bytes name                 # the digest of the text with notes; empty if it has none


cdef Plan new_plan(int database, list commands)
cdef list plans_for(const Slice* commands, Py_ssize_t count, int protocol, now_ms)
cdef int wrap_scripts(Plan plan, position, dict functions) except -1
