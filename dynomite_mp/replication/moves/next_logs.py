"""The first state of the logs of the next generation, and the state of the old logs that allows a switch.

Every new log starts from the keys that its replicas hold. Its first position is that of an entry 1, whose term is the
version of the paused map. So a record from an earlier pause, in a datastore that has lost writes since, is behind and
causes a full sync. A node also withdraws that record when the pause ends. Each log has merged entry 1 of the other
datacenters' logs, so they send no keys again.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from dynomite_mp.protocol.log.entries import HOME, SEQ_BITS, START, entry_of
from dynomite_mp.protocol.log.messages import Contents, Remains
from dynomite_mp.protocol.log.moves import Holding, Report
from dynomite_mp.replication.datacenters.homes import moves_in
from dynomite_mp.replication.datacenters.origins import (
    LOG_BITS,
    MISSED_SWITCH,
    RemoteShard,
    Slot,
    is_base,
    origin_of,
    overlaps,
    place_of,
    remote_origins,
    slot,
)
from dynomite_mp.replication.datacenters.rounds import awaits_keys
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard, datacenter_of
from dynomite_mp.replication.log.stored_state import FORMAT, Ballot, Record
from dynomite_mp.replication.moves.answers import is_exact
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.ranges import Ranges, common, union, without

REMOTE_LAGS: Final = 2  # another datacenter may lag so many times longer than a follower


def is_settled(replica: Replica, lost: Collection[str]) -> bool:
    """Return whether the other datacenters have all its writes, merged ones included, if it leads. `lost` are
    members."""
    if not is_exact(replica) or replica.leader in lost:
        return False
    if not isinstance(leader := replica.role, Leader):
        return True
    copy, shippers = replica.copy, _shippers(leader, lost)
    if not copy.datastore.flush_rules and any(one.status and awaits_keys(one.status, copy.origins) for one in shippers):
        return False  # the next log would not know that keys have expired early
    return all(_follows(leader, one) and one.confirmed >= copy.log.last for one in shippers)


def slower_giver(cluster_map: ClusterMap, me: str, skews_us: Mapping[str, int]) -> MapNode | None:
    """Return a node that would delete keys which this one keeps, and may have expired early. No majority can tell
    whose clock is right, because that node may have the last copy."""
    before, after = cluster_map.layout, cluster_map.next_layout
    for one in (one for member, one in before.ids.items() if skews_us.get(member, 0) > 0):
        given = without(before.ranges_of(one), after.ranges_of(one))
        if one not in cluster_map.lost and common(given, after.ranges_of(me)):
            return before.nodes[one]
    return None


def _follows(leader: Leader, shipper: Shipper) -> bool:
    """Return whether that shard is missing only what the log sends. The next logs cannot supply a lost datacenter's
    writes."""
    return shipper.is_current and leader.exchange is not None and leader.exchange.catch_up.has_supplied(shipper)


def lagging(leader: Leader, lost: Collection[str], most_ms: float) -> str:
    """Return a follower or a datacenter that would need long to catch up, or nothing."""
    followers = (member for member, _, lag_ms in leader.lags() if member not in lost and lag_ms > most_ms)
    shippers = _shippers(leader, lost)
    remote = (one for one in shippers if not _follows(leader, one) or one.lag().age_ms > REMOTE_LAGS * most_ms)
    first = min(remote, key=lambda one: one.is_current, default=None)  # the others may only be waiting for that one
    return next(followers, "") or (f"datacenter {first.remote.datacenter}" if first else "")


def _shippers(leader: Leader, lost: Collection[str]) -> list[Shipper]:
    shippers = leader.exchange.shippers if leader.exchange is not None else ()
    return [one for one in shippers if any(member not in lost for member in one.remote.shard.members)]


def latest_homes(origins: Iterable[dict[int, int]]) -> dict[int, int]:
    """Return the latest move of each rule's home, whichever shard has made it. The keys are the checksums of the
    rules."""
    found: dict[int, int] = {}
    for origin, move in (item for one in origins for item in one.items()):
        rule = origin % (1 << LOG_BITS)
        found[rule] = max(move, found.get(rule, 0))
    return found


def homes_of(replicas: Iterable[Replica]) -> dict[int, int]:
    return latest_homes(moves_in(replica.copy.origins) for replica in replicas)


def _flush_slot(datacenter: str, shard: Shard) -> int:
    return slot(Slot.FLUSH, RemoteShard(datacenter, shard).place, 2)


def flushes_of(datacenter: str, replicas: Iterable[Replica]) -> dict[int, int]:
    found = ((_flush_slot(datacenter, replica.shard), replica.copy.origins) for replica in replicas)
    return {name: origins[name] for name, origins in found if name in origins}


def _log_id(cluster_map: ClusterMap) -> int:
    return 1 << 40 | zlib.crc32(b"%d/%d" % (cluster_map.cluster, cluster_map.next_generation))


def current_log_id(cluster_map: ClusterMap) -> int:
    return _log_id(cluster_map._replace(next_generation=cluster_map.generation))


def empty_record(cluster_map: ClusterMap) -> bytes:
    """Return the record to store before the copy. If the datastore loses the first record, its keys are then not of
    unknown origin."""
    return Record(FORMAT, _log_id(cluster_map), 0, 0, 0, (), Contents.LOST, {}, {}, Remains.PART).stored()


def first_record(
    cluster_map: ClusterMap, datacenter: str, shard: Shard, homes: dict[int, int], flushes: dict[int, int]
) -> bytes:
    """Return the first record of a new log. A shard has run a delayed flush if all former shards of its keys have."""
    term, log_id = cluster_map.version, _log_id(cluster_map)
    origins = {
        origin_of(RemoteShard(name, other).place, log_id, {}): term << SEQ_BITS | 1
        for name, shards in cluster_map.next_layout.shards.items()
        for other in shards
        if name != datacenter and overlaps(shard, other)
    }
    place = RemoteShard(datacenter, shard).place
    origins |= {HOME | place << LOG_BITS | rule: move for rule, move in sorted(homes.items())}
    former = (one for one in cluster_map.layout.shards.get(datacenter, ()) if overlaps(shard, one))
    if flush_id := min((flushes.get(_flush_slot(datacenter, one), 0) for one in former), default=0):
        origins[_flush_slot(datacenter, shard)] = flush_id
    return Record(FORMAT, log_id, term, 1, 1, (), Contents.EXACT, {}, origins).stored()


def holding_of(cluster_map: ClusterMap, datacenter: str, replica: Replica) -> Holding:
    """Return what a replica holds after a switch. Only the first record, and a copy of keys that had it, give a
    position in the logs that the switch has begun."""
    origins, own = replica.copy.origins, RemoteShard(datacenter, replica.shard).place
    log_id = current_log_id(cluster_map)
    positions = remote_origins(origins).items()
    if not any(last and one == origin_of(place_of(one), log_id, {}) for one, last in positions):
        return Holding.OTHER_KEYS
    if slot(Slot.FILL) not in origins:
        return Holding.ORIGINAL
    has_kept_keys = any(is_base(last) and place_of(one) == own for one, last in positions)
    return Holding.OTHER_KEYS if has_kept_keys else Holding.SYNCED


def switched_ranges(cluster_map: ClusterMap, replica: Replica) -> Ranges | None:
    """Return the tokens for which a replica has the keys of the switch, or None if it has them all. A shard that was
    filled from several shards has a position in the switch's logs only for the keys of those that had one."""
    copy, own, layout = replica.copy, replica.shard, cluster_map.layout
    if copy.position == START or copy.ballot.empty_at:
        return ()
    if len(layout.shards) == 1:
        return None
    if holding_of(cluster_map, datacenter_of(own.members[0]), replica) is Holding.OTHER_KEYS:
        return ()
    log_id, origins = current_log_id(cluster_map), copy.origins
    shards = {RemoteShard(name, one).place: one for name, all_ in layout.shards.items() for one in all_}
    found: list[Ranges] = []
    for place, shard in shards.items():
        if origins.get(origin := origin_of(place, log_id, {})):
            found.append(shard.ranges)
        elif origin in origins:
            sources = (one for at, one in shards.items() if origins.get(slot(Slot.RANGE, origin, at)))
            found += [common(shard.ranges, one.ranges) for one in sources]
    missing = without(own.ranges, union(*found))
    return without(own.ranges, missing) if missing else None


