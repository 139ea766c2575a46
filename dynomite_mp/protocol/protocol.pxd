# The table of functions that each protocol implements. See protocol.pyx.
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport KeyWalk, ReplyScan, RequestScan, Span


cdef struct Protocol:
    # next_request and next_reply find the end of a frame and return FRAME_*. `line` converts an inline request to array
    # form and returns 0 if memory is short. It either fills `whole` with the result's scan or leaves it alone.
    int (*next_request)(const char* p, size_t n, RequestScan* s) noexcept nogil
    int (*next_reply)(const char* p, size_t n, ReplyScan* s) noexcept nogil
    size_t (*line)(const char* p, const RequestScan* s, Buf* out, RequestScan* whole) noexcept nogil

    # For clients and datastores that use another format than nodes. next_of_client frames a client's request, which
    # `line` then converts. `note` appends its state to `notes`. for_client formats a reply by the oldest note.
    # for_store writes the request for the datastore. The last three are NULL if all use the same format.
    int (*next_of_client)(const char* p, size_t n, RequestScan* s) noexcept nogil
    int (*note)(const char* p, const RequestScan* s, Buf* notes) noexcept nogil
    int (*for_client)(Buf* notes, const char* p, size_t n, Buf* out) except -1
    int (*for_store)(const char* p, const RequestScan* s, int64_t now_s, Buf* out) except -1
    # The datastore may refuse a value before it has received all of it, and then skips the rest
    bint refuses_early
    # The datastore sends the replies to a batch of requests a few at a time
    bint answers_in_pieces
    # Joining requests to the datastore; NULL if unsupported. `join` merges a request with the one just before it.
    # cut_share cuts the reply to any but the last request out of the joint reply, in place, and returns FRAME_*.
    # mend_share undoes that, and returns how many bytes belonged to that request.
    bint (*may_join)(const char* p, size_t n) noexcept nogil
    void (*join)(char* second) noexcept nogil
    int (*cut_share)(const char* asked, size_t asked_len, char* p, size_t n, ReplyScan* s) noexcept nogil
    size_t (*mend_share)(char* p, const ReplyScan* s) noexcept nogil

    # For a complete request: its row (or NULL, with the error in `out`), the error code for unsupported arguments, and
    # its keys
    CommandRow* (*row_of)(const char* p, const RequestScan* s, Buf* out) noexcept nogil
    uint16_t (*refusal)(const char* p, const RequestScan* s, const CommandRow* row) noexcept nogil
    int (*first_key)(const char* p, RequestScan* s, const CommandRow* row, Span* key) noexcept nogil
    int (*walk_keys)(KeyWalk* w, const char* p, RequestScan* s, const CommandRow* row) noexcept nogil
    bint (*walk_key)(KeyWalk* w, Span* key, int64_t* index) noexcept nogil

    # Sets this process's size limit; larger values are refused before they have arrived
    void (*limit_values)(int64_t size_bytes) noexcept nogil

    # Returns a new SplitRequest, for a request with several owners
    object (*split)()

    # Errors: write a row of errors.WIRE_ERRORS or the reply to malformed input, and classify error replies
    int (*append_error)(Buf* out, uint16_t code) noexcept nogil
    int (*append_broken)(Buf* out, uint16_t code, const RequestScan* s) noexcept nogil
    int (*append_unknown)(Buf* out, const char* p, const RequestScan* s) noexcept nogil
    const char* (*error_text)(uint16_t code, size_t* n) noexcept nogil
    bint (*error_closes)(uint16_t code) noexcept nogil
    bint (*is_error)(const char* p, size_t n) noexcept nogil
    int (*fate_of)(const char* p, size_t n) noexcept nogil
    bint (*says)(const char* p, size_t n, uint16_t code) noexcept nogil
    # For a reply that begins with "-": the size of the prefix that is only for nodes
    size_t (*quote_of)(const char* p, size_t n) noexcept nogil
    # Appends a reply as clients get it with `distinct_errors`, if clients use the same format as nodes
    int (*append_distinct)(Buf* out, const char* p, size_t n) except -1

    # Other replies: the digest for comparison, and conversion from an older protocol version
    uint64_t (*digest_of)(const CommandRow* row, const char* p, size_t n) noexcept nogil

    # For fan-out: a write with an absolute expiry, its conflict class, and its effect (EFFECT_*)
    int (*absolute_expiry)(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms,
                           Buf* out) noexcept nogil
    int (*effect_conflict)(const char* p, size_t n) noexcept nogil
    int (*effect_of)(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                     Buf* out) except -2

    # A success, the answer to PING, and the arguments of a request as a list of bytes
    const char* ok
    size_t ok_len
    const char* pong
    size_t pong_len
    object (*arguments)(const char* p, const RequestScan* s)

    # Values that a datastore of another version refuses: the refused version, and the request in a form that it
    # accepts. has_larger tells whether a request has an argument above the datastore's size limit.
    int (*unfit_version)(const char* p, size_t n, const char* reply, size_t reply_len) except -1
    int (*fit_value)(const char* p, size_t n, int refused, Buf* out) except -1
    bint (*has_larger)(const char* p, size_t n, size_t largest) noexcept nogil

    # Databases: add the key prefix (protocol.key_names), remove it for the datastore, and write SELECT
    int (*in_database)(const char* p, RequestScan* s, const CommandRow* row, int database, Buf* out) except -1
    int (*without_database)(const char* p, size_t n, Buf* out) except -1
    int (*put_select)(Buf* out, int database) except -1
    # Whether a reply says that nothing was found
    bint (*is_nothing)(const char* p, size_t n) noexcept nogil
    # Internal commands: ask an earlier release for a key's value, and write a whole value
    uint16_t dump_here
    uint16_t restore
    int (*put_key_request)(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil


# Returns the protocol for a value of enums.DataStore.
cdef const Protocol* protocol_of(int data_store) except NULL
