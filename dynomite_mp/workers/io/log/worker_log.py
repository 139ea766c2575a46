"""What every io worker does about the replication log, whether or not it runs one.

The log starts when the cluster has replicas, which under gossip may be long after the node has started. Only the
first io worker runs it; the others pass their requests to that one.
"""

import asyncio
import json
import logging
import signal
from collections.abc import Callable, Container, Coroutine, Sequence
from dataclasses import replace
from typing import Any, Final

from dynomite_mp.enums import NodeState
from dynomite_mp.ipc.bulletin import SHARED_STRAYS, Bulletin, HomeRow, RecoveryRow
from dynomite_mp.ipc.proxies import ReplicationProxy
from dynomite_mp.membership.topology import Topology
from dynomite_mp.node.paths import log_directory
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.shards import has_replicas
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews
from dynomite_mp.workers.io.log.files import map_version_in, mark_as_copies
from dynomite_mp.workers.io.log.leaving import forget_former_shards, forget_log
from dynomite_mp.workers.io.log.members import remember, with_remembered
from dynomite_mp.workers.io.log.report import lag_rows, positions_of, recovery_rows
from dynomite_mp.workers.io.log.service import LogService, leave_log_to_first_worker, limits_of
from dynomite_mp.workers.io.log.set_aside import set_aside_rows
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links import disk_notices
from dynomite_mp.workers.links.peer_link import PeerLink

log = logging.getLogger("dynomite_mp.io")

FORGET_S: Final = 2.0  # the node starts although its datastore does not answer


