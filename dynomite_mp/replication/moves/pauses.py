"""What the participants' reports say about a pause: how far it has come, and whom it waits for."""

from collections.abc import Callable, Mapping

from dynomite_mp.protocol.log.entries import Position
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.moves.next_logs import latest_homes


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
