"""The replication process: everything between datacenters that may lag.

What it is: the cold side of `datacenters/path`: it drains the io workers' rings into it, keeps its links, and carries
verdicts back. Without other datacenters it takes topologies and answers probes, and has nothing to send.

What it is not: no io worker waits for it, except for DC_EACH_SAFE_QUORUM.

    io[k] --REPLICATE--> drain_ring --> WanPath --> other datacenters
    io[k] <--REPLICA_REPLY-- on_verdict <--+
    io[k] --HINT--> drain_ring --> WanPath: log of the replica --> HintLanes --> replicas of this datacenter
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
from dynomite_mp.compat.fanout.catch_up import CatchUp
from dynomite_mp.compat.fanout.datacenters.mesh import WanMesh
from dynomite_mp.compat.fanout.datacenters.path import WanPath
from dynomite_mp.compat.fanout.hint_delivery import HintLanes
from dynomite_mp.compat.fanout.hint_lane import now_ms
from dynomite_mp.compat.fanout.hints import Bounds, DirtyReason
from dynomite_mp.compat.fanout.incomplete_logs import COMPARE_VERB, LACKING_VERB, DirtyLanes
from dynomite_mp.enums import Role
from dynomite_mp.ipc import messages
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.membership.topology import Topology
from dynomite_mp.replication.log.shards import shard_counts
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews, token_of
from dynomite_mp.workers.links.peer_cipher import node_key, secured_by
from dynomite_mp.workers.links.peer_link import PeerLink, count_peer_change, lag_rows, peer_rows
from dynomite_mp.workers.replication.calls import CallWays, PeerCalls
from dynomite_mp.workers.replication.cluster_scan import ClusterScan
from dynomite_mp.workers.replication.file_sync import FileSync, file_sync_of
from dynomite_mp.workers.replication.peer_poll import PeerPoll
from dynomite_mp.workers.replication.relay import Relay
from dynomite_mp.workers.replication.repair.repairs import Repairs
from dynomite_mp.workers.replication.report_relay import ReportRelay
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

TICK_S = 0.010
DRAIN_POLL_S = 0.010
ORPHAN_S = 1.5
LAG_MS = 500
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
        self._path = WanPath(
            lambda: self._loop.call_soon(self._path.turn),
            lambda: self._loop.call_later(TICK_S, self._on_tick),
            context.port.slab,
            self._on_verdict,
            reply_timeout_ms=config.peer_timeout_ms(same_datacenter=False, write=True),
            peer_bytes=config.peer_budget_bytes,
            data_store=config.data_store,
        )
        ways = CallWays(
            config.dyn_listen.host,
            node_key(config),
            secured_by(config.secure_server_option),
            deadline_ms=config.peer_timeout_ms(same_datacenter=False, write=True),
            data_store=config.data_store,
        )
        self._mesh = WanMesh(
            self._path,
            self._loop,
            connections=config.remote_peer_connections,
            bind_host=ways.bind_host,
            key=ways.key,
            is_secured=ways.is_secured,
            on_change=self._on_peer_change,
        )
        self.calls = PeerCalls(self._loop, context.port.slab, ways)
        self.hints = self._missed_writes()
        self._syncs: list[asyncio.Task[None]] = []
        self._file_sync = file_sync_of(context)
        self._dropped: dict[Endpoint, int] = {}  # records that io workers gave up, as far as it was told to the lanes
        self._replicas: list[str] = []  # of this datacenter
        self._views = ClusterViews(config, context.data_dir)
        self._topology = self._views.view.topology
        self._fans_out = False
        self._is_in_sync = False  # the replicas of the replication log, as the io worker says
        self._reloads: dict[int, asyncio.Future[Sequence[bytes]]] = {}
        self._reload_ids = itertools.count(1)
        self._open_cluster_scan()
        self.repairs = Repairs(context, self.calls, self._copy, self._is_whole, self._lagging)
        self._dirty = DirtyLanes(self.hints, self.calls, self.repairs.rounds.compare)
        self.repairs.rounds.lacking = self._dirty.lacking
        self.calls.handlers.update({COMPARE_VERB: self.repairs.rounds.compare, LACKING_VERB: self._dirty.on_lacking})
        self._catch_up = CatchUp(context, self.calls, self.hints, self.repairs.repair_keys)
        self._is_catching_up = False
        self._answers: set[asyncio.Task[None]] = set()

    @property
    def _is_out_of_sync(self) -> bool:
        return self._is_catching_up if self._fans_out else bool(self._cluster_scan.positions) and not self._is_in_sync

    def _is_whole(self, identity: bytes) -> bool:
        return self._catch_up.is_checked(identity) if self._fans_out else not self._is_out_of_sync

    def on_log_state(self, has_log: bool, is_in_sync: bool) -> None:
        self._is_in_sync = is_in_sync
        if has_log == self._fans_out:
            self._set_fan_out(not has_log)

    def _set_fan_out(self, fans_out: bool) -> None:
        self._fans_out = fans_out
        self.repairs.rounds.has_writes = self._catch_up.has_hints if fans_out else lambda: asyncio.sleep(0, True)
        if fans_out:
            self.hints.start()
        else:
            self._path.forget_hint_logs()
            self.hints.set_aside()
        self._swap(self._topology)

    def _open_cluster_scan(self) -> None:
        self._peer_poll = PeerPoll(self.calls)
        reports = ReportRelay(self.calls, self.proxies.admin).channel
        self.on_report_request, self.on_report_reply = reports.on_request, reports.on_reply
        self._relay = Relay(self.calls, self.config.io_workers, lambda index, *news: self.proxies.io(index).news(*news))
        self._cluster_scan = ClusterScan(
            self.calls,
            lambda: StoreClient(self.context.datastore, self.context.dialect),
            lambda: self._is_out_of_sync,
        )

    def _missed_writes(self) -> HintLanes:
        config = self.config
        bounds = Bounds(config.hint_log_bytes_max, config.hint_age_ms_max)
        hints = HintLanes(self.context.data_dir / "hints", self.calls, bounds, config.hint_rate, config.data_store)
        hints.tell_empty = self.proxies.io(0).lane_empty
        self._path.set_logs(hints.queue_log, hints.log_of, hints.wrote, config.hint_age_ms_max)
        return hints

    async def start(self) -> None:
        self._loop.add_reader(self._path.fd, self._path.turn)
        self.calls.start()
        self._set_fan_out(stored_phase.read(self.context.data_dir).fans_out)
        files = FileSync(self.context.data_dir, ("*/entries-*", "*/outbox-*"), self._sync_pause_s, "log")
        self._syncs += [self._loop.create_task(files.run()), self._loop.create_task(self._sync_hints())]
        if self._file_sync is not None:
            self._syncs.append(self._loop.create_task(self._file_sync.run()))

    @property
    def _sync_pause_s(self) -> float:
        return max(SYNC_MIN_S, self.config.hint_sync_ms / 1000)

    async def _sync_hints(self) -> None:
        """At most hint_sync_ms of hints are lost with the machine."""
        while True:
            await asyncio.sleep(self._sync_pause_s)
            await self.hints.sync()

    async def drain(self, deadline_s: float) -> None:
        """What the io workers have handed over is sent and answered, as far as the time allows."""
        end = self._loop.time() + deadline_s
        # Without a supervisor the io workers drain meanwhile; what they still hand over has to reach the logs.
        last = min(end, self._loop.time() + ORPHAN_S) if self.is_orphan else 0.0
        while (self._path.owes() and self._loop.time() < end) or self._loop.time() < last:
            await asyncio.sleep(DRAIN_POLL_S)
        self._catch_up.close()
        self._cluster_scan.close()
        self._peer_poll.close()
        for sync in self._syncs:
            sync.cancel()
        if self._file_sync is not None:
            self._file_sync.end()
        self._mesh.close()
        self.hints.close()
        self.repairs.close()
        self._dirty.close()
        self.calls.close()
        self._path.close_all()
        self._path.close_queues()

    def tick(self) -> None:
        self._path.shrink_idle()
        self.calls.path.shrink_idle()
        self._watch_overflow()
        self.hints.tick()
        self._path.tick_queues(now_ms())
        lags = self._path.lags() if self._fans_out else {}  # the io worker reports those of the log
        for name, value in self._path.figures().items():
            self.slab.set_gauge(name, value)
        self.repairs.tick()
        self._dirty.tick()
        self._peer_poll.tick()
        links, hints, repairs = peer_rows(self._mesh.links), self.hints.rows(), self.repairs.rows()
        links += self._peer_poll.rows()
        self.slab.post(encode(Bulletin((), links, lag_rows(lags), hints=hints, repairs=repairs)))

    def _watch_overflow(self) -> None:
        """What an io worker dropped before this process began counts too: it may have been dropped for its absence."""
        for sender, ring in self.port.inbound:
            if self._fans_out and sender.role is Role.IO and ring.dropped > self._dropped.get(sender, 0):
                self._dropped[sender] = ring.dropped
                self.hints.overflowed(self._replicas)

    def drain_ring(self, sender: Endpoint, ring: SpscRing) -> int:
        if sender.role is not Role.IO:
            return super().drain_ring(sender, ring)
        return self._path.drain(ring, self.receivers[sender], now_ms())

    def on_replicate(self, _sender: Endpoint, *fields: object) -> None:
        """A record too large for the ring, which came by file."""
        self._path.replicate_payload(messages.encode(messages.REPLICATE, *fields), now_ms())

    def on_hint(self, _sender: Endpoint, *fields: object) -> None:
        """The same of a hint."""
        self._path.hint_payload(messages.encode(messages.HINT, *fields), now_ms())

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        self._mesh.take_order(setting[0], str(setting[1]))
        self.repairs.take_order(setting[0], str(setting[1]))

    def on_lane_watch(self, _sender: Endpoint, address: str, number: int) -> None:
        self.hints.watch(address, number)

    def _lagging(self) -> list[str]:
        """The datacenters for which a write has waited for longer than is usual, whether they answer or not."""
        return [dc for dc, lag in self._path.lags().items() if lag[2] > LAG_MS]

    async def _copy(self, keys: Sequence[bytes], sources: Sequence[str]) -> Collection[bytes]:
        """Replace this node's values by those of the `sources`. Return the keys for which that has failed.

        The io worker reloads them in order with other writes. Under fan-out it can do so only from an earlier release.
        """
        far = {node.address: node.dc for node in self._topology.nodes() if node.dc != self._topology.local.dc}
        datacenter = min((far.get(source, "") for source in sources), default="")
        failed = keys if self._fans_out and datacenter else await self._reload(keys, datacenter)
        return await self._catch_up.copy(failed, sources) if self._fans_out and failed else failed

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
        answer = self.calls.answer(payload) if address else self._own_call(sender.index, *msgpack.unpackb(payload))
        task = self._loop.create_task(self._answer(sender.index, call_id, answer))
        self._answers.add(task)
        task.add_done_callback(self._answers.discard)

    async def _own_call(self, worker: int, word: str, *args: Any) -> bytes:
        if word == "tell":
            return await self._relay.tell(worker, *args)
        if word == "heard":
            self._relay.heard(*args)
            return b""
        if word == "is_missing_writes":  # the argument says that the outcome of a write is unknown
            if args[0] and self._fans_out:
                self._catch_up.mark(DirtyReason.UNSENDABLE)
            self._is_catching_up = self._fans_out and await self._catch_up.is_missing_writes()
            return bytes(msgpack.packb(self._is_catching_up or not self._fans_out))
        if word == "backlog_ms":  # the argument names the replicas that take no more hints
            names = {node.address for node in self._topology.nodes()} | {dc.name for dc in self._topology.datacenters}
            self._path.tick_queues(now_ms())
            return bytes(msgpack.packb(self.hints.backlog_ms(names.difference(args[0]))))
        return await self._cluster_scan.answer(word, *args)

    async def _answer(self, worker: int, call_id: int, answer: Awaitable[bytes]) -> None:
        self.proxies.io(worker).peer_answer(call_id, await answer)

    def _swap(self, topology: Topology) -> None:
        self._topology = topology
        self._cluster_scan.swap(topology)
        self._cluster_scan.token_of = partial(token_of, self.config)
        self._cluster_scan.positions = {} if self._fans_out else shard_counts(topology)
        self._peer_poll.swap(topology)
        self._relay.swap(topology)
        self._mesh.swap(topology)
        self.calls.swap(topology)
        racks = topology.local_dc.racks
        self._replicas = [node.address for rack in racks for node in rack.nodes] if len(racks) > 1 else []
        self.repairs.swap(topology)
        self._dirty.swap(topology)
        self._catch_up.swap(topology)
        if self._fans_out:
            self.hints.swap(topology)
            if self._file_sync is not None and self._replicas and self._file_sync.begin():
                self._catch_up.mark(DirtyReason.MACHINE)

    def on_topology(self, topology_version: int, blob: bytes) -> None:
        self._swap(self._views.take(blob).topology)
        if topology_version != self.slab.get("topology_version"):
            self.slab.set_gauge("topology_version", topology_version)
            self.slab.count("topology_swaps")

    def _on_tick(self) -> None:
        if self._path.tick():
            self._loop.call_later(TICK_S, self._on_tick)

    def _on_verdict(self, worker: int, req_id: int, dc_index: int, status: int, reply: bytes) -> None:
        self.proxies.io(worker).replica_reply(req_id, dc_index, status, reply)

    def _on_peer_change(self, link: PeerLink) -> None:
        count_peer_change(self.slab, link, self._mesh.links)
        self.proxies.gossip.link_state(link.node.address, link.is_up)
