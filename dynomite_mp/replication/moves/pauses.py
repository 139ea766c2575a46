"""What the participants' reports say about a pause: when it begins and ends, and whom it waits for."""

from collections.abc import Callable, Mapping, Sequence

from dynomite_mp.protocol.log.entries import Position
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.next_logs import latest_homes

AGAIN_MS, AGAIN_MOST_MS = 1000, 30_000  # between two pauses; it doubles


def agreed_positions(reports: Mapping[str, Report | None]) -> dict[str, Position] | None:
    """Return the position of each shard, if all nodes have reported theirs and no two differ."""
    found: dict[str, Position] = {}
    for report in reports.values():
        if report is None or report.positions is None:
            return None
        if any(found.setdefault(key, position) != position for key, position in report.positions):
            return None
    return found


def pause_obstacles(reports: Mapping[str, Report | None]) -> dict[str, str]:
    """Return why the nodes that hold up a pause have not taken its next step, by id."""
    steps: tuple[tuple[Callable[[Report], object], str], ...] = (
        (lambda one: not one.has_failed, "its copy has been interrupted, or its datastore is not connected"),
        (lambda one: one.is_drained, "its clients' requests are not answered yet"),
        (lambda one: one.positions is not None, "its replicas, its copies or another datacenter are not up to date"),
        (lambda one: all(own == ends[key] for key, own in one.positions or ()), "it is missing the last writes"),
        (lambda one: one.is_prepared, "its datastore has not stored the positions of the new logs"),
    )
    known, ends = {name: one for name, one in reports.items() if one is not None}, last_positions(reports)
    found = ({name: why for name, one in known.items() if not is_done(one)} for is_done, why in steps)
    return dict.fromkeys(reports.keys() - known.keys(), "it does not answer") or next(filter(None, found), {})


def last_positions(reports: Mapping[str, Report | None]) -> dict[str, Position]:
    ends: dict[str, Position] = {}
    for key, position in (one for report in reports.values() if report for one in report.positions or ()):
        ends[key] = max(position, ends.get(key, position))
    return ends


def are_prepared(reports: Mapping[str, Report | None]) -> bool:
    prepared = [one for one in reports.values() if one is not None and one.is_prepared]
    if len(prepared) < len(reports) or agreed_positions(reports) is None:
        return False
    homes = latest_homes(one.homes for one in prepared)
    return all(one.prepared_homes == homes for one in prepared)


def unheard(cluster_map: ClusterMap, unreachable: Sequence[str]) -> str:
    """Return why the driver begins no pause. Other nodes may hear the nodes that it does not."""
    addresses = sorted(cluster_map.participants[one].address for one in unreachable)
    return f"it must reach every node, and does not hear {', '.join(addresses[:3])}" if addresses else ""


def next_map(
    current: ClusterMap, reports: Mapping[str, Report | None], wall_us: Callable[[], int], *,
    waited_ms: float, patience_ms: float, is_driver: bool, are_heard: bool,
) -> ClusterMap | None:  # fmt: skip
    """Return the map that begins or ends a pause, if a voter is to propose one now."""
    if not current.is_paused:
        is_due = not current.pauses or waited_ms > min(AGAIN_MS << min(current.pauses - 1, 8), AGAIN_MOST_MS)
        is_ready = are_heard and all(one and not one.waits_for for one in reports.values())
        return current.paused() if is_driver and is_due and is_ready else None
    if is_driver and are_prepared(reports):
        logs = (log_id for one in reports.values() if one for log_id, *_ in one.histories.values())
        return current.switched(max(wall_us(), *(one.clock_us for one in reports.values() if one)), logs)
    has_failed = not are_heard or any(one and one.has_failed for one in reports.values())
    is_over = (is_driver and has_failed) or waited_ms > patience_ms * (1 if is_driver else 1.5)
    return current.resumed() if is_over else None
