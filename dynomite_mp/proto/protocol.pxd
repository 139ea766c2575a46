# The table of functions that each protocol implements. See protocol.pyx.
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint64_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport KeyWalk, ReplyScan, RequestScan, Span


cdef struct Protocol:
    # Where a request or reply ends, FRAME_*; `line`: one typed by hand, as a request like others; 0: no memory.
    # It frames that in `whole`, or leaves this as it is
    int (*next_request)(const char* p, size_t n, RequestScan* s) noexcept nogil
    int (*next_reply)(const char* p, size_t n, ReplyScan* s) noexcept nogil
    size_t (*line)(const char* p, const RequestScan* s, Buf* out, RequestScan* whole) noexcept nogil
    bint (*peek_key)(const char* p, size_t n, Span* key) noexcept nogil

    # Where clients and datastores speak otherwise than nodes: a client's request, which `line` makes one of nodes; what
    # is kept of it behind the `notes` of earlier ones; what the client hears of the reply, by the first of these; what
    # the datastore gets. The last three are NULL where all speak alike
    int (*next_of_client)(const char* p, size_t n, RequestScan* s) noexcept nogil
    int (*note)(const char* p, const RequestScan* s, Buf* notes) noexcept nogil
    int (*for_client)(Buf* notes, const char* p, size_t n, Buf* out) except -1
    int (*for_store)(const char* p, const RequestScan* s, Buf* out) except -1
    # A datastore may refuse a value before it has all of it, and then passes over the rest
    bint refuses_early
    # It sends the replies to a batch of requests a few at a time
    bint answers_in_pieces
    # Requests for it that may leave as one; one is joined to that which ends where it begins. The reply to any but the
    # last of them is cut out of that to all, FRAME_*, in place; mend_share undoes that, and says how many bytes were
    # its own. NULL where each leaves by itself
    bint (*may_join)(const char* p, size_t n) noexcept nogil
    void (*join)(char* second) noexcept nogil
    int (*cut_share)(const char* asked, size_t asked_len, char* p, size_t n, ReplyScan* s) noexcept nogil
    size_t (*mend_share)(char* p, const ReplyScan* s) noexcept nogil

    # Of a whole request: its row, or NULL and the error in `out`; what its arguments ask for in vain, a code; its keys
    CommandRow* (*row_of)(const char* p, const RequestScan* s, Buf* out) noexcept nogil
    uint16_t (*refusal)(const char* p, const RequestScan* s, const CommandRow* row) noexcept nogil
    int (*first_key)(const char* p, RequestScan* s, const CommandRow* row, Span* key) noexcept nogil
    int (*walk_keys)(KeyWalk* w, const char* p, RequestScan* s, const CommandRow* row) noexcept nogil
    bint (*walk_key)(KeyWalk* w, Span* key, int64_t* index) noexcept nogil
    int (*conflict_of)(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil
    int (*conflict_asked)(const CommandRow* row, const char* p, const RequestScan* s, bint is_exact) noexcept nogil

    # Larger values are refused before they have come; of the process
    void (*limit_values)(int64_t size_bytes) noexcept nogil

    # Several owners: a new SplitRequest
    object (*split)()

    # Errors: a row of errors.WIRE_ERRORS as a reply; of bytes that are no request; what a reply says of the request
    int (*append_error)(Buf* out, uint16_t code) noexcept nogil
    int (*append_broken)(Buf* out, uint16_t code, const RequestScan* s) noexcept nogil
    int (*append_unknown)(Buf* out, const char* p, const RequestScan* s) noexcept nogil
    const char* (*error_text)(uint16_t code, size_t* n) noexcept nogil
    bint (*error_closes)(uint16_t code) noexcept nogil
    bint (*is_error)(const char* p, size_t n) noexcept nogil
    int (*fate_of)(const char* p, size_t n) noexcept nogil
    bint (*says)(const char* p, size_t n, uint16_t code) noexcept nogil
    # Of a reply that begins with "-": so many bytes of it are for nodes only
    size_t (*quote_of)(const char* p, size_t n) noexcept nogil
    # A reply as clients get it with `distinct_errors`, where they speak as nodes do
    int (*append_distinct)(Buf* out, const char* p, size_t n) except -1

    # Other replies: when two are equal; one of an older protocol as the client's; a number, and back
    uint64_t (*digest_of)(const CommandRow* row, const char* p, size_t n) noexcept nogil
    object (*reshape)(uint16_t command, bytes request, bytes reply)
    bint (*read_number)(const char* p, size_t n, int64_t* number) noexcept nogil
    int (*append_number)(Buf* out, int64_t number) noexcept nogil

    # What the replicas are sent, EFFECT_*, and what has to be asked for that
    int (*absolute_expiry)(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms,
                           Buf* out) noexcept nogil
    bint (*effect_is_same)(const CommandRow* row) noexcept nogil
    int (*effect_conflict)(const char* p, size_t n) noexcept nogil
    int (*effect_probes)(const CommandRow* row, const char* p, RequestScan* s, Buf* out) except -2
    int (*effect_of)(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                     Buf* out) except -2
    int (*effect_of_probes)(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                            const char* probed, size_t probed_len, int64_t now_ms, Buf* out) except -2
    int (*moves_apart)(const CommandRow* row, const char* p, const RequestScan* s, const char* reply, size_t n,
                       Buf* out) noexcept nogil

    # What a write that is skipped answers, STAND_IN_*
    uint8_t (*stand_in)(uint16_t command, const char* p, RequestScan* s, Buf* out) noexcept nogil
    int (*stand_in_reply)(uint8_t kind, const char* p, size_t n, Buf* out) noexcept nogil

    # A success, the answer to PING, and the arguments of a request as a list of bytes
    const char* ok
    size_t ok_len
    const char* pong
    size_t pong_len
    object (*arguments)(const char* p, const RequestScan* s)

    # Values that a datastore of another version refuses: which version it was; the request as it takes it. And whether
    # a request brings one larger than that
    int (*unfit_version)(const char* p, size_t n, const char* reply, size_t reply_len) except -1
    int (*fit_value)(const char* p, size_t n, int refused, Buf* out) except -1
    bint (*has_larger)(const char* p, size_t n, size_t largest) noexcept nogil

    # Databases: a request whose keys name one (proto.key_names); the same for the datastore; how that is told which
    int (*in_database)(const char* p, RequestScan* s, const CommandRow* row, int database, Buf* out) except -1
    int (*without_database)(const char* p, size_t n, Buf* out) except -1
    int (*put_select)(Buf* out, int database) except -1
    # Whether a reply says that nothing was found
    bint (*is_nothing)(const char* p, size_t n) noexcept nogil
    # Commands that nodes use among themselves: "publish this key", "for me alone"; what writes a value
    uint16_t publish
    uint16_t publish_here
    uint16_t restore
    int (*put_key_request)(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil


# By enums.DataStore.
cdef const Protocol* protocol_of(int data_store) except NULL
