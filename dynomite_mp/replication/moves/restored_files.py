"""Notices that a node's keys and files are from before a switch, so that its new replicas treat the keys as old.

Keys count as old only if the node knows that they are of this cluster. Any other keys stay foreign, and no sync deletes
them.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from dynomite_mp.protocol.log.entries import RESET, START, entry_of
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.datacenters.old_keys import had_log
from dynomite_mp.replication.datacenters.origins import MISSED_SWITCH, Slot, is_base, remote_origins, slot
from dynomite_mp.replication.log.checksums import unsealed
from dynomite_mp.replication.log.ports import Disk
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Layout
from dynomite_mp.replication.moves.next_logs import last_clock, missed_ballot
from dynomite_mp.replication.moves.ports import MapStore, MoveHost, Stored, UnloggedKeys

log = logging.getLogger("dynomite_mp.io")

SAVES_VALUES: Final = "saves-values"
"""A former shard has a file of this name if it had no log, or if the cluster has undone the switch to it."""
OWN, BESIDE_OTHERS = b"own", b"beside others"
"""The contents of that file. With BESIDE_OTHERS, some keys may be foreign, so the node deletes none of them."""


def has_copied_files(host: MoveHost) -> bool:
    return host.log is not None and any(one.copy.was_copied for one in host.log.replicas.values())


def doubt_votes(store: MapStore) -> None:
    """Call this at a start. Only a log's files show that they are copies, so a node without a log assumes that."""
    if store.stored.map is not None and not store.stored.map.layout.has_log:
        store.save(replace(store.stored, abstains=True))


def note_missed_switch(
    host: MoveHost, stored: Stored, former: Layout, after: ClusterMap, me: str, *, is_cache: bool
) -> bool:
    """Record a missed switch. Call this before that later generation of its map is stored. Return whether this node
    may have acknowledged writes since the switch that are to be saved. Raise OSError.

    `former` is the layout by which the node has served, with or without a map."""
    before, replicas = stored.map, list(host.log.replicas.values()) if host.log is not None else []
    if before is not None and after.generation < before.generation:
        return _note_undone_switch(host, before.layout.shards_at(stored.id), after.layout.shards_at(me))
    keys = host.unlogged_keys() if before is None or not former.has_log else UnloggedKeys.NONE
    is_unlogged, first_shard = keys is UnloggedKeys.OWN, next(iter(former.shards.values()))[:1]
    has_switched = bool(after.switched_us or (keys and former.members.keys() != after.layout.members.keys()))
    if keys is UnloggedKeys.BESIDE_OTHERS:
        _mark_values(host, first_shard if has_switched else (), BESIDE_OTHERS)
        return has_switched
    is_of_cluster = before is not None or is_unlogged or any(map(_has_met_others, replicas))
    is_of_cluster |= any(_has_only_later_writes(one, after) for one in replicas)
    has_served = is_unlogged or any(one.copy.log.last or one.copy.ballot.floor > START for one in replicas)
    if not (is_of_cluster and has_served):
        return False
    disks = [host.disk(shard.name) for shard in after.layout.shards_at(me)]
    _mark_missed(disks)
    has_missed = not disks or any(disk.load("ballot") == missed_ballot() for disk in disks)
    was_paused = before is not None and before.is_paused and (is_unlogged or not stored.abstains)
    was_paused &= last_clock(replicas) <= after.switched_us  # it may have learned of that late
    has_missed &= not was_paused or any(one.copy.ballot.unmerged_from for one in replicas)
    has_no_receiver = not disks or len(after.layout.shards) == 1
    if not (has_missed and has_switched) or (is_cache and has_no_receiver and not is_unlogged):
        return False
    _mark_values(host, first_shard if is_unlogged else ())
    return True


def _note_undone_switch(host: MoveHost, former: Sequence[Shard], shards: Sequence[Shard]) -> bool:
    """Handle the abort of a change that this node has seen switch; see ClusterMap.recovered. Its keys have changed
    since any log that it still has of those shards. A node that is no member any more keeps its keys."""
    if not shards:
        return False
    host.remove_files(sorted({shard.name for shard in shards}.intersection(host.shards_on_disk())))
    _mark_missed(host.disk(shard.name) for shard in shards)
    _mark_values(host, former)
    return True


def _mark_values(host: MoveHost, shards: Iterable[Shard], content: bytes = OWN) -> None:
    for shard in shards:
        host.disk(shard.name).save(SAVES_VALUES, content, sync=True)


def claim_keys(host: MoveHost, shards: Sequence[Shard], former: Iterable[str]) -> None:
    """Record that keys with BESIDE_OTHERS are this cluster's after all. The replicas must be frozen. Raise OSError."""
    for replica in host.log.replicas.values() if host.log is not None else ():
        replica.copy.promise(floor=max(replica.copy.ballot.floor, MISSED_SWITCH))
    _mark_missed(host.disk(shard.name) for shard in shards)
    for disk in (one for one in map(host.disk, former) if one.load(SAVES_VALUES)):
        disk.save(SAVES_VALUES, OWN, sync=True)


def _has_met_others(replica: Replica) -> bool:
    """Return whether its log has committed with another rack, or followed another datacenter. A new disk can begin a
    log alone, which shows nothing about its keys."""
    if replica.copy.ballot.log_id and len(replica.shard.members) > 1:
        return True
    if had_log(replica.copy.origins):
        return True
    entries = map(entry_of, replica.copy.log.read(replica.copy.log.last, 0))
    return any(not is_base(last) for entry in entries for last in remote_origins(entry.seen).values())


def _has_only_later_writes(replica: Replica, after: ClusterMap) -> bool:
    """Return whether its log began empty after the switch, and has taken writes. A new disk with an old file does that
    while it reaches no peer. A clock may have been wrong, so the time counts only for a map that names no log."""
    copy, first = replica.copy, next((page[0] for page in replica.copy.log.pages(0)), None)
    if first is not None and not first.clock:  # with one datacenter, only an isolated leader writes alone
        return copy.log.position_at(copy.log.last) == START and copy.contents is not Contents.UNKNOWN
    if first is None or not copy.has_position or slot(Slot.FILL) in copy.origins:
        return False
    if after.switched_logs:
        is_later = copy.ballot.log_id not in after.switched_logs
    else:
        is_later = min(first.clock, copy.ballot.log_id or first.clock) > after.switched_us > 0
    return is_later and any(0 < origin < RESET for origin in copy.origins)


def _mark_missed(disks: Iterable[Disk]) -> None:
    """Give that ballot to the replicas that have none. Raise OSError."""
    for disk in disks:
        if disk.load("ballot") is None:
            disk.save("ballot", missed_ballot(), sync=True)


def note_restored_map(disk_of: Callable[[str], Disk], former: Iterable[str], shards: Iterable[Shard]) -> None:
    """Mark the shards as missed if an operator has put a newer map beside the logs of former shards. A log that never
    had an entry shows nothing about the keys, which may be those of another application."""
    try:
        if any(unsealed(disk_of(name).load("terms")) for name in former):
            _mark_missed(disk for shard in shards if (disk := disk_of(shard.name)).load("terms") is None)
    except OSError as failure:
        log.error("the files of the restored map's shards cannot be written: %s; fix that and restart", failure)
