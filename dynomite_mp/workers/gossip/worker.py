"""The gossip process: membership and failure detection, and the only source of topology snapshots.

It connects `GossipSockets` (the protocol on its sockets), the rings (links and gossip text that io
workers see, topologies for everybody) and the node's identity, which outlives its processes.

The protocol itself is in membership/gossip/membership.py. Without `enable_gossip` the seeds are the cluster.

    io, replication --LINK_STATE, GOSSIP_TEXT--> GossipSockets <--UDP--> other nodes
    supervisor      --CONTROL set node_state-->       |
    io, replication, admin <------TOPOLOGY------------+

Invariant: a reader that (re)started is sent the topology again.
"""

import asyncio
import logging
import time
from dataclasses import replace
from typing import Any

from dynomite_mp import __version__
from dynomite_mp.compat.netflix import gossip_text
from dynomite_mp.compat.netflix.text_sender import send_text_forever
from dynomite_mp.config.credentials import node_files
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address, Seed, SeedProvider
from dynomite_mp.enums import NodeState, Role
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.membership.gossip.own_record import Identity
from dynomite_mp.membership.gossip.post import Event, Happened
from dynomite_mp.membership.gossip.record import Liveness, Profile
from dynomite_mp.membership.gossip.seeds import SeedList
from dynomite_mp.node.identity import last_start
from dynomite_mp.protocol.dnode.introduction import ClusterIdentity, Refusal
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews, read_stored
from dynomite_mp.workers.gossip.address_changes import AddressChanges
from dynomite_mp.workers.gossip.seed_sources import environment, source_of
from dynomite_mp.workers.gossip.sockets import GossipSettings, GossipSockets, advertised, now_ms
from dynomite_mp.workers.links.security import SECURITY

TOPOLOGY_READERS = (Role.IO, Role.REPLICATION, Role.ADMIN)
PROBE_EVERY = 10  # ticks
VERSIONS_PER_BOOT = 1_000_000  # a restarted process must use higher versions than its predecessor
LONE_TOKEN = 0
ADMISSION_MS = 2000  # in this time, a node that has just started hears which nodes its peers have admitted

logger = logging.getLogger(__name__)


