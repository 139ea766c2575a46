"""Replaces the writes whose effect is unknown by the values of their keys, so that no entry asks for a reload.

    SORT a BY w* STORE b     RELOAD b              -->   (nothing)
    RPUSH b x                RPUSH b x             -->   RESTORE b, with x

A follower that had to reload a key could be elected first, and would then have only a part of a transaction.

The values are read right after the transaction. Nothing can write in between, because only this connection writes the
shard's keys. So they are the values at the end of the entry, and go into the last operation that writes each key.
A key that a command only reads gets no value, because the merge rules would take that for an overwrite.
A RENAME or COPY that replaces an unknown value by a known one stays, so that a late SET of its source can follow it.

The checks of an entry do not follow a key through a SWAPDB. So an entry with one has the values of all keys that its
writes name in the swapped databases, under each name that they can have there, and behind the last SWAPDB.
"""

from collections.abc import Callable, Iterable, Sequence

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis import key_conflicts  # not by name: the compiled executor imports this module
from dynomite_mp.datastore.redis.swaps import in_others, swapped_by
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    COMMAND,
    DATABASE,
    EXPECT,
    KEYS,
    KIND,
    MODIFY,
    RELOAD,
    REPLAY,
    Write,
)
from dynomite_mp.protocol.redis.transaction_commands import words_in

Values = Callable[[Iterable[bytes], bool, int], Job[list[Write]]]


def written_by(write: Write) -> list[bytes]:
    return [key for part in key_conflicts.by_key(write) for key in part[KEYS]]


def derived_from(keys: set[bytes], operations: Sequence[Sequence[Write]]) -> set[bytes]:
    """Return these keys, and those that the operations compute from them."""
    found = set(keys)
    for write in (write for writes in operations for write in writes) if keys else ():
        if not found.isdisjoint(write[KEYS]):
            found.update(written_by(write))
    return found


def unknown_if_local(writes: Sequence[Write], owns: Callable[[bytes], bool]) -> list[Write]:
    """Mark the results of commands that use a key with an empty hash tag. Each replica has its own value of that."""
    are_local = (one[KIND] == MODIFY and len(one[KEYS]) > 1 and not all(map(owns, one[KEYS])) for one in writes)
    pairs = zip(writes, are_local, strict=True)
    return [(RELOAD, one[DATABASE], tuple(written_by(one)), b"", b"", 0) if local else one for one, local in pairs]


def _replaces_target(write: Write) -> bool:
    if len(write[KEYS]) != 2 or not write[COMMAND] or write[KIND] == CANCELLED:
        return False
    name, *arguments = map(bytes.lower, words_in(write[COMMAND]))
    return name == b"rename" or (name == b"copy" and b"replace" in arguments[2:])


def with_values(
    operations: Sequence[Sequence[Write]], are_merged: Sequence[bool], values: Values, now_ms: int
) -> Job[list[list[Write]]]:
    """Return the writes of each operation of an entry. `values` is Datastore.values.

    A merged operation keeps its commands, which the merge rules need. Its values do not count as overwrites there.
    """
    last: dict[bytes, int] = {}  # the operation that gets each key's value
    kept: list[list[Write]] = [[] for _ in operations]
    swaps = [(at, pair) for at, writes in enumerate(operations) for write in writes if (pair := swapped_by(write))]
    swapped = sorted({database for _, pair in swaps for database in pair})
    for at, writes in enumerate(operations):
        for write in writes:
            moved = in_others(write[KEYS], swapped) if swapped else ()
            if not (swapped or are_merged[at]) and _replaces_target(write) and write[KEYS][0] not in last:
                last.pop(write[KEYS][1], None)
            is_known = write[KIND] != RELOAD and not moved and last.keys().isdisjoint(write[KEYS])
            if is_known or write[KIND] == CANCELLED:
                kept[at].append(write)
                continue
            if moved:
                last_swap, _ = swaps[-1]
                last |= dict.fromkeys((*write[KEYS], *moved), max(at, last_swap))
            else:
                last |= dict.fromkeys(written_by(write), at)
            if are_merged[at] and write[KIND] not in (RELOAD, EXPECT):
                kept[at].append(write)
    for write in (yield from values(list(last), False, now_ms)):
        at = last[write[KEYS][0]]
        kept[at].append((REPLAY, *write[1:]) if are_merged[at] else write)
    return kept
