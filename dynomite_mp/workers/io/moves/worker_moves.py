"""What an io worker does about the cluster map besides the moves: it pins its nodes, checks its keys, and reports."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import SeedProvider
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.instances import Instance
from dynomite_mp.membership.token import tagged
from dynomite_mp.membership.topology import LARGEST_TOKEN, Topology
from dynomite_mp.node.identity import confirm_move, last_start
from dynomite_mp.node.takeovers import Takeovers
from dynomite_mp.protocol.log.moves import OMITS_DATACENTER
from dynomite_mp.replication.log.shards import has_replicas
from dynomite_mp.replication.moves.pinning import to_pin, would_hide_keys
from dynomite_mp.replication.moves.ports import Stored, UnloggedKeys
from dynomite_mp.replication.moves.status import alerts_of
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews, read_stored
from dynomite_mp.workers.io.datastore_check import DatastoreCheck
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.moves.inspection import identify, search
from dynomite_mp.workers.io.moves.orders import Orders
from dynomite_mp.workers.io.moves.service import NO_MEMBER, OPEN, MoveService
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.io.peers.placement import PlacementWatch
from dynomite_mp.workers.links.peer_link import ANSWER_S, BACKOFF_MAX_MS, MEMBER_BACKOFF_MS, PeerLink
from dynomite_mp.workers.links.security import SECURITY
from dynomite_mp.workers.links.store_stream import ACCESS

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
WITHOUT_LOG: Final = "keys move only with the replication log, and this node uses fan-out; `status` says why"
MISPLACES: Final = WIRE_ERRORS["other_placement"].code
WRITES: Final = "client_write_requests"
CONFIRMED_S, ALONE_S = 3.0, 60.0  # for so long its nodes must not have changed before it pins them
DIALLED_S: Final = ANSWER_S + MEMBER_BACKOFF_MS / 1000  # in this time, every running member tries to connect
MAP_S, POLL_S = 2.0, 0.01  # the longest time from such a connection to the map
VERDICT_S: Final = 2.0  # the longest wait at a start for a peer that accepts connections and does not answer
OTHERS_SHARE: Final = 0.1  # fewer may be left by scripts that write keys which they do not name

Follow = Callable[[], None]


def hashing_of(config: Config) -> str:
    return f"hash: {config.hash}, hash_tag: {(config.hash_tag or b'').decode('latin-1')!r}"


def datastore_address_of(config: Config) -> str:
    return str(config.datastore.address) if config.datastore else ""


class WorkerMoves:
    """Of every io worker. Only the first has a MapKeeper, and only if the node may run the log.

    `follow()` makes the worker read the map's file again.
    """

    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        mesh: PeerMesh,
        views: ClusterViews,
        logs: WorkerLog,
        follow: Follow,
        obstacle: Callable[[], str] | None,
    ) -> None:
        """`obstacle` returns why keys cannot be moved now, or "". It is None if this node never runs the log."""
        self._obstacle = obstacle
        self.suspend_datastore: Callable[[bool], None] = lambda _is_suspended: None
        """Hears whether the datastore is another node's. The gate would not stop other nodes."""
        self._path = path
        self._views = views
        self._context = context
        SECURITY.instance = Instance(context.run_id, context.node_id)
        SECURITY.has_moved = last_start(context.data_dir).has_moved
        self._records_move = SECURITY.has_moved and context.index == 0
        self._placement = PlacementWatch(
            self._has_keys, self._has_used_datastore, self._follow_placement, Takeovers(context.data_dir),
            None if context.index else logs.doubt_files,
        )  # fmt: skip
        self._began_s = time.monotonic()
        self._identifying: asyncio.Task[None] | None = None
        self._keeper: MapKeeper | None = None
        if context.index == 0 and obstacle is not None:
            self._keeper = MapKeeper(context, path, mesh, views, logs, follow, obstacle)
        self._logs, is_new = logs, not self._has_used_datastore()
        stored = self._stored()
        is_upgraded = bool(stored.hashing) and not stored.data_store  # a managed datastore has no address either
        self._check = DatastoreCheck(
            context, self._placement, self.identify_datastore, self._follow_placement, is_new=is_new,
            compares_cluster=obstacle is not None and not is_upgraded,
        )  # fmt: skip
        self._has_new_datastore, self._has_topology = is_new, False
        self._wrote_before_log: bool | None = None  # None until the node has replicas
        if self._keeper is not None:
            self._keeper.service.unlogged_keys = self._unlogged_keys

    def _unlogged_keys(self, log_id: int) -> UnloggedKeys:
        """See MoveHost. All keys are the cluster's if the datastore began empty, has the cluster's positions, or has
        been this node's under a map."""
        context, stored = self._context, self._stored()
        may_have_written = self._may_have_written if self._wrote_before_log is None else self._wrote_before_log
        if not (may_have_written and self._views.is_member):
            return UnloggedKeys.NONE
        began_empty = datastore_address_of(context.config) in ("", stored.empty_address)
        is_own = began_empty or log_id in self._check.log_ids or (stored.map and not self._has_new_datastore)
        return UnloggedKeys.OWN if is_own else UnloggedKeys.BESIDE_OTHERS

    @property
    def _may_have_written(self) -> bool:
        has_restarted = self._context.node_boot > 1 or self._context.boot > 1
        return has_restarted or (self._keeper is not None and self._keeper.has_new_writes)

    @property
    def shares_datastore(self) -> bool:
        return self._placement.shares_datastore

    def has_objection(self) -> bool:
        return bool(self._placement.objection)

    @property
    def serves_keys(self) -> bool:
        refuses = self._keeper.service.refuses if self._keeper is not None else self._placement.objection
        return self._views.is_member and not refuses

    @property
    def is_undecided(self) -> bool:
        return self._keeper is not None and self._keeper.service.is_undecided

    def swap(self, topology: Topology, links: Iterable[PeerLink]) -> None:
        links = list(links)
        if self._wrote_before_log is None and has_replicas(topology):
            self._wrote_before_log = self._has_topology and self._may_have_written
        self._has_topology = True
        if self._keeper is not None:
            self._keeper.swap(topology, links)
        SECURITY.awaits_gossip = self._views.awaits_gossip
        had_peers = len(self._views.stored.pinned) > 1
        self._placement.swap(topology, links, is_member=self._views.is_member, had_peers=had_peers)
        self._follow_placement()

    def _stored(self) -> Stored:
        return self._keeper.service.mover.store.stored if self._keeper else read_stored(self._context.data_dir)

    def is_moving(self) -> bool:
        cluster_map = self._stored().map
        return cluster_map is not None and bool(cluster_map.target)

    def _has_keys(self) -> bool:
        stored, config = self._stored(), self._context.config
        return stored.hashing == hashing_of(config) and stored.data_store in ("", config.data_store.name)

    def _has_used_datastore(self) -> bool:
        return self._stored().datastore_address == datastore_address_of(self._context.config)

    def identify_datastore(self) -> asyncio.Task[None]:
        """To be called before this node tells its profile, and whenever the datastore may have restarted."""
        if self._identifying is None or self._identifying.done():
            self._identifying = asyncio.get_running_loop().create_task(self._identify())
        return self._identifying

    async def ask_datastore(self) -> None:
        """Return when the datastore has told its id, and whether another node is connected to it."""
        await asyncio.shield(self.identify_datastore())
        await self._check.has_asked.wait()

    async def _identify(self) -> None:
        if self._context.config.datastore is not None and (found := await identify(self._context, self._path)):
            self._placement.note_datastore(*found)

    async def _await_verdict(self) -> None:
        """Return when a peer has accepted or refused this node, or none answers. A used data_dir may be a copy."""
        redial_s = 2 * BACKOFF_MAX_MS / 1000 if SECURITY.has_moved else 0  # a peer reconnects, and then this node
        end_s = time.monotonic() + VERDICT_S + redial_s
        while self._context.node_boot > 1 and self._placement.awaits_verdict and time.monotonic() < end_s:
            await asyncio.sleep(POLL_S)
            self._read_confirmation()

    def _read_confirmation(self) -> None:
        """A confirmed address holds for the whole node. Only the first io worker has links to other datacenters."""
        if SECURITY.has_moved and (start := last_start(self._context.data_dir)).boot and not start.has_moved:
            self._placement.note_reached()

    async def await_members(self) -> None:
        """Return when the node may serve. One that knows no other node may have replaced a member whose file names no
        peer. The other members then connect to it, and tell it the map. Only the first io worker sees them."""
        await self._await_verdict()
        context, stored = self._context, self._stored()
        is_alone = self._views.is_member and len(list(self._views.view.topology.nodes())) == 1
        if stored.map or self._obstacle is None:
            return
        if self._views.is_member and not has_replicas(self._views.view.topology):
            await self._await_map(has_peers=not is_alone)
        if not is_alone or stored.pinned or context.boot > 1:
            return
        await asyncio.sleep(self._began_s + DIALLED_S - time.monotonic())
        end_s = time.monotonic() + (DIALLED_S if context.index else MAP_S)
        while time.monotonic() < end_s and (context.index or context.port.slab.get("dnode_client_connections")):
            if self._stored().map:
                return
            await asyncio.sleep(POLL_S)

    async def _await_map(self, *, has_peers: bool) -> None:
        """Ask the reachable peers for a map, because without a log this node would acknowledge writes at once. Its
        file may be from before a change. Only the first io worker hears the answers."""
        if (keeper := self._keeper) is not None and self._has_new_datastore and self._check.has_asked.is_set():
            await keeper.note_if_empty()
        end_s = time.monotonic() + (DIALLED_S if keeper is None else VERDICT_S)
        while has_peers and time.monotonic() < end_s and not self._stored().map:
            if keeper is not None and (keeper.has_heard_peer or not self._placement.may_hear_peer):
                return
            await asyncio.sleep(POLL_S)

    def _suspend_log(self) -> None:
        """With another hash than its keys have, a full sync or a repair would copy and delete the wrong ones."""
        has_other_hashing = self._keeper is not None and self._keeper.has_other_hashing
        may_share = self.shares_datastore or self._check.is_pending or self._placement.is_duplicate
        self._logs.suspend(may_share or has_other_hashing or self._placement.may_be_clone)

    def _follow_placement(self) -> None:
        is_outvoted = bool(self._placement.objection)
        self._suspend_log()
        self.suspend_datastore(self.shares_datastore)
        ACCESS.is_refused = self.shares_datastore
        self._context.port.slab.set_gauge("datastore_refused", self.shares_datastore)
        if self._keeper is not None:
            self._keeper.may_claim = not self._check.is_pending
            self._keeper.set_outvoted(is_outvoted)
        else:
            self._path.answers.set_gate(MISPLACES if is_outvoted else OPEN if self._views.is_member else NO_MEMBER)
            self._context.port.slab.set_gauge("outside_cluster", is_outvoted)

    def _refresh_profile(self) -> None:
        """Another application may have begun to use the excluded databases since this node connected."""
        is_unused = self._context.config.leaves_databases and not SECURITY.databases.leaves_others
        if is_unused and self._placement.awaits_peer_databases:
            self.identify_datastore()

    def on_link(self, link: PeerLink) -> None:
        self._placement.on_link(link)
        if self._records_move and not SECURITY.has_moved:
            try:
                confirm_move(self._context.data_dir)
                self._records_move = False
            except OSError as problem:
                log.warning("the new address cannot be stored, so the next start waits for a peer again: %s", problem)
        self._refresh_profile()
        if self._keeper is not None:
            self._keeper.service.on_link(link)

    def pin(self) -> None:
        """To be called before another topology is taken, in case a key has been stored since the last tick."""
        if self._keeper is not None:
            self._keeper.pin()

    def take_order(self, verb: str, changes: str, give: Callable[[int, str], object]) -> None:
        if self._keeper is not None and self._obstacle is not None and (verb == "status" or not self._obstacle()):
            self._keeper.orders.take(verb, changes, give)
        else:
            give(409, WITHOUT_LOG)

    def tick(self) -> tuple[str, ...]:
        """To be called once a second. Returns the alerts for `status`."""
        alerts = self._keeper.tick() if self._keeper is not None else ()
        self._read_confirmation()
        self._suspend_log()
        self._refresh_profile()
        return (*alerts, self._placement.objection) if self._placement.objection else alerts

    def close(self) -> None:
        self._check.close()
        if self._keeper is not None:
            self._keeper.close()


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
        self._mover = self.service.mover
        self._alerts: tuple[str, ...] = ()
        self._is_inspecting = self._has_others_keys = self._is_outvoted = False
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
        is_hiding = bool(stored.pinned) and would_hide_keys(stored.pinned, stored.id, self._told())
        may_unpin = is_hiding or (bool(stored.pinned) and self.has_other_hashing)
        self._is_unchecked &= stored.map is None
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
        self.service.set_refusal(refuses, MISPLACES if self._is_outvoted else NO_MEMBER)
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
            pinned = nodes if node is None else to_pin(nodes, stored.pinned, (mover.id, *mover.reports))
            store.save(replace(stored, pinned=pinned, id=mover.id))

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
