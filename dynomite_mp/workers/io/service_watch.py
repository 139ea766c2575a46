"""Follows which nodes of the datacenter can serve clients, for Sentinel replies, INFO and the health checks.

    first io worker, ten times a second: replication.serving --> Outlook --> gauges, the other io workers, `on_change`

Each node tells the others at which address its clients reach it. Until it has, its ports are taken to be this node's.
A node with an obstacle tells the others too, because they cannot see its state or its links.

Invariants:
- an obstacle counts only after it has lasted longer than a failover. Until then the masters stay as they were, so a
  node that has just been partitioned never names itself;
- the masters are members of the current topology, also before its first election has ended;
- the other io workers use an outlook only while the first one keeps confirming it.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address
from dynomite_mp.enums import Consistency, NodeState
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.slots import Member
from dynomite_mp.membership.topology import Topology
from dynomite_mp.metrics.documents import restored
from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER, OWN_NODE
from dynomite_mp.replication import serving
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard, member_of, shards_of
from dynomite_mp.replication.serving import Obstacle, ShardView
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts

log = logging.getLogger("dynomite_mp.io")

LOOK_S: Final = 0.08  # the worker's timer is a little slower
RENEW_S: Final = 1.0  # for changes that the log does not report, such as offsets and the addresses of peers
ASK_AGAIN_S: Final = 0.5  # until a node has answered, its address is a guess, which is wrong behind NAT
REPORT_VALID_S: Final = 3.0  # an obstacle is reported each second, and the report of its end may be lost
START_S: Final = 10.0  # for the other nodes to start too
ELECTION_SILENCES: Final = 4  # as long as a coordinator holds requests for a leader
CONFIRMATIONS: Final = 4  # in `peer_silence_ms`
STARTING: Final = "this node is starting"
STOPPING: Final = "this node is stopping"
OUTSIDE: Final = "this node is no member of the cluster"
UNRESPONSIVE: Final = "the first io worker of this node does not respond"
UNDECIDED: Final = "this node cannot learn the outcome of a topology change"


@dataclass(frozen=True, slots=True)
class Contact:
    """Where clients reach a node. A port that it does not have is 0."""

    host: str
    port: int = 0
    tls_port: int = 0
    sentinel_port: int = 0
    sentinel_host: str = ""
    """Empty if it is `host`."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A node of this datacenter, which may be this node."""

    member: str
    contact: Contact
    is_reachable: bool = True
    is_reader: bool = False
    """It can serve reads from its own datastore."""
    is_replica: bool = False
    """It shares a shard with this node."""
    offset: int = 0
    lag_ms: int = 0
    place: str = ""
    """Its name for a broadcast."""
    via: str = ""
    """The member through which broadcasts reach it during a partial partition."""


@dataclass(frozen=True, slots=True)
class OwnShard:
    name: str
    leader: str
    epoch: int
    replicas: int
    in_sync: int


@dataclass(frozen=True, slots=True)
class Outlook:
    """What one node knows of the service in its datacenter. Nodes are named as members of the log."""

    me: str = ""
    obstacle: str = STARTING
    """Why this node cannot serve clients; empty if it can."""
    masters: tuple[str, ...] = ()
    peers: tuple[Peer, ...] = ()
    shards: tuple[OwnShard, ...] = ()
    """This node's shards in the replication log."""
    has_no_quorum: bool = False
    """Its shards cannot serve the consistency level. That becomes an obstacle only if it lasts."""
    is_behind: bool = True
    """Its datastore may be missing more than the last moment's writes."""
    cannot_elect: bool = False
    """It has no quorum, and too few replicas are reachable for an election to help."""

    @property
    def unreachable_places(self) -> frozenset[str]:
        return frozenset(one.place for one in self.peers if not one.is_reachable)

    def peer(self, member: str) -> Peer | None:
        return next((one for one in self.peers if one.member == member), None)


@dataclass(frozen=True, slots=True)
class Sources:
    """The parts of the io worker that the watch reads."""

    config: Callable[[], Config]
    log_node: Callable[[], LogNode | None]
    members: Callable[[], list[Member]]
    has_datastore: Callable[[], bool]
    is_member: Callable[[], bool]
    is_undecided: Callable[[], bool]
    has_older_nodes: Callable[[], bool]


