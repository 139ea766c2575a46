"""The replication process: repairs, commands that need every node, health reports and file syncs.

The log itself runs in the first io worker. While the node replicates by fan-out, this process also holds
compat.fanout.process.

    io[k] --PEER_CALL--> PeerCalls.answer --PEER_ANSWER--> io[k]     what other nodes' replication processes ask
"""

import asyncio
import gc
import itertools
import logging
from collections.abc import Awaitable, Collection, Sequence
from functools import partial
from typing import Any

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.compat import stored_phase
from dynomite_mp.compat.fanout.process import FanoutProcess
from dynomite_mp.compat.netflix.node_key import node_key
from dynomite_mp.compat.switch import Phase
from dynomite_mp.enums import NodeState, Role
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.membership.topology import Topology
from dynomite_mp.replication.log.shards import shard_counts
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.calls.peer_calls import CallWays, PeerCalls
from dynomite_mp.workers.cluster_view import ClusterViews, token_of
from dynomite_mp.workers.links import disk_notices
from dynomite_mp.workers.links.peer_cipher import secured_by
from dynomite_mp.workers.links.peer_link import PEER_SETTING
from dynomite_mp.workers.links.store_stream import ACCESS
from dynomite_mp.workers.replication.cluster_scan import ClusterScan
from dynomite_mp.workers.replication.file_sync import FileSync, file_sync_of
from dynomite_mp.workers.replication.peer_poll import PeerPoll
from dynomite_mp.workers.replication.repair.repairs import Repairs
from dynomite_mp.workers.replication.report_relay import ReportRelay
from dynomite_mp.workers.replication.store_client import StoreClient, extend_timeouts

log = logging.getLogger("dynomite_mp.replication")

DRAIN_POLL_S = 0.010
ORPHAN_S = 1.5
RELOAD_S = 30.0
SYNC_MIN_S = 0.050
COLLECT_EVERY = 50_000  # objects: a batch of missed writes has as many for a moment, and no cycles


