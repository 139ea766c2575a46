"""The admin process: serves HTTP on the inherited socket and hands the operator's orders to the supervisor.

Not here: paths and what they do (`routes`), HTTP (`http_server`), metrics (`node_source`). It serves no client of
the datastore and nothing in the data path waits for it; it may die at any time.

    HTTP ---> http_server ---> routes -------> node_source ---> counter slab, /proc
                                   +---> cluster_watch ---> the datastore; other nodes, through replication
                                   |
                                   +---> SupervisorLink --COMMAND--> supervisor --CONTROL set--> all workers
                                              ^                                                     |
                                              +------------------- COMMAND_RESULT, CONTROL set -----+
"""

import asyncio
import contextlib
import itertools
import os
import socket
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from dynomite_mp.compat import stored_phase
from dynomite_mp.compat.switch import STUCK_SWITCH
from dynomite_mp.config.settings import told
from dynomite_mp.ipc.proxies import IoProxy, SupervisorProxy
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.metrics.node import identity_of
from dynomite_mp.node.users_in_force import UsersInForce
from dynomite_mp.replication.log.shards import has_replicas
from dynomite_mp.workers.admin import http_server as admin_http
from dynomite_mp.workers.admin.backup_service import BackupService, has_open_client_port, has_public_client_port
from dynomite_mp.workers.admin.cluster_watch import ClusterWatch
from dynomite_mp.workers.admin.datastore_pulse import DatastorePulse
from dynomite_mp.workers.admin.http_server import HttpServer
from dynomite_mp.workers.admin.live_settings import LiveSettings
from dynomite_mp.workers.admin.node_source import SlabSource
from dynomite_mp.workers.admin.routes import CommandRefused, RestService
from dynomite_mp.workers.admin.topology_link import TopologyLink
from dynomite_mp.workers.base import Worker, WorkerContext
from dynomite_mp.workers.cluster_view import ClusterViews
from dynomite_mp.workers.links.security import HANDSHAKE_S, SECURITY

COMMAND_DEADLINE_S: Final = 5.0
PROBE_DEADLINE_S: Final = 2.0
REFUSALS: Final = frozenset({401, 403, 503})


class SupervisorLink:
    """Sends COMMANDs and pairs them with their results."""

    def __init__(self, supervisor: SupervisorProxy, io_workers: Sequence[IoProxy] = ()) -> None:
        self._supervisor, self._io_workers = supervisor, io_workers
        self._ids = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[tuple[bool, Any]]] = {}

    async def set(self, key: str, value: str | int) -> None:
        """Return when the setting is in effect for clients."""
        try:
            with self._expecting() as (request_id, waiting):
                if not self._supervisor.command("set", [key, value], request_id):
                    raise CommandRefused(503, "the supervisor has too many orders waiting; try again")
                async with asyncio.timeout(COMMAND_DEADLINE_S):
                    done, detail = await waiting
        except TimeoutError:
            raise CommandRefused(504, f"the supervisor did not answer within {COMMAND_DEADLINE_S:.0f} s") from None
        if not done:
            raise CommandRefused(501, str(detail) if detail else f"{key} cannot be changed while the node runs")
        await asyncio.gather(*map(self._wait_for_rings, self._io_workers))

    async def _wait_for_rings(self, io: IoProxy) -> None:
        """The order is in the worker's ring, but the worker may read its clients first. It answers a probe only when it
        reads its rings. A worker that does not answer serves no clients either, and gets the order later."""
        with self._expecting() as (nonce, waiting):
            if io.ping_probe(nonce, time.monotonic_ns()):
                await asyncio.wait([waiting], timeout=PROBE_DEADLINE_S)

    @contextlib.contextmanager
    def _expecting(self) -> Iterator[tuple[int, asyncio.Future[tuple[bool, Any]]]]:
        request_id = next(self._ids)
        self._waiting[request_id] = asyncio.get_running_loop().create_future()
        try:
            yield request_id, self._waiting[request_id]
        finally:
            del self._waiting[request_id]

    def result(self, request_id: int, done: bool, detail: Any) -> None:
        """Deliver a result. Ignore one for a request that has timed out, or that an earlier admin process sent."""
        waiting = self._waiting.get(request_id)
        if waiting is not None and not waiting.done():
            waiting.set_result((done, detail))


def _https() -> dict[str, Any]:
    """Return the TLS arguments of a server. Each handshake switches to the context that is in force then."""

    def use_current(session: Any, _name: str | None, _context: Any) -> None:
        session.context = SECURITY.admin_context()

    first = SECURITY.admin_context()
    first.sni_callback = use_current  # called also for a client that names no server
    return {"ssl": first, "ssl_handshake_timeout": HANDSHAKE_S}


