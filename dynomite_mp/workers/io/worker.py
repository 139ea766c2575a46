"""The io worker: accepts clients, keeps the datastore connected, and runs the turns of the data path.

This module owns the uvloop callbacks (the epoll set and the 10 ms timer). It opens the listeners, connects and
reconnects to the datastore, applies settings and drains the worker. Requests pass through `path/request_path`, never
through this file.

    uvloop --readable(epoll set)--> path.turn        doorbell --> drain_ring --> path.turn (other shards' ring buffers)
           --10 ms while in flight-> path.tick       1 s --> tick: gauges, idle buffers
"""

import asyncio
import logging
import math
from dataclasses import replace
from functools import partial
from typing import Any

from dynomite_mp.cluster.log.shards import has_replicas
from dynomite_mp.cluster.log.surroundings import HEARTBEATS
from dynomite_mp.cluster.places import place_of
from dynomite_mp.cluster.route import RouteTable
from dynomite_mp.cluster.topology import Topology
from dynomite_mp.cluster.view import ClusterView
from dynomite_mp.config.reading import Config
from dynomite_mp.config.settings import SETTINGS, told
from dynomite_mp.enums import ClusterMode, DataStore, Missing, NodeState, Role
from dynomite_mp.ipc import messages, proxies
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.spill import SpillDirectory
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.proto.dnode.questions import answer_of
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews
from dynomite_mp.workers.io.applied_keys import AppliedKeys
from dynomite_mp.workers.io.broadcasts import Broadcasts
from dynomite_mp.workers.io.catch_up import WayBack
from dynomite_mp.workers.io.commands.dispatcher import Dispatcher
from dynomite_mp.workers.io.commands.memcache_dispatcher import MemcacheDispatcher
from dynomite_mp.workers.io.commands.sessions import Sessions
from dynomite_mp.workers.io.datastore_link import DatastoreLink
from dynomite_mp.workers.io.gauges import IoGauges
from dynomite_mp.workers.io.listeners import Listeners
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.moves.worker_moves import WorkerMoves
from dynomite_mp.workers.io.path.replication_ring import RemoteLane
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.path.shard_link import ShardLink
from dynomite_mp.workers.io.peer_mesh import PeerMesh
from dynomite_mp.workers.io.timer import IoTimer
from dynomite_mp.workers.io.topology_answer import TopologyAnswer
from dynomite_mp.workers.io.wanted_keys import WantedKeys
from dynomite_mp.workers.links.hooks import GROUP_BASIC, GROUP_TYPED
from dynomite_mp.workers.links.peer_cipher import node_key, secured_by
from dynomite_mp.workers.links.peer_link import PeerLink, count_peer_change, peer_rows
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

POLL_S = 0.010
IDLE_MS = 200  # kept below `peer_silence_ms`, so a longer gap means that this process was paused
SKEW_REPORT_S = 60.0
CALL_ID_BITS = 40  # ids of calls do not repeat after a restart of this process
COPIES_S = 1.0  # at a drain: for other racks to receive the copies of acknowledged writes
PART_S = 0.2  # at a drain: for clients to reach a gap between two requests
FIRST_CATCH_UP_S = 1.0  # clients are accepted once nothing is known to be missing, or after this long
FIRST_DATASTORE_S = 2.0  # the longest wait at the start for the datastore to answer
DISPATCHERS: dict[DataStore, type[Dispatcher | MemcacheDispatcher]] = {
    DataStore.REDIS: Dispatcher,
    DataStore.MEMCACHE: MemcacheDispatcher,
}


