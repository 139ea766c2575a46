"""Carries out the merge rules (merge.py) for one key."""

cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.datastore.redis.folding cimport TIMED_WHEN, TIMED_WRITE

from bisect import bisect_right, insort
from operator import itemgetter

from dynomite_mp.protocol.log.entries import (
    CANCELLED, COMMAND, CREATE, DATABASE, DEADLINE, EXPECT, EXPECTED, KEYS, KIND, MODIFY, NEW_KEY, OVERWRITE, RELOAD,
    REPLAY, CHECKPOINT, remembered, reminder_of,
)
from dynomite_mp.datastore.interface import POPPED, REPEATED_MOST, UNFOLDED_MOST
from dynomite_mp.datastore.redis.clock_checks import checks_before
from dynomite_mp.datastore.redis.field_lifetimes import FieldLifetimes
from dynomite_mp.datastore.redis.folding import folded
from dynomite_mp.datastore.redis.merge import FLOAT_STEP_AT, HASH_ASSIGNS, MEANINGS, OTHER, TRIMS, WRITTEN_KEYS
from dynomite_mp.datastore.redis.merged_fields import HAS_DEADLINE, NEEDS_VALUE, is_check, unmarked
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.stream_conflicts import (
    NEW_ID, StreamConflicts, have_rising_ids, reads_by_key, with_any_id,
)
from dynomite_mp.datastore.redis.write_parser import Parsed, WriteParser
from dynomite_mp.protocol.redis.replies import elements_of, text_of
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef enum:
    NEVER = -1
    EXPIRY_MARGIN_MS = 1000
    DAY_MS = 86_400_000
    ASSIGNED_WHEN = 0               # a field of the values of KeyConflicts.assigned

cdef tuple UNASSIGNED = (NEVER, False)
cdef frozenset REMOVALS = frozenset({b"del", b"unlink", b"hdel", b"srem", b"zrem"})
cdef frozenset FOLDED_FAMILIES = frozenset({"counter", MEANINGS.get(b"append", OTHER).family})
cdef frozenset REFILLED_FAMILIES = frozenset({"hash", "set", "zset", "list"})
cdef bytes PERSIST = b"*2\r\n$7\r\npersist\r\n"
cdef object FIRST = itemgetter(0)
cdef WriteParser PARSER = WriteParser(MEANINGS, OTHER, FLOAT_STEP_AT)


cdef list removed_elements(tuple write, Parsed found):
    """The elements that a pop or an LREM has removed."""
    expected = write[EXPECTED]
    if found.name == b"lrem":
        return found.groups[1] * int(expected[1:] or 1)
    return [text_of(one) for one in (elements_of(expected) if expected.startswith(b"*") else [expected])]


