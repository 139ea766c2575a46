"""Merges a SET from an outbox with the writes of its key that have overtaken it.

Invariant: a deadline deletes all writes that ran before it, and no later one, whenever the SET arrives.
"""

import math
import re
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import WHEN, Conflicts
from dynomite_mp.datastore.redis.merge import MEANINGS, OTHER, name_of
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    DEADLINE,
    EXPECTED,
    KIND,
    MODIFY,
    NEW_KEY,
    NO_DEADLINE,
    OVERWRITE,
    RELOAD,
    REPLAY,
    Write,
)
from dynomite_mp.protocol.redis import increx
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

STRING_WRITES: Final = frozenset(
    {b"set", b"append", b"setrange", b"setbit", b"bitfield", b"increx", b"bitop", b"pfadd", b"pfmerge"}
    | {name for name, meaning in MEANINGS.items() if meaning.family == "counter"}
)
NEED_A_KEY: Final = frozenset({b"ltrim", b"srem", b"hexpire", b"hexpireat", b"hpexpire", b"hpexpireat", b"hpersist"})
"""The log has these even if they have found no key."""
ATTEMPT: Final = -1
"""The kind of a change of the deadline that may have had no effect. It is in no log."""
UNITS: Final = {b"expire": b"ex", b"pexpire": b"px", b"expireat": b"exat", b"pexpireat": b"pxat"}
CONDITIONS: Final = (set[bytes](), {b"nx"}, {b"xx"}, {b"gt"}, {b"lt"}, {b"xx", b"gt"}, {b"xx", b"lt"})
INTEGER: Final = re.compile(rb"0|-?[1-9]\d{0,18}")


def attempt_of(command: bytes, now_ms: int) -> Write | None:
    """See Datastore.attempt_of."""
    database, plain = unaddressed(command)
    if len(words := words_in(plain)) < 2:
        return None
    name, key = words[0].lower(), words[1]
    options = [*([] if name == b"getex" else [UNITS.get(name, name)]), *map(bytes.lower, words[2:])]
    if options == [b"persist"]:
        return ATTEMPT, database, (named(database, key),), request(b"PERSIST", key), b"", 0
    if len(options) < 2 or options[0] not in UNITS.values() or not INTEGER.fullmatch(options[1]):
        return None
    unit, amount, conditions = options[0], int(options[1]), options[2:]
    deadline = amount * (1 if unit.startswith(b"p") else 1000) + (0 if unit.endswith(b"at") else now_ms)
    is_valid = amount > 0 and not conditions if name == b"getex" else set(conditions) in CONDITIONS
    if not is_valid or abs(deadline) >= 1 << 63:
        return None
    deadline = max(deadline, 1)
    return ATTEMPT, database, (named(database, key),), request(b"PEXPIREAT", key, deadline, *conditions), b"", deadline


def changes_nothing(write: Write, deadline: int | None) -> bool:
    """See Datastore.changes_nothing."""
    name = name_of(write)
    if name == b"bitfield":
        return {b"set", b"incrby"}.isdisjoint(map(bytes.lower, words_in(write[COMMAND])[2:]))
    if name == b"setrange":
        return not words_in(write[COMMAND])[3]
    if name == b"persist":  # GETEX does not report whether the key had a deadline
        return deadline == NO_DEADLINE
    if name in (b"zadd", b"geoadd"):
        return deadline == NEW_KEY and write[EXPECTED] == b":0\r\n"
    return deadline == NEW_KEY and name in NEED_A_KEY


def discards_value(write: Write, now_ms: int) -> bool:
    """See Datastore.discards_value."""
    if write[KIND] not in (MODIFY, ATTEMPT):
        return False
    if _changes_deadline(write):
        return 0 < write[DEADLINE] <= now_ms
    return name_of(write) in (b"set", b"delex", b"unlink")


