"""The merge rules: what a write of the other side of a partition does to a key that the leader's side wrote too.

RULES states them, and the manual's table is generated from it. MEANINGS says which commands each is for.
"""

import re
from bisect import bisect_right, insort
from collections import Counter
from operator import itemgetter
from typing import Final, NamedTuple

from dynomite_mp.proto.log.entries import (
    CANCELLED,
    CREATE,
    EXPECT,
    MODIFY,
    NEW_KEY,
    OVERWRITE,
    RELOAD,
    REPLAY,
    RESTATE,
    Write,
    remembered,
    reminder_of,
)
from dynomite_mp.proto.redis.log.per_write import split_name
from dynomite_mp.proto.redis.log.write_parser import Parsed, WriteParser
from dynomite_mp.proto.redis.log.writes import FLOAT_STEP_AT
from dynomite_mp.proto.redis.replies import elements_of, text_of
from dynomite_mp.proto.redis.request_writer import request_of
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.proto.redis.transaction_commands import words_in

NEVER: Final = -1
UNASSIGNED: Final = NEVER, False
REMOVALS: Final = frozenset({b"del", b"unlink", b"hdel", b"srem", b"zrem"})
PERSIST: Final = b"*2\r\n$7\r\npersist\r\n"
EXPIRY_MARGIN_MS: Final = 1000
STREAM_ID: Final = re.compile(rb"\d+(-\d+)?")
BOUNDS: Final = frozenset({b"maxlen", b"minid", b"limit", b"~", b"="})  # of XADD; a number follows
FIRST: Final = itemgetter(0)


class Meaning(NamedTuple):
    family: str
    """Writes of one family can be merged with each other."""
    action: str
    step: int = 0
    """The arguments from the third on are groups of so many."""
    field_at: int = 0
    """The place of the field or member in its group."""


OTHER: Final = Meaning("other", "none")
HASH_ASSIGNS: Final = Meaning("hash", "assign", 2), Meaning("hash", "assign", 1)
MEANINGS: Final = {
    **dict.fromkeys((b"incr", b"incrby", b"decr", b"decrby", b"incrbyfloat"), Meaning("counter", "commute")),
    b"pfadd": Meaning("hyperloglog", "commute"),
    **dict.fromkeys((b"hset", b"hmset"), Meaning("hash", "assign", 2)),
    b"hdel": Meaning("hash", "assign", 1),
    **dict.fromkeys((b"hincrby", b"hincrbyfloat"), Meaning("hash", "add", 2)),
    **dict.fromkeys((b"sadd", b"srem"), Meaning("set", "assign", 1)),
    b"zadd": Meaning("zset", "assign", 2, 1),
    b"zrem": Meaning("zset", "assign", 1),
    b"zincrby": Meaning("zset", "add", 2, 1),
    **dict.fromkeys((b"lpush", b"rpush", b"lpushx", b"rpushx"), Meaning("list", "push")),
    **dict.fromkeys((b"lpop", b"rpop", b"lrem"), Meaning("list", "pop")),
    **dict.fromkeys((b"pexpireat", b"expireat", b"persist"), Meaning("expiry", "expire")),
    b"xadd": Meaning("stream", "append"),
    **dict.fromkeys(
        (b"xack", b"xclaim", b"xdel", b"xgroup", b"xreadgroup", b"xsetid", b"xtrim"), Meaning("stream", "repeat")
    ),
    **dict.fromkeys((b"linsert", b"lset", b"ltrim"), Meaning("list", "other")),
    **dict.fromkeys((b"zremrangebylex", b"zremrangebyrank", b"zremrangebyscore"), Meaning("zset", "other")),
    **dict.fromkeys((b"hexpireat", b"hpexpireat", b"hpersist"), Meaning("hash", "other")),
}
RULES: Final = {
    "overwrite": "The latest wins. Later writes of other kinds are applied on top of it, and earlier ones are dropped.",
    "create": "The earliest creates the value. The others have no effect, so increments on both sides survive.",
    "commute": "All are applied.",
    "assign": "The latest write of each field or member wins.",
    "add": "All are added. One that is earlier than the field's latest assignment is dropped.",
    "push": "All elements are kept, in the same order everywhere.",
    "pop": "The element is removed by its value. If both sides have popped it, nothing else is removed.",
    "expire": "The latest change wins. A renewal that arrives after the key has expired brings the whole key back.",
    "append": "All entries are kept. An entry of the other side may get a new id.",
    "repeat": "It is repeated at the other side. A consumer group may get an entry again.",
    "other": "The whole value of the side with the latest write wins. Elements that the other side added are kept.",
    "none": "The whole value of the side with the latest write wins.",
}
"""By action. `overwrite` and `create` are kinds of write, and `none` is for all other commands and for two types."""

