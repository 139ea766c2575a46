"""What `status` and /metrics show of the replication log: one row for each replica of each shard."""

from bisect import bisect_left
from collections.abc import Collection, Mapping
from typing import Any, Final

from dynomite_mp.ipc.bulletin import (
    CATCHING_UP,
    DECLARED,
    LOSS,
    STALLED,
    UNDECIDED,
    WAITING,
    LagRow,
    RecoveryRow,
    ReplicaRow,
)
from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import Contents, Role, Status
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import place_in

AWAITS_SUCCESSOR: Final = "it leads only until another replica can, because it stops or has a fault; see its status"
WITHOUT_LOG: Final = "it is connected and sends no heartbeat; check that it has `replication: log` too"


def replica_rows(
    node: LogNode, me: str, addresses: Mapping[str, str], strangers: Collection[str]
) -> tuple[ReplicaRow, ...]:
    """This node's own shards come first, since a board that is full leaves out the last rows.
    `strangers` answer on their peer port, and have never sent a heartbeat."""
    rows = []
    skews = node.clock_skews_us()
    for shard in sorted(node.shards, key=lambda one: me not in one.members):
        statuses = node.statuses(shard)
        leader = max(statuses.values(), key=lambda one: one.precedence, default=None)
        leader = leader if leader is not None and leader.role else None
        lags = {member: (entries, ms) for member, entries, ms in leader.lags} if leader else {}
        for member in sorted(shard.members):
            status = statuses.get(member)
            trouble = node.replicas[shard.name].trouble if member == me else _trouble_in(status)
            if skew_us := skews.get(member, 0):
                trouble = f"its clock differs from this node's by {abs(skew_us) / 1e6:.1f} s"
            trouble = WITHOUT_LOG if member in strangers else trouble
            role = _role(member, status, leader)
            if trouble == STALLED and role == "follower":  # it stays in sync while no other follower commits
                role = "no datastore"
            epoch = status.epoch if status else 0
            rows.append(ReplicaRow(shard.name, addresses[member], role, epoch, *lags.get(member, (0, 0)), trouble))
    return tuple(rows)


def _trouble_in(status: Status | None) -> str:
    """A leader whose datastore hangs keeps its role while no replica can replace it."""
    is_unfit = status is not None and status.role is Role.LEADER and status.is_open and not status.can_lead
    return AWAITS_SUCCESSOR if is_unfit else ""


def node_id_of(member: str) -> str:
    """Return the id that metrics.report.node_id gives the member's node."""
    return "/".join(place_in(member))


def recovery_rows(node: LogNode) -> tuple[RecoveryRow, ...]:
    rows = []
    for name, replica in node.replicas.items():
        remote, ballot = replica.remote_diagnosis(), replica.copy.ballot
        stuck = None if replica.is_frozen else remote or replica.diagnosis()  # it waits for a topology change
        for choice in stuck.choices if stuck else ():
            assert stuck is not None
            state, members = (UNDECIDED, [choice.leader]) if choice.leader else (WAITING, choice.lost)
            nodes = tuple(map(node_id_of, members))
            rows.append(RecoveryRow(name, state, nodes, stuck.reason, choice.gives_up, is_remote=bool(remote)))
        exchange = replica.role.exchange if isinstance(replica.role, Leader) else None
        if exchange and exchange.catch_up.state and not remote:
            rows.append(RecoveryRow(name, CATCHING_UP, reason=exchange.catch_up.source, is_remote=True))
        if stuck and not stuck.choices:
            nodes = tuple(map(node_id_of, stuck.waits_for))
            rows.append(RecoveryRow(name, WAITING, nodes, stuck.reason, is_remote=bool(remote)))
        if ballot.decision.lost:
            rows.append(RecoveryRow(name, DECLARED, tuple(map(node_id_of, ballot.decision.lost))))
        if ballot.reports_loss:
            rows.append(RecoveryRow(name, LOSS))
    return tuple(rows)


def lag_rows(node: LogNode) -> tuple[LagRow, ...]:
    """For each other datacenter, what the shards that this node leads have still to send it."""
    exchanges = (one.role.exchange for one in node.replicas.values() if isinstance(one.role, Leader))
    shippers = [shipper for exchange in exchanges if exchange is not None for shipper in exchange.shippers]
    rows = []
    for name in node.remote:
        own = [shipper for shipper in shippers if shipper.remote.datacenter == name]
        entries, sizes, ages = zip((0, 0, 0), *(shipper.lag() for shipper in own), strict=True)
        rows.append(LagRow(name, sum(entries), sum(sizes), max(ages), sum(shipper.sent for shipper in own)))
    return tuple(rows)


def positions_of(node: LogNode, datacenter: str) -> dict[str, Any]:
    """Return this node's part of /backup/positions, which backup.barrier reads."""
    outboxes = node.outboxes
    unconfirmed = bisect_left(range(outboxes.serial + 1), True, key=lambda one: not outboxes.is_confirmed(one))
    return {
        "datacenter": datacenter,
        "outbox_last": outboxes.serial,
        "outbox_confirmed": -1 if any(any(one.outbox.earlier) for one in node.coordinators) else unconfirmed - 1,
        "has_unmerged": any(one.copy.ballot.unmerged_from for one in node.replicas.values()),
        "replicas": {name: _replica_positions(one) for name, one in node.replicas.items()},
    }


def _replica_positions(replica: Replica) -> dict[str, Any]:
    copy, exchange = replica.copy, replica.role.exchange if isinstance(replica.role, Leader) else None
    is_leader = replica.status().role is Role.LEADER
    confirmed: dict[str, list[int]] = {}
    for shipper in exchange.shippers if exchange else ():
        confirmed.setdefault(shipper.remote.datacenter, []).append(shipper.confirmed if shipper.is_current else 0)
    return {
        "members": list(map(node_id_of, replica.shard.members)),
        "log_id": copy.ballot.log_id,
        "is_leader": is_leader,
        "last": copy.log.position_at(copy.log.last),
        "applied": START if copy.may_miss_keys and not is_leader else copy.position,
        "delivered": {name: copy.log.position_at(min(entries)) for name, entries in confirmed.items()},
    }


def _role(member: str, status: Status | None, leader: Status | None) -> str:
    if status is None:
        return "unreachable"
    if status.role:
        return "leader" if status.role is Role.LEADER else "isolated"
    if not status.is_open:
        return "no datastore"
    if leader is None or leader.role is Role.ISOLATED_LEADER:
        return "no leader"
    if status.contents >= Contents.LOST:
        return "full sync" if status.contents == Contents.LOST else "unknown data"
    if status.has_prior_keys or status.sync:
        return "full sync"
    return "follower" if member in leader.in_sync else "catching up"
