# The result codes of a protocol's functions (protocol.protocol). No module of its own.

cdef enum:
    FATE_OPEN = 1               # of an error reply; see errors.Fate
    FATE_UNDONE = 2
    FATE_AWAY = 4
    FATE_MISFIT = 8
    FATE_LARGE = 32

    EFFECT_NOTHING = 0          # nothing has changed
    EFFECT_SAME = 1             # the request itself
    EFFECT_WRITTEN = 2          # the requests appended to `out`, one behind the other
    EFFECT_FAILED = -1          # memory is short

    EXPIRY_AS_IS = 0            # no relative expiry, or one that a datastore would refuse
    EXPIRY_ABSOLUTE = 1         # the new request stands in `out`
    EXPIRY_NO_MEMORY = -1
