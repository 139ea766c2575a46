# What a leader sends its datastore for one command, script or transaction. See plans.pyx.
cimport cython


@cython.final
cdef class Plan:
    cdef int database, protocol
    cdef bint is_write, is_overwrite, has_other_keys
    cdef list commands
    cdef object keys                # those that it names
    cdef object probed              # those whose state before it is needed
    cdef object row, words          # of a single command that is no script
    cdef list asked                 # of a script or transaction: its commands as the client gave them
    cdef object rules               # the rights of each of them; empty if none is restricted
    cdef dict scripts               # by their places among them: those that may write
    cdef bint is_unjournalled       # it may write keys that it neither names nor journals
    cdef bytes how, watch
    cdef list watched               # the keys of a WATCH
    cdef object given               # writes that were acknowledged elsewhere
    cdef object run
    cdef dict refused               # of a run: the datastore's replies to those that it does not queue, by their places
    cdef list steps                 # empty if it is not executed

    # The results; see Work. The reply of a run is the list of its replies.
    cdef object reply, writes, strays, messages, failed

    cdef bint is_transaction(self) except -1


@cython.final
cdef class Script:
    cdef list words                 # the client's; those of EVAL, once a function has become a script
    cdef int database
    cdef bytes name                 # the digest of the text with notes; empty if it has none


cdef Plan new_plan(int database, list commands)
cdef Plan plan_of(bytes command, int protocol, now_ms)
cdef int wrap_scripts(Plan plan, position, dict functions) except -1
