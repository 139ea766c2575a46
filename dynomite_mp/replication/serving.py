"""Which nodes of a datacenter can serve clients, as one node sees it. Sentinel replies and readiness follow from this.

    the statuses of each shard's replicas, or without the log the connections --> ShardView --> obstacle, masters

Invariants:
- a node is judged by the consistency level of its clients. At DC_ONE a partitioned node still serves;
- a shard that is down for every node is no obstacle. Otherwise load balancers would drop all nodes, and with them the
  shards that work;
- a node that reports an obstacle is neither master nor reader, because it closes Sentinel clients;
- synced replicas have direct links to each other, so they keep their quorum when any other node is evicted;
- nodes with the same view choose the same master for a client.
"""

import hashlib
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import SEQ
from dynomite_mp.protocol.log.messages import Contents, Role, Status
from dynomite_mp.replication.log.shards import Shard

BRIEF_LAG_MS: Final = 1000  # under load, a healthy follower drops out of sync for a moment now and then
REMOTE_LAG_MS: Final = 30_000  # with a longer lag, a datacenter counts as behind


class ReplicaView(NamedTuple):
    member: str
    is_usable: bool
    """Its datastore takes writes, and its node is not stopping."""
    is_in_sync: bool = True
    is_current: bool = True
    """It is in sync, or has been behind for only a moment."""
    lag_ms: int = 0
    offset: int = 0
    """The number of its last entry."""


class ShardView(NamedTuple):
    shard: Shard
    replicas: Sequence[ReplicaView]
    """Only those that are reachable."""
    is_served: bool
    can_elect: bool = False
    """Enough replicas are reachable for the shard to be served after an election."""
    leader: str = ""
    epoch: int = 0
    unlinked: Collection[str] = ()
    """The replicas that are reachable or in sync, and to which this node has no direct link."""
    awaits_keys: bool = False
    """It needs the keys of another datacenter, and none serves in its place."""


class Obstacle(NamedTuple):
    text: str
    is_election: bool = False


def view_with_log(
    shard: Shard, statuses: Mapping[str, Status], linked: Collection[str], *, needs_quorum: bool
) -> ShardView:
    """Build a shard's view from its log. `statuses` are those of the reachable replicas. `linked` are this node and
    those that it reaches directly."""
    leader = max(statuses, key=lambda one: statuses[one].precedence, default="")
    leading = statuses[leader] if leader and statuses[leader].role else None
    lags_ms = {member: lag_ms for member, _, lag_ms in leading.lags} if leading else {}
    in_sync = (leader, *leading.in_sync) if leading else ()
    replicas = []
    for member, status in sorted(statuses.items()):
        is_close = status.contents < Contents.LOST and lags_ms.get(member, BRIEF_LAG_MS) < BRIEF_LAG_MS
        is_usable, is_in_sync = status.is_open and status.can_lead, member in in_sync
        progress = lags_ms.get(member, 0), status.position[SEQ]
        replicas.append(ReplicaView(member, is_usable, is_in_sync, is_in_sync or is_close, *progress))
    can_elect = sum(status.is_open for status in statuses.values()) >= (shard.majority if needs_quorum else 1)
    if leading is None:
        return ShardView(shard, replicas, False, can_elect)
    is_served = not needs_quorum or (leading.role is Role.LEADER and leading.has_quorum)
    unlinked = {*statuses, *in_sync}.difference(linked)
    return ShardView(shard, replicas, is_served, can_elect, leader, leading.epoch, unlinked)


def view_without_log(shard: Shard, working: Collection[str], *, needs_quorum: bool) -> ShardView:
    replicas = [ReplicaView(member, True) for member in sorted(shard.members) if member in working]
    return ShardView(shard, replicas, len(replicas) >= (shard.majority if needs_quorum else 1))


def obstacle_of(views: Sequence[ShardView]) -> Obstacle | None:
    """Return why this node's clients should use another node. None: no other node can serve them better."""
    unserved = [view for view in views if not view.is_served]
    members = {member for view in views for member in view.shard.members}
    reached = {replica.member for view in views for replica in view.replicas}
    if not unserved or (len(unserved) < len(views) and 2 * len(reached) >= len(members)):
        return None
    counts = f"{len(unserved)} of {len(views)} shards"
    if all(view.awaits_keys for view in unserved):
        return Obstacle(f"{counts} wait for the keys of another datacenter", is_election=True)
    if all(view.can_elect for view in unserved):
        return Obstacle(f"{counts} have no leader that can commit writes", is_election=True)
    return Obstacle(f"too few replicas of {counts} are available for the consistency level")


def readers_of(views: Sequence[ShardView], refusing: Collection[str] = ()) -> list[str]:
    """Return the nodes whose replicas are all usable and current. Shards that are down do not count against a node."""
    replicas = [(view, replica) for view in views for replica in view.replicas]
    unfit = {one.member for view, one in replicas if not one.is_usable or (view.is_served and not one.is_current)}
    return sorted({one.member for _, one in replicas} - unfit - set(refusing))


def is_behind(own: Sequence[ShardView], me: str, *, was_behind: bool) -> bool:
    """Return whether this node is missing writes. While a shard is not served, the last verdict stands.

    A brief lag counts after a start or a datastore's failure, because an empty replica also begins with a brief lag.
    """

    def is_complete(row: ReplicaView) -> bool:
        return row.is_in_sync or (row.is_current and row.is_usable and not was_behind)

    rows = ((view, row) for view in own for row in view.replicas if row.member == me)
    return any(not is_complete(row) if view.is_served else was_behind for view, row in rows)


def is_synced(own: Sequence[ShardView], me: str, *, was_synced: bool, newcomers: Collection[str] = ()) -> bool:
    """Return whether a disruption budget may count on this node.

    A node has to catch up completely once. After that, a brief lag or an election does not count. If two synced
    replicas reach each other only through a third node, the one with the lower name stays synced and keeps its clients.
    `newcomers` have had no direct link to this node since their start, so they are not synced themselves.
    """

    def counts(view: ShardView) -> bool:
        row = next((one for one in view.replicas if one.member == me), None)
        if row is None or not row.is_usable:
            return False
        if not was_synced:
            return row.is_in_sync and not view.unlinked
        partitioned = set(view.unlinked).difference(newcomers)
        yields = any(one.is_current and one.member < me and one.member in partitioned for one in view.replicas)
        return (row.is_current or not view.leader) and not yields

    return all(map(counts, own))


def masters_of(views: Sequence[ShardView], me: str, refusing: Collection[str] = ()) -> list[str]:
    """Return the nodes to which Sentinel clients may be sent. Call it only if this node has no obstacle.

    `refusing` are the other nodes that report an obstacle.
    """
    if len(views) == 1 and views[0].leader and views[0].leader not in refusing:
        return [views[0].leader]
    return readers_of(views, refusing) or [me]


def masters_after_change(
    masters: Collection[str], readers: Collection[str], before: Mapping[str, str], after: Mapping[str, str]
) -> list[str]:
    """Return the masters for the election that follows a topology change. Every member holds requests until it ends.

    The change renames the members. `before` and `after` give the member at each address.
    """

    def remaining(members: Collection[str]) -> list[str]:
        return sorted(after[address] for address, one in before.items() if one in members and address in after)

    return remaining(masters) or remaining(readers) or sorted(after.values())


def master_for(client_host: str, masters: Sequence[str]) -> str:
    """Choose by rendezvous hashing, so that a client keeps its master when other nodes come and go."""
    return max(masters, key=lambda one: hashlib.blake2s(f"{client_host} {one}".encode()).digest(), default="")
