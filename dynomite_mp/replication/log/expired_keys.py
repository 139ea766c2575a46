"""Decides whether a leader whose keys may have expired early gives those keys up.

Invariant: it does so only if no replica can supply them, or if the clocks of a majority were ahead. Its decision
deletes the keys at every replica, also at one that returns later.
"""

from collections.abc import Mapping

from dynomite_mp.protocol.log.messages import Contents, Decision, Handicap, Status
from dynomite_mp.replication.log.shards import Shard


def suppliers(statuses: Mapping[str, Status]) -> list[str]:
    """Return the reachable replicas that have the keys and can catch up, or whose datastores have not yet told."""
    return [
        member
        for member, one in statuses.items()
        if (one.contents < Contents.LOST or not one.is_open)
        and not (one.sync or one.is_founder or one.handicap == Handicap.EXPIRED_EARLY)
    ]


def absent_suppliers(shard: Shard, statuses: Mapping[str, Status], decision: Decision) -> list[str]:
    absent = [one for one in shard.members if one not in statuses and one not in decision.lost]
    return [] if _were_most_ahead(shard, statuses) else absent


def has_stale_holder(shard: Shard, statuses: Mapping[str, Status]) -> bool:
    """Whether a replica that needs a sync may have the keys. Its values may be outdated, so they are given up."""
    others = (one for one in statuses.values() if one.handicap != Handicap.EXPIRED_EARLY)
    has_keys = any(one.remains or (one.sync and one.position[1]) for one in others)
    return has_keys and not _were_most_ahead(shard, statuses)


def _were_most_ahead(shard: Shard, statuses: Mapping[str, Status]) -> bool:
    return sum(one.handicap == Handicap.EXPIRED_EARLY for one in statuses.values()) >= shard.majority
