"""Checks a change against the facts that the nodes have reported, and describes what it would move."""

import functools
import zlib
from collections.abc import Collection, Mapping
from typing import Any, Final

from dynomite_mp.config.values import read_peer_address
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.protocol.log.moves import Facts
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Layout, MapNode, layout_of
from dynomite_mp.replication.moves.intake import KEY_BYTES
from dynomite_mp.replication.moves.planner import Changes, check_copies, selected, share_of, target_of
from dynomite_mp.replication.moves.ranges import Ranges, common, without

SEPARATES_KEYS: Final = (
    "keys that share a shard now will be in different shards; a command, transaction or script that names such keys "
    "will be refused, unless they have the same hash tag or are in a database from 1 up"
)
STARTS_LOG: Final = "the cluster will run the replication log from now on, which costs more CPU time for each write"
LOSES_WRITES: Final = "writes that only the lost nodes have are lost; never start these nodes again with their data"
NAMES_NO_PEER: Final = (
    "if the file of %s names no other node, replace its `tokens` with `join` after the change; otherwise it serves "
    "alone if it starts with an empty disk while no other node can reach it"
)
EVICTS: Final = "the datastore of %s evicts keys at its memory limit, and those of other nodes do not"
TABLE_BYTES: Final = 40  # of a key in Redis' hash table, which its figure for the data set leaves out
NEARLY_FULL: Final = 0.9
MIB: Final = 1 << 20


def places_of(cluster_map: ClusterMap) -> int:
    return zlib.crc32(repr(sorted((node.dc, node.rack, node.tokens) for node in cluster_map.nodes)).encode())


def reviewed(
    current: ClusterMap, changes: Changes, facts: Mapping[str, Facts], homes: Collection[str], space: int, nonce: int
) -> ClusterMap | None:
    """Return the map that begins the change; None: nothing would change. Raise TopologyError.

    `facts` are by address, of all nodes that have answered. `homes` are the datacenters that are a home.
    """
    lost = selected(current.nodes, changes.lost)
    removed = {*selected(current.nodes, changes.remove), *lost}
    added = []
    for address in changes.add:
        where, own = read_peer_address(address), facts[address]
        added.append(MapNode(f"{address}#{current.version + 1}", own.dc, own.rack, where.host, where.port, ()))
    target = target_of(current.nodes, added, removed, space, rebalance=changes.rebalance)
    if set(target) == set(current.nodes):
        return None
    for node in (*current.nodes, *added):
        _check_node(current, node, facts, is_new=node in added, lost=lost)
    _check_datastores(facts)
    _check_databases(target, facts)
    if removed.issuperset(current.nodes):  # new nodes learn functions and users from the others, after the switch
        raise TopologyError("the change would remove every node", "add new nodes first, in a change of its own")
    for name in sorted(set(homes) - {node.dc for node in target}):
        raise TopologyError(f"datacenter {name} is a home", "move it with dynomite-mp home, and correct `homes`")
    check_copies(current, lost, target)
    _check_eviction(current.layout, layout_of(target, 0), facts)
    answered = (node for node in (*current.nodes, *added) if node.address in facts)
    evicting = (node.id for node in answered if facts[node.address].may_miss_keys)
    return current.begun(target, [node.id for node in lost], changes.rate, nonce, evicting)


def _check_datastores(facts: Mapping[str, Facts]) -> None:
    """Refuse shared datastores. A node deletes the keys that it does not own, so in a shared datastore it would delete
    those of another node."""
    users: dict[tuple[str, ...], str] = {}
    for address, own in facts.items():
        if own.datastore_ids and (other := users.setdefault(tuple(own.datastore_ids), address)) != address:
            raise TopologyError(f"{other} and {address} share one datastore", "give each its own under `servers`")


def _check_databases(target: Collection[MapNode], facts: Mapping[str, Facts]) -> None:
    """Check that each datastore has all databases in which the cluster has keys."""
    last = max((own.last_database for own in facts.values()), default=0)
    for node in target:
        if node.address in facts and 0 < facts[node.address].missing_database <= last:
            raise TopologyError(
                f"the datastore of {node.address} lacks database {last}, in which the cluster has keys",
                "give that server as many databases as the node serves",
            )


