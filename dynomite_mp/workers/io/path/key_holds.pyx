"""Keys whose writes wait for a moment, because a copy of the key is on its way from another node.

What it is: the io worker's part of a key copy (key_copies.copies). While a key is held, every write of it - of a
client, of another node, of another io worker - stands in a queue here instead of going to the datastore. When the
copy has come, the commands that make the key equal to it go first, then what was held, in its order.

    replication --KEY_HOLD--> hold_keys        write of a held key --> to_datastore --> KeyHolds.meets: queued here
                <-KEY_HELD---                                                              |
                --KEY_APPLY-> apply_key --> datastore: RESTORE key ... REPLACE             v
                <-KEY_APPLIED------------------ its reply              then the held writes, as if they came now

Which of the held writes the copy contains already, the write table knows when they go on.

A read of a key that has writes in the queue goes to another rack: one of these may have acknowledged them. When it has
nowhere else to go, it waits behind them.

A script may write any key of its lead, so there it waits for all held ones. No more are held until it has run.

What it is not: it fetches nothing and does not know whether a copy is right. No other reads are held.

Invariants:
- a hold ends, at the latest after HOLD_NS or when it has grown to HELD_BYTES: then without a copy;
- a write that was held goes on or is counted as missed, but is never lost without an outcome;
- while nothing is held this costs the data path one comparison a write.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.cluster.route cimport PLAN_LEAD, PLAN_LOCAL, PLAN_ONE_WRITE, PLAN_PROBE
from dynomite_mp.ipc.message_codec cimport COPY_BEHIND, COPY_FORGOTTEN
from dynomite_mp.proto.buffer cimport Buf, ByteBuffer, buf_append, buf_len, buf_ptr
from dynomite_mp.proto.dnode.header cimport EXTENSION_LOCAL_ONLY
from dynomite_mp.proto.command_lookup cimport ACCESS_WRITE, KEYS_NONE, CommandRow, command_row, is_of_unit
from dynomite_mp.proto.frames cimport FRAME_OK, KeyWalk, RequestScan, Span
from dynomite_mp.workers.io.path.codes cimport E_STATE
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.fanout cimport Fanout
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.staleness cimport MISSING_MOMENT, NO_RACK, Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.steps cimport DOWN, GOES_ELSEWHERE, IS_HELD, NOT_HELD, OUT_UNREACHABLE
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.io.path.write_order cimport WriteOrder, order_bucket
from dynomite_mp.workers.links.hooks cimport GROUP_BASIC, GROUP_TYPED, TAKEN, DataPath
from dynomite_mp.workers.links.request cimport REQUEST_ANSWERED, Request, Slot, request_new, request_release
from dynomite_mp.workers.links.target_conn cimport oldest_asked

from dynomite_mp.cluster.replicas.key_sources import PASSING
from dynomite_mp.errors import WIRE_ERRORS

cdef enum:
    RECENT_MS = 5000                # what is older has reached all replicas that can be reached
    IDS_MOST = 48                   # ids of writes that a copy is to contain
    IDS_TOLD = 256                  # of others that it may contain: more, as writes go on meanwhile
    HOLD_NS = 2000000000
    HELD_BYTES = 4194304            # of one key; also HELD_WRITES of it

    HELD_WRITES = 10000


cdef class HeldWrite:
    """One write in a hold's queue, or a read behind writes."""


cdef class KeyHold:
    """One held key."""


cdef class CopySource(SourceConn):
    """Whom the replies to a copy's commands are for: no connection, but a source of requests like one."""

    def __init__(self, KeyHolds holds):
        self.holds = holds
        self.path = self.poll = holds.path
        self.fd = -1

    cdef int deliver(self, Request* request, const char* p, size_t n) except -1:
        request.state = REQUEST_ANSWERED
        return self.holds.applied(request, p, n)


