# The face of store_forms.pyx: requests that the datastore gets in another form than nodes do.

cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan
from dynomite_mp.proto.key_names cimport may_name_database
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot


# The client's request that is being handled, so that the datastore's is not made of it from the beginning.
cdef struct Typed:
    const char* array               # as nodes know it; NULL: there is none
    RequestScan* scan               # of that
    const char* text                # as the client wrote it
    size_t text_len                 # 0: the datastore does not take that


@cython.final
cdef class Recast:
    cdef bytes request              # as nodes know it
    cdef object plan                # None: its reply stays as it is
    cdef uint32_t token
    cdef bint is_led                # other replicas are to get its effect from here


@cython.final
cdef class StoreForms:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Stamps stamps
    cdef UnsureKeys unsure
    cdef Buf bare
    cdef Buf select
    cdef Typed typed
    cdef object execution
    cdef public object ids          # proto.memcache.cas_ids
    cdef dict awaited               # keys at whose next write somebody wants to be told
    cdef object done                # of the led request whose reply is at hand, until its effect is taken
    cdef list written               # and its keys, as far as they travel with it
    cdef uint64_t led_ns            # when the last request with a plan was sent that this node leads
    cdef bint has_undeclared        # some script has written a key that it had not named
    cdef dict messages              # address of a request -> what it has published, until all racks have its effect

    cdef inline Slot* enqueue(self, DatastoreConn conn, Request* request, const CommandRow* row,
                              const char* p, size_t n) except? NULL:
        if self.protocol.for_store != NULL:
            return self.as_text(conn, row, p, n)
        if conn.database or row.is_planned or may_name_database(request.token):
            return self.recast(conn, request, row, p, n)
        return conn.enqueue(NULL, 0, p, n)

    cdef Slot* as_text(self, DatastoreConn conn, const CommandRow* row, const char* p, size_t n) except? NULL
    cdef Slot* recast(self, DatastoreConn conn, Request* request, const CommandRow* row,
                      const char* p, size_t n) except? NULL
    cdef bytes finish(self, DatastoreConn conn, Recast recast, const char* p, size_t n)
    cdef bytes take_effect(self, Request* request, const char* p, size_t n)
    cdef int give_up(self) except -1
    cdef int is_everywhere(self, Request* request) except -1
    cdef int wrote(self, const Request* request, const char* p, size_t n) except -1
    cdef list keys_of(self, const char* p, size_t n)


cdef inline bint has_plan(const Slot* slot) noexcept:
    return slot.recast != NULL and type(<object>slot.recast) is not bytes and (<Recast>slot.recast).plan is not None


cdef inline void as_asked(const Slot* slot, const char** p, size_t* n) noexcept:
    # From the first of a slot's bytes in the output, to its request as nodes know it.
    if slot.recast == NULL:
        p[0] += slot.head_len
        n[0] = slot.size - slot.head_len
    elif type(<object>slot.recast) is bytes:
        p[0] = <bytes>slot.recast
        n[0] = len(<bytes>slot.recast)
    else:
        p[0] = (<Recast>slot.recast).request
        n[0] = len((<Recast>slot.recast).request)