Timed = tuple[int, Write]

PARSER: Final = WriteParser(MEANINGS, OTHER, FLOAT_STEP_AT)
parsed: Final = PARSER.parsed


def popped(write: Write, found: Parsed) -> list[bytes]:
    """The elements that a pop or an LREM has removed."""
    expected = write[4]
    if found.name == b"lrem":
        return found.groups[1] * int(expected[1:] or 1)
    return [text_of(one) for one in (elements_of(expected) if expected.startswith(b"*") else [expected])]


class KeyConflicts:
    """See proto.log.datastore.Conflicts. The writes of the leader's side are called concurrent.

    The result must not depend on the order of arrival. A string or a field has the value of its latest assignment. If
    that is a deletion, the earliest later SET NX or HSETNX gives the value. All later increments are added to it.
    """

    def __init__(self, *, has_partial_ids: bool = True) -> None:
        self._has_partial_ids = has_partial_ids  # XADD takes an id without its sequence number, as from Redis 7.0
        self._last = self._overwritten = self._expiry_set = NEVER
        self._deadline, self._deadline_set = 0, NEVER  # of the last overwrite or change of the expiry, on any side
        self._born = NEVER  # the last write that found no key, on any side
        self._stream_ms = 0  # of the highest stream id
        self._is_set = False  # the last overwrite has left a value
        self._writes: list[Timed] = []  # since the last overwrite, by timestamp
        self._families: set[str] = set()
        self._assigned: dict[bytes, tuple[int, bool]] = {}  # field: when, and whether that has left a value
        self._added: dict[bytes, list[Timed]] = {}  # field: its increments and HSETNX since then, by timestamp
        self._popped: Counter[bytes] = Counter()  # elements from before the partition that this side has popped

    def note(self, timestamp: int, write: Write, is_merged: bool) -> None:
        if write[0] == CANCELLED:
            write = remembered(write)
        kind = write[0]
        if kind == CANCELLED and is_merged:
            self._popped[write[4]] -= 1
        if kind in (EXPECT, REPLAY, CANCELLED, RESTATE):
            return
        if is_merged:
            self.outdate(timestamp, write)
            return
        self._last = timestamp if timestamp > self._last else self._last
        self._note_life(timestamp, write)
        if kind == OVERWRITE:
            self._overwritten = max(self._overwritten, timestamp)
            self._forget_until(timestamp, write)
            return
        found = parsed(write)
        action = found.meaning.action
        if timestamp >= self._overwritten or kind != CREATE:
            self._keep(timestamp, write, found)
        if action == "expire":
            self._expiry_set = max(self._expiry_set, timestamp)
        elif action == "pop":
            for element in popped(write, found):
                self._popped[element] = self._popped.get(element, 0) + 1
        elif action == "push":
            for element in found.fields:
                self._popped[element] = self._popped.get(element, 0) - 1
        elif action == "append":
            self._stream_ms = max(self._stream_ms, _stream_id(write)[1])

    def _note_life(self, timestamp: int, write: Write) -> None:
        """Follows when the key expires, and whether it was created again after that."""
        if write[5] == NEW_KEY or write[0] == CREATE:
            self._born = max(self._born, timestamp)
        elif timestamp >= self._deadline_set and (write[0] == OVERWRITE or _is_expiry(write)):
            self._deadline, self._deadline_set = write[5], timestamp

    def _keep(self, timestamp: int, write: Write, found: Parsed) -> None:
        _insert(self._writes, timestamp, write)
        family, action, _, _ = found.meaning
        if action != "expire" and (write[0] != CREATE or found.meaning is not OTHER):
            self._families.add(family)
        for field in found.fields if action in ("assign", "add") else ():
            if timestamp < self._assigned.get(field, UNASSIGNED)[0]:
                continue
            if action == "add" or write[0] == CREATE:
                _insert(self._added.setdefault(field, []), timestamp, write)
            else:
                self._assigned[field] = timestamp, found.name not in REMOVALS
                self._added[field] = _later(self._added.get(field, []), timestamp)

    def outdate(self, timestamp: int, write: Write) -> None:
        self._note_life(timestamp, write)
        if write[0] == OVERWRITE and timestamp >= self._overwritten:
            self._forget_until(timestamp, write)
        elif write[0] == MODIFY and "hash" in self._families and (found := parsed(write)).meaning in HASH_ASSIGNS:
            for field in found.fields:
                self._outdate_field(field, timestamp, found)

    def _outdate_field(self, field: bytes, timestamp: int, found: Parsed) -> None:
        assigned = self._assigned.get(field, UNASSIGNED)[0]
        if timestamp >= assigned:
            self._assigned[field] = assigned, found.name not in REMOVALS
            self._added[field] = _later(self._added.get(field, []), timestamp)

    def _forget_until(self, timestamp: int, overwrite: Write) -> None:
        """An overwrite that arrived late has had the later writes replayed on top of it, so those still count."""
        self._is_set = words_in(overwrite[3])[0].lower() not in REMOVALS
        if self._writes and self._writes[0][0] <= timestamp:
            later = _later(self._writes, timestamp)
            self._writes, self._families, self._assigned, self._added = [], set(), {}, {}
            for when, write in later:
                self._keep(when, write, parsed(write))

    kind, label = staticmethod(PARSER.kind), staticmethod(PARSER.label)

    def is_removal(self, write: Write) -> bool:
        return write[0] == OVERWRITE and parsed(write).name in REMOVALS

    def merge_value(self, timestamp: int) -> bool:
        return timestamp > self._last

    def merge(self, timestamp: int, write: Write, deadline: int, now_ms: int) -> list[Write] | None:
        kind = write[0]
        if kind in (REPLAY, CANCELLED, RESTATE) or self._overwritten > timestamp:
            return []
        if kind == OVERWRITE:
            return self._replaced(timestamp, write, now_ms)
        is_dated = max(self._overwritten, self._expiry_set) != NEVER or (kind == MODIFY and 0 < write[5] <= now_ms)
        if kind == RELOAD or len(write[2]) != 1 or (0 < deadline < now_ms + EXPIRY_MARGIN_MS and not is_dated):
            return None  # the key may have expired here, so only its whole value can tell what is left of it
        if kind == EXPECT:
            return []
        found = parsed(write)
        if kind == CREATE and found.meaning is OTHER:
            return self._created(timestamp, write)
        if found.meaning.action == "expire":
            return self._expiry_changed(timestamp, write, deadline, now_ms)
        expired_us = self._deadline * 1000 if self._deadline <= now_ms else 0
        self._note_life(timestamp, write)
        if expired_us and min(timestamp, self._born) < expired_us:
            return [reminder_of(write, self._deadline)]  # it belongs to the value that has expired
        return self._modified(timestamp, write, found)

    def _modified(self, timestamp: int, write: Write, found: Parsed) -> list[Write] | None:
        kind, (family, action, _, _) = write[0], found.meaning
        if self._families and (len(self._families) > (family in self._families) or action in ("other", "none")):
            return None
        if action == "append" and (self._families or not timestamp):
            return [_with_new_id(write, self._stream_ms if timestamp and self._has_partial_ids else None)]
        if action == "pop":
            return self._removed(write, found)
        if kind == CREATE:
            return self._field_created(timestamp, write, found)
        if action in ("assign", "add"):
            return self._fields(timestamp, write, found)
        return [write]

    def _expiry_changed(self, timestamp: int, write: Write, deadline: int, now_ms: int) -> list[Write] | None:
        if self._expiry_set > timestamp:
            return []
        is_concurrent = self._deadline_set in (self._overwritten, self._expiry_set)
        is_gone = (is_concurrent and 0 < self._deadline <= now_ms) or 0 < deadline <= now_ms
        self._note_life(timestamp, write)
        if 0 < write[5] <= now_ms:
            again = _replayed(_survivors(self._writes, write[5]))
            return None if again is None else [write, *again]
        return None if is_gone else [write]  # a renewal brings the key back

    def _replaced(self, timestamp: int, write: Write, now_ms: int) -> list[Write] | None:
        """An overwrite, and on top of it the concurrent writes that are later."""
        later = _later(self._writes, timestamp)
        changes = [one for one in later if _is_expiry(one[1])]
        deadline = changes[-1][1][5] if changes else write[5]
        first = [write]
        if 0 < deadline <= now_ms:
            first, later = [write, *(_replayed(changes[-1:]) or ())], _survivors(later, deadline)
        elif changes:  # no earlier deadline may delete the key on the way
            first, later = [_lasting(write)], [one for one in later if not _is_expiry(one[1])] + changes[-1:]
        again = _replayed(later)
        if again is None:
            return None
        self._note_life(timestamp, write)
        self._forget_until(timestamp, write)
        return [*first, *again]

    def _created(self, timestamp: int, write: Write) -> list[Write] | None:
        """Of a SET NX. Its sender had no value, so every write that the key holds here is a concurrent one."""
        kept = [reminder_of(write), _conditional(write)] if self._last != NEVER else [_conditional(write)]
        earlier = (one for when, one in self._writes if when <= timestamp and not 0 < one[5] * 1000 <= timestamp)
        if self._is_set or not self._writes or any(one[0] == CREATE or self._families - {"counter"} for one in earlier):
            return kept
        again = _replayed(self._writes)
        _, database, keys, _, _, _ = write
        removal = REPLAY, database, keys, request(b"UNLINK", split_name(keys[0])[1]), b"", 0
        return None if again is None else [removal, *kept, *again]

    def _field_created(self, timestamp: int, write: Write, found: Parsed) -> list[Write]:
        """Of an HSETNX, by the same rule."""
        (field,) = found.fields
        (assigned, is_set), added = self._assigned.get(field, UNASSIGNED), self._added.get(field, [])
        if assigned > timestamp:
            return []
        kept = [reminder_of(write), _conditional(write)] if self._last != NEVER else [_conditional(write)]
        if is_set or not added or any(one[0] == CREATE and when <= timestamp for when, one in added):
            return kept
        removal = REPLAY, write[1], write[2], request(b"HDEL", found.head[1], field), b"", 0
        return [removal, *kept, *(_replayed(added) or ())]

    def _removed(self, write: Write, found: Parsed) -> list[Write]:
        _, database, keys, _, _, _ = write
        name = found.name
        count = -1 if name == b"rpop" or (name == b"lrem" and found.groups[0][0].startswith(b"-")) else 1
        writes: list[Write] = []
        for element in popped(write, found):
            if self._popped[element] > 0:
                self._popped[element] -= 1
                writes.append((CANCELLED, database, keys, b"", element, 0))
            else:
                writes.append((MODIFY, database, keys, request(b"LREM", found.head[1], count, element), b"", 0))
        return writes

    def _fields(self, timestamp: int, write: Write, found: Parsed) -> list[Write]:
        kept: list[bytes] = []
        again: list[Write] = []
        for at, field in enumerate(found.fields):
            if self._assigned.get(field, UNASSIGNED)[0] > timestamp:
                continue
            kept += found.groups[at]
            if found.meaning.action == "assign" and field in self._added:
                self._outdate_field(field, timestamp, found)
                again += (self._added[field] and _replayed(self._added[field])) or ()
        if not kept:
            return []
        merged = MODIFY, write[1], write[2], request_of(found.head + kept), b"", write[5]
        may_find_nothing = self._last != NEVER and found.name in (b"hdel", b"zrem")
        return [reminder_of(merged), merged, *again] if may_find_nothing else [merged, *again]