@cython.boundscheck(True)
@cython.wraparound(True)
cdef class KeyConflicts:
    """See datastore.interface.Conflicts. The writes of the leader's side are called concurrent.

    The result must not depend on the order of arrival. A string or a field has the value of its latest assignment. If
    that is a deletion, the earliest later SET NX or HSETNX gives the value. All later increments are added to it.
    """

    cdef bint has_partial_ids       # XADD takes an id without its sequence number, as from Redis 7.0
    cdef bint has_field_deadlines   # as from Redis 7.4
    cdef bint folds                 # long runs of repeated writes; a hand-over could not recognise the single ones
    cdef bint is_set                # the last overwrite has left a value
    cdef int64_t last, overwritten, expiry_set
    cdef object deadline            # of the last overwrite or change of the expiry, on any side
    cdef int64_t deadline_set
    cdef int64_t born               # the last write that found no key, on any side
    cdef bint has_fork, is_unshared     # see Conflicts.note_fork
    cdef bint has_field_change      # between datacenters: a concurrent write may have replaced a field's deadline
    cdef object stream              # a StreamConflicts, from the first concurrent write of a stream on
    cdef list writes                # since the last overwrite, each behind its timestamp and in their order
    cdef set families
    cdef dict assigned              # field: when, and whether that has left a value
    cdef dict added                 # field: its increments and HSETNX since then, like `writes`
    cdef object lifetimes           # a FieldLifetimes, once a hand-over has met an expiring field
    cdef dict popped                # how often this side has popped each element from before the partition
    cdef dict unmatched             # how often a pop has not found each element, because it has overtaken its push

    def __init__(self, bint has_partial_ids=True, bint folds=True, bint has_field_deadlines=False):
        self.folds, self.has_field_deadlines = folds, has_field_deadlines
        self.has_partial_ids, self.deadline = has_partial_ids, 0
        self.last = self.overwritten = self.expiry_set = self.deadline_set = self.born = NEVER
        self.writes, self.families, self.assigned, self.added, self.popped = [], set(), {}, {}, {}
        self.unmatched = {}

    def note_emptied(self):
        self.deadline = 0

    def note_fork(self, bint is_shared):
        self.has_fork, self.is_unshared = True, not is_shared

    cdef object stream_rules(self):
        if self.stream is None:
            self.stream = StreamConflicts(self.has_partial_ids, self.has_fork, not self.is_unshared)
        return self.stream

    cdef object field_lifetimes(self):
        if self.lifetimes is None:
            self.lifetimes = FieldLifetimes()
        return self.lifetimes

    def note(self, int64_t timestamp, tuple write, bint is_merged):
        if write[KIND] == CANCELLED:
            write = remembered(write)
            if write[KIND] == MODIFY and not self.has_fork and PARSER.kind(write) == POPPED:
                for element in () if is_merged else removed_elements(write, PARSER.parsed(write)):
                    self.unmatched[element] = self.unmatched.get(element, 0) + 1    # until the pop itself follows
                return
        kind = write[KIND]
        if kind == CANCELLED and is_merged:
            self.unmatched.pop(write[EXPECTED], None)
            self.popped[write[EXPECTED]] = self.popped.get(write[EXPECTED], 0) - 1
        if self.stream is not None and (is_merged or kind == REPLAY) and is_about_stream(write):
            self.stream.note(write, kind != REPLAY)
        if kind == EXPECT and self.has_fork and not is_merged and write[EXPECTED].startswith(b"*"):
            self.field_lifetimes().note_check(timestamp, write)
        if kind in (EXPECT, REPLAY, CANCELLED, CHECKPOINT):
            return
        if is_merged:
            self.outdate(timestamp, write)
            return
        self.last = timestamp if timestamp > self.last else self.last
        if kind == RELOAD and not self.has_fork:    # between datacenters, the result of a RENAME is an overwrite
            kind, write = OVERWRITE, (OVERWRITE, write[DATABASE], write[KEYS], request(b"RESTORE"), b"", 0)
        self.note_life(timestamp, write)
        if kind == RELOAD and self.has_fork and timestamp >= self.deadline_set:     # RENAME replaces the deadline too
            self.deadline, self.deadline_set, self.expiry_set = 0, timestamp, timestamp
        if kind == OVERWRITE:
            self.overwritten = max(self.overwritten, timestamp)
            self.forget_until(timestamp, write)
            return
        found = PARSER.parsed(write)
        action = found.meaning.action
        if timestamp >= self.overwritten or kind != CREATE:
            self.keep(timestamp, write, found)
        if action == "expire":
            self.expiry_set = max(self.expiry_set, timestamp)
        elif action == "pop":
            for element in removed_elements(write, found):
                self.popped[element] = self.popped.get(element, 0) + 1
                if self.unmatched.get(element):
                    self.unmatched[element] -= 1
        elif action == "push":
            for element in found.fields:
                self.popped[element] = self.popped.get(element, 0) - 1
        elif found.meaning.family == "stream":
            self.stream_rules().note(write, False)
        elif self.has_fork and found.meaning.family == "hash" and action == "other":
            self.field_lifetimes().note_change(timestamp, write)
        elif not self.has_fork and (action == "other" or found.meaning is OTHER):
            self.has_field_change = True

    cdef note_life(self, int64_t timestamp, tuple write):
        """Follows when the key expires, and whether it was created again after that."""
        if write[DEADLINE] == NEW_KEY or write[KIND] == CREATE:
            self.born = max(self.born, timestamp)
        elif timestamp >= self.deadline_set and (write[KIND] == OVERWRITE or changes_expiry(write)):
            self.deadline, self.deadline_set = write[DEADLINE], timestamp

    cdef keep(self, int64_t timestamp, tuple write, Parsed found):
        insert_timed(self.writes, timestamp, write)
        family, action, _, _ = found.meaning
        if action != "expire" and (write[KIND] != CREATE or found.meaning is not OTHER):
            self.families.add(family)
        for field in found.fields if action in ("assign", "add") else ():
            if timestamp < self.assigned.get(field, UNASSIGNED)[ASSIGNED_WHEN]:
                continue
            if action == "add" or write[KIND] == CREATE:
                insert_timed(self.added.setdefault(field, []), timestamp, write)
            else:
                if self.lifetimes is not None:
                    self.lifetimes.note_assignment(field, timestamp)
                self.assigned[field] = timestamp, found.name not in REMOVALS
                self.added[field] = later_than(self.added.get(field, []), timestamp)

    def outdate(self, int64_t timestamp, tuple write):
        self.note_life(timestamp, write)
        if write[KIND] == OVERWRITE and timestamp >= self.overwritten:
            self.forget_until(timestamp, write)
        elif write[KIND] == MODIFY and "hash" in self.families:
            found = PARSER.parsed(write)
            for field in found.fields if found.meaning in HASH_ASSIGNS else ():
                self.outdate_field(field, timestamp, found)

    cdef outdate_field(self, bytes field, int64_t timestamp, Parsed found):
        assigned = self.assigned.get(field, UNASSIGNED)[ASSIGNED_WHEN]
        if timestamp >= assigned:
            if self.lifetimes is not None:
                self.lifetimes.note_assignment(field, timestamp)
            self.assigned[field] = assigned, found.name not in REMOVALS
            self.added[field] = later_than(self.added.get(field, []), timestamp)

    cdef forget_until(self, int64_t timestamp, tuple overwrite):
        """An overwrite that arrived late has had the later writes replayed on top of it, so those still count."""
        self.is_set = words_in(overwrite[COMMAND])[0].lower() not in REMOVALS
        if self.lifetimes is not None:
            self.lifetimes.note_overwrite(timestamp)
        many = UNFOLDED_MOST if len(self.families) == 1 else REPEATED_MOST
        if len(self.writes) > many and self.writes[-many][TIMED_WHEN] > timestamp and not (self.assigned or self.added):
            del self.writes[:bisect_right(self.writes, timestamp, key=FIRST)]       # too many to parse again
        elif self.writes and self.writes[0][TIMED_WHEN] <= timestamp:
            later = later_than(self.writes, timestamp)
            self.writes, self.families, self.assigned, self.added = [], set(), {}, {}
            for when, write in later:
                self.keep(when, write, PARSER.parsed(write))

    @property
    def kind(self):
        return PARSER.kind

    @property
    def label(self):
        return PARSER.label

    def is_removal(self, tuple write):
        return write[KIND] == OVERWRITE and PARSER.parsed(write).name in REMOVALS

    def is_trim(self, tuple write):
        return PARSER.parsed(write).name in TRIMS

    def deadline_checks(self, tuple write):
        if write[KIND] not in (MODIFY, CREATE) or PARSER.parsed(write).meaning.family not in REFILLED_FAMILIES:
            return []
        question = request(b"PTTL", split_name(write[KEYS][0])[1])
        return [(EXPECT, write[DATABASE], write[KEYS], question, HAS_DEADLINE, 0)]

    def clock_checks(self, tuple write, tuple earlier, ahead_ms, is_new):
        return checks_before(write, earlier, ahead_ms, is_new=is_new, has_fields=self.has_field_deadlines)

    def merge_value(self, int64_t timestamp):
        return timestamp > self.last

    def merge(self, int64_t timestamp, tuple write, deadline, int64_t now_ms):
        kind = write[KIND]
        if kind in (REPLAY, CANCELLED, CHECKPOINT) or self.overwritten > timestamp:
            return []
        if kind == OVERWRITE:
            return self.replaced(timestamp, write, now_ms)
        is_dated = max(self.overwritten, self.expiry_set) != NEVER or (kind == MODIFY and 0 < write[DEADLINE] <= now_ms)
        if kind == RELOAD or (0 < deadline < now_ms + EXPIRY_MARGIN_MS and not is_dated):
            return None  # the key may have expired here, so only its whole value can tell what is left of it
        if kind == EXPECT and write[COMMAND] and not self.has_fork:
            return [write] if is_check(write, compares_values=self.last == NEVER) else []
        if kind == EXPECT:
            return None if write[EXPECTED] == NEEDS_VALUE and (self.overwritten == NEVER or self.is_set) else []
        found = PARSER.parsed(write)
        if kind == CREATE and found.meaning is OTHER:
            return self.with_later_deadline(timestamp, self.created(timestamp, write), now_ms)
        if found.meaning.action == "expire":
            return self.expiry_changed(timestamp, without_conditions(write), deadline, now_ms)
        expired_us = self.deadline * 1000 if self.deadline <= now_ms else 0
        self.note_life(timestamp, write)
        if expired_us and min(timestamp, self.born) < expired_us:
            return [reminder_of(write, self.deadline)]  # it belongs to the value that has expired
        if found.meaning.family == "hash" and found.meaning.action == "add":
            merged = self.field_incremented(timestamp, write, found, now_ms)
        else:
            merged = self.modified(timestamp, write, found, now_ms)
        return self.with_later_deadline(timestamp, merged, now_ms)

    cdef list with_later_deadline(self, int64_t timestamp, list merged, int64_t now_ms):
        """A merge can empty a key and create it again. That must not undo a later change of its deadline."""
        if not (merged and self.has_fork and timestamp < self.expiry_set == self.deadline_set):
            return merged
        if self.deadline <= now_ms or self.born > self.expiry_set:
            return merged
        _, database, keys, _, _, _ = merged[0]
        command = request(b"PEXPIREAT", split_name(keys[0])[1], self.deadline)
        return [*merged, (REPLAY, database, keys, command, b"", self.deadline)]

    cdef list field_incremented(self, int64_t timestamp, tuple write, Parsed found, int64_t now_ms):
        """An increment expires with its field. It must not create that field again, or add to a new one."""
        cdef int64_t deadline
        field = found.fields[0]
        deadline, expected = unmarked(write[EXPECTED])
        if deadline:
            write = (*write[:EXPECTED], expected, write[DEADLINE])
        if self.has_field_change or max(self.overwritten, self.assigned.get(field, UNASSIGNED)[ASSIGNED_WHEN]) != NEVER:
            deadline = 0
        if self.lifetimes is not None:
            deadline = self.lifetimes.deadline_at(field, timestamp, deadline)
        if 0 < deadline <= now_ms:
            return []
        merged = self.modified(timestamp, write, found, now_ms)
        if merged and deadline < now_ms + EXPIRY_MARGIN_MS:     # it may pass before the transaction
            merged += field_expiry(write, found, field, deadline)
        return merged

    cdef list modified(self, int64_t timestamp, tuple write, Parsed found, int64_t now_ms):
        kind, (family, action, _, _) = write[KIND], found.meaning
        if self.families and (len(self.families) > (family in self.families) or action in ("other", "none")):
            return None
        if action == "append" and not timestamp:
            return [with_any_id(write)]
        if family == "stream" and (self.families or self.is_unshared):
            return self.stream_rules().merge(write)
        if action == "pop":
            return self.removed(write, found)
        if action == "push" and self.unmatched:
            return [write, *self.late_pops(write, found)]
        if kind == CREATE:
            return self.field_created(timestamp, write, found, now_ms)
        if action in ("assign", "add"):
            return self.fields_changed(timestamp, write, found, now_ms)
        return [write]

    cdef list expiry_changed(self, int64_t timestamp, tuple write, deadline, int64_t now_ms):
        if self.expiry_set > timestamp:
            return []
        is_concurrent = self.deadline_set in (self.overwritten, self.expiry_set)
        if self.has_fork and self.born >= self.deadline * 1000:     # that deadline was of an earlier value
            is_concurrent = False
        is_gone = (is_concurrent and 0 < self.deadline <= now_ms) or 0 < deadline <= now_ms
        self.note_life(timestamp, write)
        if 0 < write[DEADLINE] <= now_ms:
            again = self.repeated(survivors_of(self.writes, write[DEADLINE]), True)
            return None if again is None else [write, *again]
        if self.has_fork and write[DEADLINE] <= 0 and not is_gone:
            # A PERSIST without effect is not logged, and another hand-over's earlier deadline would then win.
            command = request(b"PEXPIREAT", PARSER.parsed(write).head[1], now_ms + DAY_MS)
            return [(REPLAY, write[DATABASE], write[KEYS], command, b"", now_ms + DAY_MS), write]
        return None if is_gone else [write]  # a renewal brings the key back

    cdef list replaced(self, int64_t timestamp, tuple write, int64_t now_ms):
        """An overwrite, and on top of it the concurrent writes that are later."""
        later = later_than(self.writes, timestamp)
        if self.has_fork and self.expiry_set > timestamp and any([one[KIND] == RELOAD for _, one in later]):
            return None
        changes = [one for one in later if changes_expiry(one[TIMED_WRITE])]
        deadline = changes[-1][TIMED_WRITE][DEADLINE] if changes else write[DEADLINE]
        first = [write]
        if 0 < deadline <= now_ms:
            first, later = [write, *(replayed(changes[-1:]) or ())], survivors_of(later, deadline)
        elif changes:  # no earlier deadline may delete the key on the way
            first = [without_deadline(write)]
            later = [one for one in later if not changes_expiry(one[TIMED_WRITE])] + changes[-1:]
        again = self.repeated(later, self.is_removal(write))
        if again is None:
            return None
        self.note_life(timestamp, write)
        self.forget_until(timestamp, write)
        return [*first, *again]

    cdef list repeated(self, list writes, bint is_empty=False):
        """Like `replayed`. None also if they are too many. The order of fractions matters to other datacenters."""
        if self.folds and len(writes) > UNFOLDED_MOST and self.families <= FOLDED_FAMILIES:
            writes = folded(writes, len(writes) > REPEATED_MOST)
        return None if len(writes) > REPEATED_MOST else replayed(writes, is_empty and self.stream is not None)

    cdef list created(self, int64_t timestamp, tuple write):
        """Of a SET NX. Its sender had no value, so every write that the key holds here is a concurrent one."""
        kept = [reminder_of(write), as_conditional(write)] if self.last != NEVER else [as_conditional(write)]
        earlier = (one for when, one in self.writes if when <= timestamp and not 0 < one[DEADLINE] * 1000 <= timestamp)
        if self.is_set or not self.writes or any(one[KIND] == CREATE or self.families - {"counter"} for one in earlier):
            return kept
        again = self.repeated(self.writes)
        _, database, keys, _, _, _ = write
        removal = REPLAY, database, keys, request(b"UNLINK", split_name(keys[0])[1]), b"", 0
        return None if again is None else [removal, *kept, *again]

    cdef list field_created(self, int64_t timestamp, tuple write, Parsed found, int64_t now_ms):
        """Of an HSETNX, by the same rule. But the increments here may build on a value that the sender is missing,
        because it has expired only there or has come with a whole value."""
        (field,) = found.fields
        (assigned, is_set), added = self.assigned.get(field, UNASSIGNED), self.added.get(field, [])
        cdef bint may_have_value = self.has_fork and self.is_set
        cdef int64_t deadline = 0
        if self.lifetimes is not None:
            deadline = self.lifetimes.deadline_at(field, timestamp)
            if expired_us := self.lifetimes.last_expiry_us(field, now_ms):
                added, is_set = later_than(added, expired_us), is_set and assigned > expired_us
            may_have_value = not expired_us and (may_have_value or self.lifetimes.has_had_deadline(field))
        if assigned > timestamp or 0 < deadline <= now_ms:
            return []
        kept = [reminder_of(write), as_conditional(write)] if self.last != NEVER else [as_conditional(write)]
        if is_set or not added or any(one[KIND] == CREATE and when <= timestamp for when, one in added):
            return kept
        if may_have_value and field not in self.assigned and not has_created_field(added[0][TIMED_WRITE]):
            return kept
        if len(added) > REPEATED_MOST:
            return None
        removal = REPLAY, write[DATABASE], write[KEYS], request(b"HDEL", found.head[1], field), b"", 0
        return [removal, *kept, *(replayed(added) or ()), *field_expiry(write, found, field, deadline)]

    cdef list removed(self, tuple write, Parsed found):
        _, database, keys, _, _, _ = write
        name = found.name
        count = -1 if name == b"rpop" or (name == b"lrem" and found.groups[0][0].startswith(b"-")) else 1
        writes = []
        for element in removed_elements(write, found):
            if self.popped.get(element, 0) > 0:
                self.popped[element] -= 1
                writes.append((CANCELLED, database, keys, b"", element, 0))
            else:
                writes.append((MODIFY, database, keys, request(b"LREM", found.head[1], count, element), b"", 0))
        return writes

    cdef list late_pops(self, tuple push, Parsed found):
        """Remove the elements whose pops have overtaken this push."""
        writes = []
        for element in found.fields:
            if self.unmatched.pop(element, 0):
                writes += [(REPLAY, push[DATABASE], push[KEYS], request(b"LREM", found.head[1], 1, element), b"", 0),
                           (CANCELLED, push[DATABASE], push[KEYS], b"", element, 0)]
        return writes

    cdef list fields_changed(self, int64_t timestamp, tuple write, Parsed found, int64_t now_ms):
        cdef list kept = [], again = []
        cdef int64_t deadline
        for at, field in enumerate(found.fields):
            if self.assigned.get(field, UNASSIGNED)[ASSIGNED_WHEN] > timestamp:
                continue
            deadline = 0
            if found.meaning.action == "assign" and self.lifetimes is not None:
                self.lifetimes.note_assignment(field, timestamp)
                deadline = self.lifetimes.deadline_at(field, timestamp)
                if 0 < deadline <= now_ms:
                    continue
            kept += found.groups[at]
            if found.meaning.action == "assign" and field in self.added:
                self.outdate_field(field, timestamp, found)
                again += (self.added[field] and replayed(self.added[field])) or ()
            if deadline and (found.name not in REMOVALS or self.added.get(field)):
                again += field_expiry(write, found, field, deadline)
        if not kept:
            return []
        is_comparable = found.name == b"hincrby" and self.last == NEVER and not self.has_fork   # see merged_fields.py
        expected = write[EXPECTED] if is_comparable else b""
        merged = MODIFY, write[DATABASE], write[KEYS], request_of(found.head + kept), expected, write[DEADLINE]
        # Between datacenters, it may also have overtaken a write, or follow one of which only a mark is left.
        may_find_nothing = (self.last != NEVER or not self.has_fork) and found.name in (b"hdel", b"zrem")
        return [reminder_of(merged), merged, *again] if may_find_nothing else [merged, *again]