def last_clock(replicas: Iterable[Replica]) -> int:
    return max((entry_of(one).clock for own in replicas for one in own.copy.log.read(own.copy.log.last, 0)), default=0)


def is_incomplete(replica: Replica, *, in_change: bool) -> bool:
    """See Report.incomplete."""
    if in_change:
        return replica.copy.ballot.reports_loss
    exchange = replica.role.exchange if isinstance(replica.role, Leader) else None
    return replica.copy.ballot.has_lost_writes or (exchange is not None and not exchange.serves)


def ranges_with_losses(paused: ClusterMap, reports: Mapping[str, Report | None]) -> Ranges:
    """Return the tokens whose logs have lost writes in some datacenter, unless an operator has accepted that."""
    named = ((paused.layout.shards_at(one), report.incomplete) for one, report in reports.items() if report)
    return union(*(shard.ranges for shards, names in named for shard in shards if shard.name in names))


def missed_ballot() -> bytes:
    """Return the ballot of a replica that has missed the switch. Its floor says that its keys are old, and not of
    another cluster."""
    return Ballot(floor=MISSED_SWITCH).stored()


def first_ballot(cluster_map: ClusterMap, shard: Shard, losses: Ranges, evicted: Ranges) -> bytes:
    """`losses` are the tokens with lost writes, and `evicted` those whose keys this node may have evicted. A sole
    replica has no peer from which it could reload those."""
    term, log_id = cluster_map.version, _log_id(cluster_map)
    return Ballot(
        log_id, term, is_member=True, remembers=True, floor=(term, 1),
        had_lost_writes=bool(common(shard.ranges, losses)),
        may_have_evicted=len(shard.members) > 1 and bool(common(shard.ranges, evicted)),
    ).stored()  # fmt: skip
