"""Keys whose replicas may differ get the value that their lead has: it publishes them.

What it is: how writes that met on their way end alike everywhere. SET goes to every rack at once, INCR in the order of
the key's lead; a rack that has them the other way round asks the lead, whose datastore's order is the one that holds.

    a rack that is unsure          the key's lead                         the other racks
      | EXISTS k, as to a lead --->| mends.want; DUMP k: for this rack only, which has lost it
      |                            | EXISTS, DUMP, PTTL to its datastore
      |<---------------------------| RESTORE k .. REPLACE, or DEL k ----->| class WHOLE: applied, unless newer writes
      |                                                                     are there; then they ask again

Of several datacenters the one whose name comes first has the last word: its lead sends the value to all; the others'
leads send theirs to their own racks, and ask the first. Its value says up to which of the others' writes it has them;
where newer ones are on their way to it, it is not taken, and asked for again.

What it is not: it does not know when a key is due (replicas.key_mends), nor what a replica may lack for good: such keys
are copied by workers.replication.key_copies.copies.

A lead that has no value for a key, and knows of no write to it, may have lost it, or may never have got it: it has all
replicas compared (workers.replication.repair.suspect_keys) before it says that there is none.

A lead that knows that it lacks a write copies the key from another replica before it publishes it. One that does not
know whether its datastore has a write, as the process before it was killed, waits until that has come again, or all
replicas are equal: a rack to which the write is new would take a value that has it, and then apply it once more.

Invariants: an overwrite that comes late to the lead is executed there, so no acknowledged one is lost; a published
value holds every write that the lead has executed before.
"""

from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.cluster.replicas.restored_writes cimport is_in_doubt
from dynomite_mp.cluster.replicas.write_table cimport key_hash
from dynomite_mp.cluster.route cimport LEVEL_ONE, PLAN_LEAD
from dynomite_mp.ipc.message_codec cimport COPY_LACKING
from dynomite_mp.proto.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.proto.command_lookup cimport ACCESS_WRITE, CONFLICT_LEAD, CommandRow, command_row
from dynomite_mp.proto.dnode.header cimport EXTENSION_NO_RELAY
from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.codes cimport ALL_RACKS, E_NOT_LEAD, E_UNKNOWN, REASON_DOUBT
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.leader_commands cimport LeaderCommands
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys, key_of
from dynomite_mp.workers.io.path.write_order cimport WriteOrder, order_bucket
from dynomite_mp.workers.links.hooks cimport GROUP_BASIC, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.request cimport REQUEST_ANSWERED, Request, request_new, request_release, untold_racks
from dynomite_mp.workers.links.target_conn cimport oldest_asked


cdef enum:
    KEYS_UNDER_WAY = 1024           # published, or asked for, at the same time: behind what clients have sent
    KEYS_A_TURN = 64                # of these, so that clients do not wait for long
    RESENT_NS = 100000000
    UNFIT_NS = 500000000            # after a value that the datastore did not take
    CHORES_NS = 1000000             # so often, when nothing has asked for them


cdef class Nobody(SourceConn):
    """Whom the reply to a publication is for. A key's value comes to its replicas only: where this node is none, it is
    done with the key when the lead has said that it will publish it."""

    cdef int deliver(self, Request* request, const char* p, size_t n) except -1:
        cdef bint is_here
        request.state = REQUEST_ANSWERED
        self.awaited -= 1
        key, is_here = self.asked.pop(request.origin_id)
        if self.protocol.is_error(p, n):
            if not self.protocol.says(p, n, E_UNKNOWN):
                self.mends.unasked(key)
        elif not is_here:
            self.mends.done(key, request.started_ns)
        return 0


