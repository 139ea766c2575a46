"""Who may lead a shard, as pure functions of the replicas' statuses.

The same rule decides the pre-vote, on the statuses of heartbeats, and the election, on the statuses that came with
the votes. A vote is a promise to ignore earlier epochs; a replica gives one for each epoch.

A committed entry is held by a majority. So of any `members - majority + 1` replicas at least one has acknowledged it,
and a candidate that is not behind any of them has every committed entry. With three racks these are two, as in Raft.
With two racks either replica has every committed entry by itself.

Every other election waits for all replicas that no operator has declared lost, because an absent one may have the only
copy. That includes the first election: two new disks look like a first start.

An old leader is fenced by the epoch: replicas that have voted refuse its entries, so it can commit nothing more.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum

from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import Contents, Decision, Remains, Status
from dynomite_mp.replication.log.shards import Shard


class Verdict(IntEnum):
    NO = 0
    CLEAN = 1
    FIRST = 2  # no replica has ever had a position
    UNCLEAN = 3  # no replica is known to have every committed entry; the best one leads


def verdict(
    shard: Shard, candidate: str, voters: Mapping[str, Status], decision: Decision, seniors: Sequence[str] = ()
) -> Verdict:
    """`voters` includes the candidate. `seniors`: see Limits."""
    own = voters[candidate]
    if not own.can_lead:
        return Verdict.NO
    are_all = not awaited(shard, voters, decision)
    if all(map(is_new, voters.values())):
        has_data = any(status.contents == Contents.UNKNOWN for status in voters.values())
        holders = [one for one, status in voters.items() if status.contents == Contents.UNKNOWN or not has_data]
        senior = next((one for one in seniors if one in holders and voters[one].can_lead), candidate)
        is_best = candidate in holders and candidate == senior
        is_founded = not has_data and _has_all(shard, own, voters)  # they have voted in a first election before
        return Verdict.FIRST if (are_all or is_founded) and is_best else Verdict.NO
    if _has_all(shard, own, voters):
        return Verdict.CLEAN
    if not are_all or any(_has_all(shard, status, voters) for status in voters.values()):
        return Verdict.NO
    if decision.leader in voters:
        return Verdict.UNCLEAN if candidate == decision.leader else Verdict.NO
    return Verdict.UNCLEAN if candidate in best(voters) and not newer(own, voters) else Verdict.NO


def awaited(shard: Shard, voters: Mapping[str, Status], decision: Decision) -> list[str]:
    """Return the replicas that are not declared lost, and have not yet said what their datastores hold."""
    return [one for one in shard.members if one not in decision.lost and not (one in voters and voters[one].is_open)]


def is_new(status: Status) -> bool:
    return not (status.log_id or status.remains) and status.position == START and status.acknowledged in (None, START)


def _has_all(shard: Shard, own: Status, voters: Mapping[str, Status]) -> bool:
    covered = sum(one.acknowledged is not None and one.acknowledged <= own.position for one in voters.values())
    return (
        own.contents <= Contents.AHEAD
        and len(voters) >= shard.majority
        and covered > len(shard.members) - shard.majority
        and all(one.commit <= own.position for one in voters.values())  # it may be an older copy of a whole node
    )


def best(voters: Mapping[str, Status]) -> list[str]:
    """Return the replicas that hold the most, apart from those that are partly synced."""
    ranks = {one: _holding(status) for one, status in voters.items() if status.is_open}
    ranks = {one: rank for one, rank in ranks.items() if voters[one].remains != Remains.PART}
    return [one for one, rank in ranks.items() if rank == max(ranks.values())]


def newer(own: Status, voters: Mapping[str, Status]) -> list[str]:
    """Return the replicas without a position whose keys may be newer. A sync from `own` would destroy those."""
    reach = max(own.reach, own.position)
    return [one for one, status in voters.items() if status.is_open and status.remains and status.reach > reach]


def _holding(status: Status) -> tuple[object, ...]:
    """A replica with dirty keys ranks by its other keys, and above keys of unknown age."""
    verified = START if status.remains else max(status.position, status.reach)
    has_keys = status.remains, status.contents == Contents.UNKNOWN
    return verified, status.position, status.reach, has_keys, status.unmerged


def preference(shard: Shard, member: str, status: Status) -> tuple[object, ...]:
    """Among replicas that may lead, the highest stands first. It is the fittest one that leaves the least to merge and
    to reload."""
    holds = status.contents <= Contents.AHEAD, status.position > START
    is_clean = not (status.is_dirty or status.is_founder)
    return holds, status.unmerged, -status.handicap, is_clean, status.position, -shard.members.index(member)
