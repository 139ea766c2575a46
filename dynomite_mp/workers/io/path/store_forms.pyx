"""Rewrites requests for the datastore: those for other databases, transactions, scripts, and all of memcached.

    request --enqueue--> [select its database] [parts of its plan ...] [gate] the last part: its slot, with the request
    reply   --finish---> the reply for the source; nodes that await the written keys are notified
            --take_effect (at a primary)

This module knows no individual command. commands.execution plans a transaction or script, and works out what it wrote.

Invariant: an effect names only keys with the same owners as its request.
"""

cimport cython
from cpython.ref cimport Py_INCREF
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dynomite_mp.ipc.clock cimport unix_ns
from dynomite_mp.membership.route cimport PLAN_AT_PRIMARY
from dynomite_mp.protocol.buffer cimport buf_clear, buf_forget, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport ROUTING_LOCAL_NODE, SPLIT_NONE
from dynomite_mp.protocol.frames cimport FRAME_OK, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, SLOT_PART, SLOT_SELECT

from dynomite_mp.protocol.memcache.conditional_stores import ConditionalStore, is_conditional


@cython.no_gc
@cython.freelist(1024)
cdef class Original:
    """The original request, kept in a slot whose output bytes were rewritten.

    A memcached request without a plan, which is nearly every one, keeps only its bytes. That saves an object.
    """