def by_key(write: Write) -> list[Write]:
    """A DEL or MSET as one write for each key, since each is merged by itself."""
    kind, database, keys, command, _, _ = write
    if kind not in (OVERWRITE, CREATE) or len(keys) < 2:
        return [write]
    words = words_in(command)
    if words[0].lower() == b"mset":
        commands = [request(b"SET", key, value) for key, value in zip(words[1::2], words[2::2], strict=True)]
    else:
        commands = [request(b"UNLINK", split_name(key)[1]) for key in keys]
    return [(kind, database, (key,), one, b"", 0) for key, one in zip(keys, commands, strict=True)]


def _stream_id(write: Write) -> tuple[int, int]:
    """The place of the id among the words of an XADD, and its milliseconds."""
    words = words_in(write[3])
    ids = (at for at in range(2, len(words)) if STREAM_ID.fullmatch(words[at]))
    at = next(at for at in ids if at == 2 or words[at - 1].lower() not in BOUNDS)
    return at, int(words[at].partition(b"-")[0])


def _with_new_id(write: Write, highest_ms: int | None) -> Write:
    """XADD refuses an id that is not above the stream's last one. The new id is as low as possible, because with the
    current time the sender's next entries would be refused too."""
    words, (at, own_ms) = words_in(write[3]), _stream_id(write)
    new = b"*" if highest_ms is None else b"%d-*" % max(own_ms, highest_ms)
    return MODIFY, write[1], write[2], request(*words[:at], new, *words[at + 1 :]), b"", 0