def by_key(tuple write):
    """See datastore.interface.Datastore.by_key."""
    kind, database, keys, command, _, _ = write
    if len(keys) < 2:
        return [write]
    words = words_in(command) if command else [b""]
    name = words[0].lower()
    if name == b"mset":     # of a key that is named twice, the last value counts
        commands = {key: request(b"SET", *words[2 * at + 1:2 * at + 3]) for at, key in enumerate(keys)}
    elif name in (b"del", b"unlink"):
        commands = {key: request(b"UNLINK", split_name(key)[1]) for key in keys}
    elif name == b"xreadgroup":
        commands = dict(zip(keys, reads_by_key(words)))
    else:
        kind = RELOAD if command else kind
        commands = dict.fromkeys(keys[WRITTEN_KEYS[name]] if name in WRITTEN_KEYS else keys, b"")
    return [(kind, database, (key,), one, b"", 0) for key, one in commands.items()]


def with_deadline(tuple write, deadline_ms):
    """See datastore.interface.Datastore.with_deadline."""
    kind, database, keys, command, expected, own_ms = write
    if own_ms <= 0 or deadline_ms == own_ms or kind not in (MODIFY, OVERWRITE, CREATE, EXPECT, REPLAY):
        return write
    name, key, *rest = words_in(command)
    if name.lower() == b"set":
        command = request(name, key, rest[0], *((b"PXAT", deadline_ms) if deadline_ms else ()))
    elif name.lower() == b"restore":
        command = request(name, key, deadline_ms, *rest[1:])
    elif kind != EXPECT:
        command = request(b"PEXPIREAT", key, deadline_ms) if deadline_ms else request(b"PERSIST", key)
    return kind, database, keys, command, expected, deadline_ms


