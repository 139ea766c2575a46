"""The cluster map in the first io worker: the host of its Mover, with real sockets, files and clocks.

Frames arrive in the middle of a turn of the data path, and a new map replaces the route table and the logs. So the
Mover runs between two turns.
"""

import asyncio
import logging
import secrets
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.datastore.interface import Datastore, Exchange, StoreOptions
from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.membership.topology import Topology
from dynomite_mp.node.paths import log_directory
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.moves.cluster_map import MapNode
from dynomite_mp.replication.moves.mover import Mover
from dynomite_mp.replication.moves.ports import MapStore, Stored, UnloggedKeys
from dynomite_mp.replication.moves.ranges import Ranges
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.cluster_view import read_stored, write_stored
from dynomite_mp.workers.io.log.files import ShardFiles, claim_folder, drop_claim, shards_in
from dynomite_mp.workers.io.log.service import keys_in, limits_of
from dynomite_mp.workers.io.log.set_aside import append_writes, set_aside_rows
from dynomite_mp.workers.io.log.store_link import StoreLink
from dynomite_mp.workers.io.moves.links import MoveLinks
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.mesh import PeerMesh
from dynomite_mp.workers.links.peer_link import PeerLink

log = logging.getLogger("dynomite_mp.io")

OPEN, HELD = 0, -1
SYNC_MS: Final = 2000  # the longest delay of `appendfsync everysec`
REUSED_BYTES: Final = 8 << 20
WAITING_FRAMES: Final = 100  # their senders repeat them
NO_MEMBER: Final = WIRE_ERRORS["no_member"].code
UNDECIDED: Final = WIRE_ERRORS["map_undecided"].code


