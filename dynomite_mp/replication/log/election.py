"""Who may lead a shard, as pure functions of the replicas' statuses.

The same rule decides the pre-vote, on the statuses of heartbeats, and the election, on the statuses that came with
the votes. A vote is a promise to ignore earlier epochs; a replica gives one for each epoch.

A committed entry is held by a majority. So of any `members - majority + 1` replicas at least one has acknowledged it,
and a candidate that is not behind any of them has every committed entry. With three racks these are two, as in Raft.
With two racks either replica has every committed entry by itself.

An old leader is fenced by the epoch: replicas that have voted refuse its entries, so it can commit nothing more.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum

from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import Contents, Status
from dynomite_mp.replication.log.shards import Shard


class Verdict(IntEnum):
    NO = 0
    CLEAN = 1
    FIRST = 2  # no replica has ever had a position
    UNCLEAN = 3  # no replica is known to have every committed entry; the best one leads


def verdict(
    shard: Shard,
    candidate: str,
    voters: Mapping[str, Status],
    *,
    has_waited: bool,
    is_forced: bool,
    seniors: Sequence[str] = (),
) -> Verdict:
    """`voters` includes the candidate. `has_waited`: replicas that start together have had time to meet.
    `seniors`: see Limits."""
    own = voters[candidate]
    are_all = len(voters) == len(shard.members)
    if not own.can_lead or (len(voters) < shard.majority and not is_forced):
        return Verdict.NO
    if all(is_new(status) for status in voters.values()):
        has_data = any(status.contents == Contents.UNKNOWN for status in voters.values())
        is_ready = all(status.is_open for status in voters.values()) and (are_all or (has_waited and not has_data))
        holders = [one for one, status in voters.items() if status.contents == Contents.UNKNOWN or not has_data]
        senior = next((one for one in seniors if one in holders and voters[one].can_lead), candidate)
        is_best = candidate in holders and candidate == senior
        return Verdict.FIRST if (is_ready or is_forced) and is_best else Verdict.NO
    if _has_all(shard, own, voters) and len(voters) >= shard.majority:
        return Verdict.CLEAN
    if not is_forced and (not are_all or not all(status.is_open for status in voters.values())):
        return Verdict.NO
    if not is_forced and any(_has_all(shard, status, voters) for status in voters.values()):
        return Verdict.NO
    return Verdict.UNCLEAN if _holding(own) >= max(map(_holding, voters.values())) else Verdict.NO


def is_new(status: Status) -> bool:
    return not status.log_id and status.position == START and status.acknowledged in (None, START)


def _has_all(shard: Shard, own: Status, voters: Mapping[str, Status]) -> bool:
    covered = sum(one.acknowledged is not None and one.acknowledged <= own.position for one in voters.values())
    return (
        own.contents <= Contents.AHEAD
        and covered > len(shard.members) - shard.majority
        and all(one.commit <= own.position for one in voters.values())  # it may be an older copy of a whole node
    )


def _holding(status: Status) -> tuple[object, ...]:
    return status.position, status.contents == Contents.UNKNOWN, status.unmerged


def preference(shard: Shard, member: str, status: Status) -> tuple[object, ...]:
    """Among replicas that may lead, the highest stands first. It is the one that leaves the least to merge and to
    reload."""
    is_whole = status.contents <= Contents.AHEAD
    is_clean = not (status.is_dirty or status.is_founder)
    return is_whole, status.unmerged, is_clean, status.position, -shard.members.index(member)
