"""Keys whose replicas may differ, and when their lead is asked to publish them.

    want(key, token, now)   its writes came in different orders, or a replica refused one
    due(now, most)          those whose time has come: each is asked for now
    unasked(key)            or could not be, as its lead is out of sight
    overfull(key)           this node may have a write of it twice
    lacks(key)              whether it may, or has lost writes of it: then it must not publish it, should it lead it now
    copying(key)            another replica's value goes to the datastore, before the writes that have waited for it
    copied(key, now)        it has them again, unless one of these was found lacking too
    compared(key, now)      with its replicas: what this node has is right, if it is nothing, too
    shared(key)             the racks here have it; the last word of another datacenter is still to come
    done(key, now, size)    it was published; a conflict from now on is another one

When a cut has ended these are most of the keys that both sides have written, so all of this takes constant time: keys
stand in slots of about a millisecond, by the time when they are looked at again.

What it is not: it sends nothing (workers.io.path.publishing).

Invariants: a key rests between two times, a large one for longer, so that one that is written all the time in conflict
costs little, and a conflict that goes on is mended again when the rest is over; a wanted key is due again until it is
done. A mend is in `mends` until its slot finds that it is not wanted. While a key's value waits in the queue to another
datacenter no second one is made for all: who waits there asks again and again, and the queue would grow by itself.
While another datacenter's writes come late, what only they have made unsure waits: it would be unsure again at once,
and publishing it takes from the lead the time in which it would catch up with them.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from typing import Final

MS: Final = 1_000_000
REST_NS: Final = 50 * MS
REST_MOST_NS: Final = 800 * MS
REST_VAIN_NS: Final = 60_000 * MS   # of a key whose lead does not publish it, or that a datastore refuses
QUEUED_MOST_NS: Final = 30_000 * MS  # a queue that stands still must not keep the racks here apart
LATE_NS: Final = 200 * MS           # after a write of another datacenter that came late, more are expected
TURN_NS: Final = 20_000             # for each key that its lead may have to publish before
SLOT_NS: Final = 1 << 20

cdef enum:
    SLOT_SHIFT = 20
    VAIN = 8                        # times
    DOUBTS = 4
    BYTE_NS = 200
    NO_SLOT = -1

cdef int64_t FIRST_REST = REST_NS
cdef int64_t MOST_REST = REST_MOST_NS
cdef int64_t VAIN_REST = REST_VAIN_NS
cdef int64_t QUEUED_MOST = QUEUED_MOST_NS
cdef int64_t LATE = LATE_NS
cdef int64_t TURN = TURN_NS


cdef class Repair:
    """One key."""


cdef class KeyMends:
    """One a data path."""

    def __cinit__(self):
        self.mends = {}
        self.slots = {}

    def __len__(self):
        return len(self.mends)

    cdef inline Repair find(self, bytes key):
        return <Repair>self.mends.get(key)

    cpdef bint want(self, bytes key, uint32_t token, int64_t now_ns, bint is_refused=False, bint is_lacking=False,
                    uint64_t racks=<uint64_t>-1, bint is_far=False) except -1:
        """False: it was already. `is_refused`: a datastore has answered an error to a write, and may do so again.
        `is_lacking`: this node does not have a write that others have. `racks`: a bit for each that is to have it.
        `is_far`: for no other reason than a write of another datacenter."""
        cdef Repair mend = self.find(key)
        cdef bint is_new
        if mend is None:
            if not self.mends:
                self.slots.clear()
                self.first_slot = now_ns >> SLOT_SHIFT
            mend = self.mends[key] = Repair.__new__(Repair)
            mend.key, mend.token, mend.rest_ns, mend.slot = key, token, FIRST_REST, NO_SLOT
            self.look_at(mend, now_ns)
        is_new = not mend.is_wanted
        self.wanted_count += is_new
        mend.racks = racks if is_new else racks | mend.racks
        mend.is_wanted = True
        mend.is_near = not is_far or (mend.is_near and not is_new)
        if is_new:
            mend.since_ns = now_ns
        mend.in_vain += is_refused
        mend.is_lacking = mend.is_lacking or is_lacking
        mend.is_copying = mend.is_copying and not is_lacking
        mend.is_compared = mend.is_compared and not is_lacking
        return is_new

    def wanted(self):
        return [key for key, mend in self.mends.items() if (<Repair>mend).is_wanted]

    def wanted_tokens(self):
        return ((<Repair>mend).token for mend in self.mends.values() if (<Repair>mend).is_wanted)

    cpdef bint is_wanted(self, bytes key) except -1:
        cdef Repair mend = self.find(key)
        return mend is not None and mend.is_wanted

    cpdef uint64_t racks(self, bytes key) except? 0:
        """Those that are to have a wanted key."""
        return (<Repair>self.mends[key]).racks

    cpdef list due(self, int64_t now_ns, Py_ssize_t most):
        """Keys with their tokens, at most so many."""
        cdef list found = []
        cdef list slot
        cdef Repair mend
        cdef int64_t now_slot = now_ns >> SLOT_SHIFT
        while self.mends and self.first_slot <= now_slot:
            slot = <list>self.slots.get(self.first_slot)
            while slot and len(found) < most:
                mend = <Repair>slot.pop()
                if mend.slot != self.first_slot:
                    continue                        # it has another time
                if self.is_early(mend, now_ns) or (
                        self.is_queued(mend, now_ns) and (mend.racks == <uint64_t>-1 or not mend.is_wanted)):
                    self.look_at(mend, now_ns + MOST_REST // 2)
                    continue
                if not mend.is_wanted:
                    mend.slot = NO_SLOT
                    del self.mends[mend.key]
                    continue
                found.append((mend.key, mend.token))
                mend.in_vain += 1
                mend.since_ns = now_ns
                self.look_at(mend, now_ns + mend.rest_ns + len(self.mends) * TURN)
                mend.rest_ns = min(2 * mend.rest_ns, MOST_REST if mend.in_vain < VAIN else VAIN_REST)
            if slot:
                break
            if slot is not None:
                del self.slots[self.first_slot]
            if self.first_slot == now_slot:
                break
            self.first_slot += 1
        return found

    cdef bint is_queued(self, Repair mend, int64_t now_ns) noexcept:
        return 0 < self.queued_from_ns <= mend.far_ns and now_ns < mend.far_ns + QUEUED_MOST

    cdef bint is_early(self, Repair mend, int64_t now_ns) noexcept:
        return (mend.is_wanted and not (mend.is_near or mend.is_lacking) and self.late_ns != 0
                and now_ns < min(self.late_ns + LATE, mend.since_ns + QUEUED_MOST))

    cpdef int shared(self, bytes key) except -1:
        cdef Repair mend = self.find(key)
        if mend is not None:
            mend.is_near = False
        return 0

    cpdef int unasked(self, bytes key) except -1:
        """Nobody was there who could publish it, so it need not wait for longer the next time."""
        cdef Repair mend = self.find(key)
        if mend is not None:
            mend.in_vain = max(0, mend.in_vain - 1)
            mend.rest_ns = min(mend.rest_ns, MOST_REST)
        return 0

    cpdef bint doubted(self, bytes key) except -1:
        """This node may not publish it yet. True, once: it has waited so long that perhaps nobody is clearing that."""
        cdef Repair mend = <Repair>self.mends[key]
        self.unasked(key)
        mend.doubts += 1
        return mend.doubts == DOUBTS

    cpdef bint is_vain(self, bytes key) except -1:
        """Whether it was asked for often, for seconds, and has not come as it was wanted."""
        cdef Repair mend = self.find(key)
        return mend is not None and mend.in_vain > VAIN

    cpdef int overfull(self, bytes key) except -1:
        """Of a wanted key."""
        cdef Repair mend = <Repair>self.mends[key]
        mend.is_overfull = True
        mend.is_copying = mend.is_compared = False
        return 0

    cpdef bint lacks(self, bytes key) except -1:
        cdef Repair mend = self.find(key)
        return mend is not None and (mend.is_lacking or mend.is_overfull) and not mend.is_compared

    cpdef int copying(self, bytes key) except -1:
        cdef Repair mend = self.find(key)
        if mend is not None:
            mend.is_copying = True
        return 0

    cpdef int copied(self, bytes key, int64_t now_ns) except -1:
        """This node has what the others had. If it lacked no more than that, it was due in vain until now."""
        cdef Repair mend = self.find(key)
        if mend is not None and (mend.is_lacking or mend.is_overfull) and mend.is_copying:
            mend.is_lacking = mend.is_overfull = mend.is_copying = False
            mend.in_vain, mend.rest_ns = 0, FIRST_REST
            self.look_at(mend, now_ns)
        return 0

    cpdef int compared(self, bytes key, int64_t now_ns) except -1:
        """It is due now."""
        cdef Repair mend = self.find(key)
        if mend is not None and mend.is_wanted:
            mend.is_compared = True
        return self.hasten(key, now_ns)

    cpdef int hasten(self, bytes key, int64_t now_ns) except -1:
        """It is due now, if it is wanted."""
        cdef Repair mend = self.find(key)
        if mend is not None and mend.is_wanted:
            self.look_at(mend, now_ns)
        return 0

    cpdef bint is_compared(self, bytes key) except -1:
        cdef Repair mend = self.find(key)
        return mend is not None and mend.is_compared

    cpdef int done(self, bytes key, int64_t now_ns, int64_t size=0, bint goes_far=False) except -1:
        """`size`: bytes that were sent to each replica."""
        cdef Repair mend = self.find(key)
        if mend is not None:
            self.wanted_count -= mend.is_wanted
            mend.is_wanted = mend.is_compared = mend.is_lacking = mend.is_overfull = False
            mend.in_vain = max(0, mend.in_vain - 1)
            if goes_far:
                mend.far_ns = now_ns
            self.look_at(mend, now_ns + max(mend.rest_ns // 2, size * BYTE_NS))
        return 0

    cdef int look_at(self, Repair mend, int64_t at_ns) except -1:
        """Then, and not before: what stands in an earlier slot counts no more."""
        cdef int64_t slot = max(at_ns >> SLOT_SHIFT, self.first_slot)
        cdef list others
        if slot == mend.slot:
            return 0
        mend.slot = slot
        others = <list>self.slots.get(slot)
        if others is None:
            self.slots[slot] = [mend]
        else:
            others.append(mend)
        return 0
