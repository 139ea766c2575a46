"""Who may lead a shard, as pure functions of the replicas' statuses.

The same rule decides the pre-vote, on the statuses of heartbeats, and the election, on the statuses that came with
the votes. A vote is a promise to ignore earlier epochs; a replica gives one for each epoch.

A committed entry is held by a majority. So of any `members - majority + 1` replicas at least one has acknowledged it,
and a candidate that is not behind any of them has every committed entry. With three racks these are two, as in Raft.
With two racks either replica has every committed entry by itself.

Every other election waits for all replicas that no operator has declared lost, because an absent one may have the only
copy. That includes the first election: two new disks look like a first start.

No entry has the keys that the first leader had before the log, so positions say nothing about them. A replica has every
committed write only if it has also copied those keys.

An old leader is fenced by the epoch: replicas that have voted refuse its entries, so it can commit nothing more.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Final

from dynomite_mp.protocol.log.entries import START, Position
from dynomite_mp.protocol.log.messages import Contents, Decision, Handicap, Remains, Role, Status, known
from dynomite_mp.replication.log.shards import Shard

PRIOR_KEYS: Final = 0, 2  # (0, 1) is origins.MISSED_SWITCH
"""The position of those keys. An empty replica acknowledges it with its vote, so that no empty replica covers it."""
FENCE_EPOCHS: Final = 1024
LONG_SKIPS_END: Final = 1 << 21  # a position has 24 bits for the epoch
LONG_SKIPS_LEFT: Final = 8  # a skip leaves room for at least so many of its size, itself included


class Verdict(IntEnum):
    NO = 0
    CLEAN = 1
    FIRST = 2  # no replica has ever had a position
    UNCLEAN = 3  # no replica is known to have every committed entry; the best one leads


def verdict(
    shard: Shard, candidate: str, voters: Mapping[str, Status], decision: Decision, preferred: Sequence[str] = ()
) -> Verdict:
    """Decide whether the candidate can win. `voters` includes the candidate. `preferred`: see Limits."""
    own = voters[candidate]
    if not own.can_lead:
        return Verdict.NO
    are_all = not awaited(shard, voters, decision)
    if all(map(is_new, voters.values())):
        has_data = any(map(has_unlogged_keys, voters.values()))
        holders = [one for one, status in voters.items() if has_unlogged_keys(status) or not has_data]
        first_choice = next((one for one in preferred if one in holders and voters[one].can_lead), candidate)
        is_best = candidate in holders and candidate == first_choice
        have_voted = not has_data and _has_all(shard, own, voters)  # they have voted in a first election before
        return Verdict.FIRST if (are_all or have_voted) and is_best else Verdict.NO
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


def may_repeat_epoch(shard: Shard, voters: Mapping[str, Status]) -> bool:
    """Return whether a majority may have forgotten an epoch. An outbox at another node can still name its entries."""
    return sum(one.acknowledged is not None for one in voters.values()) <= len(shard.members) - shard.majority


def fencing_epoch(shard: Shard, candidate: str, highest: int, nonce: int) -> int:
    """Return the epoch for an election without members that are declared lost, or one that may repeat an epoch.

    It skips many epochs. If those members return and elect a leader among themselves, its epochs stay below, and its
    log loses. No majority keeps this epoch unique, so each member has its own range. The place in that range is random,
    because the same copies may be restored twice. The last quarter of the range is left for later elections.

    The ranges repeat in each block of FENCE_EPOCHS, and the block is random too. The number of blocks to draw from
    shrinks as the epochs rise, so that repeated skips cannot exhaust them.
    """
    block, place = divmod(nonce, FENCE_EPOCHS * 3 // 4 // len(shard.members))
    blocks = max((LONG_SKIPS_END - highest) // LONG_SKIPS_LEFT // FENCE_EPOCHS, 1)
    least = highest + (1 + block % blocks) * FENCE_EPOCHS
    own = shard.members.index(candidate) * FENCE_EPOCHS // len(shard.members) + place
    return least + (own - least) % FENCE_EPOCHS


def may_join(shard: Shard, member: str, heard: Mapping[str, Status], decision: Decision) -> bool:
    """Return whether a replica that is not a member has heard enough of the others to become one.

    On a new disk it may have voted before, and any majority that it was part of has one of these others. If it was
    declared lost, they must have ended that decision.
    """
    present = {one: status for one, status in heard.items() if one == member or one not in decision.lost}
    if any(member in own.lost for own in decisions_in(present)):
        return False
    are_all = all(one in present or one in decision.lost for one in shard.members)
    return are_all or len(present) - 1 > len(shard.members) - shard.majority


def decisions_in(statuses: Mapping[str, Status]) -> list[Decision]:
    return [known(Decision, status.decision) for status in statuses.values() if status.decision]


def current_decision(
    decisions: Sequence[Decision], heard: Mapping[str, Status], is_current: Callable[[str], bool]
) -> Decision:
    """Return the newest decision without the parts that have ended, here or at a replica with the same serial number.

    It ends for a lost member that is joining anew. A node of protocol version 1 never says so.
    """
    newest = max(decisions)
    back = {one for one, status in heard.items() if status.is_open and not (status.is_member and is_current(one))}
    rivals = [decision.lost for decision in decisions if decision.serial == newest.serial]
    lost = tuple(one for one in newest.lost if one not in back and all(one in rival for rival in rivals))
    leader = "" if any(status.role is Role.LEADER for status in heard.values()) else newest.leader
    return newest if (lost, leader) == (newest.lost, newest.leader) else Decision(newest.serial + 1, lost, leader)


def is_new(status: Status) -> bool:
    has_position = status.position > START or status.acknowledged not in (None, START, PRIOR_KEYS)
    return not (status.log_id or status.remains or has_position)


def is_on_new_disk(status: Status) -> bool:
    """Return whether it has no keys apart from those that it has written as an isolated leader."""
    return is_new(status) and not has_unlogged_keys(status)


def has_unlogged_keys(status: Status) -> bool:
    """Return whether it has keys from before the log, which no leader has merged."""
    return status.contents == Contents.UNKNOWN or (status.has_prior_keys and status.contents < Contents.LOST)


def is_detached(status: Status) -> bool:
    """Return whether its datastore is too old to replay its log; see lost_writes.py."""
    return status.contents < Contents.LOST and status.logged > max(status.position, status.reach)


def has_only_whole_log(shard: Shard, own: Status, voters: Mapping[str, Status]) -> bool:
    """Return whether its log has every committed entry, but neither its keys nor another voter's are fit to be
    served."""
    is_needed = not any(_has_all(shard, one, voters) for one in voters.values())
    return own.can_lead and own.contents == Contents.MIXED and is_needed and covers_commits(shard, own, voters)


def useful_logs(member: str, winners: Sequence[str], voters: Mapping[str, Status]) -> dict[str, Status]:
    """Return the replicas whose logs the member should apply before an unclean election; see missing_entries.py.

    A late replay loses renewed keys. So nobody begins one until that election has winners, and no copy is awaited.
    """
    if member in winners:
        return {one: status for one, status in voters.items() if one != member}
    return {one: voters[one] for one in winners if member in better_copies(voters[one], voters)}


def better_copies(winner: Status, voters: Mapping[str, Status]) -> list[str]:
    """Return the replicas that may have the winner's dirty or expired keys, and will outrank it once they have applied
    its log. A winner without unmerged entries passes its log on as a leader instead; see dirty_winner.py."""
    able = {one: it for one, it in voters.items() if it.can_fetch and it.can_lead and winner.unmerged}
    behind = (one for one, it in able.items() if max(it.position, it.reach) < max(winner.logged, winner.position))
    right = [one for one, it in able.items() if has_wrong_writes(winner) and it.handicap < winner.handicap]
    sounder = [one for one, it in able.items() if it.soundness > winner.soundness and winner.position > START]
    return [one for one in behind if one in right or one in sounder]


def has_wrong_writes(status: Status) -> bool:
    """Return whether it may have answered writes alone on keys that its clock had expired early."""
    return bool(status.unmerged) and status.handicap == Handicap.EXPIRED_EARLY


def _has_all(shard: Shard, own: Status, voters: Mapping[str, Status]) -> bool:
    return own.contents <= Contents.AHEAD and not own.may_miss_prior_keys and covers_commits(shard, own, voters)


def covers_commits(shard: Shard, own: Status, voters: Mapping[str, Status]) -> bool:
    covered = sum(one.acknowledged is not None and one.acknowledged <= own.position for one in voters.values())
    return (
        len(voters) >= shard.majority
        and covered > len(shard.members) - shard.majority
        and not (own.position == START and any(one.acknowledged == PRIOR_KEYS for one in voters.values()))
        and all(one.commit <= own.position for one in voters.values())  # it may be an older copy of a whole node
    )


def highest_commit(shard: Shard, voters: Mapping[str, Status]) -> Position:
    """Return the last entry that may have got a quorum's reply. After a restart, `commit` is behind the last entry."""
    held = [one.acknowledged for one in voters.values() if one.acknowledged is not None]
    ends = held + [one.logged for one in voters.values() if one.acknowledged is None]
    # A replica that is absent or has forgotten may have acknowledged any of these.
    possible = [end for end in ends if sum(one < end for one in held) <= len(shard.members) - shard.majority]
    return max(possible + [one.commit for one in voters.values()])


