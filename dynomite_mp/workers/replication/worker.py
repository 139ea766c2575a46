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
import logging
from collections.abc import Awaitable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Any

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.cluster.log.shards import shard_counts
from dynomite_mp.cluster.replicas.hints import Bounds, DirtyReason
from dynomite_mp.cluster.replicas.key_sources import Sources
from dynomite_mp.cluster.topology import Topology
from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.enums import Missing, Role
from dynomite_mp.ipc import messages
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.message_codec import (
    COPY_DISORDERED,
    COPY_FORGOTTEN,
    COPY_LACKING,
    COPY_READ,
    COPY_SKIPPED,
    COPY_UNHEARD,
)
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews, token_of
from dynomite_mp.workers.links.peer_cipher import node_key, secured_by
from dynomite_mp.workers.links.peer_link import PeerLink, count_peer_change, lag_rows, peer_rows
from dynomite_mp.workers.replication.calls import CallWays, PeerCalls
from dynomite_mp.workers.replication.catch_up.catch_up import Returning
from dynomite_mp.workers.replication.catch_up.keys_from_leads import KeysFromLeads
from dynomite_mp.workers.replication.catch_up.known_to_peers import KnownPlace
from dynomite_mp.workers.replication.catch_up.store_copy import StoreCopy
from dynomite_mp.workers.replication.catch_up.store_lending import StoreLending
from dynomite_mp.workers.replication.catch_up.warm_up import KEEPS_NOTHING, NEW, WarmUp
from dynomite_mp.workers.replication.cluster_scan import ClusterScan
from dynomite_mp.workers.replication.cut_links import CutLinks
from dynomite_mp.workers.replication.datacenters.arrivals import Arrivals
from dynomite_mp.workers.replication.datacenters.mesh import WanMesh
from dynomite_mp.workers.replication.datacenters.path import WanPath
from dynomite_mp.workers.replication.file_sync import FileSync, file_sync_of
from dynomite_mp.workers.replication.hint_delivery import HintLanes
from dynomite_mp.workers.replication.hint_lane import now_ms
from dynomite_mp.workers.replication.key_copies.copies import KeyCopies
from dynomite_mp.workers.replication.leader_handover import Leadership
from dynomite_mp.workers.replication.peer_poll import PeerPoll
from dynomite_mp.workers.replication.relay import Relay
from dynomite_mp.workers.replication.repair.repairs import Repairs
from dynomite_mp.workers.replication.repair.unfinished_keys import UnfinishedKeys
from dynomite_mp.workers.replication.report_relay import ReportRelay
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

