"""The io worker: accepts clients, keeps the datastore connected, and runs the turns of the data path.

This module owns the uvloop callbacks (the epoll set and the 10 ms timer). It opens the listeners, applies settings and
drains the worker. Requests pass through `path/request_path`, never through this file.

    uvloop --readable(epoll set)--> path.turn        doorbell --> drain_ring --> path.turn (other workers' ring buffers)
           --10 ms while in flight-> path.tick       1 s --> tick: gauges, idle buffers
"""

import asyncio
import logging
from dataclasses import replace
from functools import partial
from typing import Any

from dynomite_mp.compat.commands import FanoutCommands
from dynomite_mp.compat.netflix.node_key import node_key
from dynomite_mp.compat.replication_mode import ReplicationMode
from dynomite_mp.config.reading import Config
from dynomite_mp.config.settings import SETTINGS, told
from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.enums import ClusterMode, DataStore, NodeState, ProcessState, Role
from dynomite_mp.ipc import proxies
from dynomite_mp.ipc.bulletin import Bulletin, encode
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.ipc.spill import SpillDirectory
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.route import RouteTable
from dynomite_mp.membership.topology import Topology
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.protocol.dnode.questions import answer_of
from dynomite_mp.replication.log.environment import HEARTBEATS
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.calls.peer_calls import CallWays, PeerCalls
from dynomite_mp.workers.cluster_view import ClusterViews
from dynomite_mp.workers.io.commands.dispatcher import Dispatcher
from dynomite_mp.workers.io.commands.memcache_dispatcher import MemcacheDispatcher
from dynomite_mp.workers.io.commands.sessions import Sessions
from dynomite_mp.workers.io.datastore_link import DatastoreLink
from dynomite_mp.workers.io.gauges import IoGauges
from dynomite_mp.workers.io.listeners import Listeners
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.moves.worker_moves import WorkerMoves
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.path.worker_link import WorkerLink
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.io.peers.relay import Relay
from dynomite_mp.workers.io.service_watch import ServiceWatch, Sources
from dynomite_mp.workers.io.timer import IoTimer
from dynomite_mp.workers.io.topology_answer import TopologyAnswer
from dynomite_mp.workers.links.hooks import GROUP_BASIC, GROUP_TYPED
from dynomite_mp.workers.links.peer_cipher import secured_by
from dynomite_mp.workers.links.peer_link import PeerLink, count_peer_change, peer_rows
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

POLL_S = 0.010
IDLE_MS = 200
CALL_ID_BITS = 40  # ids of calls do not repeat after a restart of this process
COPIES_S = 1.0  # at a drain: for other racks to receive the copies of acknowledged writes
PART_S = 0.2  # at a drain: for clients to reach a gap between two requests
FIRST_DATASTORE_S = 2.0  # the longest wait at the start for the datastore to answer


