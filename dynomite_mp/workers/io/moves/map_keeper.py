"""What the first io worker stores beside the cluster map: it pins its nodes, checks its keys, and reports."""

import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import SeedProvider
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.token import tagged
from dynomite_mp.membership.topology import LARGEST_TOKEN, Topology
from dynomite_mp.protocol.log.moves import OMITS_DATACENTER
from dynomite_mp.replication.log import later_logs
from dynomite_mp.replication.moves.cluster_map import Nodes
from dynomite_mp.replication.moves.pinning import admitted, to_pin, would_hide_keys
from dynomite_mp.replication.moves.status import alerts_of
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.moves.inspection import search
from dynomite_mp.workers.io.moves.orders import Orders
from dynomite_mp.workers.io.moves.service import NO_MEMBER, MoveService
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.links.peer_link import PeerLink

log = logging.getLogger("dynomite_mp.io")

WOULD_HIDE_KEYS: Final = (
    "the configuration or gossip gives other tokens than those by which the keys are stored, so this node keeps the "
    "stored ones; undo that change, and use dynomite-mp topology apply"
)
KEEPS_DATACENTER: Final = (
    f"{OMITS_DATACENTER} %s, but this node keeps it, so that no write is lost; correct `dyn_seeds`, or remove "
    "that datacenter with dynomite-mp topology apply --remove, or with --lost if it has stopped"
)
HAS_OTHERS_KEYS: Final = (
    "its datastore has keys that other nodes own, which no client could find; this node serves no keys. Correct "
    "`servers`, or start it with an empty datastore and copy the keys with dynomite-mp import"
)
OTHER_HASHING: Final = "its keys were stored with `%s`, so this node serves no keys; restore these settings"
HAS_LOCAL_KEYS: Final = (
    "it has keys with an empty hash tag that other nodes now own, such as %r, so this node serves no keys; undo the "
    "change of replicate_empty_tags or cluster_mode. To make that change, first delete or rename such keys at each node"
)
MISPLACES: Final = WIRE_ERRORS["other_placement"].code
WRITES: Final = "client_write_requests"
CONFIRMED_S, ALONE_S = 3.0, 60.0  # for so long its nodes must not have changed before it pins them
OTHERS_SHARE: Final = 0.1  # fewer may be left by scripts that write keys which they do not name

Follow = Callable[[], None]


def hashing_of(config: Config) -> str:
    return f"hash: {config.hash}, hash_tag: {(config.hash_tag or b'').decode('latin-1')!r}"


def datastore_address_of(config: Config) -> str:
    return str(config.datastore.address) if config.datastore else ""


