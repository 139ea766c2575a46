"""What an io worker does about the cluster map besides the moves: it decides whether its node may serve keys."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Iterable
from typing import Final

from dynomite_mp.membership.instances import Instance
from dynomite_mp.membership.topology import Topology
from dynomite_mp.node.identity import confirm_move, last_start
from dynomite_mp.node.paths import log_directory
from dynomite_mp.node.takeovers import Takeovers
from dynomite_mp.replication.log import later_logs
from dynomite_mp.replication.log.shards import has_replicas
from dynomite_mp.replication.moves.ports import Stored, UnloggedKeys
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews, read_stored
from dynomite_mp.workers.io.datastore_check import DatastoreCheck
from dynomite_mp.workers.io.datastore_link import IS_SHARED, IS_UNCHECKED
from dynomite_mp.workers.io.log.files import claim, claim_folder, drop_claim, is_claimed, map_version_in
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.moves.inspection import identify
from dynomite_mp.workers.io.moves.map_keeper import MISPLACES, Follow, MapKeeper, datastore_address_of, hashing_of
from dynomite_mp.workers.io.moves.service import NO_MEMBER, OPEN
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.io.peers.placement import PlacementWatch
from dynomite_mp.workers.links.peer_link import ANSWER_S, BACKOFF_MAX_MS, MEMBER_BACKOFF_MS, PeerLink
from dynomite_mp.workers.links.security import SECURITY
from dynomite_mp.workers.links.store_stream import ACCESS

log = logging.getLogger("dynomite_mp.io")

WITHOUT_LOG: Final = "keys move only with the replication log, and this node uses fan-out; `status` says why"
SCANS: Final = "it serves no keys until it has scanned its datastore for log positions; wait, or check the datastore"
DIALLED_S: Final = ANSWER_S + MEMBER_BACKOFF_MS / 1000  # in this time, every running member tries to connect
MAP_S, POLL_S = 2.0, 0.01  # the longest time from such a connection to the map
VERDICT_S: Final = 2.0  # the longest wait at a start for a peer that accepts connections and does not answer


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
        self.suspend_datastore: Callable[[str], None] = lambda _reason: None
        """Hears `suspension`. The gate would not stop other nodes."""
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
        self._logs_version = map_version_in(log_directory(context.data_dir)) if obstacle else 0
        self._awaits_map = False
        self._is_unclaimed = bool(obstacle and self._writes_without_log and context.datastore)
        self._is_unclaimed &= claim_folder(context).is_dir()  # otherwise the datastore keeps no files
        self._began_without_log, self._first_map = self._is_unclaimed, stored.map
        if self._keeper is not None and stored.map is not None and stored.map.layout.has_log:
            try:  # an operator may have put that map beside a claim
                drop_claim(claim_folder(context))
            except OSError as failure:
                log.error("%s cannot be deleted: %s; check the disk of data_dir", failure.filename, failure.strerror)
        self._check = DatastoreCheck(
            context, self._placement, self.identify_datastore, self._follow_placement, is_new=is_new,
            may_miss_map=self._is_unclaimed and not is_claimed(claim_folder(context)),
            compares_cluster=obstacle is not None and not is_upgraded,
        )  # fmt: skip
        self._has_new_datastore, self._has_topology = is_new, False
        self._wrote_before_log: bool | None = None  # None until the node has replicas
        if self._keeper is not None:
            self._keeper.on_racks = self._suspend_log
            self._keeper.service.unlogged_keys = self._unlogged_keys
            self._keeper.service.has_checked_positions = lambda: self._is_checked
            self._keeper.service.awaits_check = lambda: self.suspension == IS_UNCHECKED and self._may_have_written

    @property
    def _writes_without_log(self) -> bool:
        return self._views.is_member and not has_replicas(self._views.view.topology)

    def _lacks(self, version: int) -> bool:
        """Return whether the map is older than that version. A new log counts once this worker routes by it."""
        routed = self._views.stored.map
        if version <= (routed.version if routed else 0):
            return False
        known = self._stored().map
        if known is None or (known.layout.has_log and (routed is None or routed.generation != known.generation)):
            return True
        return version > known.version

    @property
    def _has_later_datastore(self) -> bool:
        return self._lacks(max(self._logs_version, self._check.map_version))

    @property
    def _has_lost_map(self) -> bool:
        """Such a node serves, writes and deletes nothing. A replica finds later positions itself (later_logs)."""
        return self._has_later_datastore if self._writes_without_log else self._lacks(self._logs_version)

    @property
    def suspension(self) -> str:
        """Why the node keeps away from its datastore, or "". A write without a log would leave a position there
        that no longer describes the keys. So a new or restored data_dir first looks for one."""
        if self.shares_datastore:
            return IS_SHARED
        if self._check.reads_positions and self._writes_without_log:
            return IS_UNCHECKED
        return later_logs.PROBLEM if self._has_lost_map else ""

    @property
    def _is_checked(self) -> bool:
        """Only a node that has started without a log has looked for positions."""
        return self._began_without_log and self._writes_without_log and not self.suspension

    def _unlogged_keys(self) -> UnloggedKeys:
        """See MoveHost. All keys are the cluster's if the datastore began empty, or was this node's under a map."""
        context, stored = self._context, self._stored()
        may_have_written = self._may_have_written if self._wrote_before_log is None else self._wrote_before_log
        if self._has_later_datastore or not (may_have_written and self._views.is_member):
            return UnloggedKeys.NONE
        began_empty = datastore_address_of(context.config) in ("", stored.empty_address)
        is_own = began_empty or (stored.map and not self._has_new_datastore)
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
        if self.suspension == IS_UNCHECKED and not self._context.config.preconnect:
            with contextlib.suppress(TimeoutError):  # clients get an error until the datastore has answered
                await asyncio.wait_for(self._check.has_asked.wait(), VERDICT_S)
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
        """With another hash than its keys have, a full sync or a repair would copy and delete the wrong ones.
        With unsafe racks, a replica that has the keys could be elected beside the leader of the former racks."""
        is_misplaced = self._keeper is not None and (self._keeper.has_other_hashing or self._keeper.has_unsafe_racks)
        may_share = self.shares_datastore or self._check.is_pending or self._placement.is_duplicate
        self._logs.suspend(may_share or is_misplaced or self._placement.may_be_clone or self._awaits_map)

    def _follow_placement(self) -> None:
        is_outvoted, self._awaits_map = bool(self._placement.objection), self._has_lost_map
        self._suspend_log()
        self.suspend_datastore(self.suspension)
        if self._is_unclaimed and self._keeper is not None and not (self.suspension or self._check.reads_positions):
            self._is_unclaimed = False
            if self._stored().map == self._first_map and not self._has_later_datastore:
                claim(claim_folder(self._context))
        ACCESS.is_refused = self.shares_datastore
        self._context.port.slab.set_gauge("datastore_refused", self.shares_datastore)
        if self._keeper is not None:
            self._keeper.may_claim = not self._check.is_pending
            self._keeper.has_lost_map = self._awaits_map
            self._keeper.set_outvoted(is_outvoted)
            self._keeper.service.wake()
        else:
            is_member = self._views.is_member and not self._awaits_map
            self._path.answers.set_gate(MISPLACES if is_outvoted else OPEN if is_member else NO_MEMBER)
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
        if self._awaits_map:  # a map without a new topology may have ended the wait, or an operator
            self._logs_version = map_version_in(log_directory(self._context.data_dir))
            self._follow_placement()
        alerts = self._keeper.tick() if self._keeper is not None else ()
        alerts += (SCANS,) * (self.suspension == IS_UNCHECKED and self._check.has_answered)
        self._read_confirmation()
        self._suspend_log()
        self._refresh_profile()
        return (*alerts, self._placement.objection) if self._placement.objection else alerts

    def close(self) -> None:
        self._check.close()
        if self._keeper is not None:
            self._keeper.close()