class MoveService:
    """`log_node()` gives the node's log while it runs one. `follow()` makes the worker read the map's file again."""

    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        mesh: PeerMesh,
        topology: Topology,
        log_node: Callable[[], LogNode | None],
        follow: Callable[[], None],
    ) -> None:
        self._context = context
        self._path = path
        self._mesh = mesh
        self._log_node = log_node
        self.follow = follow
        self._loop = asyncio.get_running_loop()
        self._kind = LOG_STORES[context.config.data_store]
        self._directory = log_directory(context.data_dir)
        self._files: dict[str, ShardFiles] = {}
        self._events: deque[Callable[[], None]] = deque()
        self._timer: asyncio.Handle | None = None
        self._is_due = self._is_closed = False
        self._store_link: StoreLink | None = None
        self._held_s: float | None = None
        self._excluded_s: float | None = None
        self._gate = OPEN
        self._next_peers: list[MapNode] = []
        is_stored = context.config.datastore_persistence is not DatastorePersistence.NONE
        self.sync_ms = max(SYNC_MS, 2 * context.config.datastore_sync_ms) if is_stored else 0
        self._refusal = NO_MEMBER
        self.refuses = False
        """Something outside the Mover forbids this node to serve keys. It then moves and deletes none either."""
        self.unlogged_keys: Callable[[], UnloggedKeys] = lambda: UnloggedKeys.NONE
        self.has_checked_positions: Callable[[], bool] = lambda: False
        self.admit: Callable[[], None] = lambda: None
        """Called when reports or the topology may have changed."""
        self.links = MoveLinks(path, context.config, mesh.key)
        stored = read_stored(context.data_dir)
        self._written_map = stored.map
        contacts = [str(address) for address in context.config.join] if not stored.pinned else []
        self.mover = Mover(self, limits_of(context.config), MapStore(stored, self._write), topology, contacts)
        self.awaits_check: Callable[[], bool] = lambda: False
        """Whether `unlogged_keys` has no answer yet. Frames wait meanwhile, because a map needs that answer."""
        self._frames: deque[bytes] = deque(maxlen=WAITING_FRAMES)
        path.questions.on_move = self._on_frame

    def swap(self, topology: Topology, links: Iterable[PeerLink]) -> None:
        """To be called when the log runs for that topology, and before its first turn."""
        self.links.swap(links)
        self.mover.configure(topology)
        self.mover.steps.restrain()
        self._set_gate()
        self.wake()

    def set_refusal(self, refuses: bool, code: int = NO_MEMBER) -> None:
        self.refuses, self._refusal = refuses, code
        if self._store_link is not None:
            self._store_link.suspend(refuses)
        self._set_gate()

    @property
    def is_undecided(self) -> bool:
        """Whether it refuses requests because a pause has lasted too long."""
        return self._gate == UNDECIDED

    def on_link(self, link: PeerLink) -> None:
        if link.is_up and link.index == 0:
            self._note(lambda: self.mover.on_link(link.node.address))

    def close(self) -> None:
        self._is_closed = True
        self.connect(False)
        self.links.close()
        for files in self._files.values():
            files.close()

    # ---- running

    def _on_frame(self, frame: bytes) -> None:
        if self.awaits_check():
            self._frames.append(frame)
        else:
            self._note(lambda: self.mover.on_frame(frame))

    def _note(self, event: Callable[[], None]) -> None:
        self._events.append(event)
        self.wake()

    def wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_soon(self._run)
            self._path.command_path.make_way()

    def _run(self) -> None:
        if self._is_closed:
            return
        self._is_due = True
        try:
            while self._frames and not self.awaits_check():
                self.mover.on_frame(self._frames.popleft())
            while self._events:
                self._events.popleft()()
            self.admit()
            self._expect_peers()
            self.mover.act()
            self._set_gate()
            if self.log is not None:  # it may have requests that have passed the gate before the first report
                self.log.set_unlisted(bool(self.mover.excluding))
            if self.mover.steps.is_active or self.mover.merger.is_waiting:
                self._path.log.wake()
        finally:
            self._is_due = False
            self._timer = self._loop.call_later(0 if self._events else self.mover.tick_ms / 1000, self._run)

    def _expect_peers(self) -> None:
        if (peers := self.mover.map.next_peers(self.mover.id)) != self._next_peers:
            self._next_peers = peers
            self._mesh.expect([node.node() for node in peers])

    def _set_gate(self) -> None:
        gate, config, now_s = OPEN, self._context.config, self._loop.time()
        self._excluded_s = (self._excluded_s or now_s) if self.mover.excluding or self.mover.omitted else None
        if self._excluded_s and config.enable_gossip and now_s < self._excluded_s + config.timeout / 1000:
            gate = self._refusal if self.refuses else HELD  # gossip is about to tell the peers of this node
        elif self.refuses or not self.mover.is_member:
            gate = self._refusal
        elif self._held_s is not None:
            gate = HELD if now_s < self._held_s + config.timeout / 1000 else UNDECIDED
        if gate != self._gate:
            self._gate = gate
            self._path.answers.set_gate(gate)

    def _write(self, stored: Stored) -> None:
        if stored.map != self._written_map:
            drop_claim(claim_folder(self._context))
        write_stored(self._context.data_dir, stored)
        self._written_map = stored.map

    # ---- replication.moves.ports.MoveHost

    @property
    def log(self) -> LogNode | None:
        return self._log_node()

    def monotonic_us(self) -> int:
        return time.monotonic_ns() // 1000

    def wall_us(self) -> int:
        return time.time_ns() // 1000 + self._context.config.debug_clock_offset_ms * 1000

    def nonce(self) -> int:
        return 1 + secrets.randbits(52)  # JSON keeps it exact

    def send(self, address: str, frame: bytes) -> None:
        self.links.send(address, frame, self._may_connect)

    def _may_connect(self, address: str) -> bool:
        """Without a map, a peer that has no ordinary link is of a cluster that does not run the log."""
        return bool(self.mover.map.version) or address not in self.mover.map.ids

    def unconnected(self) -> str:
        return self._mesh.unconnected()

    def hold(self, is_held: bool) -> None:
        if not is_held and self._held_s is not None:
            log.info("requests were paused for %d ms", 1000 * (self._loop.time() - self._held_s))
        self._held_s = (self._held_s or self._loop.time()) if is_held else None
        self._set_gate()

    def has_requests(self) -> bool:
        return self._path.log.has_gathered if self.log is not None else self._path.answers.in_flight > 0

    def keys_in(self, ranges: Ranges) -> Callable[[bytes], bool]:
        return keys_in(self._context.config, ranges)

    def datastore(self, name: str, ranges: Ranges) -> Datastore:
        options = StoreOptions(self._context.config.copied_databases, clock_ms=lambda: self.wall_us() // 1000)
        options = options._replace(keys_in=self.keys_in, writers=self._context.store_writers)
        return self._kind.datastore(name, self.keys_in(ranges), options)

    def connect(self, is_wanted: bool) -> None:
        store, steps = self._context.datastore, self.mover.steps
        if is_wanted and self._store_link is None and store is not None:
            # Once it has freed such a block, glibc reuses the memory of a copy's pages instead of mapping it anew.
            bytes(REUSED_BYTES)

            def on_change(is_up: bool) -> None:
                steps.on_datastore(is_up)
                self.wake()

            def on_replies(replies: list[bytes]) -> None:
                steps.on_replies(replies)
                if not steps.has_job:
                    self.wake()

            self._store_link = StoreLink(self._path, store, self._context.dialect, on_change, on_replies)
            self._store_link.suspend(self.refuses)
        elif not is_wanted and self._store_link is not None:
            self._store_link.close()
            self._store_link = None
            steps.on_datastore(False)

    def exchange(self, exchange: Exchange) -> None:
        assert self._store_link is not None
        self._path.answers.want_turn()
        self._store_link.exchange(exchange)

    def disk(self, shard: str) -> ShardFiles:
        if shard not in self._files:
            self._files[shard] = ShardFiles(self._directory / shard)
        return self._files[shard]

    def shards_on_disk(self) -> Sequence[str]:
        return shards_in(self._directory)

    def forget(self, shards: Sequence[str]) -> Exchange:
        return Exchange(b"".join(self._kind.commands.forget([one]) for one in shards), len(shards) * self._kind.records)

    def set_aside(self, writes: Sequence[Write], are_conflicts: bool) -> None:
        commands = map(self._kind.commands.for_client, writes)
        append_writes(self._context.data_dir, commands, are_conflicts, is_synced=True)

    def has_set_aside(self) -> bool:
        return bool(set_aside_rows(self._context.data_dir))

    def remove_files(self, shards: Sequence[str]) -> None:
        for name in shards:
            if files := self._files.pop(name, None):
                files.close()
            shutil.rmtree(self._directory / name)
