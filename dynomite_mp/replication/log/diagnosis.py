"""Why a shard has no working leader, and what an operator can do about it. `health` and `recover` show this."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dynomite_mp.protocol.log.entries import SEQ, START
from dynomite_mp.protocol.log.messages import Contents, Decision, Handicap, Remains, Role, Status
from dynomite_mp.replication.log.election import awaited, best, is_new, newer, verdict
from dynomite_mp.replication.log.shards import Shard


class Choice(NamedTuple):
    """An order that ends the wait. It declares replicas lost, or names the leader."""

    gives_up: str
    lost: Sequence[str] = ()
    leader: str = ""


class Diagnosis(NamedTuple):
    reason: str
    waits_for: Sequence[str]
    choices: Sequence[Choice]


def diagnose(shard: Shard, statuses: Mapping[str, Status], decision: Decision) -> Diagnosis | None:
    """Return None if the shard has a leader with a majority, or gets there without help."""
    leader = next((status for status in statuses.values() if status.role is Role.LEADER), None)
    foreign = [one for one, own in statuses.items() if own.contents == Contents.UNKNOWN and not own.has_prior_keys]
    if leader is not None and foreign and len(statuses) - len(foreign) < shard.majority and leader.position > START:
        reason = "a datastore has keys that are not from this cluster; see `health` for how to import and empty it"
        return Diagnosis(reason, foreign, [])
    stalled = [one for one, own in statuses.items() if leader and _stalls(own, leader)]
    if len(statuses) - len(stalled) < shard.majority <= len(statuses):
        return Diagnosis("too few followers apply the log, and a datastore may hang; see `health`", stalled, [])
    if absent := awaited(shard, statuses, decision):
        following = (one.is_member and one.epoch == leader.epoch for one in statuses.values() if leader)
        if leader is not None and (leader.has_quorum or all(following)):
            return None
        if not any(one.is_open for one in statuses.values()):
            return Diagnosis("no reachable replica can write to its datastore and disk; see `health`", absent, [])
        if all(map(is_new, statuses.values())):
            reason = "no reachable replica has a log, and only all replicas together may start one"
            return Diagnosis(reason, absent, [Choice("any keys that those nodes have", absent)])
        winners = (own for one, own in statuses.items() if verdict(shard, one, statuses, decision))
        if leader is None and {own.handicap for own in winners} == {Handicap.EXPIRED_EARLY}:
            reason = "the best replica's clock was ahead, and no reachable replica has its keys with deadlines"
            return Diagnosis(reason, absent, [Choice("the keys with deadlines that only those nodes have", absent)])
        reason = "no reachable replica is known to have every committed write"
        if len(statuses) < shard.majority:
            reason = "most replicas are unreachable"
        elif not all(one.can_vote for one in statuses.values()):
            reason = "a running replica cannot write to its disk, so it cannot vote; free some space or repair the disk"
        elif all(one in statuses for one in absent):
            reason += ", and a running replica cannot write to its datastore or disk; see that node's log"
        return Diagnosis(reason, absent, [Choice(_left_by(statuses), absent)])
    if leader is not None or decision.leader in statuses:
        return None
    whole = best(statuses)[:1]
    rivals = newer(statuses[whole[0]], statuses) if whole else [one for one in statuses if statuses[one].is_open]
    if not rivals:
        return None
    ranked = sorted((*whole, *rivals), key=lambda one: statuses[one].soundness, reverse=True)
    choices = [Choice(_given_up(statuses[one]) + _set_aside_by(one, statuses), leader=one) for one in ranked]
    reason = "no replica has a whole copy that is at least as new as the others' keys"
    if any(statuses[one].remains == Remains.ELSEWHERE for one in rivals):
        reason = "`servers` has changed, and the new datastores lack the shard's writes; correct it if it is wrong"
    return Diagnosis(reason, (), choices)


def _stalls(follower: Status, leader: Status) -> bool:
    is_explained = follower.can_lead or follower.remains or follower.handicap or not follower.is_open
    return not is_explained and max(follower.position, leader.commit) < leader.position


def _left_by(statuses: Mapping[str, Status]) -> str:
    """Return what is given up if only these replicas remain."""
    present = [one for one in statuses.values() if one.is_open]
    if any(one.contents == Contents.MIXED for one in present):
        return "the writes that only those nodes have, which may be parts of a transaction"
    if any(one.position > START or one.contents == Contents.UNKNOWN or _is_reloading(one) for one in present):
        return "the writes that only those nodes have"
    if any(one.remains for one in present):
        return "the only whole copies; the keys that remain are partial or of unknown age"
    return "all keys, because the other replicas are empty"


def _is_reloading(status: Status) -> bool:
    return status.is_dirty and status.contents < Contents.LOST and status.reach > START


def _given_up(status: Status) -> str:
    if status.remains == Remains.ELSEWHERE:
        return "the keys in the former datastores; only those in this node's new datastore stay"
    if status.remains == Remains.PART:
        return "the keys that its unfinished sync has not copied; they stay missing or stale"
    if status.remains and status.likely > START:
        return f"the writes behind its entry {status.likely[SEQ]}"
    if status.remains:
        return "the writes that its keys, which are of unknown age, do not have"
    empty = "all keys but those that it has written without a majority" if status.unmerged else "all keys; it is empty"
    return f"the writes behind its entry {status.position[SEQ]}" if status.position[SEQ] else empty


def _set_aside_by(leader: str, statuses: Mapping[str, Status]) -> str:
    """A leader without a position has no history to merge with."""
    has_unmerged = any(status.unmerged for one, status in statuses.items() if one != leader)
    return "; the others' DC_ONE writes may be set aside" if has_unmerged and statuses[leader].remains else ""
