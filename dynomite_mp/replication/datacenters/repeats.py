"""Repeats a shard's writes on top of a whole value that is missing them. See arrivals.py."""

from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.datastore.interface import EXPIRY, MANY_COMMANDS, POPPED, Datastore, TimedWrite
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    DEADLINE,
    EXPECT,
    KIND,
    MODIFY,
    OVERWRITE,
    REPLAY,
    Write,
    remembered,
)
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.window import Item, KeyWindow

OVERWRITTEN: Final = "overwrite"


def is_removal(datastore: Datastore, value: Sequence[Write]) -> bool:
    """Return whether a whole value is that of a missing key."""
    return len(value) == 1 and datastore.conflicts().is_removal(value[0])


def standing(
    datastore: Datastore, window: KeyWindow, items: Iterable[Item], value: Lifetime, now_us: int
) -> list[Item]:
    """Return the writes that count on top of a whole value. The others have expired, or a later overwrite or change
    of the expiry has replaced them."""
    kind = datastore.conflicts().kind
    latest = {OVERWRITTEN: 0, EXPIRY: value.changed}
    for item in window.items:
        if item.is_write and (write := remembered(item.write))[KIND] in (OVERWRITE, MODIFY):
            own = kind(write)
            latest[own] = max(item.time if own == OVERWRITTEN else item.clock, latest.get(own, 0))
    later = (item for item in items if item.clock >= latest[OVERWRITTEN])
    kept = [item for item in later if item.clock >= latest[EXPIRY] or kind(item.write) != EXPIRY]
    first = value.cleared
    if latest[EXPIRY] == value.changed:  # otherwise the merge rules know the latest deadline
        first = value.first_to_count(((item.clock, item.write) for item in kept), now_us)
    return [item for item in kept if item.clock >= first or kind(item.write) == EXPIRY]


def without_losers(datastore: Datastore, window: KeyWindow, items: Iterable[Item]) -> list[Item]:
    """Return the writes that count on top of a value with the window's skipped write. An earlier LTRIM, for example,
    would remove what that write has added. Additions stay, and the latest change of the expiry has its own rule."""
    kind, first = datastore.conflicts().kind, window.lost_before if window.skipped else 0
    return [one for one in items if one.clock >= first or datastore.accumulates(one.write) or kind(one.write) == EXPIRY]


def are_exact(
    datastore: Datastore, value: Sequence[Write], window: KeyWindow, items: Sequence[Item], seen: Seen
) -> bool:
    """Return whether these writes give the same result again, if the value is the one that they have found. A deadline
    may have passed between them, and a missing value may have had one. A checkpoint that the value's vector `seen` is
    missing stands for writes that no entry has."""
    if any(item.write[KIND] == CHECKPOINT and item.number > seen.get(item.origin, 0) for item in window.items):
        return False
    conflicts, writes = datastore.conflicts(), [item.write for item in items]
    if any(map(conflicts.is_removal, value)) or any(write[DEADLINE] > 0 for write in (*value, *writes)):
        return False
    if any(datastore.shows_field_deadline(item.write) for item in window.items):
        return False
    kinds = ((write, conflicts.kind(write)) for write in writes)
    return all(kind == POPPED or not (kind == EXPIRY or datastore.needs_history(one, False)) for one, kind in kinds)


def unexpired(datastore: Datastore, window: KeyWindow, items: Sequence[Item], now_ms: int) -> list[TimedWrite]:
    """Return the writes without the increments of hash fields that have expired. Those would create their fields again,
    and without a deadline."""
    checks: dict[tuple[int, int], list[Write]] = {}
    for item in window.items if items else ():
        if item.write[KIND] == EXPECT:
            checks.setdefault((item.origin, item.number), []).append(item.write)
    kept: list[TimedWrite] = []
    for item in items:
        write, own = item.write, checks.get((item.origin, item.number))
        marked = datastore.with_field_deadlines([write, *own])[0] if own else write
        if marked == write or datastore.conflicts().merge(0, marked, 0, now_ms):
            kept.append((item.clock, marked))
    return kept


def folded(datastore: Datastore, run: list[TimedWrite]) -> list[TimedWrite]:
    """Add up a long run of increments, because clients wait until all are repeated. A sum of fractions is rounded
    differently, so the caller must send its result."""
    is_long = len(run) > MANY_COMMANDS and all(datastore.accumulates(write) for _, write in run)
    return datastore.folded(run) if is_long else run


def repeated(datastore: Datastore, value: list[Write], missing: Sequence[TimedWrite], now_ms: int) -> list[Write]:
    """Return the writes of a whole value, followed by the writes that it is missing."""
    new = datastore.conflicts
    if len(value) == 1 and any(write[DEADLINE] > 0 for write in (*value, *(write for _, write in missing))):
        conflicts = new()  # a deadline may have passed, so the result depends on when each write was made
        for clock, write in missing:
            conflicts.note(clock, write, False)
        if (merged := conflicts.merge(0, value[0], 0, now_ms)) is not None:
            return merged
    again = (one for _, write in missing for one in new().merge(0, write, 0, now_ms) or ())
    return [*value, *((REPLAY, *write[1:]) for write in again)]