class ReplicationWorker(Worker):
    """One process a node."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__(context)
        config = context.config
        gc.set_threshold(COLLECT_EVERY)
        self._loop = asyncio.get_running_loop()
        self._ways = CallWays(
            config.dyn_listen.host,
            node_key(config),
            secured_by(config.secure_server_option),
            deadline_ms=config.peer_timeout_ms(same_datacenter=False, write=True),
            data_store=config.data_store,
        )
        self._node_slab = Slab.open(context.slab_name) if context.config.datastore is not None else None
        self.calls = PeerCalls(self._loop, context.port.slab, self._ways)
        self._tasks: list[asyncio.Task[None]] = []
        self._file_sync = file_sync_of(context)
        synced = "*/entries-*", "*/outbox-*", "../set-aside*"
        self._log_sync = FileSync(context.data_dir, synced, self._sync_pause_s, "log")
        self._views = ClusterViews(config, context.data_dir, has_log=config.has_log)
        self._topology = self._views.view.topology
        self._fanout: FanoutProcess | None = None
        self._orders: dict[str, str] = {}  # the operator's, for a FanoutProcess that starts later
        self._node_state = NodeState.NORMAL  # as the operator has set it
        self._has_log = True  # as the io worker has last said
        self._is_in_sync = False  # the replicas of the replication log, as the io worker says
        self._reloads: dict[int, asyncio.Future[Sequence[bytes]]] = {}
        self._reload_ids = itertools.count(1)
        self._open_cluster_scan()
        self.repairs = Repairs(context, self.calls, self._copy, self._is_whole, self._lagging)
        self._answers: set[asyncio.Task[None]] = set()

    @property
    def _is_out_of_sync(self) -> bool:
        if self._fanout is not None:
            return self._fanout.is_catching_up or self._node_state is not NodeState.NORMAL
        return bool(self._cluster_scan.positions) and not self._is_in_sync

    def _is_whole(self, identity: bytes) -> bool:
        return self._fanout.is_whole(identity) if self._fanout is not None else not self._is_out_of_sync

    def on_log_state(self, has_log: bool, is_in_sync: bool) -> None:
        self._has_log, self._is_in_sync = has_log, is_in_sync
        if not has_log:
            self._begin_fanout()
        elif self._fanout is not None:
            self._loop.call_soon(self._end_fanout)  # it is reading this message from the ring buffer

    def _begin_fanout(self) -> FanoutProcess:
        if self._fanout is None:
            self._fanout = FanoutProcess(
                self.context, self.proxies, self._ways, self.calls, self.repairs, self._file_sync, self._sync_pause_s
            )
            for order in self._orders.items():
                self._fanout.take_order(*order)
            self._swap(self._topology)
        return self._fanout

    def _end_fanout(self) -> None:
        if self._has_log and self._fanout is not None:
            self._fanout.end()
            self._fanout = None
            self._swap(self._topology)

    def _fanout_for_record(self) -> FanoutProcess | None:
        """A hint may come before the io worker has announced fan-out. After a forced switch, no replica takes it."""
        if self._fanout is None and self.config.has_log and stored_phase.read(self.context.data_dir) >= Phase.SWITCHED:
            log.error("a write from before the switch to the log was not replicated; run `dynomite-mp repair`")
            return None
        return self._begin_fanout()

    def _open_cluster_scan(self) -> None:
        self._peer_poll = PeerPoll(self.calls)
        reports = ReportRelay(self.calls, self.proxies.admin).channel
        self.on_report_request, self.on_report_reply = reports.on_request, reports.on_reply
        self._cluster_scan = ClusterScan(
            self.calls,
            lambda: StoreClient(self.context.datastore, self.context.dialect),
            lambda: self._is_out_of_sync,
        )

    async def start(self) -> None:
        self.calls.start()
        self._swap(self._topology)
        if stored_phase.read(self.context.data_dir).fans_out:
            self._begin_fanout()
        self._tasks.append(self._loop.create_task(self._log_sync.run()))
        if self._file_sync is not None:
            self._tasks.append(self._loop.create_task(self._file_sync.run()))
        if self.config.is_on_disk and (store := self.context.datastore):
            notices = disk_notices.follow(store, self.context.dialect, lambda _: extend_timeouts())
            self._tasks.append(self._loop.create_task(notices))

    @property
    def _sync_pause_s(self) -> float:
        return max(SYNC_MIN_S, self.config.hint_sync_ms / 1000)

    async def drain(self, deadline_s: float) -> None:
        """What the io workers have handed over is sent and answered, as far as the time allows."""
        end = self._loop.time() + deadline_s
        # Without a supervisor the io workers drain meanwhile; what they still hand over has to reach the logs.
        last = min(end, self._loop.time() + ORPHAN_S) if self.is_orphan else 0.0
        while (self._fanout and self._fanout.has_unanswered() and self._loop.time() < end) or self._loop.time() < last:
            await asyncio.sleep(DRAIN_POLL_S)
        self._cluster_scan.close()
        self._peer_poll.close()
        for task in self._tasks:
            task.cancel()
        if self._file_sync is not None:
            self._file_sync.end()
        if self._fanout is not None:
            self._fanout.close()
        self.repairs.close()
        self.calls.close()

    def tick(self) -> None:
        self.calls.path.shrink_idle()
        if self._fanout is not None:
            self._fanout.tick()
        self.repairs.tick()
        self._peer_poll.tick()
        alerts = tuple(one.alert for one in (self._log_sync, self._file_sync) if one is not None and one.alert)
        bulletin = Bulletin((), self._peer_poll.rows(), repairs=self.repairs.rows(), alerts=alerts)
        ACCESS.is_refused = self._node_slab is not None and bool(self._node_slab.totals().get("datastore_refused"))
        self.slab.post(encode(bulletin if self._fanout is None else self._fanout.report(bulletin)))

    def drain_ring(self, sender: Endpoint, ring: SpscRing) -> int:
        if sender.role is not Role.IO or self._fanout is None:
            return super().drain_ring(sender, ring)
        return self._fanout.drain_ring(ring, self.receivers[sender])

    def on_replicate(self, _sender: Endpoint, *fields: object) -> None:
        """Take a record that was too large for the ring buffer, or that came before fan-out began."""
        if fanout := self._fanout_for_record():
            fanout.take_write(*fields)

    def on_hint(self, _sender: Endpoint, *fields: object) -> None:
        if fanout := self._fanout_for_record():
            fanout.take_hint(*fields)

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        if setting[0].startswith(PEER_SETTING):
            self._orders[setting[0]] = str(setting[1])
        elif setting[0] == "node_state":
            self._node_state = NodeState[str(setting[1]).upper()]
        if self._fanout is not None:
            self._fanout.take_order(setting[0], str(setting[1]))
        self.repairs.take_order(setting[0], str(setting[1]))

    def on_hints_watch(self, _sender: Endpoint, address: str, number: int) -> None:
        if self._fanout is not None:
            self._fanout.hints.watch(address, number)
        else:
            self.proxies.io(0).hints_empty(address, number)

    def _lagging(self) -> list[str]:
        return self._fanout.lagging() if self._fanout is not None else []

    async def _copy(self, keys: Sequence[bytes], sources: Sequence[str]) -> Collection[bytes]:
        """Replace this node's values by those of the `sources`. Return the keys for which that has failed.

        The io worker reloads them in order with other writes.
        """
        remote = {node.address: node.dc for node in self._topology.nodes() if node.dc != self._topology.local.dc}
        datacenter = min((remote.get(source, "") for source in sources), default="")
        if self._fanout is not None:
            return await self._fanout.copy(keys, sources, datacenter, self._reload)
        return await self._reload(keys, datacenter)

    async def _reload(self, keys: Sequence[bytes], datacenter: str) -> Sequence[bytes]:
        reload_id = next(self._reload_ids)
        self._reloads[reload_id] = self._loop.create_future()
        self.proxies.io(0).key_want(reload_id, list(keys), datacenter)
        try:
            return await asyncio.wait_for(self._reloads[reload_id], RELOAD_S)
        except TimeoutError:  # the io worker has been restarted
            return keys
        finally:
            del self._reloads[reload_id]

    def on_key_came(self, reload_id: int, failed: Sequence[bytes]) -> None:
        if reload_id in self._reloads and not self._reloads[reload_id].done():
            self._reloads[reload_id].set_result(failed)

    def on_peer_call(self, sender: Endpoint, call_id: int, address: str, payload: bytes) -> None:
        """Another node's replication process asks, or the io worker itself; the answer goes back the same way."""
        answer = self.calls.answer(payload) if address else self._own_call(*msgpack.unpackb(payload))
        task = self._loop.create_task(self._answer(sender.index, call_id, answer))
        self._answers.add(task)
        task.add_done_callback(self._answers.discard)

    async def _own_call(self, word: str, *args: Any) -> bytes:
        if word == "is_missing_writes":  # until fan-out has begun here, that is unknown
            return bytes(msgpack.packb(self._fanout is None or await self._fanout.is_missing_writes(*args)))
        if word == "backlog_ms":
            return bytes(msgpack.packb(self._fanout.backlog_ms(*args) if self._fanout is not None else 0))
        return await self._cluster_scan.answer(word, *args)

    async def _answer(self, worker: int, call_id: int, answer: Awaitable[bytes]) -> None:
        self.proxies.io(worker).peer_answer(call_id, await answer)

    def _swap(self, topology: Topology) -> None:
        self._topology = topology
        self._cluster_scan.swap(topology)
        self._cluster_scan.token_of = partial(token_of, self.config)
        self._cluster_scan.positions = {} if self._fanout is not None else shard_counts(topology)
        self._peer_poll.swap(topology)
        self.calls.swap(topology)
        self.repairs.swap(topology)
        if self._fanout is not None:
            self._fanout.swap(topology)

    def on_topology(self, topology_version: int, blob: bytes) -> None:
        self._swap(self._views.take(blob).topology)
        if topology_version != self.slab.get("topology_version"):
            self.slab.set_gauge("topology_version", topology_version)
            self.slab.count("topology_swaps")
