"""Fan-out's part of the replication process. It exists only while the node replicates by fan-out.

    io[k] --REPLICATE--> drain_ring --> WanPath --> other datacenters
    io[k] <--REPLICA_REPLY-- on_verdict <--+
    io[k] --HINT--> drain_ring --> WanPath: log of the replica --> HintQueues --> replicas of this datacenter

No io worker waits for it, except for DC_EACH_SAFE_QUORUM.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from dynomite_mp.compat.fanout.catch_up import CatchUp
from dynomite_mp.compat.fanout.datacenters.mesh import WanMesh
from dynomite_mp.compat.fanout.datacenters.path import WanPath
from dynomite_mp.compat.fanout.hint_delivery import HintQueues
from dynomite_mp.compat.fanout.hint_queue import now_ms
from dynomite_mp.compat.fanout.hints import Bounds, DirtyReason
from dynomite_mp.compat.fanout.incomplete_logs import COMPARE_VERB, STALE_VERB, DirtyQueues
from dynomite_mp.enums import Role
from dynomite_mp.ipc import messages
from dynomite_mp.ipc.bulletin import Bulletin
from dynomite_mp.ipc.proxies import Proxies
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.membership.topology import Topology
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.calls.peer_calls import CallWays, PeerCalls
from dynomite_mp.workers.links.peer_link import PeerLink, count_peer_change, lag_rows, peer_rows
from dynomite_mp.workers.replication.file_sync import FileSync
from dynomite_mp.workers.replication.repair.repairs import Repairs

TICK_S: Final = 0.010
LAG_MS: Final = 500

Reload = Callable[[Sequence[bytes], str], Awaitable[Sequence[bytes]]]


class FanoutProcess:
    def __init__(
        self,
        context: WorkerContext,
        proxies: Proxies,
        ways: CallWays,
        calls: PeerCalls,
        repairs: Repairs,
        file_sync: FileSync | None,
        sync_pause_s: float,
    ) -> None:
        config = context.config
        self._context, self._proxies, self._calls, self._repairs = context, proxies, calls, repairs
        self._file_sync = file_sync
        self._loop = asyncio.get_running_loop()
        self._path = WanPath(
            lambda: self._loop.call_soon(self._path.turn),
            lambda: self._loop.call_later(TICK_S, self._on_tick),
            context.port.slab,
            lambda worker, *verdict: proxies.io(worker).replica_reply(*verdict),
            reply_timeout_ms=ways.deadline_ms,
            peer_bytes=config.peer_budget_bytes,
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
        self._other_verbs = dict(calls.handlers)
        bounds = Bounds(config.hint_log_bytes_max, config.hint_age_ms_max)
        self.hints = hints = HintQueues(context.data_dir / "hints", calls, bounds, config.hint_rate, config.data_store)
        hints.tell_empty = proxies.io(0).hints_empty
        self._path.set_logs(hints.queue_log, hints.log_of, hints.wrote, config.hint_age_ms_max)
        self._dirty = DirtyQueues(hints, calls, repairs.rounds.compare)
        self._catch_up = CatchUp(context, calls, hints, repairs.repair_keys)
        calls.handlers.update({COMPARE_VERB: repairs.rounds.compare, STALE_VERB: self._dirty.on_stale_replicas})
        self._before = repairs.rounds.known_stale, repairs.rounds.has_writes
        repairs.rounds.known_stale, repairs.rounds.has_writes = self._dirty.known_stale, self._catch_up.has_hints
        self._dropped: dict[Endpoint, int] = {}  # records that io workers gave up, as far as the hint logs know
        self._replicas: list[str] = []  # of this datacenter
        self._names: set[str] = set()  # of all nodes and datacenters
        self.is_catching_up = False
        self._loop.add_reader(self._path.fd, self._path.turn)
        hints.start()
        self._syncing = self._loop.create_task(self._sync_hints(sync_pause_s))

    def swap(self, topology: Topology) -> None:
        racks = topology.local_dc.racks
        self._replicas = [node.address for rack in racks for node in rack.nodes] if len(racks) > 1 else []
        self._names = {node.address for node in topology.nodes()} | {dc.name for dc in topology.datacenters}
        self._mesh.swap(topology)
        self._dirty.swap(topology)
        self._catch_up.swap(topology)
        self.hints.swap(topology)
        if self._file_sync is not None and self._replicas and self._file_sync.begin():
            self._catch_up.mark(DirtyReason.MACHINE)

    def take_order(self, key: str, value: str) -> None:
        self._mesh.take_order(key, value)

    def tick(self) -> None:
        self._path.shrink_idle()
        self._watch_overflow()
        self.hints.tick()
        self._path.tick_queues(now_ms())
        for name, value in self._path.statistics().items():
            self._context.port.slab.set_gauge(name, value)
        self._dirty.tick()

    def report(self, bulletin: Bulletin) -> Bulletin:
        peers = peer_rows(self._mesh.links) + bulletin.peers
        return replace(bulletin, peers=peers, datacenters=lag_rows(self._path.lags()), hints=self.hints.rows())

    def has_unanswered(self) -> bool:
        return self._path.owes()

    def close(self) -> None:
        self._catch_up.close()
        self._syncing.cancel()
        self._mesh.close()
        self.hints.close()
        self._dirty.close()
        self._path.close_all()
        self._path.close_queues()

    def end(self) -> None:
        """The node has switched to the log. Leave nothing of fan-out in the process."""
        self._path.forget_hint_logs()
        self.hints.set_aside()
        self.close()
        self._loop.remove_reader(self._path.fd)
        for verb in self._calls.handlers.keys() - self._other_verbs.keys():
            del self._calls.handlers[verb]
        self._repairs.rounds.known_stale, self._repairs.rounds.has_writes = self._before
        for name in (*self._path.statistics(), "peer_connections"):
            self._context.port.slab.set_gauge(name, 0)

    # ---- from the io workers

    def drain_ring(self, ring: SpscRing, other_record: Callable[[int, bytes], object]) -> int:
        return self._path.drain(ring, other_record, now_ms())

    def take_write(self, *fields: object) -> None:
        self._path.replicate_payload(messages.encode(messages.REPLICATE, *fields), now_ms())

    def take_hint(self, *fields: object) -> None:
        self._path.hint_payload(messages.encode(messages.HINT, *fields), now_ms())

    async def is_missing_writes(self, has_unknown_outcome: bool) -> bool:
        if has_unknown_outcome:
            self._catch_up.mark(DirtyReason.UNSENDABLE)
        self.is_catching_up = await self._catch_up.is_missing_writes()
        return self.is_catching_up

    def backlog_ms(self, switched: Collection[str]) -> float:
        """Return the age of the oldest hint or queued write. Replicas that have `switched` take no more hints."""
        self._path.tick_queues(now_ms())
        return self.hints.backlog_ms(self._names.difference(switched))

    # ---- for repairs

    def is_whole(self, identity: bytes) -> bool:
        return self._catch_up.is_checked(identity)

    def lagging(self) -> list[str]:
        """Return the datacenters for which a write has waited for longer than is usual."""
        return [dc for dc, lag in self._path.lags().items() if lag[2] > LAG_MS]

    async def copy(self, keys: Sequence[bytes], sources: Sequence[str], datacenter: str, reload: Reload) -> list[bytes]:
        """Return the keys that could not be copied. The io worker can reload a key only from an earlier release."""
        failed = keys if datacenter else await reload(keys, datacenter)
        return await self._catch_up.copy(failed, sources) if failed else []

    async def _sync_hints(self, pause_s: float) -> None:
        """At most hint_sync_ms of hints are lost with the machine."""
        while True:
            await asyncio.sleep(pause_s)
            await self.hints.sync()

    def _watch_overflow(self) -> None:
        """What an io worker dropped before this process began counts too: it may have been dropped for its absence."""
        for sender, ring in self._context.port.inbound:
            if sender.role is Role.IO and ring.dropped > self._dropped.get(sender, 0):
                self._dropped[sender] = ring.dropped
                self.hints.overflowed(self._replicas)

    def _on_tick(self) -> None:
        if self._path.tick():
            self._loop.call_later(TICK_S, self._on_tick)

    def _on_peer_change(self, link: PeerLink) -> None:
        count_peer_change(self._context.port.slab, link, self._mesh.links)
