"""What an operator is shown of the cluster map and of a change: `/topology`, and alerts in `status`."""

from typing import Any

from dynomite_mp.protocol.log.moves import OMITS_DATACENTER, SET_ASIDE_OUTSIDE, Report
from dynomite_mp.replication.log.shards import datacenter_of
from dynomite_mp.replication.moves.mover import Mover
from dynomite_mp.replication.moves.review import action_of


def state_of(mover: Mover) -> str:
    current = mover.map
    if current.target:
        return "switching" if current.is_paused else "copying"
    reports = [mover.reports.get(one) for one in current.voters]
    is_unknown = mover.is_map_fresh and None in reports
    others = (*reports, *mover.outsiders.values())
    is_cleaning = mover.store.stored.has_leftovers or any(one and one.is_cleaning for one in others)
    return "cleaning" if is_unknown or is_cleaning else "stable"


def status_of(mover: Mover) -> dict[str, Any]:
    current, rows = mover.map, []
    for node in {node.id: node for node in (*current.target, *current.nodes)}.values():
        report = mover.reports.get(node.id, Report())
        rows.append({
            "address": node.address, "datacenter": node.dc, "rack": node.rack, "action": action_of(current, node.id),
            "tokens": list(node.tokens), "copied_keys": report.copied_keys, "copied_bytes": report.copied_bytes,
            "waits_for": _waits_for(mover, node.id),
        })  # fmt: skip
    outsiders = [
        {"address": address, "state": "cleaning" if one.is_cleaning else "removed" if one.was_removed else "waiting"}
        | ({"waits_for": one.waits_for} if one.waits_for else {})
        for address, one in sorted(mover.outsiders.items())
    ]
    return {
        "version": current.version, "generation": current.generation, "state": state_of(mover),
        "is_member": mover.is_member, "failed_switches": current.pauses, "last_pause": mover.last_pause,
        "nodes": sorted(rows, key=lambda row: (row["datacenter"], row["rack"], row["action"] == "joins")),
        "others": outsiders, "alerts": alerts_of(mover), "unreachable": _unreachable(mover),
        "last_copies": list(holders := _last_copies(mover)),
        "returning_keys": [address for address, report in holders.items() if report.returns_keys],
    }  # fmt: skip


def _reports(mover: Mover) -> dict[str, Report]:
    reports = {node.address: mover.reports.get(one) for one, node in mover.map.participants.items()} | mover.outsiders
    return {one: own for one in sorted(reports) if (own := reports[one]) is not None}


def _last_copies(mover: Mover) -> dict[str, Report]:
    """Return the former owners that keep keys which their new shard has lost, by address."""
    return {address: report for address, report in _reports(mover).items() if report.has_last_copies}


def only_copies(mover: Mover) -> list[str]:
    """See Facts."""
    return [address for address, report in _reports(mover).items() if report.returns_keys]


def _unreachable(mover: Mover) -> list[str]:
    """Return the addresses of the nodes that keep a change from ending, because they do not answer."""
    absent = mover.unreachable if state_of(mover) != "stable" else ()
    return sorted(mover.map.participants[one].address for one in absent)


def _waits_for(mover: Mover, one: str) -> str:
    current, report = mover.map, mover.reports.get(one)
    if one in current.lost or not current.version:
        return ""
    if report is None and one in current.dead:
        return "it is declared lost"
    if report is None or (not mover.hears(one) if current.target else one in mover.unreachable):
        return "" if mover.is_map_fresh else "it does not answer"
    if current.is_paused:
        return report.waits_for or mover.pause_obstacles().get(one, "")
    if not (current.target or report.is_serving) and state_of(mover) == "cleaning":
        return report.waits_for or "its replicas are not in sync"
    living = (mover.reports.get(other) for other in current.voters if other not in current.dead)
    if report.is_cleaning and all(other and other.is_serving for other in living):
        return report.waits_for or "it is deleting keys"
    return report.waits_for


def alerts_of(mover: Mover) -> list[str]:
    if contradicting := mover.contradicting:
        outcome = "" if mover.is_member else ", so this node serves no keys"
        return [
            f"{', '.join(contradicting[:3])} and this node disagree about the tokens{outcome}; correct `tokens` and "
            "`dyn_seeds`. To add a node, use dynomite-mp topology apply"
        ]
    if mover.excluding:
        return [
            f"{', '.join(sorted(mover.excluding)[:3])} has keys and does not replicate them to this node's rack, so "
            "this node serves no keys; correct `datacenter` and `rack`, or add it with dynomite-mp topology apply --add"
        ]
    if added := mover.unsafe_racks:
        return [
            f"`dyn_seeds` adds {', '.join(added)} to the racks of the running cluster, which could then have two "
            "leaders, so this node serves no keys; restore `dyn_seeds`, and use dynomite-mp topology apply"
        ]
    if omitted := mover.omitted:
        return [
            f"`dyn_seeds` lacks nodes of the running cluster ({', '.join(omitted[:3])}), so this node serves no keys; "
            "list them, even if they are down, and restart this node. Remove nodes with dynomite-mp topology apply"
        ]
    if names := sorted(set(map(datacenter_of, mover.unlisted)) - mover.map.layout.shards.keys()):
        return [
            f"{OMITS_DATACENTER} {', '.join(names)}, which is running and gets no writes while this node "
            "leads; correct it and restart this node. If you are removing that datacenter, stop it"
        ]
    if mover.was_removed:
        return ["this node has been removed from the cluster and serves no keys; stop it"]
    if not mover.is_member and mover.id not in mover.map.participants:
        return ["this node is not a member of the cluster and serves no keys; add it with dynomite-mp topology apply"]
    if absent := _unreachable(mover):
        return [f"the topology change waits for {', '.join(absent)}; see dynomite-mp recover"]
    if holders := _last_copies(mover):
        return [f"{', '.join(holders)} keeps moved keys that their shard has lost; see dynomite-mp recover"]
    if saving := sorted(address for address, report in mover.outsiders.items() if report.has_set_aside):
        return [f"{SET_ASIDE_OUTSIDE}, at {', '.join(saving)}; run dynomite-mp health there before you empty that disk"]
    return ["the topology is changing; see dynomite-mp topology status"] if mover.map.target else []
