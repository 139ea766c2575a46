"""Tells other nodes this node's profile, and finds out from theirs whether it would put keys in the wrong place."""

import asyncio
import logging
from collections.abc import Callable, Iterable

from dynomite_mp.membership.instances import Instance, Verdict, is_duplicate, verdict_on
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.profiles import (
    Profile,
    database_conflict,
    datastore_owner,
    difference,
    first_foreign_database,
    outvoted_by,
    outvoted_on_databases,
)
from dynomite_mp.membership.topology import Topology
from dynomite_mp.node.takeovers import OWN, Takeovers
from dynomite_mp.protocol.dnode.introduction import Refusal
from dynomite_mp.protocol.dnode.questions import about_state
from dynomite_mp.replication.log.shards import member_of
from dynomite_mp.workers.links.peer_gate import PeerGate
from dynomite_mp.workers.links.peer_link import PeerLink
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

MAY_BE_CLONE = (
    "this node serves no keys until a peer reaches it, because its data_dir was last used at another address; if this"
    " machine is a clone, give it an empty data_dir. If the original is gone for good, update the peers' dyn_seeds."
    " Without gossip, then restart the peers. With gossip, stop this node and run dynomite-mp recover --moved"
)


class PlacementWatch:
    """`has_keys()` tells whether keys are stored by this node's placement, and `has_used()` whether it has stored any
    in its datastore. `on_change()` hears a new objection. `doubt_files()` makes the replicas doubt their files; it is
    None in a worker that runs none."""

    def __init__(
        self, has_keys: Callable[[], bool], has_used: Callable[[], bool], on_change: Callable[[], None],
        takeovers: Takeovers, doubt_files: Callable[[], None] | None,
    ) -> None:  # fmt: skip
        self._takeovers, self._doubt_files = takeovers, doubt_files
        self.objection = ""
        """Why this node must not serve keys."""
        self.shares_datastore = self.is_duplicate = self.may_be_clone = False
        self._has_peers = False
        self._has_keys, self._has_used, self._on_change = has_keys, has_used, on_change
        self._links: list[PeerLink] = []
        self._datastore = ""
        self._datastores: set[str] = set()  # a peer's profile may be from before a restart of the datastore
        self._address = self._user = ""
        self._cluster: str | None = None

    @property
    def has_tried_peers(self) -> bool:
        return all(link.times_up or link.last_error or link.is_resting for link in self._links)

    @property
    def awaits_verdict(self) -> bool:
        """Whether no peer has accepted this node yet, and one may still find it to be a duplicate."""
        if self.may_be_clone:
            return not self.is_duplicate
        if self.objection or any(link.times_up for link in self._links):
            return False
        return not self.has_tried_peers or any(link.verdict is Verdict.PENDING for link in self._links)

    @property
    def may_hear_peer(self) -> bool:
        """Whether a peer is connected that speaks this product's protocol, or a first attempt to connect is open."""
        return self.awaits_verdict or any(link.is_up and link.is_ours for link in self._links)

    @property
    def awaits_peer_databases(self) -> bool:
        """Whether a peer may return with more databases. If one has more already, the keys there may be its own."""
        served = (link.profile.databases.served for link in self._links if link.profile is not None)
        return max(served, default=0) <= SECURITY.databases.served and not all(link.is_up for link in self._links)

    def is_in_cluster(self, address: str) -> bool:
        """This node's own address counts, because it may have replaced a machine whose connections are still open."""
        return address == self._address or any(link.node.address == address for link in self._links)

    def note_user(self, address: str) -> None:
        """Note the address of another node that is connected to the datastore, or "" if there is none."""
        self._user = address
        self._judge()

    def note_cluster(self, name: str) -> None:
        """Note that the datastore belongs to another cluster, whose name may be empty."""
        self._cluster = name
        self._judge()

    def note_reached(self) -> None:
        """Note that a peer has reached this node at its current address."""
        if SECURITY.has_moved:
            SECURITY.has_moved = False
            self._judge()

    def note_datastore(self, datastore_id: str, last_database: int = 0) -> None:
        """`last_database` is the last one with keys."""
        if datastore_id:
            self._datastore = datastore_id
            self._datastores.add(datastore_id)
        SECURITY.databases = SECURITY.databases._replace(leaves_others=last_database >= SECURITY.databases.served)
        self._judge()

    def swap(self, topology: Topology, links: Iterable[PeerLink], *, is_member: bool, had_peers: bool) -> None:
        local, self._links = topology.local, [link for link in links if link.index == 0]
        self._address, self._has_peers = local.address, is_member and (had_peers or bool(self._links))
        is_sharded = any(len(rack.nodes) > 1 for dc in topology.datacenters for rack in dc.racks)
        told = local.address, place_of(local) if is_member else "", SECURITY.placement, is_sharded
        member = member_of(local) if is_member else ""
        SECURITY.instance = self._instance()._replace(member=member, address=local.address)
        SECURITY.profile = lambda caller: Profile(
            *told, self._has_keys(), self._datastore, self._has_used(), SECURITY.databases,
            self._instance().packed(), *self._verdict_for(caller),
        ).packed()  # fmt: skip
        for link in self._links:
            link.on_profile, link.check_takeover = self._judge, self._check_takeover
        self._judge()

    def _instance(self) -> Instance:
        return SECURITY.instance._replace(takeover_ms=self._takeovers.of(OWN))

    def _check_takeover(self, known_ms: int) -> None:
        """Raise Refusal until the replicas know that they have had a successor, because they would vote as before."""
        if self._doubt_files is not None and known_ms > SECURITY.instance.takeover_ms:
            asyncio.get_running_loop().call_soon(self._take_over, known_ms, self._doubt_files)
            raise Refusal("it has known this member with another disk or address since")

    def _take_over(self, known_ms: int, doubt_files: Callable[[], None]) -> None:
        if known_ms <= SECURITY.instance.takeover_ms:
            return
        log.warning("another node has been this member meanwhile, so this node's files count as older copies")
        try:
            doubt_files()
            self._takeovers.take_over(known_ms)
        except OSError as problem:
            log.error("this node cannot rejoin: %s; check the disk of data_dir", problem)
            return
        SECURITY.instance = self._instance()
        for link in self._links:
            if link.is_up:
                link.reset()  # only a handshake tells the new timestamp

    def _note_takeover(self, link: PeerLink, reached: Instance) -> None:
        try:
            if link.same_dc and _leads_to(link, reached):
                self._takeovers.note(member_of(link.node), reached.takeover_ms)
        except OSError as problem:
            log.error("the takeover by %s cannot be stored: %s; check the disk of data_dir", link.node.address, problem)

    def on_link(self, link: PeerLink) -> None:
        """Disconnect other instances of a member that has just been reached. They get a verdict when they reconnect."""
        if link.index == 0 and link.is_up:
            self.note_reached()  # the link is up only if that peer has reached this node, or gives no verdicts
            self._note_takeover(link, link.instance)
            for gate in [one for one in SECURITY.links if isinstance(one, PeerGate) and one.conn.fd >= 0]:
                if _leads_to(link, gate.caller) and _verdict(link, gate.caller) is Verdict.PENDING:
                    asyncio.get_running_loop().call_soon(gate.conn.close)

    def _verdict_for(self, caller: Instance) -> tuple[Verdict, str, int]:
        """Return the verdict, and the address and last takeover of the member that the caller claims to be."""
        link = next((one for one in self._links if _leads_to(one, caller)), None)
        if link is None:
            return Verdict.UNKNOWN, "", self._takeovers.of(caller.member)
        if (verdict := _verdict(link, caller)) is Verdict.PENDING:
            asyncio.get_running_loop().call_soon(_probe, link, caller)
        elif verdict is Verdict.MEMBER:
            self._note_takeover(link, caller)
        return verdict, link.node.address, self._takeovers.of(member_of(link.node))

    def _judge(self) -> None:
        own = SECURITY.placement
        peers = [link.profile._replace(address=link.node.address) for link in self._links if link.profile is not None]
        other = outvoted_by(own, self._has_keys(), peers) if any(difference(own, one) for one in peers) else None
        owner = datastore_owner(self._datastores, self._has_used(), peers) if self._datastores else None
        user = owner.address if owner is not None else self._user
        has_conflict = any(database_conflict(SECURITY.databases, one) for one in peers)
        SECURITY.first_foreign_database = first_foreign_database(SECURITY.databases, peers)
        objection = ""
        was_duplicate, self.is_duplicate = self.is_duplicate, is_duplicate([link.verdict for link in self._links])
        was_unconfirmed, self.may_be_clone = self.may_be_clone, SECURITY.has_moved and self._has_peers
        if self.is_duplicate:
            peer = next(link for link in self._links if link.verdict is Verdict.DUPLICATE)
            assert peer.profile is not None
            objection = (
                f"this node serves no keys, because another process is the member {SECURITY.instance.member}:"
                f" {peer.node.address} has reached it at {peer.profile.member_address}; if this machine is a clone,"
                " stop this node, and add it as a new one with an empty data_dir. Otherwise first stop all clones of"
                " all members, and then restart this node"
            )
        elif other is not None:
            objection = (
                f"this node serves no keys, because it would put them elsewhere than {other.address}:"
                f" {difference(own, other)}; give all nodes the same setting, and restart this one"
            )
        elif user:
            objection = (
                f"this node serves no keys, because it has the same datastore as {user}; give each node its"
                " own server under `servers`, and restart the node whose file was wrong"
            )
        elif self._cluster is not None:
            whose = f"the cluster {self._cluster!r}" if self._cluster else "a cluster without a name"
            objection = (
                f"this node serves no keys, because its datastore belongs to {whose}; correct `servers` or"
                " cluster_name, and restart this node. If the datastore is a copy for this cluster, first delete its"
                " stored positions, as the manual's page on safeguards describes"
            )
        elif has_conflict and (other := outvoted_on_databases(SECURITY.databases, self._has_keys(), peers)):
            objection = (
                f"this node serves no keys, because replication with {other.address} could change another application's"
                f" keys: {database_conflict(SECURITY.databases, other)}; give all nodes the same setting, and restart"
                " this one"
            )
        elif self.may_be_clone:
            objection = MAY_BE_CLONE
        is_shared = bool(user) or self._cluster is not None
        before = bool(self.objection), self.shares_datastore, was_duplicate, was_unconfirmed
        if (bool(objection), is_shared, self.is_duplicate, self.may_be_clone) != before:
            self.objection, self.shares_datastore = objection, is_shared
            log.log(logging.ERROR if objection else logging.INFO, "%s", objection or "this node serves keys again")
            self._on_change()


def _leads_to(link: PeerLink, caller: Instance) -> bool:
    """Whether the link is for the caller's member. A cluster map knows a member by its address in all versions."""
    has_address = bool(link.node.generation) and link.node.address == caller.address
    return bool(caller.member) and (has_address or member_of(link.node) == caller.member)


def _verdict(link: PeerLink, caller: Instance) -> Verdict:
    if not link.is_up and link.instance.run_id != caller.run_id:  # two nodes that have moved refuse their first links
        return Verdict.UNKNOWN
    return verdict_on(caller, link.instance, has_answered=caller.run_id in link.duplicates)


def _probe(link: PeerLink, caller: Instance) -> None:
    """Find out whether the link's instance still runs. If it hangs, its address may lead to the caller by now."""
    if link.conn is not None and link.conn.is_silent:
        link.reset()
    elif link.is_up:
        link.ask(about_state(), lambda _reply: link.duplicates.add(caller.run_id))