class GossipWorker(Worker):
    """The gossip role; one process per node."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__(context)
        self.round_trips_ns: dict[Endpoint, int] = {}
        self._ticks = 0
        self._node_slab = Slab.open(context.slab_name)
        self._topology = (0, b"")
        self._sockets: GossipSockets | None = None
        self._changes: AddressChanges | None = None
        self._text_sender: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self.slab.set_gauge("node_state", NodeState.NORMAL)
        await self._open(NodeState.NORMAL)

    def _mapped_config(self) -> Config:
        """The configuration as the cluster map overrules it. A node that is no member must claim no tokens."""
        config, views = self.config, self._views()
        if views.stored.map is None and views.is_member:
            return config
        topology = views.view.topology
        seeds = tuple(
            Seed(Address(node.host, node.port), node.rack, node.dc, node.tokens, node.host)
            for node in topology.nodes()
            if not node.is_local
        )
        return replace(
            config, tokens=topology.local.tokens, dyn_seeds=seeds, dyn_seed_provider=SeedProvider.SIMPLE,
            enable_gossip=config.enable_gossip and views.is_member,
        )  # fmt: skip

    def _views(self) -> ClusterViews:
        return ClusterViews(self.config, self.context.data_dir, has_log=self.config.has_log)

    def _forget_refused(self) -> None:
        """Forget the stopped nodes that were never admitted. Empty nodes would route by their tokens for ever."""
        if (sockets := self._sockets) is None:
            return
        until_ms, members = now_ms() - ADMISSION_MS, sockets.membership.members()
        down = {one.address: one for one in members if one.liveness is Liveness.DOWN and one.changed_ms < until_ms}
        if down and not self._node_slab.total("outside_cluster"):
            (views := self._views()).take(self._topology[1])
            for node in (one for one in views.waiting if (one.host, one.port) in down):
                sockets.forget(down[node.host, node.port].node_id)

    def _has_map(self) -> bool:
        return read_stored(self.context.data_dir).map is not None

    def on_map_changed(self) -> None:
        self.announce()
        self._following = asyncio.get_running_loop().create_task(self._follow_map(self._following))

    async def _follow_map(self, earlier: asyncio.Task[None] | None) -> None:
        if earlier is not None:
            await earlier
        config, sockets = self._mapped_config(), self._sockets
        if sockets is None:
            return
        sockets.membership.own.has_map = self._has_map()
        own = sockets.membership.own.member
        if config.enable_gossip != sockets.settings.gossips:
            await sockets.close(for_good=True)
            await self._open(own.state)
        elif config.tokens and config.tokens != own.profile.tokens:
            sockets.set_profile(replace(own.profile, tokens=config.tokens))

    def _identity(self, profile: Profile, state: NodeState) -> Identity:
        context, start = self.context, last_start(self.context.data_dir)
        identity, former = Identity(context.node_id, context.boot_id, profile, state), start.former
        if not start.has_moved:
            return identity
        is_copy = former.directory != start.location.directory
        unknown_boot = 0 if is_copy else replace(context, node_boot=start.former_boot + 1, boot=0).boot_id
        return replace(identity, new_addresses=start.new_addresses, unknown_boot=unknown_boot)

    async def _open(self, state: NodeState) -> None:
        config = self._mapped_config()
        base = SeedList(config.dyn_seeds)
        listen = (config.dyn_listen.host or "127.0.0.1", config.dyn_listen.port)
        advertise = (config.advertise.host, config.advertise.port) if config.advertise else None
        profile = profile_of(config, await advertised(listen, advertise, base))
        settings = GossipSettings(
            self._identity(profile, state),
            listen,
            secure=config.secure_server_option,
            gossips=config.enable_gossip,
            interval_ms=config.gos_interval,
            first_version=max(self.context.boot * VERSIONS_PER_BOOT, self._topology[0] + 1),
            base_seeds=base,
        )
        tls = (lambda: node_files(config, with_key=False)) if config.seed_provider_tls else None
        source = source_of(config.dyn_seed_provider.value, config.dyn_seeds, listen[1], environment(), tls)
        self._sockets = GossipSockets(settings, source, self._on_topology, self._on_event)
        self._sockets.membership.set_keys(signing_keys(SECURITY.identity))
        self._sockets.membership.own.has_map = self._has_map()
        if settings.gossips:
            self._changes = AddressChanges(self.context.data_dir, self.context.node_id, profile.address)
            self._changes.save()
            self._sockets.membership.view.address_changes = self._changes.counts
        await self._sockets.start()
        if settings.gossips:
            sending = send_text_forever(self._sockets.membership, settings.listen[0], settings.interval_ms / 1000)
            self._text_sender = asyncio.create_task(sending)

    async def drain(self, deadline_s: float) -> None:
        if self._text_sender is not None:
            self._text_sender.cancel()
        if self._sockets is not None:
            await self._sockets.close()
        if self._changes is not None:
            self._changes.save()

    # ---- from the protocol

    def _on_topology(self, version: int, blob: bytes) -> None:
        self._topology = (version, blob)
        self.announce()

    def announce(self) -> None:
        """Send the whole topology to every reader. If a ring buffer is full, only the newest topology waits."""
        version, blob = self._topology
        if not blob:
            return
        for endpoint, proxy in self.proxies:
            if endpoint.role in TOPOLOGY_READERS:
                proxy.topology(version, blob)
        self.slab.set_gauge("topology_version", version)

    def _on_event(self, event: Event) -> None:
        host, port = event.address
        level = logging.WARNING if event.happened is Happened.CONFLICT else logging.INFO
        logger.log(level, "member %s:%d: %s %s", host, port, event.happened.name.lower(), event.detail)

    # ---- from the rings

    def on_link_state(self, _sender: Endpoint, peer: str, up: bool) -> None:
        host, _, port = peer.rpartition(":")
        if self._sockets is not None:
            self._sockets.take_link((host.strip("[]"), int(port)), up)

    def on_gossip_text(self, _sender: Endpoint, text: bytes) -> None:
        if self._sockets is not None:
            self._sockets.take_guest_records(*gossip_text.parse(text))

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        key, value = setting
        if key == "worker_started":
            self.announce()
        elif key == "node_state":
            state = NodeState[str(value).upper()]
            self.slab.set_gauge("node_state", state)
            if self._sockets is not None:
                self._sockets.set_state(state)

    def on_control_credentials(self, arg: Any) -> None:
        super().on_control_credentials(arg)
        if self._sockets is not None:
            self._sockets.membership.set_keys(signing_keys(SECURITY.identity))

    def _report_strangers(self) -> None:
        if self._sockets is not None and (source := self._sockets.membership.stranger):
            self._sockets.membership.stranger = None
            SECURITY.report(f"gossip from {source[0]}", Refusal("cluster_name or cluster_key differs"))
        self.slab.post(encode(Bulletin(alerts=SECURITY.alerts())))

    def tick(self) -> None:
        """Report refused gossip. Periodically ping every reader; the answers go to the debug log."""
        self._report_strangers()
        self._forget_refused()
        if self._changes is not None:
            self._changes.save()
        self._ticks += 1
        if self._ticks % PROBE_EVERY == 0:
            for endpoint, proxy in self.proxies:
                if endpoint.role in TOPOLOGY_READERS:
                    proxy.ping_probe(self._ticks, time.monotonic_ns())

    def on_ping_probe(self, sender: Endpoint, nonce: int, sent_ns: int, is_answer: bool) -> None:
        if is_answer:
            self.round_trips_ns[sender] = time.monotonic_ns() - sent_ns
            logger.debug("%s answered in %d us", sender, self.round_trips_ns[sender] // 1000)
        else:
            super().on_ping_probe(sender, nonce, sent_ns, is_answer)


def signing_keys(identity: ClusterIdentity) -> list[bytes | None]:
    """Return the keys of gossip. The name is part of the key, so that a cluster with another name is not heard."""
    return [(f"{name}\0{key}" if name else key).encode() or None for name in identity.names for key in identity.keys]


def profile_of(config: Config, address: tuple[str, int]) -> Profile:
    """Return the profile that this node announces."""
    return Profile(
        config.datacenter,
        config.rack,
        config.tokens or (LONE_TOKEN,),
        *address,
        client_port=config.listen.port,
        stats_port=config.stats_listen.port,
        hash=config.hash,
        hash_tag=config.hash_tag,
        version=__version__,
        tls_port=config.tls_listen.port if config.tls_listen else 0,
    )