def merge_late(rules: Conflicts, history: Sequence[tuple[int, Write]], now_ms: int) -> list[Write]:
    """See Datastore.merge_late."""
    (timestamp, overwrite), *later = history
    if any(write[KIND] in (OVERWRITE, RELOAD) and when > timestamp for when, write in later):
        return []
    later = [(when, write) for when, write in later if write[KIND] in (MODIFY, CREATE, RELOAD, ATTEMPT)]
    later.sort(key=itemgetter(WHEN))
    _, database, keys, _, _, deadline = overwrite
    key, later = split_name(keys[0])[1], list(_resolved(deadline, list(_separated(later))))
    if _is_replaced(overwrite, [write for _, write in later if not _changes_deadline(write)]):
        return []
    if (start := _last_creation(deadline, later)) is not None:
        _, first = later[start]
        if name_of(first) not in STRING_WRITES:  # a replay could change the order of a list or the ids of a stream
            return []
        if first[KIND] == CREATE:
            overwrite, later = (OVERWRITE, *first[1:]), later[start + 1 :]
        else:
            overwrite, later = (OVERWRITE, database, keys, request(b"UNLINK", key), b"", 0), later[start:]
    for when, write in later:
        rules.note(when, write, False)
    merged = rules.merge(timestamp, overwrite, 0, now_ms) or []
    if len(merged) > 1 and (deadline := merged[0][DEADLINE]) > 0 and not _changes_deadline(merged[-1]):
        # If the deadline has passed when these run, the repeated writes create a key without one.
        merged.append((REPLAY, database, keys, request(b"PEXPIREAT", key, deadline), b"", deadline))
    return merged


def _is_replaced(overwrite: Write, changes: Sequence[Write]) -> bool:
    """Return whether the key was created again after a DELEX that may delete the overwrite too."""
    for at, write in enumerate(changes[:-1]):
        if name_of(write) == b"delex":
            condition, value = words_in(write[COMMAND])[2:], words_in(overwrite[COMMAND])[2:3]
            failing = b"ifne" if condition[1:] == value else b"ifeq"
            if at or not condition or condition[0].lower() != failing:
                return True
    return False


def _separated(later: Sequence[tuple[int, Write]]) -> Iterator[tuple[int, Write]]:
    """Divide each INCREX or BITOP into its change of the value and an attempt to change the deadline."""
    for when, write in later:
        _, database, keys, command, _, _ = write
        if name_of(write) != b"increx":
            yield when, write
            if name_of(write) == b"bitop":
                yield when, (ATTEMPT, database, keys[:1], request(b"PERSIST", split_name(keys[0])[1]), b"", 0)
            continue
        increment, expiry = increx.split(words_in(command), 0)
        yield when, (MODIFY, database, keys, request(*increment), b"", 0)
        if expiry and (attempt := attempt_of(request(*expiry[0]), 0)):
            yield when, (ATTEMPT, database, keys, attempt[COMMAND], b"", attempt[DEADLINE])


def _resolved(deadline: int, later: Sequence[tuple[int, Write]]) -> Iterator[tuple[int, Write]]:
    """Replace each attempt by the effect that it has after the overwrite."""
    for when, write in later:
        has_expired = 0 < deadline <= when // 1000
        if write[KIND] != ATTEMPT:
            deadline = max(write[DEADLINE], 0) if has_expired or _changes_deadline(write) else deadline
            yield when, write
            continue
        _, database, keys, command, _, wanted = write
        words, current = words_in(command), deadline or math.inf
        holds = {b"nx": not deadline, b"xx": deadline > 0, b"gt": wanted > current, b"lt": wanted < current}
        if not has_expired and wanted != deadline and all(holds[one] for one in words[3:]):
            deadline = wanted
            yield when, (MODIFY, database, keys, request(*words[:3]), b"", deadline)


def _last_creation(deadline: int, later: Sequence[tuple[int, Write]]) -> int | None:
    """Return the place of the last write that would have found the key expired."""
    start = None
    for at, (when, write) in enumerate(later):
        if _changes_deadline(write):
            deadline = write[DEADLINE]
        elif 0 < deadline <= when // 1000:
            start, deadline = at, write[DEADLINE]
    return start


def _changes_deadline(write: Write) -> bool:
    return MEANINGS.get(name_of(write), OTHER).action == "expire"