cdef class StoreForms:
    def __cinit__(self, DataPath path, Owners owners):
        self.path = path
        self.protocol = path.protocol
        self.owners = owners
        self.awaited = {}
        buf_init(&self.bare)
        buf_init(&self.select)

    def __dealloc__(self):
        buf_free(&self.bare)
        buf_free(&self.select)

    def connect(self, execution):
        self.execution = execution
        self.awaited = execution.awaited

    cdef Slot* as_text(self, DatastoreConn conn, const CommandRow* row, const char* p, size_t n) except? NULL:
        cdef object kept = p[:n]
        cdef Original original
        cdef RequestScan scan
        cdef Slot* slot = NULL
        cdef bytes text
        cdef bint is_typed = p == self.typed.array and n == self.typed.scan.pos
        if is_typed and self.typed.text_len:
            p, n = self.typed.text, self.typed.text_len
        else:
            if not is_typed:
                request_scan_reset(&scan)
                self.protocol.next_request(p, n, &scan)
            buf_clear(&self.bare)
            self.protocol.for_store(p, self.typed.scan if is_typed else &scan, unix_ns() // 1_000_000_000, &self.bare)
            p, n = buf_ptr(&self.bare), buf_len(&self.bare)
        if row.has_ids:
            original = Original.__new__(Original)
            original.request, original.plan, text = kept, self.ids.answered, self.ids.asked(p[:n])
            kept, p, n = original, text, len(text)
            if p[0] == c"m" and is_conditional(text):
                slot = enqueue_conditional(conn, original, text)
        if slot == NULL:
            slot = conn.enqueue(NULL, 0, p, n)
        if slot != NULL:
            Py_INCREF(kept)
            slot.original = <void*>kept
            if row.split != SPLIT_NONE and self.protocol.may_join(p, n):
                conn.join()
        buf_forget(&self.bare)
        return slot

    cdef Slot* original(self, DatastoreConn conn, Request* request, const CommandRow* row,
                        const char* p, size_t n) except? NULL:
        cdef Original original = Original.__new__(Original)
        cdef RequestScan scan
        cdef Slot* slot
        cdef bytes part
        cdef int database
        buf_clear(&self.bare)
        database = self.protocol.without_database(p, n, &self.bare)
        original.request, original.token = p[:n], request.token
        original.is_led = request.mode == PLAN_AT_PRIMARY
        p, n = buf_ptr(&self.bare), buf_len(&self.bare)
        if database and not conn.has_databases:
            database, original.plan = 0, self.execution.refusal("few_databases")
        elif row.is_planned and self.execution is not None:
            request_scan_reset(&scan)
            self.protocol.next_request(p, n, &scan)
            original.plan = self.execution.plan(row.id, self.protocol.arguments(p, &scan), database, 2 + request.group,
                                                original.is_led or not self.owners.compat.repeats_requests())
        if database != conn.database and row.routing != ROUTING_LOCAL_NODE:     # those ignore the selected database
            buf_clear(&self.select)
            self.protocol.put_select(&self.select, database)
            enqueue_part(conn, buf_ptr(&self.select), buf_len(&self.select)).kind = SLOT_SELECT
            conn.database = database
        if original.plan is not None:
            for part in original.plan.parts:
                enqueue_part(conn, part, len(part)).kind = SLOT_PART
            if original.plan.gate is not None:
                conn.shut_gate(original.plan.gate)
            part = original.plan.request
            p, n = part, len(part)
        slot = enqueue_part(conn, p, n)
        Py_INCREF(original)
        slot.original = <void*>original
        return slot

    cdef bytes finish(self, DatastoreConn conn, Original original, const char* p, size_t n):
        """Return the reply to a request that had a plan, and act on the keys that it wrote."""
        cdef uint64_t owners = self.owners.table.signature(original.token, True)
        cdef uint32_t token = 0
        cdef bytes key
        cdef list written = []
        if self.protocol.for_store != NULL:
            return original.plan(p[:n])
        refusal, conn.refusal = conn.refusal, None
        done = original.plan.finish(p[:n], refusal)
        for key in self.keys_of(original.request, len(original.request)) if done.is_unsure else ():
            done.keys[key] = None
        for key in done.keys:
            self.owners.token(key, len(key), &token)
            if self.owners.table.signature(token, True) != owners:
                self.execution.strayed(done, key)
            elif self.owners.worker_of(token) == self.owners.worker_index:
                written.append(key)
                if key in self.awaited:
                    self.execution.changed(key)
            else:
                self.execution.changed_elsewhere(key)
        if original.is_led:
            self.done, self.written = done, written
        if done.messages:
            self.execution.publish(done.messages)
        return done.reply

    cdef bytes take_effect(self, const char* p, size_t n):
        """Return the effect of the request p[:n] for the other replicas, or empty bytes.

        If the effect is too large for one request, the replicas execute the request itself.
        """
        cdef RequestScan scan
        cdef bytes effect
        done, self.done = self.done, None
        if not done.writes:
            return b""
        effect = done.effect(list(dict.fromkeys(self.keys_of(p, n)[:1] + self.written)))    # the first key routes it
        request_scan_reset(&scan)
        return effect if self.protocol.next_request(effect, len(effect), &scan) == FRAME_OK else p[:n]

    cdef int wrote(self, const Request* request, const char* p, size_t n) except -1:
        """Notify those who await the keys of an executed write. `request` is NULL if nobody awaits its reply."""
        cdef list keys = self.keys_of(p, n)
        if self.execution.written(keys) and request != NULL and request.state == REQUEST_WAITING and (
                request.client != NULL):
            self.execution.woken(<object>request.client, keys)
        return 0

    cdef list keys_of(self, const char* p, size_t n):
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        cdef const CommandRow* row = NULL
        cdef list keys = []
        request_scan_reset(&scan)
        if self.protocol.next_request(p, n, &scan) == FRAME_OK:
            row = self.protocol.row_of(p, &scan, NULL)
        if row != NULL and self.protocol.walk_keys(&walk, p, &scan, row) > 0:
            while self.protocol.walk_key(&walk, &key, &index):
                keys.append(p[key.off:key.off + key.len])
        return keys


cdef Slot* enqueue_conditional(DatastoreConn conn, Original original, bytes text) except NULL:
    cdef bytes part
    store, with_ids = ConditionalStore(text), original.plan

    def finish(last):
        first, conn.part_replies = conn.part_replies, []
        return with_ids(first.pop() if store.has_trial else store.reply(first, last))

    original.plan, original.has_writing_part = finish, True
    if store.has_trial:
        return enqueue_packet(conn, store)
    for part in store.first:
        enqueue_part(conn, part, len(part)).kind = SLOT_PART
    part = store.last
    return enqueue_part(conn, part, len(part))


cdef Slot* enqueue_packet(DatastoreConn conn, store) except NULL:
    """The request runs on the binary connection. A gate between two no-ops keeps its place among the other requests."""
    def take_reply(reply):
        conn.part_replies.append(reply)
        conn.open_gate(b"")

    enqueue_part(conn, b"mn\r\n", 4).kind = SLOT_PART
    conn.shut_gate(lambda _: conn.owner.binary.send(store, take_reply, conn.close))
    return enqueue_part(conn, b"mn\r\n", 4)


cdef Slot* enqueue_part(DatastoreConn conn, const char* p, size_t n) except NULL:
    cdef Slot* slot = conn.enqueue(NULL, 0, p, n)
    if slot == NULL:
        conn.close_now(0)                           # other requests would become part of the incomplete transaction
        raise MemoryError
    return slot
