"""Merges a SET from an outbox with the writes of its key that have overtaken it.

Invariant: a deadline deletes all writes that ran before it, and no later one, whenever the SET arrives.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import Conflicts
from dynomite_mp.datastore.redis.merge import MEANINGS, OTHER
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.protocol.log.entries import COMMAND, CREATE, DEADLINE, KIND, MODIFY, OVERWRITE, RELOAD, REPLAY, Write
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

STRING_WRITES: Final = frozenset(
    {b"set", b"append", b"setrange", b"setbit", b"bitfield"}
    | {name for name, meaning in MEANINGS.items() if meaning.family == "counter"}
)


def merge_late(rules: Conflicts, history: Sequence[tuple[int, Write]], now_ms: int) -> list[Write]:
    """See Datastore.merge_late."""
    (timestamp, overwrite), *later = history
    if any(write[KIND] == OVERWRITE and when > timestamp for when, write in later):
        return []
    later = sorted((one for one in later if one[1][KIND] in (MODIFY, CREATE, RELOAD)), key=itemgetter(0))
    _, database, keys, _, _, deadline = overwrite
    key = split_name(keys[0])[1]
    if (start := _last_creation(deadline, later)) is not None:
        first = later[start][1]
        if _name(first) not in STRING_WRITES:  # a replay could change the order of a list or the ids of a stream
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
    return MEANINGS.get(_name(write), OTHER).action == "expire"


def _name(write: Write) -> bytes:
    return words_in(write[COMMAND])[0].lower() if write[COMMAND] else b""