class ServiceWatch:
    """`on_change` is called when the obstacle, the quorum, the masters or the readers have changed.

    `on_masters` is then told whether there is a master.
    """

    def __init__(self, sources: Sources, broadcasts: Broadcasts, slab: SlabWriter, *, is_first: bool) -> None:
        self.outlook = Outlook()
        self.on_change: Callable[[], None] = lambda: None
        self.on_masters: Callable[[bool], None] = lambda _: None
        self.state = NodeState.NORMAL
        self._sources = sources
        self._broadcasts = broadcasts
        self._slab = slab
        self._is_first = is_first
        self._loop = asyncio.get_running_loop()
        self._contacts: dict[str, Contact] = {}  # by peer address, because a topology change renames the members
        self._asked_s: dict[str, float] = {}
        self._refusing_until_s: dict[str, float] = {}
        self._linked_boots: dict[str, int] = {}  # by member, its boot when it last had a direct link
        self._me = ""
        self._shards: Sequence[Shard] = ()
        self._members: dict[str, str] = {}  # by peer address, which is empty for this node
        self._masters: tuple[str, ...] = ()  # they stay during a failover
        self._looked_s = -math.inf
        self._seen: object = None  # `_inputs` at that time
        self._blocked_s = math.inf  # since when there is an obstacle
        self._confirmed_s = -math.inf  # when the first io worker last sent, or this one last got, a sign of life
        self._has_started = self._is_stopping = self._is_synced = False
        broadcasts.handlers |= {"contact": lambda: asdict(own_contact(sources.config())), "outlook": self._receive}
        broadcasts.handlers |= {"cannot_serve": self._note_report, "awaited": self._note_awaited}
        broadcasts.handlers |= {"outlook_holds": self._note_confirmation, "outlook_wanted": self._share}

    def swap(self, topology: Topology) -> None:
        self._me, self._shards = member_of(topology.local), shards_of(topology.local_dc)
        nodes = (node for rack in topology.local_dc.racks for node in rack.nodes)
        before, self._members = self._members, {"" if one.is_local else one.address: member_of(one) for one in nodes}
        readers = [one.member for one in self.outlook.peers if one.is_reader]
        self._masters = tuple(serving.masters_after_change(self._masters, readers, before, self._members))

    def start(self) -> None:
        """Call it once the node knows whether it runs the log. Before that, an empty node would look synced."""
        self._has_started = True
        self.look()
        if not self._is_first:
            self._broadcasts.ask(OWN_NODE, "outlook_wanted")

    def poll(self) -> None:
        now_s, config = self._loop.time(), self._sources.config()
        silence_s = config.peer_silence_ms / 1000
        if awaited := self._broadcasts.awaited():
            self._broadcasts.ask(OWN_NODE, "awaited", awaited)
        if not self._is_first:
            self._check_first_worker(now_s, silence_s)
            return
        if now_s >= self._looked_s + LOOK_S and not self._is_unchanged(now_s):
            self.look()
        if config.io_workers > 1 and now_s >= self._confirmed_s + silence_s / CONFIRMATIONS:
            self._confirmed_s = now_s
            self._broadcasts.ask(OWN_NODE, "outlook_holds")

    def _note_awaited(self, places: Sequence[str]) -> None:
        """Broadcasts take the log's routes, so the log probes the nodes that they wait for."""
        if (node := self._sources.log_node()) is not None:
            node.peers.note_awaited([one.member for one in self.outlook.peers if one.place in places])

    def _is_unchanged(self, now_s: float) -> bool:
        """Return whether an idle node can keep its outlook. Building one is most of what such a node costs."""
        is_calm = not (self.outlook.obstacle or self.outlook.has_no_quorum or self._refusing_until_s)
        if not is_calm or now_s >= self._looked_s + RENEW_S or self._sources.log_node() is None:
            return False
        return self._inputs() == self._seen

    def _inputs(self) -> object:
        """Return a value that changes with everything that decides the obstacle, the masters and the routes."""
        sources, node = self._sources, self._sources.log_node()
        own = self.state, sources.is_member(), sources.is_undecided(), bool(self._refusing_until_s)
        return node, node and node.peers.changes, own

    def _check_first_worker(self, now_s: float, silence_s: float) -> None:
        """Other nodes fail over if the first io worker is unresponsive. A single node has nowhere to send clients."""
        patience_s = silence_s + 2 * LOOK_S
        if now_s > self._looked_s + patience_s:  # this worker has not run, so confirmations may be unread
            self._confirmed_s = now_s
        self._looked_s = now_s
        if now_s > self._confirmed_s + patience_s and len(self.outlook.peers) > 1 and not self.outlook.obstacle:
            log.warning("this node cannot serve clients: %s", UNRESPONSIVE)
            self._take(replace(self.outlook, obstacle=UNRESPONSIVE, masters=()))
        self._slab.set_gauge("cannot_serve", self.outlook.obstacle == UNRESPONSIVE)

    def _note_confirmation(self) -> None:
        self._confirmed_s = self._loop.time()
        if self.outlook.obstacle == UNRESPONSIVE:
            self._broadcasts.ask(OWN_NODE, "outlook_wanted")

    def tick(self) -> None:
        """Call it once a second."""
        self._share()
        if self._is_first and self.outlook.obstacle:
            self._report()

    def _report(self) -> None:
        if self.outlook.obstacle not in (STARTING, OUTSIDE) and self._can_ask():
            self._broadcasts.ask(OWN_DATACENTER, "cannot_serve", self._me, bool(self.outlook.obstacle))

    def _note_report(self, member: str, cannot_serve: bool) -> None:
        if cannot_serve and member != self._me:
            self._refusing_until_s[member] = self._loop.time() + REPORT_VALID_S
        else:
            self._refusing_until_s.pop(member, None)

    @property
    def _refusing(self) -> list[str]:
        return [member for member, until_s in self._refusing_until_s.items() if until_s > self._looked_s]

    def _share(self) -> None:
        """Send the other io workers the lags, and the whole outlook if they have restarted."""
        if self._is_first and self._sources.config().io_workers > 1:
            self._broadcasts.ask(OWN_NODE, "outlook", asdict(self.outlook))

    def stop(self) -> None:
        self._is_stopping = True
        self.look()

    async def catches_up(self) -> bool:
        """Wait until this node's datastore is current, at most for `timeout`."""
        until_s = self._loop.time() + self._sources.config().timeout / 1000
        while self.look().is_behind and self.state is not NodeState.STANDBY:  # the data path refuses in STANDBY
            if self._loop.time() >= until_s:
                return False
            await asyncio.sleep(LOOK_S)
        return True

    def is_blocked(self, *, has_given_up: bool = False) -> bool:
        """Return whether this node has an obstacle now, however briefly. Other io workers learn it a little later.

        `has_given_up`: a request has an unknown outcome. A partition is known well before it causes that.
        """
        if has_given_up and not self._is_first:
            return bool(self.outlook.obstacle) or self.outlook.cannot_elect
        if not self._is_first:
            return bool(self.outlook.obstacle) or self.outlook.has_no_quorum or len(self._shards) == 1
        members = {member_of(one.node): one for one in self._sources.members()}
        return serving.obstacle_of(self._views(self._me, members)) is not None

    @property
    def replicas(self) -> list[Replica]:
        """Only the first io worker has any."""
        node = self._sources.log_node()
        return [] if node is None else list(node.replicas.values())

    def look(self) -> Outlook:
        """Return the outlook. The first io worker renews it first."""
        if not (self._is_first and self._has_started):
            return self.outlook
        self._looked_s = self._loop.time()
        me, members = self._me, {member_of(one.node): one for one in self._sources.members()}
        views, self._seen = self._views(me, members), self._inputs()
        of_shards = serving.obstacle_of(views)
        obstacle, masters = self._judge(me, views, of_shards)
        own = [view for view in views if me in view.shard.members]
        peers = self._peers(members, views, own)
        has_log = self._sources.log_node() is not None
        is_behind = has_log and serving.is_behind(own, me, was_behind=self.outlook.is_behind)
        outlook = Outlook(me, obstacle, masters, peers, tuple(_own_shards(own)), of_shards is not None, is_behind)
        outlook = replace(outlook, cannot_elect=of_shards is not None and not of_shards.is_election)
        self._is_synced = serving.is_synced(own, me, was_synced=self._is_synced, newcomers=self._newcomers())
        self._slab.set_gauge("replicas_synced", self._is_synced)
        self._slab.set_gauge("cannot_serve", bool(obstacle))
        before = self.outlook.obstacle
        has_turned = before in ("", STARTING) if obstacle else before not in (STARTING, OUTSIDE)
        if has_turned and obstacle not in (before, STOPPING, OUTSIDE):
            log.warning("this node %s", f"cannot serve clients: {obstacle}" if obstacle else "serves clients again")
        if self._take(outlook):
            self._share()
        if obstacle != before and (obstacle or before != STARTING):
            self._report()
        return outlook

    def _receive(self, document: dict[str, Any]) -> None:
        if not self._is_first:
            self._confirmed_s = self._loop.time()
            self._take(restored(Outlook, document))

    def _take(self, outlook: Outlook) -> bool:
        before, self.outlook = self.outlook, outlook
        has_changed = _essence(before) != _essence(outlook)
        places = {one.member: one.place for one in outlook.peers}
        self._broadcasts.set_routes({one.place: places[one.via] for one in outlook.peers if one.via in places})
        self._broadcasts.set_unreachable(outlook.unreachable_places)
        if has_changed:
            self.on_masters(bool(outlook.masters))
            self.on_change()
        return has_changed

    def _views(self, me: str, members: dict[str, Member]) -> list[ShardView]:
        config, node = self._sources.config(), self._sources.log_node()
        needs_quorum = {config.read_consistency, config.write_consistency} != {Consistency.DC_ONE}
        if node is None:
            working = {name for name, one in members.items() if one.is_there}
            working -= set() if self._sources.has_datastore() else {me}
            return [serving.view_without_log(one, working, needs_quorum=needs_quorum) for one in self._shards]
        views, linked = [], {me, *(member for member, route in node.peers.routes.items() if route == member)}
        for shard, coordinator in zip(node.shards, node.coordinators, strict=True):
            view = serving.view_with_log(shard, node.statuses(shard), linked, needs_quorum=needs_quorum)
            forwarding = coordinator.forwarding  # a sole replica fails over to another datacenter
            can_fail_over = forwarding is not None and forwarding.can_fail_over
            if coordinator.awaits_keys and not can_fail_over:
                view = view._replace(is_served=False, awaits_keys=True)
            views.append(view._replace(is_served=True) if len(shard.members) == 1 and can_fail_over else view)
        return views

    def _judge(self, me: str, views: Sequence[ShardView], obstacle: Obstacle | None) -> tuple[str, tuple[str, ...]]:
        if self._is_stopping or not self._sources.is_member():
            return STOPPING if self._is_stopping else OUTSIDE, ()
        if self._sources.is_undecided():
            return UNDECIDED, ()
        if self.state in (NodeState.STANDBY, NodeState.WRITES_ONLY):
            return f"this node is {self.state.name}", ()
        if obstacle is None:
            self._blocked_s, self._masters = math.inf, tuple(serving.masters_of(views, me, self._refusing))
            return "", self._masters
        self._blocked_s = min(self._blocked_s, self._looked_s)
        patience_s = self._patience_s(obstacle) if self.outlook.obstacle != STARTING else START_S
        if self.outlook.obstacle in ("", STARTING) and self._looked_s < self._blocked_s + patience_s:
            return self.outlook.obstacle, () if self.outlook.obstacle else self._masters
        return obstacle.text, ()

    def _patience_s(self, obstacle: Obstacle) -> float:
        return self._sources.config().peer_silence_ms / 1000 * (ELECTION_SILENCES if obstacle.is_election else 1)

    def _newcomers(self) -> set[str]:
        """Note the direct links, and return the members that have had none since their start."""
        if (node := self._sources.log_node()) is None:
            return set()
        boots = {member: peer.newest_boot for member, peer in node.peers.all.items()}
        self._linked_boots = {
            member: boot
            for member, boot in boots.items()
            if node.peers.routes.get(member) == member or self._linked_boots.get(member) == boot
        }
        return boots.keys() - self._linked_boots.keys()

    def _peers(
        self, members: dict[str, Member], views: Sequence[ShardView], own: Sequence[ShardView]
    ) -> tuple[Peer, ...]:
        reached = {replica.member for view in views for replica in view.replicas}
        readers = set(serving.readers_of(views, self._refusing))
        peers = []
        for name, member in members.items():
            rows = [replica for view in own for replica in view.replicas if replica.member == name]
            is_reachable = name in reached or member.node.is_local
            contact = self._contact(member, is_reachable)
            offset, lag_ms = sum(row.offset for row in rows), max((row.lag_ms for row in rows), default=0)
            route = place_of(member.node), self._via(name)
            peers.append(Peer(name, contact, is_reachable, name in readers, bool(rows), offset, lag_ms, *route))
        return tuple(peers)

    def _via(self, member: str) -> str:
        """Return the third node on the log's route. Release 0.3.0 neither forwards broadcasts nor drops repeats."""
        node = self._sources.log_node()
        if node is None or (route := node.peers.routes.get(member, member)) == member:
            return ""
        return route if node.peers.is_current(route) and node.peers.is_current(member) else ""

    def _contact(self, member: Member, is_reachable: bool) -> Contact:
        own, name = own_contact(self._sources.config()), member.node.address
        if member.node.is_local:
            return replace(own, host=own.host or ("" if is_wildcard(member.node.host) else member.node.host))
        if not is_reachable:  # it may come back with other settings
            self._asked_s.pop(name, None)
        elif self._looked_s >= self._asked_s.get(name, -math.inf) + ASK_AGAIN_S and self._can_ask():
            self._asked_s[name] = self._looked_s
            self._broadcasts.ask(place_of(member.node), "contact").add_done_callback(partial(self._on_contact, name))
        bound = self._sources.config().sentinel_listen
        assumed = Contact("", member.client_port if own.port else 0, member.tls_port, bound.port if bound else 0)
        told = self._contacts.get(name, assumed)
        return replace(told, host=told.host or member.node.host)

    def as_advertised(self, member: Member) -> Member:
        """Return the member with the address at which clients reach it, if that is known."""
        peer = self.outlook.peer(member_of(member.node))
        told = peer.contact if peer else self._contacts.get(member.node.address)
        if told is None:
            return member
        port, tls_port = told.port or member.client_port, told.tls_port or member.tls_port
        return replace(member, client_host=told.host, client_port=port, tls_port=tls_port)

    def _can_ask(self) -> bool:
        return not self._is_stopping and not self._sources.has_older_nodes()

    def _on_contact(self, name: str, answers: asyncio.Future[list[Any]]) -> None:
        if answers.result():
            self._contacts[name], self._asked_s[name] = restored(Contact, answers.result()[0]), math.inf


