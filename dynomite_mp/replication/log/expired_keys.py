"""Decides whom a leader waits for if its keys may have expired early. The first row that has a replica counts:

    reachable replicas that can catch up from the log alone    the leader gives or changes no key that may have expired
    absent replicas                                            the same, unless the clocks of a majority were ahead
    reachable replicas that must reload or hand over keys      the leader serves them, and those keys may be lost
    none                                                       the leader gives the keys up

A clock that was merely not read is better than a wrong one. So such a replica can supply a leader with a wrong clock.

Invariant: a key that is missing at this leader is deleted elsewhere only if no replica can supply it, or if
the clocks of a majority were ahead.
"""

from collections.abc import Mapping
from typing import NamedTuple

from dynomite_mp.datastore.interface import UNREAD_CLOCK_MS, WRONG_CLOCK_MS
from dynomite_mp.protocol.log.entries import SEQ
from dynomite_mp.protocol.log.messages import Contents, Decision, Handicap, Status
from dynomite_mp.replication.log.shards import Shard


class Suppliers(NamedTuple):
    members: list[str]
    are_whole: bool = False
    """They may need no value of the leader."""
    may_lose: bool = False
    """A replica with a right clock may have keys that it cannot supply."""


def joined_doubts(*times_ms: int) -> int:
    """Return the time up to which keys may have expired early. An unread clock must not hide a wrong one."""
    doubts = set(times_ms) - {0}
    return WRONG_CLOCK_MS if doubts > {UNREAD_CLOCK_MS} else max(times_ms)


def handicap_of(expired_ms: int) -> Handicap:
    return Handicap.UNREAD_CLOCK if expired_ms == UNREAD_CLOCK_MS else Handicap.EXPIRED_EARLY


def suppliers(
    shard: Shard, statuses: Mapping[str, Status], decision: Decision, expired_ms: int, *, is_cache: bool
) -> Suppliers:
    others = {member: one for member, one in statuses.items() if one.handicap < handicap_of(expired_ms)}
    able = {member: one for member, one in others.items() if _may_catch_up(one)}
    if whole := [member for member, one in able.items() if not (one.is_dirty or one.unmerged)]:
        return Suppliers(whole, are_whole=True)
    if is_cache or len(statuses) - len(others) >= shard.majority:
        return Suppliers(list(able))
    if absent := [one for one in shard.members if one not in statuses and one not in decision.lost]:
        return Suppliers(absent, are_whole=True)
    return Suppliers(list(able), may_lose=any(one.remains or one.position[SEQ] for one in others.values()))


def _may_catch_up(status: Status) -> bool:
    """Return whether a replica may be able to catch up from the log. A replica knows its contents only once its
    datastore is open. One that needs a sync may have outdated values."""
    return (status.contents < Contents.LOST or not status.is_open) and not (status.sync or status.has_prior_keys)