def has_lost_prior_keys(own: Status, voters: Mapping[str, Status]) -> bool:
    """Return whether the winner was still copying the first leader's keys, and no other replica may have them."""
    others = (one for one in voters.values() if not one.may_miss_prior_keys)
    return own.may_miss_prior_keys and not any(
        one.remains or max(one.position, one.reach) > START or has_unlogged_keys(one) for one in others
    )


def best(voters: Mapping[str, Status]) -> list[str]:
    """Return the replicas that hold the most, apart from those that are partly synced or have another datastore."""
    ranks = {one: _holding(status) for one, status in voters.items() if status.is_open}
    ranks = {one: rank for one, rank in ranks.items() if voters[one].remains < Remains.PART}
    return [one for one, rank in ranks.items() if rank == max(ranks.values())]


def newer(own: Status, voters: Mapping[str, Status]) -> list[str]:
    """Return the replicas without a position whose keys may be newer. A sync from `own` would destroy those."""
    reach = max(own.reach, own.position)
    rivals = {one: status for one, status in voters.items() if status.is_open and status.remains and status is not own}
    return [one for one, it in rivals.items() if it.reach > reach or (own.may_predate_shard and it.may_predate_shard)]


def _holding(status: Status) -> tuple[object, ...]:
    """Rank a replica by its data. A replica with dirty keys ranks by its other keys, and above keys of unknown age."""
    verified = START if status.remains else max(status.position, status.reach)
    has_keys = status.remains, has_unlogged_keys(status) if verified == START else not status.may_miss_prior_keys
    is_empty = status.contents == Contents.LOST and not status.remains  # a cache continues its log; see rebase.py
    logged = max(status.commit, status.acknowledged or START) if is_empty else START
    unmerged = -1 if has_wrong_writes(status) and verified > START else status.unmerged  # a merge corrects those
    return verified, status.soundness, max(status.position, status.reach), has_keys, logged, unmerged