def own_contact(config: Config) -> Contact:
    """The host is empty if it is the one by which the other nodes know this node."""
    told = config.client_advertise
    is_own_host = config.advertise is None and not is_wildcard(config.listen.host)
    host = told.host if told else config.listen.host if is_own_host else ""
    port = told.port if told and told.port else config.listen.port
    sentinel_port = config.sentinel_listen.port if config.sentinel_listen else 0
    sentinel = config.sentinel_advertise or Address("", 0)
    tls_port = config.tls_listen.port if config.tls_listen else 0
    port, tls_port = (port, tls_port) if config.has_plain_listener else (0, port)
    return Contact(host, port, config.tls_advertise_port or tls_port, sentinel.port or sentinel_port, sentinel.host)


def _own_shards(own: Sequence[ShardView]) -> list[OwnShard]:
    led = ((view, sum(row.is_in_sync for row in view.replicas)) for view in own if view.leader)
    return [OwnShard(one.shard.name, one.leader, one.epoch, len(one.shard.members), in_sync) for one, in_sync in led]


def _essence(outlook: Outlook) -> object:
    contacts = [one.contact for one in outlook.peers if one.member in outlook.masters or one.is_reader]
    routes = {one.member: one.via for one in outlook.peers if one.via}
    nodes = outlook.masters, contacts, routes, outlook.unreachable_places
    return outlook.obstacle, outlook.has_no_quorum, outlook.cannot_elect, outlook.is_behind, nodes