cdef list field_expiry(tuple write, Parsed found, bytes field, int64_t deadline):
    """Return the write that gives a field its deadline back, if it had one."""
    if not deadline:
        return []
    command = request(b"HPEXPIREAT", found.head[1], deadline, b"NX", b"FIELDS", 1, field)
    return [(REPLAY, write[DATABASE], write[KEYS], command, b"", 0)]


cdef bint has_created_field(tuple write) except -1:
    """Whether an HSETNX or an increment is known to have built on no value."""
    return write[KIND] == CREATE or write[EXPECTED] == b":%b\r\n" % words_in(write[COMMAND])[3]


cdef bint is_about_stream(tuple write) except -1:
    if write[KIND] == EXPECT:
        return write[EXPECTED].startswith(NEW_ID)
    return PARSER.parsed(write).meaning.family == "stream"


cdef bint changes_expiry(tuple write) except -1:
    """Whether it changes only the deadline. This is asked of every write, so it parses none."""
    cdef bytes command = write[COMMAND]
    if write[KIND] != MODIFY:
        return False
    return write[DEADLINE] > 0 or (command.startswith(b"*2\r\n$7") and command[:17].lower() == PERSIST)


cdef list survivors_of(list writes, deadline):
    """The writes from the first one that has created the key again after that deadline."""
    late = later_than(writes, deadline * 1000 - 1)
    births = (at for at, (_, write) in enumerate(late) if write[DEADLINE] == NEW_KEY or write[KIND] == CREATE)
    return [one for one in late[next(births, len(late)):] if not changes_expiry(one[TIMED_WRITE])]


