"""Decides about the keys of a leader that has lost its position. They may be an old copy, or the newest one.

    no other datacenter has followed the shard's log       the keys stay, and are added to the others
    one has, and it has all writes of that log             a full sync replaces the keys
    one has, and it may be missing writes of the keys      an operator decides

In the first row, the remains of an unfinished sync stay only by an operator's order, because they may have a part of a
transaction. They are added last, so that they replace no value of a whole copy.
A full sync from another datacenter stays unfinished if the datastore loses all its keys. The shard still serves none.
If only some shards of a datacenter have followed the log, the first row applies to the keys of its other shards.
Keys from before a change of the topology have no such writes, apart from those that moves/missed_switch.py saves.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import FROM_REMOTE, FROM_REMOTE_VALUE, SOURCE, START, WRITES, entry_of
from dynomite_mp.protocol.log.messages import Contents, Remains, RemoteStatus
from dynomite_mp.replication.datacenters.marks import covers
from dynomite_mp.replication.datacenters.origins import (
    COPIED,
    MISSED_SWITCH,
    PART,
    PART_OF_FILL,
    WRITTEN,
    Slot,
    is_base,
    is_earlier_shard,
    place_of,
    remote_origins,
    slot,
)
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.local_copy import LocalCopy

HELD, HELD_BASE = slot(Slot.HELD), slot(Slot.HELD, 1)
UNKNOWN: Final = {HELD: UNLIMITED}


class OldKeys:
    """What a new leader knows about its keys, from before its log begins anew."""

    def __init__(self, copy: LocalCopy, place: int, *, has_generation: bool) -> None:
        self._copy = copy
        self._held = {} if copy.has_position else held_writes(copy, place)
        self._part = {} if copy.has_position else _unfinished_sync(copy)
        # At a cluster's first start, the other datacenters may not be running yet.
        self.may_be_first = self._held == UNKNOWN and not has_generation
        self.last_write = 0 if self._held == UNKNOWN else self._held.get(HELD, 0)
        """The number of the former log's last write, if the leader has lost its position."""

    def origins(self) -> Job[dict[int, int]]:
        """Return the origins that account for the keys of a leader that has lost its position."""
        if not (yield from self._copy.has_keys()):
            return {slot(Slot.FILL): 1, COPIED: 1} if is_part_of_fill(self._part) else {}
        held = {} if (yield from predate_switch(self._copy)) else self._held
        return {slot(Slot.FILL): 1, **held, **self._part}


def _unfinished_sync(copy: LocalCopy) -> dict[int, int]:
    """Return origins that say whether the keys are the remains of a sync. The log must not have begun anew."""
    newest = next(map(entry_of, copy.log.read(copy.log.last, 0)), None)
    is_at_sync = copy.ballot.in_fill_at > START and copy.log.position_at(copy.log.last) <= copy.ballot.in_fill_at
    if (is_at_sync or (newest is not None and PART in newest.seen)) and copy.datastore.flush_rules is None:
        return {PART: PART_OF_FILL}
    return {PART: 1} if copy.remains is Remains.PART else {}


def is_part_of_fill(own: Mapping[int, int]) -> bool:
    """Return whether the keys need an operator to stay. The remains of a sync within the datacenter have had one."""
    return own.get(PART) == PART_OF_FILL


def is_deciding(status: RemoteStatus) -> bool:
    return status.is_filling and HELD in status.origins


def must_wait(own: Mapping[int, int], others: Iterable[RemoteStatus]) -> bool:
    """Return whether the keys are from an unfinished sync, and wait for an operator or for a whole copy's decision."""
    whole = (one.origins for one in others if not (PART in one.origins or slot(Slot.COPIED) in one.origins))
    return is_part_of_fill(own) or (PART in own and any(origins.get(slot(Slot.FILL), 0) % 2 for origins in whole))


def had_log(origins: Mapping[int, int]) -> bool:
    """Return whether the keys are from a log that has since begun anew, because they had lost their position."""
    return origins.get(HELD, UNLIMITED) < UNLIMITED


def predate_switch(copy: LocalCopy) -> Job[bool]:
    if copy.ballot.floor == MISSED_SWITCH:
        return True
    return any(is_earlier_shard(one, copy.name) for one in (yield from copy.datastore.positions()))


def held_writes(copy: LocalCopy, place: int) -> dict[int, int]:
    """Return origins that say which writes the shard's keys may have. The log must not have begun anew."""
    newest = next(map(entry_of, copy.log.read(copy.log.last, 0)), None)
    if newest is None or copy.contents is Contents.UNKNOWN:
        return UNKNOWN
    number = copy.log.number_of(newest.seq)
    has_writes = any(one[WRITES] and one[SOURCE] not in (FROM_REMOTE, FROM_REMOTE_VALUE) for one in newest.operations)
    held = number if has_writes else newest.seen.get(WRITTEN, number)
    seen = newest.seen
    merged = {one: max(last, seen.get(slot(Slot.COPIED, one), 0)) for one, last in remote_origins(seen).items()}
    counts = Counter(slot(Slot.HELD, place_of(one), 2) for one, last in merged.items() if last and not is_base(last))
    origins = {slot(Slot.HELD, one, 1): last for one, last in merged.items()}
    return {HELD: held, HELD_BASE: _last_base(seen, place), **origins, **counts}


def _last_base(origins: Mapping[int, int], place: int) -> int:
    own = (last for one, last in remote_origins(origins).items() if place_of(one) == place)
    return max(filter(is_base, own), default=0)


def followed(theirs: Mapping[int, int], place: int, since: Collection[int]) -> int:
    """Return a source's position in the last log that the shard has lost, or 0. `since` are the later origins."""
    lost = (one for one in remote_origins(theirs) if place_of(one) == place and one not in since)
    positions = ((theirs.get(slot(Slot.CLOCK, one), 0), theirs[one]) for one in lost)
    _, latest = max(((clock, number) for clock, number in positions if number and not is_base(number)), default=(0, 0))
    return latest


def has_held_writes(theirs: Mapping[int, int], place: int, own: Mapping[int, int], since: Collection[int]) -> bool:
    return followed(theirs, place, since) >= own.get(HELD, 0) and _last_base(theirs, place) >= own.get(HELD_BASE, 0)


def has_merged_writes(vector: Mapping[int, int], place: int, own: Mapping[int, int]) -> bool:
    """Return whether the source at that place has what the shard's former log had merged or copied from the origins of
    its vector. A restored source may also have lost whole origins of its own."""
    held = {origin: own.get(slot(Slot.HELD, origin, 1), 0) for origin in vector}
    known = sum(1 for origin, last in held.items() if place_of(origin) == place and last and not is_base(last))
    return known >= own.get(slot(Slot.HELD, place, 2), 0) and covers(vector, held)
