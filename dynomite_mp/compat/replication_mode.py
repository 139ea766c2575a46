"""Runs compat.switch in the first io worker, and sets up every io worker for the log or for fan-out.

    peers <--DYNO MODE--> ReplicationMode --> the stored phase, the request path, WorkerLog
                                          --> the other io workers (a broadcast), the replication process (LOG_STATE)

A cluster without replicas needs neither the log nor fan-out, so its nodes decide nothing.
"""

import asyncio
import contextlib
import hashlib
import logging
import math
import os
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.compat import stored_phase
from dynomite_mp.compat.fanout.io.setup import install
from dynomite_mp.compat.fanout.stale_reads import CatchUp
from dynomite_mp.compat.switch import (
    STUCK_SWITCH,
    Facts,
    Gate,
    Phase,
    Release,
    Report,
    Switch,
    by_rank,
    obstacle,
    with_log,
)
from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError, ProtocolError
from dynomite_mp.ipc.bulletin import ModeRow
from dynomite_mp.ipc.proxies import Proxies
from dynomite_mp.membership.topology import Topology
from dynomite_mp.protocol.dnode.questions import OWN_NODE, about_mode, answer_of, call_answered
from dynomite_mp.replication.log.shards import has_replicas, member_of
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log.remote_mesh import RemoteMesh
from dynomite_mp.workers.io.log.worker_log import WorkerLog
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.links.hooks import HOLD, REFUSED, TAKEN
from dynomite_mp.workers.links.peer_link import PeerLink

log = logging.getLogger("dynomite_mp.io")

URGENT_S: Final = 0.005
POLL_S: Final = 0.25
GOSSIP_S: Final = 3.0  # gossip may still find nodes for so long after it has found the last one
GATES: Final = {Gate.OPEN: TAKEN, Gate.HELD: HOLD, Gate.REFUSED: REFUSED}
VERB: Final = "replication_mode"


class Mode(NamedTuple):
    """What all io workers of a node must know."""

    has_log: bool
    has_primary: bool = False
    has_netflix_nodes: bool = False
    has_older_remote: bool = False
    """A node of another datacenter supports neither transactions nor databases."""