class MapKeeper:
    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        mesh: PeerMesh,
        views: ClusterViews,
        logs: WorkerLog,
        follow: Follow,
        obstacle: Callable[[], str],
    ) -> None:
        self._context = context
        self._path = path
        self._views = views
        self._told: Callable[[], Topology] = lambda: logs.known(views.told.topology)
        self._hashing = hashing_of(context.config)
        self.service = MoveService(context, path, mesh, views.view.topology, lambda: logs.node, follow)
        self.orders = Orders(context, path, self.service, obstacle, lambda: logs.keeps_strays)
        self._mover, self._logs, self.service.admit = self.service.mover, logs, self._admit
        self._waiting: Nodes = ()  # see ClusterViews
        self._waiting_s = 0.0  # since when
        self._alerts: tuple[str, ...] = ()
        self._is_inspecting = self._has_others_keys = self._is_outvoted = False
        self.has_lost_map = self.has_unsafe_racks = False
        self.on_racks: Callable[[], None] = lambda: None
        """Called when `has_unsafe_racks` has changed."""
        self.may_claim = True  # false until the node knows that the datastore is no other node's
        self._local_key: bytes | None = None  # one that a change of the settings has hidden; None: not searched yet
        self._changed_s = time.monotonic()
        self._slab = Slab.open(context.slab_name)  # any io worker may take the first write
        self._writes = 0  # the count of write requests when the node was last found empty
        # At its first start, or with a new `servers`, a node can have been put in front of a filled datastore.
        has_moved = self._mover.store.stored.datastore_address not in ("", datastore_address_of(context.config))
        self._is_unchecked = context.node_boot == 1 or has_moved

    def swap(self, topology: Topology, links: Iterable[PeerLink]) -> None:
        nodes = self._mover.map.nodes
        self.service.swap(topology, links)
        self._changed_s = self._changed_s if nodes == self._mover.map.nodes else time.monotonic()
        self._set_refusal()

    def close(self) -> None:
        self.pin()
        self.service.close()

    def tick(self) -> tuple[str, ...]:
        self.pin()
        self.service.links.tick()
        mover, stored = self._mover, self._mover.store.stored
        is_outvoted = not (stored.pinned or mover.is_member) and any(mover.contradicting)
        if is_outvoted and self._logs.forget_members():  # it may have met a node that the others have refused
            self.service.follow()
        is_hiding = bool(stored.pinned) and would_hide_keys(stored.pinned, stored.id, self._told())
        may_unpin = is_hiding or (bool(stored.pinned) and self.has_other_hashing)
        if stored.map is not None or self.has_lost_map:  # the file's tokens then say nothing about the keys
            self._is_unchecked = self._has_others_keys = False
        if (may_unpin or (self._is_unchecked and self._is_sharded and mover.is_member)) and not self._is_inspecting:
            self._is_inspecting = True
            self.orders.spawn(self._inspect(may_unpin))
        is_moving = mover.map.target or stored.has_leftovers  # then it has other keys that it does not own
        is_unsearched = stored.has_local_tags and self._context.config.owns_empty_tags and self._local_key is None
        if is_unsearched and mover.is_member and not (is_moving or self._is_inspecting):
            self._is_inspecting = True
            self.orders.spawn(self._search_local_key())
        alerts = (
            *alerts_of(mover),
            *[WOULD_HIDE_KEYS] * is_hiding,
            *(KEEPS_DATACENTER % name for name in self._views.kept),
            *[HAS_OTHERS_KEYS] * self._has_others_keys,
            *[f"{later_logs.PROBLEM}, so it serves no keys; {later_logs.ADVICE}"] * self.has_lost_map,
            *[OTHER_HASHING % stored.hashing] * self.has_other_hashing,
            *([HAS_LOCAL_KEYS % self._local_key[:100].decode(errors="replace")] if self._local_key else []),
        )
        for alert in set(alerts) - set(self._alerts):
            log.warning("%s", alert)
        self._alerts = alerts
        self._set_refusal()
        return alerts

    @property
    def _is_sharded(self) -> bool:
        return any(len(shards) > 1 for shards in self._mover.map.layout.shards.values())

    @property
    def has_other_hashing(self) -> bool:
        matters = self._is_sharded or bool(self._mover.map.target)
        return matters and self._mover.store.stored.hashing not in ("", self._hashing)

    def set_outvoted(self, is_outvoted: bool) -> None:
        self._is_outvoted = is_outvoted
        self._set_refusal()

    def _set_refusal(self) -> None:
        mover, slab = self._mover, self._context.port.slab
        refuses = self._has_others_keys or self.has_other_hashing or self._is_outvoted or bool(self._local_key)
        self.service.set_refusal(refuses or self.has_lost_map, MISPLACES if self._is_outvoted else NO_MEMBER)
        is_leaving = bool(mover.map.target) and all(node.id != mover.id for node in mover.map.target)
        slab.set_gauge("cluster_map_version", mover.map.version)
        slab.set_gauge("topology_changing", mover.steps.is_active)
        slab.set_gauge("outside_cluster", is_leaving or self.service.refuses or not mover.is_member)

    @property
    def _knows_all_nodes(self) -> bool:
        """Gossip or a seed provider may still find some, also in a cluster that has had keys for long."""
        config, steady_s = self._context.config, time.monotonic() - self._changed_s
        has_provider = config.dyn_seed_provider is not SeedProvider.SIMPLE
        if not (config.enable_gossip or has_provider):
            return True
        if config.dyn_seeds or has_provider or len(self._mover.map.nodes) > 1:
            return self._mover.is_confirmed and steady_s > CONFIRMED_S
        return steady_s > ALONE_S

    @property
    def has_heard_peer(self) -> bool:
        """Whether a peer has reported on the same version of the map."""
        return bool(self._mover.reports.keys() - {self._mover.id} or self._mover.outsiders)

    @property
    def has_new_writes(self) -> bool:
        return self._slab.total(WRITES) > self._writes

    def _admit(self) -> None:
        """Pin the racks and datacenters that gossip has found, once they agree about the tokens."""
        mover, store, now_s = self._mover, self._mover.store, time.monotonic()
        if bool(mover.unsafe_racks) != self.has_unsafe_racks:
            self.has_unsafe_racks = not self.has_unsafe_racks
            self.on_racks()
        if self._views.waiting != self._waiting:
            self._waiting, self._waiting_s = self._views.waiting, now_s
        if not (self._waiting and store.stored.pinned) or store.stored.map is not None:
            return
        nodes, needs_reports = mover.map.nodes, self.service.log is not None or now_s < self._waiting_s + CONFIRMED_S
        new = admitted(nodes, store.stored.id, self._waiting, mover.unmapped, needs_reports=needs_reports)
        if new and store.save(replace(store.stored, pinned=tuple(sorted((*nodes, *new))))):
            self.service.follow()

    def pin(self) -> None:
        mover, node, store = self._mover, self.service.log, self._mover.store
        if not mover.is_member or self.service.refuses or not self.may_claim:
            return
        has_written = any(one.copy.origins for one in node.replicas.values()) if node is not None else False
        has_new_writes = self.has_new_writes
        # A start with the wrong data_store or `servers` must not claim the keys, so only a write changes them.
        data_store = ("" if has_new_writes else store.stored.data_store) or self._context.config.data_store.name
        config = self._context.config
        claims = has_new_writes and not (self._is_unchecked and self._is_sharded)
        address = ("" if claims else store.stored.datastore_address) or datastore_address_of(config)
        may_remain = store.stored.has_local_tags and self._local_key is None
        has_local_tags = may_remain if config.owns_empty_tags else bool(config.hash_tag)
        stored = replace(
            store.stored, hashing=self._hashing, data_store=data_store, has_local_tags=has_local_tags,
            datastore_address=address,
        )  # fmt: skip
        if stored.map is not None:
            store.save(stored)
        elif stored.pinned or ((has_written or has_new_writes) and self._knows_all_nodes):
            nodes = mover.map.nodes  # without the log, a peer may be of a release that sends no reports
            listing = (mover.id, *mover.exclusion.listing(mover.reports))
            pinned = nodes if node is None else to_pin(nodes, stored.pinned, listing)
            pinned_us = stored.pinned_us if stored.pinned else self.service.wall_us()
            store.save(replace(stored, pinned=pinned, id=mover.id, pinned_us=pinned_us))

    async def note_if_empty(self) -> None:
        if (address := datastore_address_of(self._context.config)) and (contents := await self.orders.contents()):
            store = self._mover.store
            store.save(replace(store.stored, empty_address="" if contents.sample else address))

    async def _search_local_key(self) -> None:
        """Keys with an empty hash tag have just got owners. Look for one that this node has, and does not own."""
        tag = self._context.config.hash_tag
        owns = self.service.keys_in(self._mover.map.layout.ranges_of(self._mover.id))
        store, version = self.service.datastore("", ((0, LARGEST_TOKEN),)), self._mover.map.version
        found = await search(self._context, self._path, store, lambda key: not (tagged(key, tag) or owns(key)))
        self._is_inspecting, self._local_key = False, found if version == self._mover.map.version else None
        self._set_refusal()

    async def _inspect(self, may_unpin: bool) -> None:
        writes = self._slab.total(WRITES)
        contents, mover = await self.orders.contents(), self._mover
        self._is_inspecting = False
        if contents is None or mover.store.stored.map is not None:
            return
        if not may_unpin:
            owns = self.service.keys_in(mover.map.layout.ranges_of(mover.id))
            has_owner = self.service.keys_in(((0, LARGEST_TOKEN),))
            others = sum(has_owner(key) and not owns(key) for key in contents.sample)
            keeps_strays = self._context.config.stray_script_keys
            self._has_others_keys = others > OTHERS_SHARE * len(contents.sample) and not keeps_strays
            self._is_unchecked = self._has_others_keys  # it serves once the datastore has been emptied
        elif not contents.sample and writes == self._slab.total(WRITES):
            log.info("this node has no keys, so it takes the new tokens")
            self._writes = writes
            mover.store.save(replace(mover.store.stored, pinned=(), id="", hashing=""))
            self.service.follow()
        self._set_refusal()
