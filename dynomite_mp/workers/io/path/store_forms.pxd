# Declarations of store_forms.pyx: rewrites requests for the datastore.

cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.key_names cimport may_name_database
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot


# The client request that is being handled, so that its datastore form need not be rebuilt from scratch.
cdef struct Typed:
    const char* array               # in the form used between nodes; NULL: there is none
    RequestScan* scan               # the scan of `array`
    const char* text                # as the client wrote it
    size_t text_len                 # 0: the datastore cannot take that text


@cython.final
cdef class Original:
    cdef bytes request              # in the form used between nodes
    cdef object plan                # None: its reply stays as it is
    cdef bint has_writing_part      # so it may have been executed although its own slot is unsent
    cdef uint32_t token
    cdef bint is_led                # this node is the primary, and sends the effect to the other replicas


@cython.final
cdef class StoreForms:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Buf bare
    cdef Buf select
    cdef Typed typed
    cdef object execution
    cdef public object ids          # protocol.memcache.cas_ids
    cdef dict awaited               # keys whose next write a blocked client waits for
    cdef object done                # the result of the primary's current request, until its effect is taken
    cdef list written               # the written keys that travel with that effect

    cdef inline Slot* enqueue(self, DatastoreConn conn, Request* request, const CommandRow* row,
                              const char* p, size_t n) except? NULL:
        if self.protocol.for_store != NULL:
            return self.as_text(conn, row, p, n)
        if conn.database or row.is_planned or may_name_database(request.token):
            return self.original(conn, request, row, p, n)
        return conn.enqueue(NULL, 0, p, n)

    cdef Slot* as_text(self, DatastoreConn conn, const CommandRow* row, const char* p, size_t n) except? NULL
    cdef Slot* original(self, DatastoreConn conn, Request* request, const CommandRow* row,
                        const char* p, size_t n) except? NULL
    cdef bytes finish(self, DatastoreConn conn, Original original, const char* p, size_t n)
    cdef bytes take_effect(self, const char* p, size_t n)
    cdef int wrote(self, const Request* request, const char* p, size_t n) except -1
    cdef list keys_of(self, const char* p, size_t n)


cdef inline bint has_plan(const Slot* slot) noexcept:
    return slot.original != NULL and type(<object>slot.original) is not bytes and (
        (<Original>slot.original).plan is not None)


cdef inline void as_asked(const Slot* slot, const char** p, size_t* n) noexcept:
    # Given the start of a slot's bytes in the output, point p and n at its request in the form used between nodes.
    if slot.original == NULL:
        p[0] += slot.head_len
        n[0] = slot.size - slot.head_len
    elif type(<object>slot.original) is bytes:
        p[0] = <bytes>slot.original
        n[0] = len(<bytes>slot.original)
    else:
        p[0] = (<Original>slot.original).request
        n[0] = len((<Original>slot.original).request)
