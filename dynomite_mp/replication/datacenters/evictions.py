"""Remembers that a shard's leader has evicted keys, until the shard has reloaded them from the other datacenters.

    a leader evicts --> a leader does not, and begins the reload --> every remote shard has listed its keys

Each step stores the number of its entry among the origins, so it holds for all replicas. The reload is that of an early
expiry, for all keys. A cache such as memcached always counts as evicting.

Invariant: a shard that may be missing evicted keys never passes for a whole copy.
"""

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final

from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.log.local_copy import LocalCopy

EVICTED, BEGUN, RELOADED = slot(Slot.EVICTED), slot(Slot.EVICTED, 1), slot(Slot.EVICTED, 2)
EXPIRED: Final = slot(Slot.EXPIRED)


class Eviction(IntEnum):
    """When a shard's datastore has had a policy that evicts keys."""

    NEVER = 0
    EARLIER = 1
    NOW = 2


def has_evicted(copy: LocalCopy) -> bool:
    return copy.ballot.may_have_evicted or copy.origins.get(EVICTED, 0) > copy.origins.get(RELOADED, 0)


def eviction_of(copy: LocalCopy) -> Eviction:
    if copy.datastore.evicts or not copy.datastore.can_keep_all_keys:
        return Eviction.NOW
    return Eviction.EARLIER if has_evicted(copy) else Eviction.NEVER


def evicts_more(source: RemoteStatus | None, copy: LocalCopy) -> bool:
    return source is not None and source.eviction > eviction_of(copy)


def reloads_from(origins: Mapping[int, int], place: int) -> bool:
    """Return whether that remote shard has yet to list all its keys."""
    return origins.get(BEGUN, 0) > origins.get(slot(Slot.EXPIRED, place), 0)


def next_step(copy: LocalCopy, places: Iterable[int]) -> dict[int, int]:
    """Return the origins that a leader must store with its next entry."""
    origins, number = copy.origins, copy.log.number_of(copy.log.last + 1)
    evicted, begun = origins.get(EVICTED, 0), origins.get(BEGUN, 0)
    if copy.datastore.evicts:
        return {EVICTED: number} if evicted <= begun and copy.datastore.flush_rules is None else {}
    if evicted > begun:
        return {BEGUN: number, EXPIRED: number}
    is_done = evicted > origins.get(RELOADED, 0) and not any(reloads_from(origins, place) for place in places)
    return {RELOADED: number} if is_done else {}