cdef class Publishing:
    def __cinit__(self, DataPath path, WriteOrder order, Owners owners, Answers answers, Stamps stamps, Leads leads,
                  UnsureKeys unsure, Admission admission, Staleness staleness, LeaderCommands commands):
        self.path = path
        self.protocol = path.protocol
        self.order = order
        self.owners = owners
        self.answers = answers
        self.stamps = stamps
        self.leads = leads
        self.unsure = unsure
        self.admission = admission
        self.staleness = staleness
        self.commands = commands
        self.nobody = Nobody()
        self.nobody.asked = {}
        self.nobody.mends = unsure.mends
        self.nobody.protocol = path.protocol
        self.nobody.fd = -1
        buf_init(&self.publish_request)

    def __dealloc__(self):
        buf_free(&self.publish_request)

    cdef int lead_asked(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        if self.leads.was_alone and self.is_other_side(request):
            self.leads.meets_others()               # who asks may have seen more than this node
        if row.access == ACCESS_WRITE:
            return self.commands.execute_for(request, row, p, n)
        if not self.leads.may_lead(request.token):
            if not (request.is_foreign or request.marks & EXTENSION_NO_RELAY) and row.id == self.protocol.publish and (
                    self.commands.relay(request, row, p, n) == TAKEN):
                return TAKEN
            self.answers.fail(request, E_NOT_LEAD)
            return REFUSED
        return self.asked_to_publish(request, p, n)

    cdef int asked_to_publish(self, Request* request, const char* p, size_t n) except -1:
        """By a rack of this datacenter, or by another one's lead."""
        cdef uint64_t racks
        if request.is_lead_asked or self.owners.table.is_first:
            key = key_of(self.protocol, p, n)
            racks = self.racks_of(request) if request.command == self.protocol.publish_here else ALL_RACKS
            self.unsure.now_wanted(
                key, self.unsure.mends.want(key, request.token, self.path.now_ns, False, False, racks))
        buf_clear(&self.answers.scratch)
        self.protocol.append_number(&self.answers.scratch, 1)
        self.answers.complete(request, buf_ptr(&self.answers.scratch), buf_len(&self.answers.scratch))
        return TAKEN

    cdef uint64_t racks_of(self, Request* request) except? 0:
        """Where a request of another node comes from; all racks, where its address does not tell."""
        cdef uint64_t found = 0
        for node in self.nodes_at(request):
            found |= <uint64_t>1 << <int>self.owners.table.rack_of(node)
        return found if found else ALL_RACKS

    cdef bint is_other_side(self, Request* request) except -1:
        """Whether it comes from a node that has keys of this one; where that cannot be told, whether all others do."""
        cdef set sharing = {node for nodes in self.owners.table.sharing for node in nodes}
        cdef list found = self.nodes_at(request)
        return not sharing.isdisjoint(found) if found else len(sharing) == self.owners.table.nodes

    cdef list nodes_at(self, Request* request):
        """Those at the address that a request comes from, if it tells."""
        cdef bytes host
        if request.client == NULL or request.shard:
            return []
        host = str((<SourceConn>request.client).address).rpartition(":")[0].encode() + b":"
        return [node for node, address in enumerate(self.owners.table.addresses) if address.startswith(host)]

    cdef int tick(self) except -1:
        """At every tick."""
        self.commands.retry_later()
        self.unsure.mending = len(self.unsure.mends) > 0
        if not self.unsure.mending and self.unsure.noted:
            self.unsure.wanted.clear()
            self.unsure.noted = 0
        if self.unsure.mending:
            self.path.chores_ns = 0
            self.mend_due()
        return 0

    cdef int do_chores(self) except -1:
        """At the end of a turn after chores_ns."""
        if self.commands.spreading:
            self.commands.ask_spread()
        if self.unsure.mending:
            self.mend_due()
        if self.stamps.is_stamping:
            self.stamps.recent.settle(self.path.now_ns, oldest_asked(self.owners.datastores, self.path.now_ns))
        if self.stamps.journal is not None and self.path.now_ns >= self.stamps.journal.next_ns:
            self.commands.settle_journal()
        self.path.chores_ns = 0 if self.commands.spreading or self.unsure.mending else self.path.now_ns + CHORES_NS
        return 0

    cdef int mend_due(self) except -1:
        """Some of the keys whose time has come, at every turn while there are any. Not while the datastore takes no
        writes: their values would only be missed."""
        cdef int most = min(<int>KEYS_UNDER_WAY - self.nobody.awaited, <int>KEYS_A_TURN)
        cdef list due
        if most < KEYS_A_TURN // 2 or self.staleness.is_store_closed or (
                self.path.now_ns - self.unsure.refused_ns < UNFIT_NS) or (
                self.staleness.is_catching_up and self.path.now_ns - self.admission.resent_ns < RESENT_NS) or (
                self.leads.was_alone and not self.leads.sees_any()):
            return 0                                # of missed writes that still come many would make it ask again
        due = self.unsure.mends.due(self.path.now_ns, most)
        self.unsure.mending = len(due) > 0
        for key, token in due:
            self.publish(token, key)
        if self.unsure.mending:
            self.path.want_turn()                   # which may have nothing else to wait for
        return 0

    cdef int publish(self, uint32_t token, bytes key) except -1:
        """At this node if it leads the key; else its lead is asked to."""
        cdef Request* request
        cdef const CommandRow* row = command_row(self.protocol.publish)
        cdef uint64_t racks = self.unsure.mends.racks(key)
        if (self.leads.was_alone and not self.leads.sees_owners(token)) or not self.order.may_go(
                GROUP_BASIC, order_bucket(token), False, True):
            self.unsure.mends.unasked(key)
            return 0                                # it is due again soon
        if self.leads.may_lead(token):
            if self.unsure.mends.lacks(key):
                self.owners.remote.key_copy(token, key, COPY_LACKING)  # then it is published
                return 0
            if self.stamps.recent is not None and is_in_doubt(
                    self.stamps.recent, key_hash(key, len(key)), self.path.now_ns):
                if self.unsure.mends.doubted(key):  # the table doubts more writes than the journal has keys
                    self.unsure.mend_key(token, key, REASON_DOUBT)
                return 0
        if racks == <uint64_t>1 << self.owners.table.my_rack and not self.leads.may_lead(token):
            row = command_row(self.protocol.publish_here)
        buf_clear(&self.publish_request)
        if self.protocol.put_key_request(&self.publish_request, row.id, key, len(key)) < 0:
            raise MemoryError
        request = request_new()
        if request == NULL:
            raise MemoryError
        self.nobody.awaited += 1
        request.refs = 1
        request.client = <void*>self.nobody
        request.started_ns = self.path.now_ns
        request.token = token
        request.command = row.id
        request.klass = row.klass
        request.group = GROUP_BASIC
        request.mode = PLAN_LEAD
        request.level = LEVEL_ONE
        request.conflict = CONFLICT_LEAD
        request.is_write = True
        request.key_hash = key_hash(key, len(key))
        untold_racks(request)[0] = ~racks
        self.nobody.number += 1
        self.nobody.asked[self.nobody.number] = (
            key, self.owners.table.owner(self.owners.table.my_rack, token) == self.owners.table.local_node)
        request.origin_id = self.nobody.number
        self.commands.ask_next(request, row, buf_ptr(&self.publish_request), buf_len(&self.publish_request), False)
        request_release(request)
        return 0
