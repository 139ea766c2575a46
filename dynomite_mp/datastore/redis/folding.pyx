"""Shortens a run of writes of one string, so that repeating a busy counter's writes takes only a few commands.

    INCR k, PEXPIREAT k 5, INCRBY k 7, PEXPIREAT k 6   -->   INCRBY k 8, PEXPIREAT k 6

Invariant: the result has the effect of the run, if no deadline passes within it. A sum of fractions is rounded once.
"""

from decimal import Decimal, InvalidOperation

from dynomite_mp.protocol.log.entries import COMMAND, KIND, MODIFY
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef dict SIGNS = {b"incr": 1, b"incrby": 1, b"decr": -1, b"decrby": -1}
cdef object STEP_MOST = 1 << 40         # so that no sum overflows
cdef Py_ssize_t SHARES_MOST = 1 << 20, JOINED_BYTES = 1 << 20, CACHED_SHARES = 4096
cdef bytes NEW_DEADLINE = b"expiry"
cdef tuple UNFOLDABLE = (None, None)


cdef tuple share_of(bytes command, bint with_fractions):
    """Return the command for a run of such writes, and this one's share; or NEW_DEADLINE and its conditions."""
    name, _, *arguments = words_in(command)
    name = name.lower()
    if name in SIGNS:
        step = SIGNS[name] * (int(arguments[0]) if arguments else 1)
        return (b"INCRBY", step) if abs(step) < STEP_MOST else UNFOLDABLE
    if name in (b"pexpireat", b"persist"):
        return NEW_DEADLINE, b"".join(arguments[1:]).lower()
    if name == b"incrbyfloat" and with_fractions:
        try:
            return b"INCRBYFLOAT", Decimal(arguments[0].decode())
        except InvalidOperation:        # Redis also reads hexadecimal numbers
            return UNFOLDABLE
    return (b"APPEND", arguments[0]) if name == b"append" else UNFOLDABLE


cdef class FoldedRun:
    """Its writes take the time of its first one, at which the key had not expired."""

    cdef tuple first, change
    cdef bytes name
    cdef list shares
    cdef dict expiries                  # by kind and conditions
    cdef Py_ssize_t size_bytes

    def __cinit__(self, tuple first):
        self.first, self.shares, self.expiries = first, [], {}

    cdef bint take(self, tuple write, bytes name, share) except -1:
        if name is NEW_DEADLINE:
            if write[KIND] == MODIFY or share not in (b"nx", b"lt"):       # else only the first attempt can succeed
                self.expiries.pop((write[KIND], share), None)
            self.expiries.setdefault((write[KIND], share), write)
            return True
        if not self.shares and write is not self.first[TIMED_WRITE]:    # the write may create the key
            return False
        if self.shares and (name != self.name or len(self.shares) >= SHARES_MOST or self.size_bytes > JOINED_BYTES):
            return False
        self.name, self.change = name, write
        self.shares.append(share)
        self.size_bytes += len(share) if type(share) is bytes else 0
        return True

    cdef list items(self):
        writes = [self.change] if self.shares else []
        if len(self.shares) > 1:
            total = b"".join(self.shares) if self.name == b"APPEND" else str(sum(self.shares)).encode()
            writes = [(*self.change[:COMMAND], request(self.name, words_in(self.change[COMMAND])[1], total), b"", 0)]
        when, _, *others = self.first
        return [(when, write, *others) for write in (*writes, *self.expiries.values())]


def folded(list items, bint with_fractions=True):
    cdef list found = []
    cdef dict known = {}
    cdef tuple item, write, meaning
    cdef FoldedRun run = None
    for item in items:
        write, meaning = item[TIMED_WRITE], UNFOLDABLE
        kind, _, _, command, _, deadline = write
        if kind <= MODIFY and command and not 0 < deadline <= item[TIMED_WHEN] // 1000:
            meaning = known.get(command)
            if meaning is None:
                known = known if len(known) < CACHED_SHARES else {}
                meaning = known[command] = share_of(command, with_fractions)
        name, share = meaning
        if run is not None and (meaning is UNFOLDABLE or not run.take(write, name, share)):
            found += run.items()
            run = None
        if meaning is UNFOLDABLE:
            found.append(item)
        elif run is None:
            run = FoldedRun(item)
            run.take(write, name, share)
    return found if run is None else found + run.items()