cdef class KeyHolds:
    def __cinit__(self, DataPath path, WriteOrder order, Owners owners, Stamps stamps, Leads leads, UnsureKeys unsure,
                  Staleness staleness, Outcomes outcomes, Fanout fanout):
        self.path = path
        self.protocol = path.protocol
        self.order = order
        self.owners = owners
        self.stamps = stamps
        self.leads = leads
        self.unsure = unsure
        self.staleness = staleness
        self.outcomes = outcomes
        self.fanout = fanout
        self.holds = unsure.held
        self.draining = []
        self.applying = {}

    # ---- from the data path

    cdef int meets(self, Request* request, int rack, const CommandRow* row, const char* p, size_t n) except -1:
        """Whether one of its keys waits for a copy; called only while a key is held. Of a write, which waits too, the
        client hears from another rack while nobody reads here; a copy may take longer than the client has patience. A
        read goes elsewhere if writes wait here, or, when it has nowhere else to go, waits behind them."""
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        cdef KeyHold hold
        memset(&scan, 0, sizeof(RequestScan))
        if request.mode == PLAN_PROBE and request.parent == self.last_held:    # it reads what that has written
            return self.wait_in(self.last_hold, request, rack, row, p, n)
        self.last_held = NULL
        if not request.is_write and (self.owners.table.racks < 2 or request.mode >= PLAN_LEAD
                                     or request.marks & EXTENSION_LOCAL_ONLY):
            return NOT_HELD
        if request.mode == PLAN_LEAD and not request.is_foreign and row.access == ACCESS_WRITE:
            hold = self.hold_for_led(request, row)
            if hold is not None:
                return self.wait_in(hold, request, rack, row, p, n)
        if (row.key_kind == KEYS_NONE or self.protocol.next_request(p, n, &scan) != FRAME_OK
                or self.protocol.walk_keys(&walk, p, &scan, row) <= 0):
            return NOT_HELD
        while self.protocol.walk_key(&walk, &key, &index):
            hold = self.holds.get(p[key.off:key.off + key.len])
            if hold is None or hold is self.passing or not (request.is_write or hold.writes):
                continue
            if not request.is_write and not request.is_forced:
                request.error_code = E_STATE
                self.staleness.put_off(request, MISSING_MOMENT, NO_RACK)
                return GOES_ELSEWHERE
            if request.is_wide and is_of_unit(row) and request.mode != PLAN_LEAD and not (
                    hold.writes or hold.commands or self.staleness.is_catching_up):
                # A copy that has its write would keep the unit from its other keys; the lead's value comes in turn.
                self.give_up(hold)
                self.unsure.mend_key(request.token, hold.key, COPY_BEHIND)
                continue
            return self.wait_in(hold, request, rack, row, p, n)
        return NOT_HELD

    cdef KeyHold hold_for_led(self, Request* request, const CommandRow* row):
        """The hold in which a write waits at its lead, whatever keys it names; None: there is none."""
        cdef KeyHold hold
        cdef uint64_t owners
        if self.of_scripts is not None and self.of_scripts is not self.passing:
            return self.of_scripts
        if not row.is_planned:
            return None
        owners = self.owners.table.signature(request.token, True)
        for hold in self.holds.values():
            if hold.commands != [] and self.owners.table.signature(hold.token, True) == owners:
                self.of_scripts = hold
                return hold
        return None

    cdef int wait_in(self, KeyHold hold, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n) except -1:
        cdef HeldWrite write = HeldWrite.__new__(HeldWrite)
        write.request = request
        write.row = row
        write.rack = rack
        write.payload = p[:n]
        request.refs += 1
        hold.writes.append(write)
        hold.held_bytes += n
        if hold.held_bytes > HELD_BYTES or len(hold.writes) > HELD_WRITES:
            self.give_up(hold)
        request.is_late = request.is_write and request.mode != PLAN_LEAD
        if request.mode == PLAN_ONE_WRITE and self.staleness.is_catching_up:
            request.primary_failed = True
        if row.access == ACCESS_WRITE:
            self.last_hold, self.last_held = hold, request
        return IS_HELD

    # ---- from the replication process

    def hold_keys(self, uint64_t copy_id, keys):
        cdef bytes key
        cdef KeyHold hold
        cdef uint32_t token
        cdef list mine = []
        cdef bint meets_script
        if self.of_scripts is not None:
            return mine
        self.path.read_clock()
        meets_script = self.fanout.forms.led_ns >= oldest_asked(self.owners.datastores, self.path.now_ns)
        for key in keys:
            self.owners.token(key, len(key), &token)
            if self.owners.shard_of(token) != self.owners.shard_index or key in self.holds:
                continue
            hold = KeyHold.__new__(KeyHold)
            hold.key = key
            hold.token = token
            hold.copy_id = copy_id
            hold.since_ns = self.path.now_ns
            hold.writes = []
            hold.meets_script = meets_script
            hold.newest = self.newest_id(key) if meets_script else None
            self.holds[key] = hold
            mine.append(key)
        self.fanout.holds_keys = bool(self.holds)
        return mine

    def keys_known(self, keys, int most):
        self.path.read_clock()
        return [(key, self.known_since(key, most, 0)) for key in keys if self.is_mine(key)]

    def keys_summed(self, keys, all_bounds):
        return [(key, self.told(key, self.stamps.recent.sums(key, bounds) if self.stamps.recent is not None else None))
                for key, bounds in zip(keys, all_bounds) if self.is_mine(key)]

    def want_keys(self, keys):
        cdef uint32_t token = 0
        cdef list refused = []
        self.path.read_clock()
        for key in keys:
            if not self.is_mine(key):
                continue
            self.owners.token(key, len(key), &token)
            if self.leads.may_lead(token) or not self.unsure.publishes(
                    token, key, COPY_FORGOTTEN):
                refused.append(key)
        return refused

    cdef bint is_mine(self, bytes key) noexcept:
        """Whether this io worker serves it."""
        cdef uint32_t token = 0
        self.owners.token(key, len(key), &token)
        return self.owners.shard_of(token) == self.owners.shard_index

    def key_known(self, bytes key):
        """What the write table knows of a key, in the form of the answer to DYNO KEY; None: nothing. Of writes longer
        ago than RECENT_MS, and of those that an overwrite has wiped, nobody asks whether a copy contains them."""
        return self.known_since(
            key, IDS_MOST, self.stamps.clock.reading(self.stamps.turn_unix_ns()) - (<uint64_t>RECENT_MS << 16))

    cdef known_since(self, bytes key, int most, uint64_t since):
        if self.stamps.recent is None:
            return None
        return self.told(key, self.stamps.recent.entry(key, most, since, IDS_TOLD))

    cdef told(self, bytes key, found):
        """An answer of the write table, as Known.of_plain takes it."""
        if found is None:
            return None
        stamp, origin, flags, ids, over_stamp, over_origin, *rest = found
        return stamp, origin, flags | self.is_busy(key) | self.passing_flag(key), ids, (over_stamp, over_origin), *rest

    cdef int passing_flag(self, bytes key) except -1:
        """Of a held key: PASSING while old writes from before the hold may be on their way to the other racks."""
        cdef KeyHold hold = self.holds.get(key)
        return PASSING if hold is not None and self.unsure.passing[order_bucket(hold.token)] else 0

    cdef bint is_busy(self, bytes key) noexcept:
        """Whether a write of the key is on its way to the datastore by other connections than a copy's reads take."""
        cdef uint32_t token = 0
        if self.order.total[GROUP_TYPED] == 0:
            return False
        self.owners.token(key, len(key), &token)
        return not self.order.may_go(GROUP_BASIC, order_bucket(token), False, True)

    cdef bytes key_answer(self, bytes key):
        """The reply to DYNO KEY."""
        found = self.key_known(key)
        return answer_of(found if found is not None else ())

    def apply_key(self, uint64_t copy_id, bytes key, known, commands):
        cdef KeyHold hold = self.holds.get(key)
        if hold is None or hold.copy_id != copy_id or hold.commands is not None:
            return False
        if hold.meets_script and self.is_overtaken(hold, known):
            self.give_up(hold)
            return False
        if known and known[0] and self.stamps.recent is not None:
            stamp, origin, flags, ids, overwrite, *rest = known
            self.stamps.recent.put(key, stamp, origin, flags, ids, *overwrite, *rest)
        self.unsure.mends.copying(key)
        hold.commands = list(commands)
        hold.awaited = len(hold.commands)
        self.draining.append(hold)
        self.path.chores_ns = 0
        self.path.read_clock()
        self.drain()
        return True

    cdef newest_id(self, bytes key):
        found = self.known_since(key, 1, 0)
        return found[3][0] if found is not None and found[3] else None

    cdef bint is_overtaken(self, KeyHold hold, known) except -1:
        """Whether a script that had left before the hold may have written what the copy lacks."""
        self.path.read_clock()
        if oldest_asked(self.owners.datastores, self.path.now_ns) <= hold.since_ns:
            return True
        newest = self.newest_id(hold.key)
        return newest != hold.newest and not (known and newest in map(tuple, known[3]))

    def release_keys(self, uint64_t copy_id):
        cdef KeyHold hold
        self.path.read_clock()
        for hold in list(self.holds.values()):
            if hold.copy_id == copy_id and hold.commands is None:
                self.give_up(hold)
        self.drain()

    def expire_holds(self):
        cdef KeyHold hold
        if not self.fanout.holds_keys:
            return
        self.path.read_clock()
        for hold in list(self.holds.values()):
            if self.path.now_ns < hold.since_ns + HOLD_NS:
                break
            self.give_up(hold)
        self.drain()

    cdef int give_up(self, KeyHold hold) except -1:
        """Without a copy; what is held goes on in the next turn."""
        if hold.commands is None:
            hold.commands = []
            self.draining.append(hold)
            self.path.chores_ns = 0
            self.path.want_turn()
        return 0

    # ---- to the datastore

    cdef int drain(self) except -1:
        """Of every hold whose copy has come, as much as the order of writes allows now."""
        cdef list draining = self.draining
        cdef KeyHold hold
        if not draining:
            return 0
        self.draining = []
        for hold in draining:
            if self.drain_one(hold):
                del self.holds[hold.key]
                if hold is self.of_scripts:
                    self.of_scripts = None
                if hold is self.last_hold:
                    self.last_hold, self.last_held = None, NULL
            else:
                self.draining.append(hold)
        self.fanout.holds_keys = bool(self.holds)
        if self.draining:
            self.path.start_ticking()
        return 0

    cdef bint drain_one(self, KeyHold hold) except -1:
        """True when nothing is left of it."""
        cdef HeldWrite write
        cdef bytes command
        while hold.commands:
            if not self.order.may_go(GROUP_BASIC, order_bucket(hold.token), False, True):
                return False
            command = hold.commands.pop(0)
            self.send_command(hold, command)
        while hold.writes:
            write = hold.writes[0]
            if not self.send_write(hold, write):
                return False
            hold.writes.pop(0)
        return True

    cdef int send_command(self, KeyHold hold, bytes command) except -1:
        """One command of the copy; never held, never refused as old: it is what the table knows of already."""
        cdef DatastoreConn conn = <DatastoreConn>self.owners.datastores[hold.token % self.owners.datastore_count]
        cdef Request* request
        cdef Slot* slot
        cdef const char* p = command
        cdef size_t n = len(command)
        if conn is None or conn.is_silent:
            return self.command_done(hold, WIRE_ERRORS["datastore_refused"].line)
        if n > self.fanout.values.largest and self.fanout.values.is_too_large(p, n):
            return self.command_done(hold, WIRE_ERRORS["store_takes_less"].line)
        if self.fanout.values.refused:
            self.fanout.values.fit(&p, &n)
        request = request_new()
        if request == NULL:
            raise MemoryError
        request.token = hold.token
        slot = self.fanout.forms.enqueue(conn, request, command_row(self.protocol.restore), p, n)
        if slot == NULL:
            raise MemoryError
        if self.copy_source is None:
            self.copy_source = CopySource(self)
        self.next_command += 1
        self.applying[self.next_command] = hold
        request.refs = 1
        request.client = <void*>self.copy_source
        request.origin_id = self.next_command
        request.started_ns = self.path.now_ns
        request.is_write = True
        request.is_local_only = True
        request.mode = PLAN_LOCAL
        request.command = self.protocol.restore
        slot.asked = request
        slot.rack = <unsigned short>self.owners.table.my_rack
        slot.klass = command_row(request.command).klass
        slot.is_write = 1
        slot.bucket = self.order.sent(GROUP_BASIC, order_bucket(hold.token), False)
        return 0

    cdef int applied(self, Request* request, const char* p, size_t n) except -1:
        """The reply to one command of a copy, or the error instead."""
        cdef KeyHold hold = self.applying.pop(request.origin_id)
        return self.command_done(hold, p[:n] if self.protocol.is_error(p, n) else b"")

    cdef int command_done(self, KeyHold hold, bytes error) except -1:
        hold.error = hold.error or error
        hold.awaited -= 1
        if hold.awaited == 0:
            if hold.error:                          # this node has what it had, which may be nothing
                self.unsure.value_refused(hold.token, hold.key, self.protocol.fate_of(hold.error, len(hold.error)))
            else:
                self.unsure.publish_copied(hold.token, hold.key)
            self.on_applied(hold.copy_id, hold.key, hold.error or b"")
        return 0

    cdef bint send_write(self, KeyHold hold, HeldWrite write) except -1:
        """A held write goes on as if it came now; False: not yet."""
        cdef Request* request = write.request
        cdef int taken
        if request.is_write and not self.order.may_go(
                request.group, order_bucket(request.token), request.is_wide, True):
            return False
        if request.mode == PLAN_LEAD and self.stamps.is_stamping and not request.is_foreign:
            self.stamps.stamp_led(request)          # executed now; its id tells it from one that is sent again
        self.passing = hold                         # for this key it has waited
        taken = self.fanout.to_datastore(request, write.rack, write.row, write.payload, len(write.payload), False)
        self.passing = None
        if taken == DOWN:
            self.outcomes.outcome(request, write.rack, OUT_UNREACHABLE, NULL, 0, NULL, 0)
        elif taken != TAKEN:
            raise AssertionError("a held write was held again")
        request_release(request)
        return True

    def set_on_applied(self, on_applied):
        self.on_applied = on_applied


cdef bytes answer_of(value):
    """Numbers and sequences of them, as nodes answer each other: thousands for a busy key, while clients wait."""
    cdef ByteBuffer out = ByteBuffer()
    put_answer(&out.buf, value)
    return buf_ptr(&out.buf)[:buf_len(&out.buf)]


cdef int put_answer(Buf* out, value) except -1:
    cdef char[24] line
    cdef int at = 22
    cdef bint is_number = isinstance(value, int)
    cdef uint64_t number = <uint64_t>value if is_number else <uint64_t>len(value)
    line[22], line[23] = c"\r", c"\n"
    while number or at == 22:
        at -= 1
        line[at] = <char>(c"0" + number % 10)
        number //= 10
    line[at - 1] = c":" if is_number else c"*"
    if buf_append(out, line + at - 1, 25 - at) < 0:
        raise MemoryError
    if not is_number:
        for one in value:
            put_answer(out, one)
    return 0
