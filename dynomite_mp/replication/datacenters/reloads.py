"""Remembers that a shard may be missing keys that no client has deleted, until it has asked the other datacenters.

    a leader evicts                            all keys, once a leader does not evict
    all keys come from a source that evicts    all keys
    a source's clock is or was ahead           the keys with deadlines, as after an early expiry of its own

Each step stores the number of its entry among the origins, so it holds for all replicas. A reload ends when every
remote shard has listed its keys. A cache such as memcached always counts as evicting.

Invariant: a shard that may be missing such keys never passes for a whole copy, and neither does a copy of that shard.
"""

import logging
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Final

from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.merger import WHOLE
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.datacenters.shipper import Shipper, wanted
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.renewals import LATEST_MS

log = logging.getLogger("dynomite_mp.io")

NO_REPAIR: Final = (
    "a repair leaves %d keys alone, because %s is unreachable or may have lost keys to a wrong clock or to eviction; "
    "check `health` and that datacenter's eviction policy"
)
EVICTED, BEGUN, RELOADED = slot(Slot.EVICTED), slot(Slot.EVICTED, 1), slot(Slot.EVICTED, 2)
EXPIRED: Final = slot(Slot.EXPIRED)
COPIED_EXPIRY: Final = slot(Slot.EVICTED, 3)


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


def keeps_all_keys(copy: LocalCopy) -> bool:
    return not (copy.datastore.evicts or copy.datastore.flush_rules)


def expired_until_ms(env: Environment, copy: LocalCopy, source: Shipper, place: int) -> int:
    """Return the latest deadline that may have passed early at the source, or 0. `place` is this shard's. A status does
    not say how far a clock was ahead before it was corrected."""
    if source.status is None or not keeps_all_keys(copy):
        return 0
    theirs = source.status.origins
    if max(theirs.get(EXPIRED, 0), theirs.get(COPIED_EXPIRY, 0)) > theirs.get(slot(Slot.EXPIRED, place), 0):
        return LATEST_MS
    ahead_ms = -env.clock_skews_us().get(source.target.leader, 0) // 1000
    return env.wall_ms() + ahead_ms if ahead_ms > 0 else 0


def may_have_expired(env: Environment, copy: LocalCopy, source: Shipper) -> bool:
    """Return whether this shard may be missing keys or fields that have not expired at the source."""
    origins, reloaded = copy.origins, copy.origins.get(slot(Slot.EXPIRED, source.remote.place), 0)
    is_due = max(origins.get(EXPIRED, 0), origins.get(COPIED_EXPIRY, 0)) > reloaded
    return (is_due or env.clock_skews_us().get(source.target.leader, 0) > 0) and keeps_all_keys(copy)


def of_page(env: Environment, copy: LocalCopy, page: Page, source: Shipper, place: int) -> dict[int, int]:
    """Return the origins that record what a page may be missing, if a third datacenter could supply that. In a merge,
    each evicted key asks for its own value; see page_rows.py."""
    has_values = page.mode is Mode.FILLS or (page.values.rows and page.mode in (Mode.MERGES, Mode.REPLACES))
    if len(env.remote) < 2 or not has_values or copy.datastore.flush_rules:
        return {}
    number = copy.log.number_of(copy.log.last + 1)
    evicted = {EVICTED: number} if page.mode is Mode.FILLS and evicts_more(source.status, copy) else {}
    return evicted | ({COPIED_EXPIRY: number} if expired_until_ms(env, copy, source, place) else {})


def request(copy: LocalCopy, key: bytes, place: int) -> Write:
    """Ask that place for a key outside of a merge. That is a reload, unless the key waits for a skipped write."""
    return wanted(key, (place, True, WHOLE), Lifetime.worst(), is_reload=not copy.missing.awaits_write(key))


def repair_requests(
    env: Environment, copy: LocalCopy, sources: Iterable[Shipper], place: int, keys: Sequence[bytes]
) -> list[Write]:
    """Ask for the keys that a repair has found to be right at these sources. `place` is the shard's.

    A source that may be missing keys is no whole copy, however many replicas agree with it."""
    requests: list[Write] = []
    for source in sources:
        status, own = source.status, list(filter(env.host.keys_in(source.remote.shard), keys))
        if status is not None and not (evicts_more(status, copy) or expired_until_ms(env, copy, source, place)):
            requests += [request(copy, key, source.remote.place) for key in own]
        elif own:
            log.warning(NO_REPAIR, len(own), source.remote.datacenter)
    return requests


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
    if origins.get(COPIED_EXPIRY, 0) > origins.get(EXPIRED, 0):
        return {EXPIRED: number}
    is_done = evicted > origins.get(RELOADED, 0) and not any(reloads_from(origins, place) for place in places)
    return {RELOADED: number} if is_done else {}