class AdminWorker(Worker):
    """The admin role."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__(context)
        self.settings = LiveSettings.of(context.config)
        self._backups = BackupService(context)
        io_workers = [proxy for _, proxy in self.proxies if isinstance(proxy, IoProxy)]
        self.link = SupervisorLink(self.proxies.supervisor, io_workers)
        self._views = ClusterViews(context.config, context.data_dir, has_log=context.config.has_log)
        self._topology = TopologyLink(self.proxies.io(0))
        self._listeners: list[asyncio.Server] = []
        self._http: HttpServer | None = None
        self._source: SlabSource | None = None
        self._watch: ClusterWatch | None = None
        self._pulse: DatastorePulse | None = None

    async def start(self) -> None:
        slab = Slab.open(self.context.slab_name)
        identity = identity_of(self.config, slab.created_at_ns / 1e9, os.environ)
        self._source = SlabSource(slab, identity, self._views.view, self.config.hash)
        restart = partial(self.proxies.supervisor.command, "restart_datastore", request_id=0)
        self._pulse = DatastorePulse(self.context, self._source, restart)
        self._watch = ClusterWatch(
            self.context, self._source, self._backups, self.settings, self.proxies.replication, self._topology,
            has_log=lambda topology: has_replicas(topology) and not stored_phase.read(self.context.data_dir).fans_out,
        )  # fmt: skip
        self._watch.datastore.start()
        service = RestService(self._source, self.settings, self.link, self._backups, self._watch)
        service.ask_topology, service.elect = self._topology.ask, self._force_election
        self._http = HttpServer(
            service,
            self.config.admin_token,
            self._count_answer,
            admin_http.MAX_CONNECTIONS,
            admin_http.CONNECTION_LIFE_S,
            UsersInForce(self.config).users,
            has_open_client_port(self.config),
            self.config.admin_trusts_loopback,
            has_public_client_port(self.config),
        )
        loop = asyncio.get_running_loop()
        for sock in self.context.sockets:
            serve = loop.create_unix_server if sock.family == socket.AF_UNIX else loop.create_server
            self._listeners.append(await serve(self._http, sock=sock, **(_https() if self.config.stats_tls else {})))

    async def _force_election(self) -> tuple[int, str]:
        """Force the log's election, or a stuck switch. Before the switch, an absent node may be pinned to fan-out."""
        assert self._source is not None
        if not self._source.node_metrics().cluster.mode.reason.endswith(STUCK_SWITCH):
            return await self._topology.ask("log", "election")
        try:
            await self.link.set("election", "force")
        except CommandRefused as refused:
            return refused.status, refused.sentence
        return 200, ""

    async def drain(self, deadline_s: float) -> None:
        for listener in self._listeners:
            listener.close()
        if self._http is not None:
            await self._http.shutdown(deadline_s)
        if self._watch is not None:
            self._watch.datastore.close()
        if self._pulse is not None:
            self._pulse.close()

    def tick(self) -> None:
        if self._pulse is not None:
            self._pulse.tick()
        if self._source is not None and self._http is not None:
            self._source.tick()
            assert self._watch is not None
            self._watch.recorder.tick(time.time())
            self._http.sweep(asyncio.get_running_loop().time())

    def _count_answer(self, status: int) -> None:
        self.slab.count("http_requests")
        if status in REFUSALS:
            self.slab.count("http_refused")

    # -- messages

    def on_control_set(self, setting: tuple[str, Any]) -> None:
        super().on_control_set(setting)
        key, value = setting
        self.settings.put(key, value)
        if key == "max_value_bytes":
            self._backups.max_value_bytes = int(value)
        elif key == "stray_script_keys":
            self._backups.has_stray_keys = bool(told(key, value))

    def on_command_result(self, request_id: int, ok: bool, detail: Any) -> None:
        self.link.result(request_id, ok, detail)

    def on_ping_probe(self, sender: Endpoint, nonce: int, sent_ns: int, is_answer: bool) -> None:
        super().on_ping_probe(sender, nonce, sent_ns, is_answer)
        if is_answer:
            self.link.result(nonce, True, None)

    def on_report_request(self, *fields: Any) -> None:
        if self._watch is not None:
            self._watch.channel.on_request(*fields)

    def on_report_reply(self, *fields: Any) -> None:
        if self._watch is not None:
            self._watch.channel.on_reply(*fields)

    def on_topology_answer(self, request_id: int, status: int, body: str) -> None:
        self._topology.answered(request_id, status, body)

    def on_topology(self, topology_version: int, blob: bytes) -> None:
        """Replace the view of the cluster with a snapshot from gossip."""
        if self._source is not None:
            self._source.view = self._views.take(blob)
        self.slab.set_gauge("topology_version", topology_version)
        self.slab.count("topology_swaps")