def _check_eviction(before: Layout, after: Layout, facts: Mapping[str, Facts]) -> None:
    """Refuse to delete the last whole copy of keys if a datastore that evicts would keep or supply them instead."""
    nodes = [node for node in before.nodes.values() if node.address in facts]
    evicting = [node for node in nodes if facts[node.address].may_miss_keys]
    whole = [node for node in nodes if node not in evicting and facts[node.address].used_bytes]  # 0.3.0 tells nothing
    kept = [common(before.ranges_of(node.id), after.ranges_of(node.id)) for node in whole]
    for node in whole if evicting else ():
        deleted = functools.reduce(without, kept, before.ranges_of(node.id))
        for other in evicting:
            if (other.dc == node.dc or node.dc not in after.shards) and common(deleted, before.ranges_of(other.id)):
                raise TopologyError(
                    f"{node.address} would delete the last copies of the keys that {other.address} has evicted",
                    "first remove the racks that evict; to give up those keys, turn eviction on at all nodes",
                )


def _check_node(
    current: ClusterMap, node: MapNode, facts: Mapping[str, Facts], *, is_new: bool, lost: Collection[MapNode]
) -> None:
    own, model = facts.get(node.address), next(iter(facts.values()))
    if own is None:
        return
    problem = None
    if node in lost:
        problem = "is running, so it is not lost", "use --remove, which keeps its last writes, or stop it"
    elif is_wildcard(node.host):
        problem = "has no address that other nodes can use", "set `advertise` there"
    elif own.objection:
        problem = f"cannot take part: {own.objection}", ""
    elif is_new and own.is_member:
        problem = "does not wait to be added", "start it with `join`, and without `tokens` and `dyn_seeds`"
    elif own.has_leftovers and (is_new or not lost):
        problem = "is still deleting keys of the last change", "see dynomite-mp topology status"
    elif holders := set(own.only_copies) - {one.address for one in lost}:
        problem = f"waits for moved keys that only {min(holders)} may have", "first follow dynomite-mp recover"
    elif own.has_started_empty:
        problem = "has lost moved keys", "start the former owners, and then run dynomite-mp recover --accept-loss"
    elif own.has_part_of_keys and lost:
        problem = "has only a part of its keys", "wait for its full sync; if that is stuck, follow dynomite-mp recover"
    elif is_new and own.keys:
        problem = "has keys in its datastore", "empty it; to keep those keys, copy them with dynomite-mp import"
    elif not is_new and (not own.is_member or own.places != places_of(current)):
        hint = "correct `tokens` and `dyn_seeds`, and restart it; all nodes must list the dead ones too"
        problem = "has other racks or tokens than this node", hint
    elif differing := [name for name, value in model.settings.items() if own.settings.get(name, value) != value]:
        problem = f"has another {differing[0]} than this node", "give all nodes the same"
    if problem is not None:
        detail, hint = problem
        raise TopologyError(f"{node.address} {detail}", hint)