cdef tuple without_deadline(tuple overwrite):
    """The same SET or RESTORE without its deadline."""
    if not overwrite[DEADLINE]:
        return overwrite
    name, key, *rest = words_in(overwrite[COMMAND])
    command = request(name, key, rest[0]) if name.lower() == b"set" else request(name, key, 0, *rest[1:])
    return OVERWRITE, overwrite[DATABASE], overwrite[KEYS], command, b"", 0


cdef tuple without_conditions(tuple expiry):
    """The same change of a deadline without NX, XX, GT or LT. They held when it ran, and may fail after a merge."""
    kind, database, keys, command, expected, deadline = expiry
    return kind, database, keys, request_of(words_in(command)[:3]), expected, deadline


cdef tuple as_conditional(tuple write):
    """The SET NX or HSETNX that a CREATE is the effect of."""
    name, *arguments = words_in(write[COMMAND])
    command = request(b"HSETNX", *arguments) if name.lower() == b"hset" else request(b"SET", *arguments, b"NX")
    return CREATE, write[DATABASE], write[KEYS], command, b"", write[DEADLINE]


cdef insert_timed(list writes, int64_t timestamp, tuple write):
    if writes and timestamp < writes[len(writes) - 1][TIMED_WHEN]:
        insort(writes, (timestamp, write), key=FIRST)
    else:
        writes.append((timestamp, write))


