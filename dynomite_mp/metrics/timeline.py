"""The events of the cluster's timeline. Each node derives them from the changes between its own reports.

A node records what happens to itself, and what it sees of the others. So the loss of a node is on the timeline although
that node can report nothing. Events that several nodes have seen are merged when the timeline is read.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from dynomite_mp.metrics.findings import NOT_LISTENING, exit_text
from dynomite_mp.metrics.health import is_current
from dynomite_mp.metrics.report import NodeReport

SAME_EVENT_S: Final = 10.0
ROLES: Final = {
    "isolated": ("partition", "leads shard {} without a majority"),
    "catching up": ("sync", "is catching up with shard {}"),
    "no datastore": ("node", "cannot use its datastore for shard {}"),
    "unknown data": ("node", "has keys that are not in the log of shard {}"),
}
OF_WITNESS: Final = {"is unreachable": "cannot reach {}", "is reachable again": "reaches {} again"}
ENDS: Final = {
    "is reachable again": ("is down", "is unreachable"),
    "is down": ("is reachable again",),
    "is unreachable": ("is reachable again",),
}
"""The events that each event ends. A later report of an event that has ended is a new event."""
BEHIND: Final = frozenset({"catching up", "full sync", "no datastore", "unknown data"})


@dataclass(frozen=True, slots=True)
class Event:
    at_s: float
    kind: str
    """node, election, sync, partition, topology, backup or repair."""
    text: str
    subject: str = ""
    """The address of the node that the text is about; empty for the cluster."""


@dataclass(frozen=True, slots=True)
class Observation:
    report: NodeReport
    members: Mapping[str, str]
    """The address of each node, by its id."""
    reached: frozenset[str]
    """The ids of the nodes to which this one is connected."""


Change = tuple[str, str]


class Observer:
    """Turns the observations of one node into events. Without `first`, the node has just started."""

    def __init__(self, first: Observation | None) -> None:
        self._before = first or Observation(NodeReport(), {}, frozenset())
        self._met = {self._before.members[name] for name in self._before.reached}
        self._lost: set[str] = set()
        self._behind: set[str] = set()  # shards
        self._opened: set[str] = set()  # shards; a new replica has no datastore for a moment, which is no event
        self._joined: set[str] = set()  # shards; before its first election, a replica is isolated without a partition
        self._has_served = first is not None

    def events(self, own_id: str, now: Observation, now_s: float) -> list[Event]:
        before, self._before = self._before, now
        own = (*self._replicas(own_id, before.report, now.report), *self._node(before.report, now.report))
        return [
            *(Event(now_s, kind, text, subject) for kind, text, subject in self._others(now)),
            *(Event(now_s, kind, text, now.members[own_id]) for kind, text in own),
            *(Event(now_s, kind, text) for kind, text in _cluster(before, now)),
        ]

    def _others(self, now: Observation) -> Iterator[tuple[str, str, str]]:
        """A node that has never been reached is still starting. Ids change with the tokens, and addresses do not."""
        errors = {one.node: one.error for one in now.report.unreached}
        for name, address in now.members.items():
            if name in errors and address in self._met and address not in self._lost and not now.report.is_changing:
                self._lost.add(address)
                is_down = NOT_LISTENING in errors[name]
                yield ("node", "is down", address) if is_down else ("partition", "is unreachable", address)
            elif name in now.reached and name not in errors:
                self._met.add(address)
                if address in self._lost:
                    self._lost.remove(address)
                    yield "node", "is reachable again", address

    def _replicas(self, own_id: str, before: NodeReport, now: NodeReport) -> Iterator[Change]:
        if before.started_at_s and now.full_syncs > before.full_syncs:
            yield "sync", "has begun a full sync"
        earlier = {row.shard: row for row in before.replicas if row.address == own_id}
        for row in (row for row in now.replicas if row.address == own_id):
            old = earlier.get(row.shard)
            if old is not None and old.role not in ("no datastore", "unreachable"):
                self._opened.add(row.shard)
            if old is not None and old.role in ("leader", "follower"):
                self._joined.add(row.shard)
            if row.role == "leader" and (old is None or (old.role, old.epoch) != (row.role, row.epoch)):
                yield "election", f"has become the leader of shard {row.shard}, in epoch {row.epoch}"
            if row.role in ("leader", "follower") and (row.shard in self._behind or now.full_syncs > before.full_syncs):
                self._behind.discard(row.shard)
                yield "sync", f"is in sync with shard {row.shard}"
            elif not is_current(row) and (row.role != "no datastore" or row.shard in self._opened):
                self._behind |= {row.shard} if row.role in BEHIND else set()
                is_resting = row.role == "no datastore" and now.state == "STANDBY"  # that has its own event
                if row.role in ROLES and not is_resting and (not old or old.role != row.role or is_current(old)):
                    kind, text = ROLES[row.role]
                    if kind == "partition" and row.shard not in self._joined:
                        kind, text = "election", "has started, and has not yet found a leader of shard {}"
                    yield kind, text.format(row.shard)
        if now.unclean_elections > before.unclean_elections:
            yield "election", "has won an unclean election, so acknowledged writes may be lost"

    def _node(self, before: NodeReport, now: NodeReport) -> Iterator[Change]:
        restarts = {one.name: one.restarts for one in before.processes}
        for one in now.processes:
            if one.restarts > restarts.get(one.name, one.restarts):
                yield "node", f"has restarted its process {one.name} ({exit_text(one)})"
        if now.is_stopping and not before.is_stopping:
            yield "node", "is stopping"
        is_serving = now.state in ("NORMAL", "RESUMING") and not now.is_outside
        if self._has_served and is_serving and now.cannot_serve != before.cannot_serve:
            yield "node", "cannot serve its clients" if now.cannot_serve else "serves its clients again"
        self._has_served |= not now.cannot_serve and all(one.state == "running" for one in now.processes)
        if now.state != before.state and {now.state, before.state} & {"STANDBY", "WRITES_ONLY"}:
            yield "node", f"is in the state {now.state}"
        repair, earlier = now.repair, before.repair
        if repair and (earlier is None or (earlier.run, earlier.state) != (repair.run, repair.state)):
            texts = {
                "running": "has begun a repair",
                "done": f"has finished a repair, in which {repair.keys_differing} keys differed",
            }
            yield "repair", texts.get(repair.state, f"has failed in a repair: {repair.text}")


def _cluster(before: Observation, now: Observation) -> Iterator[Change]:
    if not before.members:
        return
    old, new = set(before.members.values()), set(now.members.values())
    if now.report.is_changing and not before.report.is_changing:
        yield "topology", "a topology change has begun"
    if len(old) > 1 or not before.report.is_outside:  # a node that joins knows only itself until then
        yield from (("topology", f"{address} has joined the cluster") for address in sorted(new - old))
    if len(new) > 1 or not now.report.is_outside:
        yield from (("topology", f"{address} has left the cluster") for address in sorted(old - new))
    if before.report.is_changing and not now.report.is_changing:
        yield "topology", "the topology change has ended"
    if now.report.backup_progress and not before.report.backup_progress:
        yield "backup", "a backup or export has begun"
    if now.report.last_backup_s > before.report.last_backup_s:
        yield "backup", "a backup is complete"


def merged(events: Mapping[str, Sequence[Event]]) -> list[dict[str, Any]]:
    """Merge the events of the nodes, which are named by their addresses. Return them in the order of their times."""
    found: list[dict[str, Any]] = []
    latest: dict[tuple[str, str], dict[str, Any]] = {}
    for witness, event in sorted(((name, one) for name in events for one in events[name]), key=lambda it: it[1].at_s):
        for ended in ((event.subject, text) for text in ENDS.get(event.text, ())):
            latest.pop(ended, None)
        same = latest.get((event.subject, event.text))
        if same is None or witness in same["seen_by"] or event.at_s > same["at_s"] + SAME_EVENT_S:
            same = {"at_s": event.at_s, "kind": event.kind, "node": event.subject, "text": event.text, "seen_by": []}
            latest[event.subject, event.text] = same
            found.append(same)
        same["seen_by"].append(witness)
    return _grouped(found)


def _grouped(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """A partitioned node loses all others together. That is one event about this node, not one about each of them."""
    found: list[tuple[dict[str, Any], list[str]]] = []
    latest: dict[tuple[str, str], tuple[dict[str, Any], list[str]]] = {}
    for event in events:
        is_lone_view = event["text"] in OF_WITNESS and len(event["seen_by"]) == 1
        key = event["seen_by"][0], event["text"]
        group = latest.get(key) if is_lone_view else None
        if group is None or event["node"] in group[1] or event["at_s"] > group[0]["at_s"] + SAME_EVENT_S:
            found.append(group := (event, []))
            if is_lone_view:
                latest[key] = group
        group[1].append(event["node"])
    for event, nodes in found:
        if len(nodes) > 1:
            event.update(node=event["seen_by"][0], text=OF_WITNESS[event["text"]].format(", ".join(sorted(nodes))))
    return [event for event, _ in found]
