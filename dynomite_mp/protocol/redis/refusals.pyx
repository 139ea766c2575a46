"""Classifies error replies: was the request executed, and may it be retried?

    fate_of(p, n)    returns the bits of errors.Fate for a reply of a node or datastore
    says(p, n, code) tells whether the reply is this row of errors.WIRE_ERRORS
    quote_of(p, n)   finds the prefix QUOTED. A script may return any error as its result. If nodes would mistake that
                     for a refusal, it gets this prefix, which the client's node removes
    distinct(reply)  replaces ERR by errors.DISTINCT in a node's own error; other replies are unchanged

This is the only module that interprets the text of an error. The errors of nodes are rows of errors.WIRE_ERRORS, with
their fate. The errors of datastores, and the prefixes of Netflix Dynomite's errors, are listed here.
"""

from libc.stdint cimport uint16_t
from libc.string cimport memcmp

from dynomite_mp.protocol.buffer cimport Buf, buf_append
from dynomite_mp.protocol.redis.wire_errors cimport error_text
from dynomite_mp.protocol.verdicts cimport FATE_UNDONE

from dynomite_mp.errors import DISTINCT, NOT_YET, WIRE_ERRORS_BY_CODE, Fate

cdef extern from "<string.h>" nogil:
    void* memmem(const void* p, size_t n, const void* wanted, size_t wanted_n)

cdef enum:
    BEGINNINGS_MOST = 64

cdef const char* HALF_WAY = b"on @user_"            # a script or a function, which may have written before
cdef size_t HALF_WAY_LEN = 9
cdef const char* QUOTE = b"-DYNO:RETURNED "
cdef size_t QUOTE_LEN = 15


cdef struct Beginning:
    const char* text
    size_t len
    int fate

BECAUSE = b"-EXECABORT Transaction discarded because of: "
QUOTED = QUOTE[:QUOTE_LEN]
_PLAIN, _DISTINCT = b"-ERR ", f"-{DISTINCT} ".encode()
_OF_NODES = tuple(_PLAIN + who for who in (b"dynomite-mp: ", b"Dynomite: ", b"Storage: ", b"Peer: ", b"unknown: "))
_AWAY = NOT_YET | Fate.AWAY
_BEGINNINGS = (
    # the datastore is loading its data, or is in a full sync
    (b"-LOADING", _AWAY), (b"-MASTERDOWN", _AWAY),
    # the datastore may accept this request later, and serves reads meanwhile
    (b"-READONLY", NOT_YET | Fate.CLOSED), (b"-OOM", NOT_YET), (b"-MISCONF", NOT_YET), (b"-NOREPLICAS", NOT_YET),
    (b"-BUSY ", NOT_YET), (b"-CLUSTERDOWN", NOT_YET), (b"-NOAUTH", NOT_YET), (b"-TRYAGAIN", NOT_YET),
    # the same for a transaction
    *((BECAUSE + why, NOT_YET) for why in (b"OOM", b"NOREPLICAS", b"BUSY ", b"MISCONF")),
    (BECAUSE + b"MASTERDOWN", _AWAY),
    # the write does not fit the value at that replica, so a retry would fail too
    (b"-WRONGTYPE", Fate.MISFIT), (b"-INVALIDOBJ", Fate.MISFIT),
    (b"-ERR value is not", Fate.MISFIT), (b"-ERR hash value is not", Fate.MISFIT),
    # the node has lost its datastore, or its connection to another node
    (b"-ERR Storage: ", Fate.OPEN | Fate.AWAY), (b"-ERR Peer: ", Fate.OPEN | Fate.AWAY),
    *((row.text.encode(), row.fate) for row in WIRE_ERRORS_BY_CODE if row.fate),
)
cdef Beginning[BEGINNINGS_MOST] BEGINNINGS
cdef int COUNT = 0


def _build_refusals():
    global COUNT
    for place, (text, fate) in enumerate(_BEGINNINGS):
        BEGINNINGS[place] = Beginning(<const char*>text, len(text), fate)
    COUNT = len(_BEGINNINGS)


_build_refusals()


cdef bint is_error(const char* p, size_t n) noexcept nogil:
    return n > 0 and p[0] == c"-"


cdef int fate_of(const char* p, size_t n) noexcept nogil:
    cdef int place
    cdef const Beginning* one
    for place in range(COUNT):
        one = &BEGINNINGS[place]
        if n >= one.len and memcmp(p, one.text, one.len) == 0:
            if one.fate & FATE_UNDONE and memmem(p, n, HALF_WAY, HALF_WAY_LEN) != NULL:
                return one.fate & ~FATE_UNDONE
            return one.fate
    return 0


cdef bint says(const char* p, size_t n, uint16_t code) noexcept nogil:
    cdef size_t size
    cdef const char* text = error_text(code, &size)
    return n >= size and memcmp(p, text, size) == 0


cdef size_t quote_of(const char* p, size_t n) noexcept nogil:
    return QUOTE_LEN if n > QUOTE_LEN and p[QUOTE_LEN] == c"-" and memcmp(p, QUOTE, QUOTE_LEN) == 0 else 0


cdef int append_distinct(Buf* out, const char* p, size_t n) except -1:
    cdef bytes said
    if is_error(p, n):
        said = distinct(p[:n])
        p, n = said, len(said)
    buf_append(out, p, n)
    return 0


def distinct(bytes reply):
    return _DISTINCT + reply.removeprefix(_PLAIN) if reply.startswith(_OF_NODES) else reply


def fate(bytes reply):
    return fate_of(reply, len(reply))