cdef list later_than(list writes, int64_t timestamp):
    return writes[bisect_right(writes, timestamp, key=FIRST):] if writes else []


cdef list replayed(list writes, bint is_empty_stream=False):
    """Repeat the writes in their order, but each SET NX or HSETNX before the increments. None: one has no command."""
    keeps_ids = is_empty_stream and have_rising_ids([one for _, one in writes if PARSER.parsed(one).name == b"xadd"])
    assigned = {}
    placed = []
    for at, (_, write) in enumerate(writes):
        if not write[COMMAND]:
            return None
        found, place, commands = PARSER.parsed(write), at, [write[COMMAND]]
        if write[KIND] == CREATE:
            place, commands = assigned.get(found.fields[0], -1), [as_conditional(write)[COMMAND]]
        elif found.meaning.action == "assign":
            assigned |= dict.fromkeys(found.fields, at)
        elif found.meaning.action == "expire":
            commands = [without_conditions(write)[COMMAND]]
        elif found.meaning.action == "append" and not keeps_ids:
            commands = [with_any_id(write)[COMMAND]]
        elif found.meaning.action == "pop":
            commands = [request(b"LREM", found.head[1], 1, element) for element in removed_elements(write, found)]
        for command in commands:
            placed.append((place, (REPLAY, write[DATABASE], write[KEYS], command, b"", max(write[DEADLINE], 0))))
    return [write for _, write in sorted(placed, key=FIRST)]