class IoWorker(Worker):
    """One data plane process."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__(context)
        config = context.config
        self._loop = asyncio.get_running_loop()
        self._timeout_factor = 1
        self._views = views = ClusterViews(config, context.data_dir, has_log=config.has_log)
        self._members = views.view.members()
        self._topology_answer = TopologyAnswer(context.slab_name, config, views.view)
        self._sessions = Sessions(
            listen=str(config.listen), worker_index=context.index, worker_count=config.io_workers,
            topology=self._topology_answer, databases=config.databases,
        )  # fmt: skip
        self._log = WorkerLog(context, views, self.proxies.replication, lambda log: self._dispatcher.serve_log(log))
        self._log.is_wanted = config.has_log
        topology = self._log.known(views.view.topology)
        self._path = RequestPath(
            self._schedule_turn,
            lambda: self._timer.start_ticking(),
            context.port.slab,
            self._sessions,
            RouteTable(topology),
            worker_index=context.index,
            worker_count=config.io_workers,
            datastore_connections=config.datastore_connections,
            data_store=config.data_store,
        )
        self._path.owners.may_hang = LOG_STORES[config.data_store].commands.may_hang
        idle_ms = config.peer_silence_ms // HEARTBEATS
        self._timer = IoTimer(self._path, self._relieve_pressure, max(min(IDLE_MS, idle_ms), 1), self._log.tick)
        self._spill = SpillDirectory(context.runtime_dir / "spill", config.spill_limit_bytes)
        self._reloads: set[asyncio.Task[None]] = set()
        self._links: list[DatastoreLink] = []
        self._first_up = asyncio.Event()
        self._gauges = IoGauges(self._path, context.port.slab)
        self._key = node_key(config)
        self._serve_clients()
        self._mesh = PeerMesh(
            self._path, self._loop, connections=config.local_peer_connections, bind_host=config.dyn_listen.host,
            key=self._key, is_secured=secured_by(config.secure_server_option), on_change=self._on_peer_change,
        )  # fmt: skip
        self._mode = ReplicationMode(
            context, self._path, self._mesh, self._log, self._broadcasts, self.proxies, self._follow_mode
        )
        self._mesh.on_ended = self._mode.on_link
        self._mesh.swap(topology)
        self._is_serving = False
        self._remote_up: set[str] = set()  # addresses
        self._listen_to_path()
        self._mode.on_remote_link = self._on_remote_change
        obstacle = self._mode.obstacle_to_moves if config.has_log else None
        self._moves = WorkerMoves(context, self._path, self._mesh, views, self._log, self._on_map, obstacle)
        for sender, ring in context.port.inbound:
            if sender.role is Role.IO:
                self._path.other_workers.connect(sender.index, self._worker_link(sender, ring))
        self._follow_topology(topology)

    def _follow_topology(self, topology: Topology) -> None:
        """Apply a topology to the other parts. Call it after the mesh has given the data path its route table."""
        has_place = self._views.stored.map is None and self._views.is_member  # a map's nodes switch one after another
        self._path.questions.place = answer_of(place_of(topology.local).encode()) if has_place else None
        if self._dispatcher.context.is_member and not self._views.is_member:
            self._path.answers.part()  # behind a load balancer, the next connection goes to a member
        self._dispatcher.context.successors = self._topology_answer.successors()
        self._dispatcher.set_member(self._views.is_member)
        self._relay.swap(topology)
        self._mode.swap(topology)
        self._watch.swap(topology)
        self._moves.swap(topology, [*self._mesh.links, *self._mode.remote.links])

    def _follow_mode(self) -> None:
        assert self._mesh.topology is not None
        self._dispatcher.context.swap(self._mesh.topology)
        self._note_older()

    def _serve_clients(self) -> None:
        context = self.context
        self._sessions.has_slots = self.config.cluster_mode is ClusterMode.SLOTS
        self._sessions.sentinel_password = self.config.sentinel_password
        self._sessions.members = lambda: self._topology_answer.members(self._mesh.links)
        self._listeners = Listeners(self._path, self._gauges, self._key, context.index, self.config, self._sessions)
        self._broadcasts = Broadcasts(self._path, self._on_call, self._open_relay())
        sources = Sources(
            config=lambda: self.config,
            log_node=lambda: self._log.node,
            members=self._sessions.members,
            has_datastore=lambda: not self._links or any(link.is_up for link in self._links),
            is_member=lambda: self._moves.serves_keys,
            is_undecided=lambda: self._moves.is_undecided,
            has_older_nodes=lambda: any(not link.is_ours for link in self._mesh.links if link.is_up),
        )
        self._watch = ServiceWatch(sources, self._broadcasts, context.port.slab, is_first=context.index == 0)
        self._watch.on_masters = self._listeners.set_has_master
        self._topology_answer.as_advertised = self._watch.as_advertised
        parts = self._path, self._sessions, self._broadcasts, self.config, context.datastore
        is_redis, more = self.config.data_store is DataStore.REDIS, (self._watch, context.data_dir, self.slab.count)
        self._dispatcher = Dispatcher(*parts, *more) if is_redis else MemcacheDispatcher(*parts)
        self._dispatcher.context.compat = FanoutCommands(self._dispatcher.context)
        self._dispatcher.context.is_moving = lambda: self._moves.is_moving()
        self._dispatcher.context.has_objection = lambda: self._moves.has_objection()
        self._configure(self.config)

    def _open_relay(self) -> Relay:
        context, config = self.context, self.config
        ways = CallWays(
            config.dyn_listen.host, self._key, secured_by(config.secure_server_option),
            config.peer_timeout_ms(same_datacenter=False, write=True), config.data_store,
        )  # fmt: skip
        self._calls = PeerCalls(self._loop, self.slab, ways)
        self._node_slab = Slab.open(context.slab_name)
        self._relay = Relay(
            self._calls, [index for index in range(config.io_workers) if index != context.index],
            lambda index, *broadcast: self.proxies.io(index).broadcast(*broadcast), context.boot << CALL_ID_BITS,
            lambda: self._node_slab.io_workers(ProcessState.STOPPED, ProcessState.BACKOFF, ProcessState.FAILED),
        )  # fmt: skip
        return self._relay

    def _listen_to_path(self) -> None:
        self._path.questions.connect(self._on_call, self.context.boot << CALL_ID_BITS)
        self._set_state(NodeState.NORMAL)
        self._path.set_gossip_text(lambda _address, text: self.proxies.gossip.gossip_text(text))

    def _configure(self, config: Config) -> None:
        self._sessions.read_consistency = config.read_consistency
        self._sessions.write_consistency = config.write_consistency
        self._listeners.config = self._dispatcher.context.config = config
        self._log.configure(config.timeout * self._timeout_factor, keeps_strays=config.stray_script_keys)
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
            max_value_bytes=config.max_value_bytes,
            distinct_errors=config.distinct_errors,
        )

    def _worker_link(self, sender: Endpoint, inbound: SpscRing) -> WorkerLink:
        port = self.context.port
        outbound, spec = port.outbound[sender], port.specs[sender]
        self._spill.sweep(spec.index, outbound.producer_pos)
        return WorkerLink(
            sender.index,
            outbound,
            inbound,
            doorbell=port.doorbell_of(sender),
            spill=self._spill,
            ring_index=spec.index,
            other_record=proxies.Receiver(self, sender, port, self._spill),
            boot=self.context.boot,
            slab=port.slab,
        )

    # ---- lifecycle

    async def start(self) -> None:
        self._loop.add_reader(self._path.fd, self._path.turn)
        self._calls.start()
        self._moves.suspend_datastore = self._suspend_datastore
        if self.config.preconnect:
            self._connect_datastore()
            try:
                await asyncio.wait_for(self._first_up.wait(), FIRST_DATASTORE_S)
                await asyncio.wait_for(self._moves.ask_datastore(), 2 * FIRST_DATASTORE_S)
            except TimeoutError:
                log.warning("the datastore does not answer yet; clients get an error until it does")
        else:
            self._path.targets.set_on_demand(self._connect_datastore)
        self._is_serving = True
        # The sockets are that of `listen` and that of `dyn_listen`, in this order. Clients wait in the backlog.
        if self.context.index == 0:
            self._listeners.open_to_peers(self.context.sockets[1])
        self._timer.start()
        await self._moves.await_members()
        await self._mode.start()
        self._path.other_workers.open()
        self._watch.start()
        self._listeners.open_to_clients(self.context.sockets[0], *self.context.sockets[2:])
        if self.config.io_uring:
            try:
                self._path.share_calls()
            except OSError as refusal:
                log.info("io_uring cannot be used (%s): many clients cost a tenth more CPU", refusal.strerror)
        if self.config.io_workers == 1:  # otherwise each request from another worker would wake this one twice
            self._path.linger(self.context.port.doorbell.fd)
            self._path.linger(self._calls.path.fd)

    async def drain(self, deadline_s: float) -> None:
        """Stop accepting, close each client between two requests, answer the requests received, and close all links."""
        self._mode.close()
        end = self._loop.time() + deadline_s
        await self._log.leave(end)
        self._watch.stop()
        self._listeners.close()
        self._dispatcher.drain()
        self._path.answers.part()
        await self._until_no_clients(min(end, self._loop.time() + PART_S))
        # A leader's replies and confirmations arrive on its own connection to this node, so that one closes last.
        self._path.answers.begin_drain(with_peers=not self._path.owners.is_logged)
        await self._until_no_clients(end)
        await self._until_last_worker(end)
        await self._log.settle(end)
        self._path.answers.begin_drain()
        await self._until_peers_are_answered(min(end, self._loop.time() + COPIES_S))
        self._moves.close()
        self._log.close()
        await self._mesh.settle(min(end, self._loop.time() + COPIES_S))
        self._mesh.close()
        self._mode.remote.close()
        self._calls.close()
        for link in self._links:
            link.close()
        self._path.close_all()
        self._path.turn()  # queues the hints for the writes that were not answered

    async def _until_no_clients(self, end: float) -> None:
        while self._path.clients and self._loop.time() < end:
            await asyncio.sleep(POLL_S)

    async def _until_peers_are_answered(self, end: float) -> None:
        """Under fan-out, a write without a reply returns as a hint, and the next process would apply it again."""
        while self._path.peer_clients and self._loop.time() < end:
            await asyncio.sleep(POLL_S)

    async def _until_last_worker(self, end: float) -> None:
        """With replicas, the first io worker serves the keys of all others. So it ends after those that drain too."""
        if self.context.index or self.config.io_workers == 1 or self.is_orphan:
            return
        while self._loop.time() < end and self._node_slab.io_workers(ProcessState.DRAINING) - {0}:
            await asyncio.sleep(POLL_S)

    def tick(self) -> None:
        self._gauges.refresh(self._links)
        self._path.shrink_idle()
        self._calls.path.shrink_idle()
        self._topology_answer.forget()
        self._mode.tick()
        self._dispatcher.tick()
        self._listeners.tick()
        self._watch.tick()
        self._broadcasts.expire()
        # All io workers see the same members, so only the first reports them.
        links = Bulletin(self._members if self.context.index == 0 else (), peer_rows(self._shown_links()))
        links = replace(self._log.report(links), modes=self._mode.rows())
        alerts, names = (*SECURITY.alerts(), *self._moves.tick()), self._listeners.server_names
        links = replace(links, client_issuers=self._listeners.client_issuers)
        self.slab.post(encode(replace(links, alerts=alerts, certificates=SECURITY.certificates(), server_names=names)))
        self.proxies.flush()

    # ---- settings that change while the worker runs

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        key, value = setting
        if key == "timeout_factor":
            self._timeout_factor = int(value)
        elif key == "node_state":
            self._set_state(NodeState[str(value).upper()])
        elif (key, value) == ("datastore_state", "running"):
            for link in self._links:
                link.skip_backoff()
        elif key == "election":
            self._mode.force()
        elif key in SETTINGS:
            self.config = replace(self.config, **{key: told(key, value)})
        else:
            self._mesh.take_order(key, str(value))
            self._mode.remote.take_order(key, str(value))
            self._log.take_order(key, str(value))
            return
        self._configure(self.config)
        self._mode.configure(self.config)

    def _set_state(self, state: NodeState) -> None:
        self._path.targets.set_node_state(state)
        self._path.questions.state = answer_of(b"%d" % state)
        self._log.set_state(state)
        self._mode.catch_up.on_state_change(self._watch.state, state)
        self._watch.state = state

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
        self._mesh.swap(topology := self._log.known(view.topology))
        self._follow_topology(topology)
        self._note_older()

    def on_topology_order(self, request_id: int, verb: str, changes: str) -> None:
        take = self._log.answer if verb == "log" else self._moves.take_order
        take(verb, changes, partial(self.proxies.admin.topology_answer, request_id))

    def on_replica_reply(self, req_id: int, _dc_index: int, status: int, reply: bytes) -> None:
        """Handle a remote datacenter's result for a request at DC_EACH_SAFE_QUORUM."""
        self._mode.fanout.remote_reply(req_id, status == 0, reply)

    def _on_call(self, call_id: int, address: str, payload: bytes) -> bool:
        """Pass a call to this node's replication process."""
        return self.proxies.replication.peer_call(call_id, address, payload)

    def on_hints_empty(self, address: str, number: int) -> None:
        """Note that a replica in this datacenter has received the writes that it had missed."""
        self._mode.fanout.missed.delivered(address.encode(), number)

    def on_key_want(self, copy_id: int, keys: list[bytes], datacenter: str) -> None:
        """A repair has found that this node's values of these keys are wrong."""

        async def reload() -> None:
            is_logged = self._path.owners.is_logged
            failed = await (self._log.reload(keys, datacenter) if is_logged else self._mode.catch_up.fetch(keys))
            self.proxies.replication.key_came(copy_id, failed)

        task = self._loop.create_task(reload())
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    def on_peer_answer(self, call_id: int, reply: bytes) -> None:
        self._broadcasts.answered(call_id, reply)

    def on_broadcast(self, sender: Endpoint, number: int, broadcast: bytes) -> None:
        self.proxies.io(sender.index).broadcast_answer(number, self._broadcasts.hear(broadcast))

    def on_broadcast_answer(self, number: int, answer: bytes) -> None:
        self._relay.heard(number, answer)

    def _note_older(self) -> None:
        has_older_local = any(link.is_older for link in self._mesh.links)
        self._path.command_path.has_older_nodes = has_older_local or self._mode.mode.has_older_remote

    def _on_peer_change(self, link: PeerLink) -> None:
        if link.is_for_primary:
            return  # the main connection to the node reports whether it is up
        self._note_older()
        self._mode.on_link(link)
        self._moves.on_link(link)
        self._report_link(link)

    def _on_remote_change(self, link: PeerLink) -> None:
        self._moves.on_link(link)
        if link.index == 0 and link.is_up != (link.node.address in self._remote_up):
            self._remote_up ^= {link.node.address}
            self._report_link(link)

    def _shown_links(self) -> list[PeerLink]:
        return [*self._mesh.links, *self._mode.remote.first_links]

    def _report_link(self, link: PeerLink) -> None:
        count_peer_change(self.slab, link, self._shown_links())
        self.proxies.gossip.link_state(link.node.address, link.is_up)

    # ---- turns and timers of the data path

    def _schedule_turn(self) -> None:
        self._loop.call_soon(self._path.turn)

    def _relieve_pressure(self) -> None:
        self._path.budgets.relieve_pressure()
        self._path.questions.expire()
        self._watch.poll()

    def drain_ring(self, sender: Endpoint, ring: SpscRing) -> int:
        if sender.role is not Role.IO:
            return super().drain_ring(sender, ring)
        if ring.depth_bytes:
            self._path.turn()  # serves the ring buffers between io workers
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
                link.suspend(self._moves.suspension)
                link.start()

    def _suspend_datastore(self, reason: str) -> None:
        for link in self._links:
            link.suspend(reason)

    def _on_link_change(self, link: DatastoreLink) -> None:
        self._path.targets.set_on_demand(None)
        self._gauges.link_changed(link)
        self._gauges.refresh(self._links)
        resp3 = [other for other in self._links if other.group == GROUP_TYPED]
        self._sessions.resp3 = not any(other.is_unsupported for other in resp3)
        self._sessions.ignores_select = any(other.ignores_select for other in self._links)
        if link.hello:
            self._sessions.note_server(link.hello)
        if link.is_up and (self._is_serving or link.times_up > 1):
            self._mode.catch_up.doubt()
            self._dispatcher.on_new_datastore()
            self._moves.identify_datastore()
        if any(o.is_up for o in self._links) and all(o.is_up or o.is_unsupported for o in self._links):
            self._first_up.set()