TICK_S = 0.010
DRAIN_POLL_S = 0.010
ORPHAN_S = 1.5
LAG_MS = 500
SETTLED_MS = 1000  # a value that was published just before a write came may be on its way as long as that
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
        self._leadership = self._leading()
        self.hints = self._missed_writes()
        self._cut_links = CutLinks(self.calls, self.hints.pending, lambda: self._leadership.is_leading, self._on_kept)
        self._syncs: list[asyncio.Task[None]] = []
        self._file_sync = file_sync_of(context)
        self._dropped: dict[Endpoint, int] = {}  # records that io workers gave up, as far as it was told to the lanes
        self._replicas: list[str] = []  # of this datacenter
        self._views = ClusterViews(config, context.data_dir)
        self.copies = KeyCopies(
            self.calls, self.proxies.io, config.io_workers, self._sources(self._views.view.topology), context.dialect
        )
        self.copies.offers.owed = self.hints.pending
        self._from_leads = KeysFromLeads(self.proxies.io, config.io_workers)
        self._rack_nodes = 1
        self._arrivals = Arrivals(self.calls, self._reached_ms)
        self._far_c: set[str] = set()  # addresses of C nodes of other datacenters, since they were connected last
        self._store = StoreClient(context.datastore, context.dialect)
        self._is_in_sync = False  # the replicas of the replication log, as the io worker says
        self._open_cluster_scan()
        self._place = KnownPlace(self.calls, has_gossip=config.enable_gossip, most_ms=config.catch_up_max_ms)
        self.returning = self._way_back()
        self.repairs = Repairs(context, self.calls, self.copies, self.hints, self._is_whole, self._lagging)
        if config.has_log:
            self.repairs.repair_by(self._from_leads.fetch)
        journals = context.port.journals
        self._unfinished = UnfinishedKeys(journals, lambda: chain(self.copies.left(), self.repairs.doubted))
        self._answers: set[asyncio.Task[None]] = set()

    @property
    def _is_out_of_sync(self) -> bool:
        return bool(self._cluster_scan.positions) and not self._is_in_sync

    def _is_whole(self, identity: bytes) -> bool:
        return not self._is_out_of_sync if self.config.has_log else self.warm_up.is_whole(identity)

    def on_log_state(self, is_in_sync: bool) -> None:
        self._is_in_sync = is_in_sync

    def _open_cluster_scan(self) -> None:
        self._peer_poll = PeerPoll(self.calls)
        reports = ReportRelay(self.calls, self.proxies.admin).channel
        self.on_report_request, self.on_report_reply = reports.on_request, reports.on_reply
        self._relay = Relay(self.calls, self.config.io_workers, lambda index, *news: self.proxies.io(index).news(*news))
        self._cluster_scan = ClusterScan(
            self.calls,
            lambda: StoreClient(self.context.datastore, self.context.dialect),
            lambda: self.returning.is_returning or self._is_out_of_sync,
        )

    def _missed_writes(self) -> HintLanes:
        config = self.config
        bounds = Bounds(config.hint_log_bytes_max, config.hint_age_ms_max)
        hints = HintLanes(self.context.data_dir / "hints", self.calls, bounds, config.hint_rate, config.data_store)
        hints.tell_empty = lambda worker, address, number: self.proxies.io(worker).lane_empty(address, number)
        self._path.set_logs(hints.queue_log, hints.log_of, hints.wrote, config.hint_age_ms_max)
        return hints

    def _leading(self) -> Leadership:
        return Leadership(
            self.calls,
            self.config.io_workers,
            lambda worker, nonce, address, is_leading: self.proxies.io(worker).leading(nonce, address, is_leading),
            lambda: self.returning.is_lacking,
            lambda address: self.hints.pending(address),
            lambda: self._cut_links.yields,
        )

    def _way_back(self) -> Returning:
        config, slab, store = self.config, self.context.port.slab, self.context.datastore
        self._store_copy: StoreCopy | None = None
        self._lending: StoreLending | None = None
        if replication := self.context.dialect.replication:
            follower = None if config.is_on_disk or config.datastore_tls else store
            self._store_copy = StoreCopy(self.calls, follower, self._store, replication, self._tell_given)
            self._lending = StoreLending(
                self.calls, store, self._store, replication, lambda: not self.returning.is_returning
            )
        returning = Returning(self.calls, self.copies, self._tell_return, config.io_workers, config.catch_up_max_ms)
        returning.is_kept_at = self._cut_links.keeps_writes
        self.warm_up = WarmUp(
            self.calls,
            self.copies,
            self._from_leads,
            self._store_copy,
            self._store,
            slab,
            mode=config.warm_up,
            state_file=self.context.data_dir / "warm_up",
            own_rack_nodes=lambda: self._rack_nodes,
            missed=returning.missed,
            untold_ms=self._untold_ms,
            takes_over=self.context.boot > 1,
            knows_across_starts=config.is_on_disk or not self.context.dialect.log_files,
        )
        if store is not None and store.managed and self.context.boot == 1:  # else only this process is new
            if self.context.node_boot == 1:
                self.warm_up.mark_empty(NEW)
            elif config.datastore_persistence is DatastorePersistence.NONE or not self.context.dialect.log_files:
                self.warm_up.mark_empty(KEEPS_NOTHING)
        returning.steps += [self._place.step, self.warm_up.step]
        return returning

    async def start(self) -> None:
        self.repairs.tell_compared = self._tell_compared
        self.repairs.tell_settled = self._tell_settled
        self.repairs.rounds.on_unproven = self._doubt
        self.repairs.doubted.is_early = self._is_behind
        self.repairs.rounds.has_writes = self.returning.has_writes
        self._loop.add_reader(self._path.fd, self._path.turn)
        self.calls.start()
        self._swap(self._views.view.topology)
        if self.config.has_log:
            files = FileSync(self.context.data_dir, ("*/entries-*", "*/outbox-*"), self._sync_pause_s, "log")
            self._syncs.append(self._loop.create_task(files.run()))
        else:
            if self.context.boot > 1:
                self.returning.take_over()
                self.repairs.doubted.want_all(self._unfinished.take_over())
            self._leadership.start()
            self.hints.start()
            self._syncs.append(self._loop.create_task(self._sync_hints()))
        if self._file_sync is not None:
            self._syncs.append(self._loop.create_task(self._file_sync.run()))
        self._doubt_datastore()

    def _doubt_datastore(self) -> None:
        """After a failure of the machine, once there are replicas to compare it with."""
        if self._file_sync is not None and self._replicas and not self.config.has_log and self._file_sync.begin():
            self.hints.lane(self.calls.local_address).log.mark_dirty(DirtyReason.MACHINE, now_ms())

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
        self._unfinished.forget_done()
        self.returning.close()
        if self._lending is not None:
            self._lending.close()
        self._store.close()
        self._cluster_scan.close()
        self._peer_poll.close()
        self._leadership.close()
        self._cut_links.close()
        self._arrivals.close()
        for sync in self._syncs:
            sync.cancel()
        if self._file_sync is not None:
            self._file_sync.end()
        self._mesh.close()
        self.hints.close()
        self.repairs.close()
        self.calls.close()
        self._path.close_all()
        self._path.close_queues()

    def tick(self) -> None:
        self._path.shrink_idle()
        self.calls.path.shrink_idle()
        self.copies.count(self.slab)
        self._unfinished.forget_done()
        self._watch_overflow()
        self.hints.tick()
        self._path.tick_queues(now_ms())
        lags = {} if self.config.has_log else self._path.lags()  # the io worker reports those of the log
        if lags or self._far_c:
            self._tell_far_c()
        for name, value in self._path.figures().items():
            self.slab.set_gauge(name, value)
        self.repairs.tick()
        self._peer_poll.tick()
        links, hints, repairs = peer_rows(self._mesh.links), self.hints.rows(), self.repairs.rows()
        links += self._peer_poll.rows()
        self.slab.post(encode(Bulletin((), links, lag_rows(lags), hints=hints, repairs=repairs)))

    def _watch_overflow(self) -> None:
        """What an io worker dropped before this process began counts too: it may have been dropped for its absence."""
        for sender, ring in self.port.inbound:
            if sender.role is Role.IO and ring.dropped > self._dropped.get(sender, 0):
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

    def on_key_copy(self, _sender: Endpoint, _token: int, key: bytes, reason: int) -> None:
        if reason == COPY_READ:
            self.repairs.reads.want(key)
            return
        if reason == COPY_UNHEARD:
            self.repairs.unheard.want(key)
            return
        if key == messages.ANY_KEY and reason == COPY_FORGOTTEN:
            self.warm_up.forget_identity()
            return
        if key == messages.ANY_KEY:
            self.hints.lane(self.calls.local_address).log.mark_dirty(DirtyReason.SCRIPT, now_ms())
            return
        if reason == messages.REASON_DOUBT:
            self._doubt((key,))
            return
        self._unfinished.note(key)
        self.slab.count("key_copies_received")
        if reason in (COPY_FORGOTTEN, COPY_LACKING):
            self.copies.want_lacking((key,), is_again=reason == COPY_LACKING)
            return
        self.copies.want((key,), is_order=reason in (COPY_DISORDERED, COPY_SKIPPED))

    def _doubt(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            self._unfinished.note(key)
            self.repairs.doubted.want(key)

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        self._mesh.take_order(setting[0], str(setting[1]))
        self.repairs.take_order(setting[0], str(setting[1]))

    def on_node_event(self, sender: Endpoint, what: str, episode: int, missing: int) -> None:
        self.returning.on_event(sender.index, what, episode, Missing(missing))

    def on_lane_watch(self, sender: Endpoint, address: str, number: int) -> None:
        self.hints.watch(sender.index, address, number)
        self._cut_links.note_missed(address)

    def _on_kept(self) -> None:
        self.returning.note_kept()
        self._leadership.note_kept()

    def _tell_return(self, worker: int, missing: Missing, episode: int) -> None:
        self.proxies.io(worker).node_return(missing, episode)

    def _is_behind(self) -> bool:
        """Whether writes are on their way that would look like differences: to this node, from it to a replica, or to
        another datacenter, if these are there."""
        return self.returning.is_returning or self.hints.is_bringing() or self._far_lag_ms() > 0

    def _far_lag_ms(self) -> int:
        """How old the oldest write is that waits for a datacenter which answers; 0: no more than is usual."""
        reached = {link.node.dc for link in self._mesh.links if link.is_up}
        oldest_ms = max((lag[2] for dc, lag in self._path.lags().items() if dc in reached), default=0)
        return oldest_ms if oldest_ms > LAG_MS else 0

    def _lagging(self) -> list[str]:
        """The datacenters for which a write has waited for longer than is usual, whether they answer or not."""
        return [dc for dc, lag in self._path.lags().items() if lag[2] > LAG_MS]

    def _tell_compared(self, keys: list[bytes]) -> None:
        for worker in range(self.config.io_workers):
            self.proxies.io(worker).key_compared(keys)

    def _tell_settled(self, keys: list[bytes]) -> None:
        for worker in range(self.config.io_workers):
            self.proxies.io(worker).key_settled(keys)

    def _tell_given(self, is_done: bool, contained_ms: int, until_ms: int) -> None:
        for worker in range(self.config.io_workers):
            self.proxies.io(worker).store_given(is_done, contained_ms, until_ms)

    def on_key_held(self, sender: Endpoint, copy_id: int, rows: Sequence[tuple[bytes, Any]]) -> None:
        self.copies.on_held(sender.index, copy_id, rows)

    def on_key_came(self, copy_id: int, failed: Sequence[bytes]) -> None:
        self._from_leads.on_came(copy_id, failed)

    def on_key_applied(self, copy_id: int, rows: Sequence[tuple[bytes, bytes]]) -> None:
        self.copies.on_applied(copy_id, rows)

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
        return await self._cluster_scan.answer(word, *args)

    def on_lead_ready(self, sender: Endpoint, since_ns: int) -> None:
        self._leadership.note_ready(sender.index, since_ns)

    def on_lead_doubt(self, address: str) -> None:
        self._leadership.note_doubt(address)

    def on_leading_seen(self, nonce: int, is_known: bool) -> None:
        self._leadership.note_seen(nonce, is_known)

    async def _answer(self, worker: int, call_id: int, answer: Awaitable[bytes]) -> None:
        self.proxies.io(worker).peer_answer(call_id, await answer)

    def _swap(self, topology: Topology) -> None:
        self._cluster_scan.swap(topology)
        self._cluster_scan.token_of = partial(token_of, self.config)
        self._cluster_scan.positions = shard_counts(topology) if self.config.has_log else {}
        self._peer_poll.swap(topology)
        self._relay.swap(topology)
        self._mesh.swap(topology)
        self.calls.swap(topology)
        self.hints.swap(topology)
        self._leadership.swap(topology)
        self._cut_links.swap(topology)
        racks = topology.local_dc.racks
        self._replicas = [node.address for rack in racks for node in rack.nodes] if len(racks) > 1 else []
        self.copies.offers.sources = self._sources(topology)
        self.repairs.swap(topology)
        self.returning.swap(topology)
        self._place.swap(topology)
        self._arrivals.swap(topology)
        if self._store_copy is not None:
            self._store_copy.swap(topology)
        self._rack_nodes = len(topology.local_rack.nodes)

    def _sources(self, topology: Topology) -> Sources:
        return Sources(topology, hash_name=self.config.hash, hash_tag=self.config.hash_tag)

    def on_topology(self, topology_version: int, blob: bytes) -> None:
        self._swap(self._views.take(blob).topology)
        self._doubt_datastore()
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
        if link.is_up:
            self._far_c -= {link.node.address}
            self._far_c |= set() if link.is_ours else {link.node.address}
            self._tell_far_c()

    def _tell_far_c(self) -> None:
        """To all io workers, and now and then again: what is known of other datacenters."""
        present = {link.node.address for link in self._mesh.links}
        reached_ms = self._arrivals.reached_ms()
        are_older = any(link.is_older for link in self._mesh.links)
        for worker in range(self.config.io_workers):
            self.proxies.io(worker).far_c_nodes(bool(self._far_c & present), reached_ms, are_older, self._far_lag_ms())

    def _untold_ms(self) -> int:
        """How old the oldest write is that another datacenter is still to get, and no other rack here has."""
        return 0 if self._replicas else max((lag[2] for lag in self._path.lags(now_ms()).values()), default=0)

    def _reached_ms(self) -> int:
        lags = self._path.lags()
        oldest_ms = lags[min(lags)][2] if lags else 0
        return now_ms() - oldest_ms - SETTLED_MS