def preference(shard: Shard, member: str, status: Status) -> tuple[object, ...]:
    """Return a replica's rank as a candidate. Among replicas that may lead, the highest stands first. It is the fittest
    one that leaves the least to merge and to reload."""
    holds = status.contents <= Contents.AHEAD, status.position > START
    is_clean = not (status.is_dirty or status.has_prior_keys)
    fitness = -max(status.handicap, Handicap.LITTLE_ROOM), not status.may_have_evicted, -status.handicap
    order = -status.named_from, -shard.members.index(member)
    return holds, status.unmerged, fitness, is_clean, status.position, order


def isolated_leader(shard: Shard, statuses: Mapping[str, Status], *, is_cache: bool) -> str:
    """Return the replica that should serve DC_ONE while nobody can be elected, if there is one."""
    # Keys without a position may be served by nodes that do not run the log, or belong to another cluster.
    usable = [one for one, status in statuses.items() if status.can_lead and status.contents != Contents.UNKNOWN]
    if any(status.is_open and status.position > START for status in statuses.values()):
        usable = [one for one in usable if statuses[one].position > START or statuses[one].remains]
    usable = [one for one in usable if is_cache or not is_detached(statuses[one])]
    return max(usable, key=lambda one: preference(shard, one, statuses[one]), default="")