def _is_expiry(write: Write) -> bool:
    """Whether it changes only the deadline. This is asked of every write, so it parses none."""
    return write[0] == MODIFY and (write[5] > 0 or write[3][:17].lower() == PERSIST)


def _survivors(writes: list[Timed], deadline: int) -> list[Timed]:
    """The writes from the first one that has created the key again after that deadline."""
    late = _later(writes, deadline * 1000 - 1)
    births = (at for at, (_, write) in enumerate(late) if write[5] == NEW_KEY or write[0] == CREATE)
    return [one for one in late[next(births, len(late)) :] if not _is_expiry(one[1])]


def _lasting(overwrite: Write) -> Write:
    """The same SET or RESTORE without its deadline."""
    if not overwrite[5]:
        return overwrite
    name, key, *rest = words_in(overwrite[3])
    command = request(name, key, rest[0]) if name.lower() == b"set" else request(name, key, 0, *rest[1:])
    return OVERWRITE, overwrite[1], overwrite[2], command, b"", 0


def _conditional(write: Write) -> Write:
    """The SET NX or HSETNX that a CREATE is the effect of."""
    name, *arguments = words_in(write[3])
    command = request(b"HSETNX", *arguments) if name.lower() == b"hset" else request(name, *arguments, b"NX")
    return CREATE, write[1], write[2], command, b"", write[5]