class ReplicationMode:
    """`on_change` is called after the request path has been set up for another mode."""

    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        mesh: PeerMesh,
        worker_log: WorkerLog,
        broadcasts: Broadcasts,
        proxies: Proxies,
        on_change: Callable[[], None],
    ) -> None:
        self._context, self._path, self._mesh, self._log = context, path, mesh, worker_log
        self._broadcasts, self._replication, self._on_change = broadcasts, proxies.replication, on_change
        self._loop = asyncio.get_running_loop()
        self._is_first = context.index == 0
        stored = stored_phase.read(context.data_dir)
        self._phase = stored if context.config.has_log else Phase.FANOUT
        self._is_leaving_log = self._phase is not stored and self._is_first
        self._refusal: ConfigError | None = None
        self._switch: Switch | None = None  # from when the first io worker knows of replicas
        self._task: asyncio.Task[None] | None = None
        self._update_event = asyncio.Event()
        self._has_started = asyncio.Event()
        self._topology: Topology | None = None
        self._name = self._ring = ""
        self._ring_s = 0.0
        self._unordered_ms = 0  # the last Unix time at which keys had no primary
        self._reports: dict[str, Report] = {}  # the last of each peer
        self._current: set[str] = set()  # peers whose report came on their present connection
        self._asked: set[str] = set()
        self.obstacle = ""
        """Why the node uses fan-out; empty if it does not."""
        self.mode = Mode(has_log=not self._phase.fans_out)
        self.on_remote_link: Callable[[PeerLink], None] = lambda _link: None
        self.remote = RemoteMesh(path, context.config, mesh.key, self._on_remote_link)
        self.fanout = install(context, path, proxies)
        self.configure(context.config)
        self.catch_up = CatchUp(path, self.fanout, context, broadcasts, proxies.replication, self._tell_peers)
        path.questions.on_mode = self._answer
        broadcasts.handlers[VERB] = lambda *fields: self._set_mode(Mode(*fields))

    def configure(self, config: Config) -> None:
        self.fanout.state.reads_remote = config.read_other_datacenters

    def rows(self) -> tuple[ModeRow, ...]:
        return (ModeRow(self.obstacle, "fanout"),) if self.obstacle else ()

    def obstacle_to_moves(self) -> str:
        return "it replicates by fan-out, and its `status` says why" if self.fanout.state.fans_out else ""

    def swap(self, topology: Topology) -> None:
        """To be called when the data path has the route table of that topology."""
        self._topology, self._name = topology, member_of(topology.local)
        ring = hashlib.sha256(" ".join(sorted(map(member_of, topology.nodes()))).encode()).hexdigest()[:16]
        if ring != self._ring:
            self._ring, self._ring_s = ring, self._loop.time()
        if self._is_first:
            self.remote.swap(topology)
        if self._is_first and self._switch is None and has_replicas(topology):
            if self._log.has_map and self._context.config.has_log:  # only nodes with the log agree on a map
                self._store(Phase.LOG)
            self._switch = Switch(self._phase, self._loop.time(), is_pinned=not self._context.config.has_log)
            self.mode = Mode(self._switch.has_log)
            if not self._switch.has_log:  # at once: a write that is fanned out now would also be copied by the log
                self.fanout.state.write_gate = HOLD
            self._task = self._loop.create_task(self._run(self._switch))
        self._follow_mode()

    async def start(self) -> None:
        """Return when the node knows how to serve its clients."""
        if self._switch is not None:
            await self._has_started.wait()
        elif self._is_first and self._phase >= Phase.SWITCHED:
            self._store(Phase.UNDECIDED)
        if self._refusal is not None:
            raise self._refusal
        if self._is_leaving_log:
            self._store(Phase.FANOUT)
            self._is_leaving_log = False
            self._tell_processes()
        if self._is_first and not (self._switch and self._switch.has_log):
            await self._log.forget()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self.catch_up.end()

    def force(self) -> None:
        if self._switch is not None:
            self._switch.force()

    def on_link(self, link: PeerLink) -> None:
        self._log.on_link(link)
        if link.index == 0:
            self._current.discard(member_of(link.node))
            self._asked.discard(member_of(link.node))
            self.fanout.primary.ranks.pop(link.node.address.encode(), None)  # it may return as another process
            if link.is_up:
                self.fanout.primary.predecessors.note_connected(link.node.address.encode())
            self._update_event.set()
        if link.is_up and link.times_up > 1:
            self.catch_up.check()

    def _on_remote_link(self, link: PeerLink) -> None:
        self.on_link(link)
        self.on_remote_link(link)

    def tick(self) -> None:
        """Once a second. Any other process of the node may have been restarted."""
        if self._switch is None:
            return
        if self._phase is Phase.SWITCHED and self._log.is_in_sync:
            self._switch.phase = Phase.LOG
            self._store(Phase.LOG)
        self._tell_processes()
        self.fanout.missed.ask_again()

    # ---- the switch

    async def _run(self, switch: Switch) -> None:
        if not switch.has_log:
            self.catch_up.begin([link.node.address for link in self._links() if link.same_dc])
        while not switch.has_log or switch.phase is Phase.UNDECIDED:
            self._update_event.clear()
            await self._step(switch)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(URGENT_S if switch.is_urgent else POLL_S):
                    await self._update_event.wait()
        self._has_started.set()

    async def _step(self, switch: Switch) -> None:
        links = self._links()
        self._ask(links)
        answering = {member_of(link.node) for link in links if link.conn is not None and not link.conn.is_silent}
        names = [member_of(link.node) for link in links]
        peers = {name: self._reports[name] if name in self._current & answering else None for name in names}
        has_unheard = any(peers[name] is None and not link.last_error for name, link in zip(names, links, strict=True))
        is_steady = not self._context.config.enable_gossip or self._loop.time() > self._ring_s + GOSSIP_S
        facts = Facts(
            self._ring, is_steady and self.catch_up.is_complete, self.fanout.has_writes(), math.inf,
            self._path.log.has_written,
        )  # fmt: skip
        if switch.phase is not Phase.UNDECIDED and not switch.is_starting:
            logged = [link.node.address for link in links if self._phase_of(link) >= Phase.SWITCHED]
            backlog_ms = await self.catch_up.ask_replication("backlog_ms", logged)
            facts = facts._replace(backlog_ms=math.inf if backlog_ms is None else backlog_ms)
        had_log, now_s = switch.has_log, self._loop.time()
        switch.step(now_s, peers, facts, has_unheard=has_unheard)
        if self._is_leaving_log and switch.is_starting:
            return
        if self._is_leaving_log and (logging_peer := with_log(peers)):
            self._refusal = ConfigError(
                f"this node has `replication: fanout`, but {logging_peer} runs the replication log",
                "remove the setting, or stop all nodes before you start one with it",
            )
            self._has_started.set()
            await self._loop.create_future()
        if switch.phase is not self._phase:
            self._store(switch.phase)
            self._tell_peers()
        if had_log and not switch.has_log:
            log.warning("a peer cannot run the replication log; the first io worker restarts to use fan-out")
            self._has_started.set()
            os.kill(os.getpid(), signal.SIGTERM)
            await self._loop.create_future()
        why = self._why_not(obstacle(peers, facts)) + (STUCK_SWITCH if switch.gate(now_s) is Gate.REFUSED else "")
        self._say("" if switch.has_log or switch.is_starting else why)
        self._apply(switch, links)
        if not switch.is_starting:
            self._has_started.set()

    def _why_not(self, why: str) -> str:
        return why or "the switch has begun" if self._context.config.has_log else "it has `replication: fanout`"

    def _say(self, why: str) -> None:
        if why and why != self.obstacle:
            log.info("this node replicates by fan-out, because %s", why)
        self.obstacle = why

    def _store(self, phase: Phase) -> None:
        """A phase that cannot be stored must not be told, so the worker ends if this fails."""
        try:
            stored_phase.write(self._context.data_dir, phase)
        except OSError as failure:
            log.error("%s cannot be written: %s", self._context.data_dir / stored_phase.FILE, failure.strerror)
            if phase in (Phase.DRAINED, Phase.FANOUT):
                os.kill(os.getpid(), signal.SIGTERM)
                raise
        if phase is Phase.SWITCHED:
            log.warning("all nodes can run the replication log; this node switches to it")
        self._phase = phase

    def _apply(self, switch: Switch, links: Sequence[PeerLink]) -> None:
        addresses = {member_of(link.node): link.node.address for link in links if link.same_dc}
        reports = {name: self._reports[name] for name in addresses.keys() & self._current}
        ranked = by_rank(reports | {self._name: self._report()})
        gate = TAKEN if switch.has_log else GATES[switch.gate(self._loop.time())]
        if gate != self.fanout.state.write_gate:
            self.fanout.state.write_gate = gate
            self._path.want_turn()
        if switch.has_log:
            self._log.preferred = ranked if switch.phase is Phase.SWITCHED else []
            if self.mode.has_primary and self.catch_up.has_rank and (recent := self.fanout.timestamps.recent):
                self._log.current_keys = recent.written_since(max(self.catch_up.since_ms, self._unordered_ms))
            self._set_mode(Mode(has_log=True))
            return
        assert self._topology is not None
        addresses[self._name] = self._topology.local.address
        ranked = [] if switch.is_starting else ranked  # a node that has not heard its peers would rank first
        self.fanout.primary.set_ranks({addresses[name].encode(): len(ranked) - at for at, name in enumerate(ranked)})
        earlier = [name for name, report in reports.items() if report.release is Release.EARLIER]
        self.catch_up.earlier = {addresses[name].encode() for name in earlier}
        met = [link for link in links if link.times_up]
        has_netflix_nodes = not all(link.is_ours for link in met)
        has_primary = not has_netflix_nodes and all(link.takes_errands for link in met if link.same_dc)
        if not has_primary:
            self._unordered_ms = time.time_ns() // 1_000_000
        self._set_mode(
            Mode(False, has_primary, has_netflix_nodes, any(link.is_older for link in met if not link.same_dc))
        )

    # ---- the peers

    def _links(self) -> list[PeerLink]:
        return [link for link in (*self._mesh.links, *self.remote.links) if link.index == 0]

    def _phase_of(self, link: PeerLink) -> Phase:
        return self._reports.get(member_of(link.node), Report()).phase

    def _report(self) -> Report:
        is_pinned = not self._context.config.has_log
        hints = self.fanout.missed.behind  # the first one may stand for those of an earlier run
        absent = tuple(member_of(link.node) for link in self._links() if hints.get(link.node.address.encode(), 0) > 1)
        return Report(self._phase, is_pinned, self._ring, self.catch_up.has_rank, self.catch_up.since_ms, absent=absent)

    def _packed(self) -> bytes:
        report = self._report()
        packed: bytes = msgpack.packb([self._name, *report[:5], report.absent])
        return packed

    def _ask(self, links: Sequence[PeerLink]) -> None:
        for link in links:
            name = member_of(link.node)
            if not link.is_up or name in self._asked:
                continue
            self._asked.add(name)
            if link.is_ours:
                link.ask(about_mode(self._packed()), partial(self._on_answer, name))
            else:
                self._note(name, Report(release=Release.NETFLIX))

    def _tell_peers(self) -> None:
        self._asked.clear()
        self._ask(self._links())
        self._update_event.set()

    def _on_answer(self, name: str, reply: bytes) -> None:
        try:
            self._note(name, _report_in(call_answered(reply))[1])
            self._asked.discard(name)
        except ProtocolError:
            self._note(name, Report(release=Release.EARLIER))

    def _answer(self, question: bytes) -> bytes:
        """A question carries the asking node's report. If that has changed, this node polls at once."""
        with contextlib.suppress(ProtocolError):
            name, report = _report_in(question)
            if name in self._current and report != self._reports[name]:
                self._update_event.set()
        return answer_of(self._packed())

    def _note(self, name: str, report: Report) -> None:
        if name not in self._current or report != self._reports[name]:
            self._update_event.set()
        self._reports[name] = report
        self._current.add(name)
        if self._name in report.absent and self.catch_up.has_rank:
            self.catch_up.doubt()

    # ---- this node's processes

    def _set_mode(self, mode: Mode) -> None:
        if mode != self.mode:
            self.mode = mode
            self._follow_mode()
            if self._is_first:
                self._tell_processes()

    def _follow_mode(self) -> None:
        topology, state, mode = self._topology, self.fanout.state, self.mode
        assert topology is not None
        state.fans_out = has_replicas(topology) and not mode.has_log
        state.has_primary, state.has_netflix_nodes = state.fans_out and mode.has_primary, mode.has_netflix_nodes
        self._mesh.set_primary_links(self._is_first and state.has_primary)
        if mode.has_log:
            self.catch_up.end()
            has_prior_keys = self._phase is Phase.SWITCHED
            self._log.swap(self._path, topology, [*self._mesh.links, *self.remote.links], has_prior_keys=has_prior_keys)
        else:
            self._path.owners.is_logged = False
        self._on_change()

    def _tell_processes(self) -> None:
        if self._switch is None or self._is_leaving_log:
            return
        if self._switch.is_starting and self._phase is Phase.UNDECIDED:
            return
        self._replication.log_state(self.mode.has_log, self._log.is_in_sync)
        if self._context.config.io_workers > 1:
            self._broadcasts.ask(OWN_NODE, VERB, *self.mode)


def _report_in(packed: bytes) -> tuple[str, Report]:
    """A later release may add fields."""
    try:
        fields: list[Any] = msgpack.unpackb(packed)
        name, phase, is_pinned, ring, is_complete, since_ms = fields[:6]
        report = Report(Phase(phase), bool(is_pinned), str(ring), bool(is_complete), int(since_ms))
        return str(name), report._replace(absent=tuple(str(one) for names in fields[6:7] for one in names))
    except (ValueError, TypeError, KeyError, msgpack.UnpackException) as problem:
        raise ProtocolError(f"not a node's replication mode: {problem}") from None