def described(current: ClusterMap, wanted: ClusterMap | None, facts: Mapping[str, Facts], space: int) -> dict[str, Any]:
    """Describe a planned change. The sizes are estimates, which assume that a node's keys have equal sizes, and that
    those of database 0 are spread evenly over its tokens."""
    before, after = current.layout, layout_of(wanted.target, 0) if wanted else current.layout
    racks: dict[tuple[str, str], list[Facts]] = {}
    for node in (one for one in current.nodes if one.address in facts):
        racks.setdefault((node.dc, node.rack), []).append(facts[node.address])
    totals = {rack: sum(one.keys for one in own) for rack, own in racks.items()}
    fullest = max(totals, key=totals.__getitem__)
    sources = [
        (before.ranges_of(node.id), facts[node.address])
        for node in current.nodes
        if (node.dc, node.rack) == fullest and node.address in facts
    ]
    rows, cost_bytes = [], 0
    shortages: dict[bool, list[str]] = {True: [], False: []}  # by whether writes would fail, or keys be lost
    members = [facts[node.address] for node in current.nodes if node.address in facts]
    is_cache = all(one.evicts and one.max_bytes for one in members)
    kept_percent = sum(one.keys * one.kept_percent for one in members) // max(sum(one.keys for one in members), 1)
    for node in sorted({**before.nodes, **after.nodes}.values(), key=lambda one: (one.dc, one.rack)):
        old, new = before.ranges_of(node.id), after.ranges_of(node.id)
        keys, size_bytes = _estimated(without(new, old), sources, space)
        cost_bytes = max(cost_bytes, size_bytes + keys * KEY_BYTES)
        own = facts.get(node.address)
        needs_bytes, max_bytes = (own.used_bytes + size_bytes + keys * TABLE_BYTES, own.max_bytes) if own else (0, 0)
        if own is not None and own.evicts and not is_cache:  # one token may have most keys, and eviction is silent
            givers = (one for owned, one in sources if common(without(new, old), owned))
            needs_bytes = own.used_bytes + sum(one.size_bytes + one.keys * TABLE_BYTES for one in givers)
        if own is not None and keys and 0 < max_bytes < needs_bytes / NEARLY_FULL:
            text = f"would need about {needs_bytes / MIB:.1f} MiB of memory, and may use {max_bytes / MIB:.1f} MiB"
            kept_bytes = needs_bytes * kept_percent // 100 if own.evicts and is_cache else needs_bytes
            shortages[kept_bytes > max_bytes].append(f"{node.address} {text}")
        if own is not None and own.evicts and max_bytes and not is_cache and new and not old:
            shortages[False].append(EVICTS % node.address)
        rows.append({
            "address": node.address, "datacenter": node.dc, "rack": node.rack,
            "action": action_of(wanted or current, node.id), "tokens": list(node.tokens) if new else [],
            "share_before": round(share_of(old, space), 4), "share_after": round(share_of(new, space), 4),
            "copies_keys": keys, "copies_bytes": size_bytes, "needs_bytes": needs_bytes, "max_bytes": max_bytes,
        })  # fmt: skip
    advice = "raise datastore_maxmemory_bytes (maxmemory), or keep more nodes"
    return {
        "changes": wanted is not None,
        "keys": totals[fullest],
        "nodes": rows,
        "seconds": round(cost_bytes / wanted.rate, 1) if wanted and wanted.rate else None,
        "warnings": [*_warnings(wanted, before, after), *shortages[False]] if wanted else [],
        "refusal": "; ".join([*shortages[True], advice]) if shortages[True] else "",
    }


def _estimated(ranges: Ranges, sources: Collection[tuple[Ranges, Facts]], space: int) -> tuple[int, int]:
    """Return the keys and bytes of these tokens, from the nodes of one rack."""
    keys = size_bytes = 0.0
    for owned, own in sources:
        moving = common(ranges, owned)
        count: float = sum(held for token, held in own.databases if common(moving, ((token, token),)))
        if part := share_of(moving, space):
            count += part / share_of(owned, space) * (own.keys - sum(held for _, held in own.databases))
        keys, size_bytes = keys + count, size_bytes + count / max(own.keys, 1) * own.size_bytes
    return round(keys), round(size_bytes)


def action_of(cluster_map: ClusterMap, one: str) -> str:
    if one in cluster_map.lost:
        return "lost"
    if one not in cluster_map.layout.nodes:
        return "joins"
    return "leaves" if cluster_map.target and all(node.id != one for node in cluster_map.target) else "stays"


def _warnings(wanted: ClusterMap, before: Layout, after: Layout) -> list[str]:
    is_split = any(
        () != common(old.ranges, new.ranges) != old.ranges
        for name, shards in after.shards.items()
        for old in before.shards.get(name) or next(iter(before.shards.values()))
        for new in shards
    )
    warnings = [SEPARATES_KEYS] * is_split + [STARTS_LOG] * (not before.has_log) + [LOSES_WRITES] * bool(wanted.lost)
    if len(before.nodes) == 1:
        warnings += [NAMES_NO_PEER % one.address for one in before.nodes.values()]
    for name, shards in sorted(after.shards.items()):
        racks = len(shards[0].members)
        if racks < min(3, len(before.shards[name][0].members) if name in before.shards else 0):
            warnings.append(f"with fewer than three racks, quorum requests in {name} fail while one node is down")
    return warnings