def _insert(writes: list[Timed], timestamp: int, write: Write) -> None:
    if writes and timestamp < writes[-1][0]:
        insort(writes, (timestamp, write), key=FIRST)
    else:
        writes.append((timestamp, write))


def _later(writes: list[Timed], timestamp: int) -> list[Timed]:
    return writes[bisect_right(writes, timestamp, key=FIRST) :] if writes else []


def _replayed(writes: list[Timed]) -> list[Write] | None:
    """Repeat the writes in their order, but each SET NX or HSETNX before the increments. None: one has no command."""
    assigned: dict[bytes, int] = {}
    placed: list[tuple[int, Write]] = []
    for at, (_, write) in enumerate(writes):
        if len(write[2]) != 1 or not write[3]:
            return None
        found, place, commands = parsed(write), at, [write[3]]
        if write[0] == CREATE:
            place, commands = assigned.get(found.fields[0], -1), [_conditional(write)[3]]
        elif found.meaning.action == "assign":
            assigned |= dict.fromkeys(found.fields, at)
        elif found.meaning.action == "append":
            commands = [_with_new_id(write, None)[3]]
        elif found.meaning.action == "pop":
            commands = [request(b"LREM", found.head[1], 1, element) for element in popped(write, found)]
        placed += [(place, (REPLAY, write[1], write[2], command, b"", max(write[5], 0))) for command in commands]
    return [write for _, write in sorted(placed, key=FIRST)]