class IoWorker(Worker):
    """One data plane process."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__(context)
        config = context.config
        self._loop = asyncio.get_running_loop()
        self._timeout_factor = 1
        self._views = views = ClusterViews(config, context.data_dir)
        self._members = views.view.members()
        self._topology_answer = TopologyAnswer(context.slab_name, config, views.view)
        self._sessions = Sessions(
            listen=str(config.listen), worker_index=context.index, worker_count=config.io_workers,
            topology=self._topology_answer, databases=config.databases,
        )  # fmt: skip
        self._log = WorkerLog(context, views, self.proxies.replication, lambda log: self._dispatcher.serve_log(log))
        topology = self._log.known(views.view.topology)
        self._path = RequestPath(
            self._schedule_turn,
            lambda: self._timer.start_ticking(),
            context.port.slab,
            self._sessions,
            RouteTable(topology),
            shard_index=context.index,
            shard_count=config.io_workers,
            datastore_connections=config.datastore_connections,
            data_store=config.data_store,
        )
        idle_ms = config.peer_silence_ms // (HEARTBEATS if config.has_log else 2)
        self._timer = IoTimer(self._path, self._relieve_pressure, max(min(IDLE_MS, idle_ms), 1), self._log.tick)
        self._spill = SpillDirectory(context.runtime_dir / "spill", config.spill_limit_bytes)
        self._said_ready = 0
        self._links: list[DatastoreLink] = []
        self._first_up = asyncio.Event()
        self._gauges = IoGauges(self._path, context.port.slab)
        self._key = node_key(config)
        self._serve_clients()
        self._mesh = PeerMesh(
            self._path,
            self._loop,
            connections=config.local_peer_connections,
            bind_host=config.dyn_listen.host,
            key=self._key,
            is_secured=secured_by(config.secure_server_option),
            on_change=self._on_peer_change,
        )
        self._skews: dict[str, float] = {}
        self._set_identity()
        self._mesh.has_leads, self._mesh.on_ended = not config.has_log, self._log.on_link
        self._mesh.swap(topology)
        self._is_serving = self._accepts_clients = self._is_draining = self._are_older_far = False
        self._way_back = WayBack(self._path, context.port.slab, self.proxies.replication, self._open_clients)
        self._wanted_keys = WantedKeys(self._path, self.proxies.replication)
        self._applied_keys = AppliedKeys(self.proxies.replication)
        self._listen_to_path()
        self._moves = WorkerMoves(context, self._path, views, self._log, self._on_map)
        for sender, ring in context.port.inbound:
            if sender.role is Role.IO:
                self._path.shards.connect(sender.index, self._shard_link(sender, ring))
        self._follow_topology(topology)

    def _follow_topology(self, topology: Topology) -> None:
        """Apply a topology to the other parts. Call it after the mesh has given the data path its route table."""
        has_place = self._views.stored.map is None and self._views.is_member  # a map's nodes switch one after another
        self._path.questions.place = answer_of(place_of(topology.local).encode()) if has_place else None
        self._dispatcher.context.swap(topology)
        self._log.swap(self._path, topology, self._mesh.links)
        self._moves.swap(topology, self._mesh.links)
        self._way_back.has_others = has_replicas(topology) and not self.config.has_log
        if self._way_back.has_others and not self._path.has_remote_lane():
            self._open_remote_lane()

    def _serve_clients(self) -> None:
        context = self.context
        self._sessions.has_slots = self.config.cluster_mode is ClusterMode.SLOTS
        self._sessions.members = lambda: self._topology_answer.members(self._mesh.links)
        self._listeners = Listeners(self._path, self._gauges, self._key, context.index, self.config, self._sessions)
        self._broadcasts = Broadcasts(self._path, self._on_call, self.config.io_workers)
        dispatcher = DISPATCHERS[self.config.data_store]
        self._dispatcher = dispatcher(self._path, self._sessions, self._broadcasts, self.config, context.datastore)
        self._configure(self.config)

    def _listen_to_path(self) -> None:
        # Detect a pause before peers consider this node unresponsive, and keep hints for it without its knowledge.
        self._path.set_on_stall(self._way_back.on_stall, self.config.peer_silence_ms * 4 // 5)
        self._path.set_on_store_back(self._way_back.on_store_back)
        self._path.set_on_told_behind(self._way_back.on_told_behind)
        self._path.missed.set_on_behind(self.proxies.replication.lane_watch, self._way_back.on_own_missed)
        self._path.leads.set_on_doubt(self.proxies.replication.lead_doubt)
        self._path.holds.set_on_applied(self._applied_keys.add)
        self._path.questions.connect(self._on_call, self.context.boot << CALL_ID_BITS)
        self._set_state(NodeState.NORMAL)
        self._path.set_gossip_text(lambda _address, text: self.proxies.gossip.gossip_text(text))

    def _set_identity(self) -> None:
        """Set the identity and the clock with which this worker timestamps writes."""
        context, config = self.context, self.config
        self._path.stamps.set_identity(
            context.node_id,
            context.boot_id,
            context.index,
            skew_max_ms=config.max_clock_skew_ms,
            shift_ms=config.debug_clock_offset_ms,
            on_skew=self._on_skew,
            keeps_newest=True,
            memory=context.port.memory,
        )

    def _on_skew(self, address: str) -> None:
        """Log that a node's clock is too far ahead, at most once a minute for each node."""
        now_s = self._loop.time()
        if now_s - self._skews.get(address, -math.inf) >= SKEW_REPORT_S:
            self._skews[address] = now_s
            log.error(
                "the clock of %s is more than max_clock_skew_ms (%d) ahead of this node's; set the clocks",
                address or "another node",
                self.config.max_clock_skew_ms,
            )

    def _open_remote_lane(self) -> None:
        """Open the ring buffer to the replication process. It is needed only with other racks or datacenters."""
        replication = Endpoint(Role.REPLICATION, 0)
        port, config = self.context.port, self.config
        for journal in port.journals:  # keys that a killed predecessor was writing or had to repair
            for key in reversed(journal.unsettled()):  # the last ones were most likely in flight
                self.proxies.replication.key_copy(0, key, messages.REASON_DOUBT)
            journal.clear()
        self._path.set_remote(
            RemoteLane(
                port.outbound[replication],
                port.doorbell_of(replication),
                self.proxies.to(replication).outbox,
                port.slab,
                worker_index=self.context.index,
                boot=self.context.boot,
                read_wait_ms=config.peer_timeout_ms(same_datacenter=False, write=False),
                write_wait_ms=config.peer_timeout_ms(same_datacenter=False, write=True),
            ),
            *port.journals,
        )

    def _configure(self, config: Config) -> None:
        self._sessions.read_consistency = config.read_consistency
        self._sessions.write_consistency = config.write_consistency
        self._listeners.config = self._dispatcher.context.config = config
        self._path.fanout.set_remote_reads(config.read_other_datacenters)
        self._path.outcomes.set_read_repairs(config.read_repairs_enabled)
        self._path.configure(
            hash_name=config.hash,
            hash_tag=config.hash_tag,
            owns_empty_tags=config.owns_empty_tags,
            timeout_ms=config.timeout * self._timeout_factor,
            peer_timeout_ms=config.peer_timeout_ms(same_datacenter=True, write=True) * self._timeout_factor,
            peer_silence_ms=config.peer_silence_ms,
            client_soft_bytes=config.client_soft_budget_bytes,
            client_hard_bytes=config.client_hard_limit_bytes,
            datastore_bytes=config.datastore_budget_bytes,
            peer_bytes=config.peer_budget_bytes,
            process_bytes=config.process_budget_bytes,
            exact_counts=config.exact_counts,
            max_value_bytes=config.max_value_bytes,
            distinct_errors=config.distinct_errors,
        )

    def _shard_link(self, sender: Endpoint, inbound: SpscRing) -> ShardLink:
        port = self.context.port
        outbound, spec = port.outbound[sender], port.specs[sender]
        self._spill.sweep(spec.index, outbound.producer_pos)
        return ShardLink(
            sender.index,
            outbound,
            inbound,
            doorbell=port.doorbell_of(sender),
            spill=self._spill,
            ring_index=spec.index,
            other_record=proxies.Receiver(self, sender, port, self._spill),
            boot=self.context.boot,
            slab=port.slab,
            data_store=self.config.data_store,
        )

    # ---- lifecycle

    async def start(self) -> None:
        self._loop.add_reader(self._path.fd, self._path.turn)
        if self.config.preconnect:
            self._connect_datastore()
            try:
                await asyncio.wait_for(self._first_up.wait(), FIRST_DATASTORE_S)
            except TimeoutError:
                log.warning("the datastore does not answer yet; clients get an error until it does")
        else:
            self._path.fanout.set_on_demand(self._connect_datastore)
        await self._log.start()
        self._path.shards.open()
        self._is_serving = True
        if self.context.boot > 1 or self.context.node_boot > 1:
            self._path.staleness.has_had_keys()
        why = "the node has started" if self.context.boot == 1 else "an io worker has started"
        self._way_back.begin(why, Missing.EVERYTHING)
        # The sockets are that of `listen` and that of `dyn_listen`, in this order; see _open_clients.
        if self.context.index == 0 or not self.config.has_log:
            self._listeners.open_to_peers(self.context.sockets[1])
        if self._way_back.missing:  # catch-up is usually short, and other racks are not connected yet
            self._loop.call_later(FIRST_CATCH_UP_S, self._open_clients)
        else:
            self._open_clients()
        self._timer.start()
        if self.config.io_uring:
            try:
                self._path.share_calls()
            except OSError as refusal:
                log.info("io_uring cannot be used (%s): many clients cost a tenth more CPU", refusal.strerror)
        if self.config.io_workers == 1:  # otherwise each request from another shard would wake this worker twice
            self._path.linger(self.context.port.doorbell.fd)

    def _open_clients(self) -> None:
        """Start accepting clients. Those that connected earlier have waited in the socket's backlog."""
        if not self._accepts_clients and not self._is_draining:
            self._accepts_clients = True
            self._listeners.open_to_clients(self.context.sockets[0], *self.context.sockets[2:])

    async def drain(self, deadline_s: float) -> None:
        """Stop accepting, close each client between two requests, answer the requests received, and close all links."""
        self._is_draining = True
        end = self._loop.time() + deadline_s
        await self._log.leave(end)
        self._listeners.close()
        self._dispatcher.drain()
        self._path.answers.part()
        await self._until_no_clients(min(end, self._loop.time() + PART_S))
        self._path.answers.begin_drain()
        await self._until_no_clients(end)
        self._moves.close()
        await self._log.close(end)
        await self._mesh.settle(min(end, self._loop.time() + COPIES_S))
        self._mesh.close()
        for link in self._links:
            link.close()
        self._path.close_all()
        self._path.turn()  # keys with unconfirmed writes are pushed to the replicas at the end of a turn
        if not self._path.unsure.wanted_keys():
            for wanted in self.context.port.journals[1:]:  # the first stays for the next start, if only workers exit
                wanted.clear()

    async def _until_no_clients(self, end: float) -> None:
        while self._path.clients and self._loop.time() < end:
            await asyncio.sleep(POLL_S)

    def tick(self) -> None:
        self._gauges.refresh(self._links)
        self._path.shrink_idle()
        self._topology_answer.forget()
        self._path.missed.ask_again()
        self._dispatcher.tick()
        self._listeners.tick()
        self._broadcasts.expire()
        # All io workers see the same members, so only the first reports them.
        links = Bulletin(self._members if self.context.index == 0 else (), peer_rows(self._mesh.links))
        links = self._log.report(links)
        alerts = (*SECURITY.alerts(), *self._moves.tick())
        self.slab.post(encode(replace(links, alerts=alerts, certificates=SECURITY.certificates())))
        self._tell_ready(again=True)
        self.proxies.flush()

    # ---- settings that change while the worker runs

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        key, value = setting
        if key == "timeout_factor":
            self._timeout_factor = int(value)
        elif key == "node_state":
            self._set_state(NodeState[str(value).upper()])
        elif key == "election":
            self._log.force_election()
        elif key in SETTINGS:
            self.config = replace(self.config, **{key: told(key, value)})
        else:
            self._mesh.take_order(key, str(value))
            self._log.take_order(key, str(value))
            return
        self._configure(self.config)

    def _set_state(self, state: NodeState) -> None:
        self._path.fanout.set_node_state(state)
        self._path.questions.state = answer_of(b"%d" % state)
        self._log.set_state(state)

    def on_topology(self, topology_version: int, blob: bytes) -> None:
        """Apply a complete new topology. The data path and its links switch over in one step."""
        self._moves.pin()
        self._take_view(self._views.take(blob))
        self.slab.set_gauge("topology_version", topology_version)
        self.slab.count("topology_swaps")

    def _on_map(self) -> None:
        self._take_view(self._views.take())
        self.proxies.gossip.map_changed()

    def _take_view(self, view: ClusterView) -> None:
        self._members = view.members()
        self._topology_answer.take(view)
        topology = self._log.known(view.topology)
        self._mesh.swap(topology)
        self._follow_topology(topology)
        self._note_older()

    def on_topology_order(self, request_id: int, verb: str, changes: str) -> None:
        self._moves.take_order(verb, changes, partial(self.proxies.admin.topology_answer, request_id))

    def on_replica_reply(self, req_id: int, _dc_index: int, status: int, reply: bytes) -> None:
        """Handle a remote datacenter's result for a request at DC_EACH_SAFE_QUORUM."""
        self._path.remote_reply(req_id, status == 0, reply)

    def _on_call(self, call_id: int, address: str, payload: bytes) -> bool:
        """Pass a call to this node's replication process."""
        return self.proxies.replication.peer_call(call_id, address, payload)

    # ---- catch-up of a node that may have missed writes: see catch_up

    def on_node_return(self, missing: int, episode: int) -> None:
        self._way_back.told(Missing(missing), episode)

    def on_store_given(self, is_done: bool, contained_ms: int, until_ms: int) -> None:
        self._way_back.store_given(is_done, contained_ms, until_ms)

    def on_lane_empty(self, address: str, number: int) -> None:
        """Note that a replica in this datacenter has received the writes of this worker that it had missed."""
        self._path.missed.lane_empty(address.encode(), number)

    # ---- copies of keys: see key_holds

    def on_key_hold(self, copy_id: int, keys: list[bytes]) -> None:
        held = self._path.holds.hold_keys(copy_id, keys)
        self.proxies.replication.key_held(copy_id, [(key, self._path.holds.key_known(key)) for key in held])

    def on_key_ask(self, copy_id: int, keys: list[bytes], most: int) -> None:
        self.proxies.replication.key_held(copy_id, self._path.holds.keys_known(keys, most))

    def on_key_sum(self, copy_id: int, keys: list[bytes], bounds: list[list[int]]) -> None:
        self.proxies.replication.key_held(copy_id, self._path.holds.keys_summed(keys, bounds))

    def on_key_apply(self, copy_id: int, rows: list[tuple[bytes, Any, list[bytes]]]) -> None:
        for key, known, commands in rows:
            if not self._path.holds.apply_key(copy_id, key, known, commands):
                self._applied_keys.add(copy_id, key, b"the hold of this key had ended")

    def on_key_want(self, copy_id: int, keys: list[bytes], datacenter: str) -> None:
        if self.config.has_log:
            self._log.reload(copy_id, keys, datacenter)
        else:
            self._wanted_keys.want(copy_id, keys)

    def on_key_release(self, copy_id: int) -> None:
        self._path.holds.release_keys(copy_id)

    def on_key_compared(self, keys: list[bytes]) -> None:
        self._path.unsure.keys_compared(keys)

    def on_key_settled(self, keys: list[bytes]) -> None:
        self._path.unsure.keys_settled(keys)

    def on_peer_answer(self, call_id: int, reply: bytes) -> None:
        self._broadcasts.answered(call_id, reply)

    def on_news(self, number: int, news: bytes) -> None:
        self._broadcasts.from_worker(number, news)

    def on_far_c_nodes(self, are_there: bool, reached_ms: int, are_older: bool, lag_ms: int) -> None:
        self._path.set_far_c_nodes(are_there, reached_ms)
        self._path.unsure.set_far_lag(lag_ms)
        self._are_older_far = are_older
        self._note_older()

    def _note_older(self) -> None:
        self._path.conversations.has_older_nodes = self._are_older_far or any(one.is_older for one in self._mesh.links)

    def on_leading(self, nonce: int, address: str, is_leading: int) -> None:
        """Note that this node, or a node of another rack, has become leader or has stepped down."""
        node = address.encode()
        is_known = self._path.turns.set_leading(node, is_leading)
        self._confirm_leading(nonce, node if is_leading else b"", is_known, self._path.commands.next_lead_epoch())

    def _confirm_leading(self, nonce: int, lead: bytes, is_known: bool, epoch: int) -> None:
        """Confirm a change of leader once the earlier commands have finished, and say if the new leader has them."""
        if self._path.commands.leads_of(epoch):
            self._loop.call_later(POLL_S, self._confirm_leading, nonce, lead, is_known, epoch)
        else:
            self.proxies.replication.leading_seen(nonce, is_known and self._path.turns.has_all(lead))

    def _tell_ready(self, *, again: bool) -> None:
        since_ns = self._path.turns.can_lead()
        if (again or since_ns != self._said_ready) and not self.config.has_log:
            self._said_ready = since_ns
            self.proxies.replication.lead_ready(since_ns)

    def _on_peer_change(self, link: PeerLink) -> None:
        if link.is_for_leads:
            return  # the main connection to the node reports whether it is up
        self._note_older()
        self._log.on_link(link)
        self._moves.on_link(link)
        count_peer_change(self.slab, link, self._mesh.links)
        self.proxies.gossip.link_state(link.node.address, link.is_up)

    # ---- turns and timers of the data path

    def _schedule_turn(self) -> None:
        self._loop.call_soon(self._path.turn)

    def _relieve_pressure(self) -> None:
        self._path.budgets.relieve_pressure()
        self._path.beat()
        self._path.questions.expire()
        self._tell_ready(again=False)
        self._path.holds.expire_holds()

    def drain_ring(self, sender: Endpoint, ring: SpscRing) -> int:
        if sender.role is not Role.IO:
            return super().drain_ring(sender, ring)
        if ring.depth_bytes:
            self._path.turn()  # serves the shard rings
        return 0

    # ---- datastore

    def _connect_datastore(self) -> None:
        if self._links:
            return
        address = self.context.datastore
        if address is None:
            log.error("no datastore is known; every key command is refused")
            return
        for group in (GROUP_BASIC, GROUP_TYPED) if self.context.dialect.upgrade else (GROUP_BASIC,):
            for index in range(self.config.datastore_connections):
                link = DatastoreLink(
                    self._path,
                    self._loop,
                    address,
                    self.context.dialect,
                    group,
                    index,
                    self._on_link_change,
                    self.config.server_retry_timeout,
                )
                self._links.append(link)
                link.start()

    def _on_link_change(self, link: DatastoreLink) -> None:
        self._path.fanout.set_on_demand(None)
        self._gauges.link_changed(link)
        self._gauges.refresh(self._links)
        resp3 = [other for other in self._links if other.group == GROUP_TYPED]
        self._sessions.resp3 = not any(other.is_unsupported for other in resp3)
        self._sessions.ignores_select = any(other.ignores_select for other in self._links)
        if link.hello:
            self._sessions.note_server(link.hello)
        if link.is_up and (self._is_serving or link.times_up > 1):
            self._way_back.begin("the datastore was away", Missing.EVERYTHING)
            self._dispatcher.on_new_datastore()
        if any(o.is_up for o in self._links) and all(o.is_up or o.is_unsupported for o in self._links):
            self._first_up.set()