class WorkerLog:
    """`on_start` gets the service when this worker starts to run the log."""

    def __init__(
        self,
        context: WorkerContext,
        views: ClusterViews,
        replication: ReplicationProxy,
        on_start: Callable[[LogService], None],
    ) -> None:
        self._views = views
        self._context = context
        self._replication = replication
        self._on_start = on_start
        self._directory = log_directory(context.data_dir)
        self._service: LogService | None = None
        self._swapped: tuple[Topology, Sequence[PeerLink]] | None = None
        self._state = NodeState.NORMAL
        self._timeout_ms, self.keeps_strays = context.config.timeout, context.config.stray_script_keys
        self.is_in_sync = self._is_suspended = self._has_used_log = self._restarts = False
        self.is_wanted = True  # False if this node never runs the log
        self.preferred: Sequence[str] = ()  # see Limits
        self.current_keys: Container[bytes] = ()  # the same; only the first logs get them
        self._tasks: set[asyncio.Task[None]] = set()
        self._notices: asyncio.Task[None] | None = None

    def known(self, topology: Topology) -> Topology:
        """The topology, with the members that gossip has not found again since the start."""
        config = self._context.config
        is_gossiped = self.is_wanted and config.enable_gossip and self._views.is_member and not self.has_map
        return with_remembered(topology, self._directory) if is_gossiped else topology

    def forget_members(self) -> bool:
        """Remember only the nodes that gossip names now. Return whether there were others."""
        told = self._views.told.topology
        if has_others := self.known(told) is not told:
            remember(told, self._directory)
        return has_others

    @property
    def has_map(self) -> bool:
        return self._views.stored.map is not None

    @property
    def _has_had_map(self) -> bool:
        """Then only the map tells which logs the node no longer needs (replication.moves.local_steps)."""
        return self.has_map or bool(map_version_in(self._directory))

    @property
    def node(self) -> LogNode | None:
        return self._service.node if self._service is not None else None

    def swap(self, path: RequestPath, topology: Topology, links: Sequence[PeerLink], *, has_prior_keys: bool) -> None:
        """To be called when the data path has the route table of that topology."""
        if self._has_used_log and self.has_map and self._views.is_member and not has_replicas(topology):
            self._restart()
            return
        self._has_used_log |= has_replicas(topology)
        if self._service is not None and not self._views.is_member:
            self.close()
            self._service = None
        if self._service is None and has_replicas(topology):
            if self._context.index:
                leave_log_to_first_worker(path)
                return
            limits = limits_of(self._context.config)._replace(preferred=self.preferred, has_prior_keys=has_prior_keys)
            limits, self.current_keys = limits._replace(current_keys=self.current_keys), ()
            self._service = LogService(self._context, path, topology, limits, self._on_readable)
            self._service.set_state(self._state)
            self.configure(self._timeout_ms, keeps_strays=self.keeps_strays)
            self._on_start(self._service)
            if self._context.config.is_on_disk and (store := self._context.datastore):
                self._notices = self._spawn(
                    disk_notices.follow(store, self._context.dialect, self._service.note_datastore_progress)
                )
        if self._service is not None:
            service, self._swapped = self._service, (topology, links)
            service.swap(topology, links)
            service.suspend(self._is_suspended)
            if not self._has_had_map:
                self._spawn(forget_former_shards(self._context, self._directory, lambda: service.node))

    def _restart(self) -> None:
        """A data path cannot leave the log. So this worker drains, and the supervisor starts another."""
        if not self._restarts:
            log.warning("the cluster has undone the change that started its log, so this worker restarts")
            self._restarts = True
            signal.raise_signal(signal.SIGTERM)

    def doubt_files(self) -> None:
        """Keep the replicas out of clean elections until they have caught up. Raise OSError."""
        if mark_as_copies(self._context.data_dir) and self._service is not None and self._swapped is not None:
            self._service.swap(*self._swapped, reopens=True)
            self._service.suspend(self._is_suspended)

    async def forget(self) -> None:
        """The node starts without the log. It keeps the logs of a topology change until it has the map."""
        if self._directory.exists() and not (self._has_had_map and self.is_wanted):
            await asyncio.wait([self._spawn(forget_log(self._context, self._directory))], timeout=FORGET_S)

    async def leave(self, end_s: float) -> None:
        if self._service is not None:
            await self._service.leave(end_s)

    async def settle(self, end_s: float) -> None:
        if self._service is not None:
            await self._service.settle(end_s)

    def close(self) -> None:
        self._swapped = None
        if self._notices is not None:
            self._notices.cancel()
        if self._service is not None:
            self._service.stop()

    def tick(self) -> None:
        """To be called while nothing is in flight; otherwise the data path does it."""
        if self._service is not None:
            self._service.tick(is_idle=True)

    def on_link(self, link: PeerLink) -> None:
        if self._service is not None:
            self._service.on_link(link)

    def set_state(self, state: NodeState) -> None:
        self._state = state
        if self._service is not None:
            self._service.set_state(state)

    def take_order(self, key: str, value: str) -> None:
        """An order about a home, or of `recover`."""
        if key == "recover" and self._service is not None:
            self._service.decide(*json.loads(value))
        if key == "home" and self._service is not None:
            verb, datacenter, rule = value.split("\n", 2)
            self._service.move_home(rule, datacenter, is_forced=verb == "force")

    def suspend(self, is_suspended: bool) -> None:
        """Keep the log away from a datastore that is another node's, or may be."""
        self._is_suspended = is_suspended
        if self._service is not None:
            self._service.suspend(is_suspended)

    def configure(self, timeout_ms: int, *, keeps_strays: bool) -> None:
        self._timeout_ms, self.keeps_strays = timeout_ms, keeps_strays
        if self._service is not None:
            self._service.set_timeout(timeout_ms)
            self._service.keeps_strays = keeps_strays

    def answer(self, _verb: str, subject: str, reply: Callable[[int, str], object]) -> None:
        """Give the admin process the `positions` of this moment, or the outcome of a forced `election`."""
        service = self._service
        if subject == "positions":
            reply(200, json.dumps(positions_of(service.node, self._views.view.topology.local.dc) if service else {}))
        elif service is None:
            reply(409, "this node has no replication log; see `replication:`")
        elif service.force_election():
            reply(200, "")
        else:
            reply(409, "nothing was changed: no shard of this node can use a forced election; see dynomite-mp recover")

    async def reload(self, keys: list[bytes], datacenter: str) -> list[bytes]:
        """Takes the values of that other datacenter, or of this one's leaders. Returns the keys that have not come."""
        service = self._service
        if service is None:
            return []
        return await (service.reload_from(datacenter, keys) if datacenter else service.reload(keys))

    def report(self, bulletin: Bulletin) -> Bulletin:
        """Adds the log's rows. To be called once a second."""
        if self._service is None:
            files = () if self._context.index else set_aside_rows(self._context.data_dir)
            return replace(bulletin, recoveries=bulletin.recoveries + files)
        service = self._service
        homes = tuple(HomeRow(rule, ", ".join(sorted(names))) for rule, names in service.node.homes().items())
        shares_strays = self.keeps_strays and len(service.node.replicas) > 1
        strays = (RecoveryRow("", SHARED_STRAYS),) if shares_strays else ()
        return replace(
            bulletin, replicas=service.rows(), datacenters=lag_rows(service.node), homes=homes,
            conflict_counts=service.conflicts.counts(), conflicts=service.conflicts.latest(),
            recoveries=recovery_rows(service.node) + set_aside_rows(self._context.data_dir) + strays,
        )  # fmt: skip

    def _on_readable(self, is_readable: bool) -> None:
        if is_readable != self.is_in_sync:
            self.is_in_sync = is_readable
            self._replication.log_state(True, is_readable)
        self._context.port.slab.set_gauge("catching_up", not is_readable)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
