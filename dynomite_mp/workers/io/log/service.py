"""The replication log in the first io worker: the Host of its LogNode, with real sockets, files and clocks.

The other io workers pass every request with a key to the first one.
"""

import asyncio
import contextlib
import gc
import logging
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.datastore.interface import Datastore, StoreOptions
from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.enums import DataStore, NodeState
from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.membership.token import KeysIn, hash_key, tagged
from dynomite_mp.membership.topology import Topology
from dynomite_mp.node.paths import log_directory
from dynomite_mp.page_cache import BOOT_ID
from dynomite_mp.protocol.log.entries import RESERVED, Write
from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard, ShardMap, member_of, shards_of
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log.conflicts import ConflictTally
from dynomite_mp.workers.io.log.files import RunningMark, ShardFiles
from dynomite_mp.workers.io.log.host import LogHost
from dynomite_mp.workers.io.log.members import remember
from dynomite_mp.workers.io.log.report import node_id_of, replica_rows
from dynomite_mp.workers.io.log.set_aside import append_writes, finish_lost, save_lost, unfinished_path
from dynomite_mp.workers.io.log.store_link import StoreLink
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.peer_link import PeerLink
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

SKEW_MS_MOST: Final = 1000  # the default of max_clock_skew_ms is too wide for locks that expire
COLLECT_EVERY: Final = 200_000, 1, 60
"""Thresholds of the garbage collector. An entry has thousands of objects for a moment, and no cycles. The second
generation stays small, because collecting it delays heartbeats."""
POLL_S: Final = 0.002
LEAVE_S: Final = 1.0
STRANGER_S: Final = 3
RELOAD_S: Final = 20.0
RECALL_AGAIN_S: Final = 0.25
SAMPLED_READS: Final = 16
LEADER_DIFFERS: Final = (
    "shard %s: repair finds %d keys that differ at its leader, and too few replicas are in sync to outvote it. To "
    "take the others' values, restart this node, so that another one leads, and run the repair again"
)


def limits_of(config: Config) -> Limits:
    skew_ms = min(config.max_clock_skew_ms, SKEW_MS_MOST)
    limits = Limits(config.peer_silence_ms, config.timeout, skew_ms, config.hint_log_bytes_max)
    limits = limits._replace(machine_boot=int.from_bytes(BOOT_ID.read_bytes()))
    homes = [(one.rule, one.datacenter) for one in config.homes]
    is_cache = config.data_store is DataStore.MEMCACHE or config.datastore_persistence is DatastorePersistence.NONE
    return limits._replace(is_cache=is_cache, reads_remote=config.read_other_datacenters, homes=homes)


class LogService(LogHost):
    """`on_readable(bool)` hears whether this node's datastore serves the reads of all its shards."""

    keeps_strays = False  # `stray_script_keys`, which a reload can change

    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        topology: Topology,
        limits: Limits,
        on_readable: Callable[[bool], None],
    ) -> None:
        super().__init__(context, path)
        self._limits = limits
        self._path = path
        self._on_readable = on_readable
        self._directory = log_directory(context.data_dir)
        self._kind = LOG_STORES[context.config.data_store]
        path.log.part_bytes = context.config.max_value_bytes
        self._mark = RunningMark(self._directory)
        self._files: dict[str, ShardFiles] = {}
        self._readable: dict[str, bool] = {}
        self._silent: dict[str, int] = {}  # for how many seconds each has been connected without a heartbeat
        self._racks: dict[str, int] = {}
        self._addresses: dict[str, str] = {}
        self._is_resting = self._is_leaving = False
        self.commands = self._kind.commands
        self.own_flushes = 0  # see StoreOptions
        self.conflicts = ConflictTally(self.commands.split_key)
        self.note_conflict = self.conflicts.note
        self.publish: Callable[[Sequence[Sequence[bytes]]], None] = lambda _messages: None
        path.log.await_id = self._kind.await_id
        path.command_path.log = self
        gc.set_threshold(*COLLECT_EVERY)
        self._has_run_alone = True
        self._begin(topology)
        self._has_run_alone = False

    def _begin(self, topology: Topology) -> None:
        self._note_members(topology)
        shards = shards_of(topology.local_dc)
        self._map = ShardMap(shards)
        self._indexes = {shard.name: index for index, shard in enumerate(shards)}
        self._me = member_of(topology.local)
        self._has_one_shard = sum(self._me in shard.members for shard in shards) == 1
        self.node = LogNode(self._me, shards, self, self._limits, self._mark.has_crashed, _remote_shards(topology))
        # Those keys say nothing about the logs of a later topology.
        self._current_keys, self._limits = self._limits.current_keys, self._limits._replace(current_keys=())
        self._note_name()
        with contextlib.suppress(OSError):  # the replicas stay closed and report it, and the coordinators serve
            self._claim_files()
        self._log_path.connect(self, self._map.ends, self._map.indexes, self.node.coordinators, self.node.outboxes)
        self._readable = dict.fromkeys(self.node.replicas, False)
        self._on_readable(False)
        store = self._context.datastore
        for name, replica in self.node.replicas.items() if store is not None else ():
            assert store is not None
            changed, replied = partial(self._on_datastore, replica.shard), partial(self._on_replies, replica.shard)
            self._links[name] = StoreLink(
                self._path, store, self._context.dialect, changed, replied, self.note_datastore_progress
            )

    def suspend(self, is_suspended: bool) -> None:
        """See StoreLink.suspend. To be called again after `swap`, which may make new links."""
        for link in self._links.values():
            link.suspend(is_suspended)

    def _note_name(self) -> None:
        """A reload can change the cluster's name."""
        for replica in self.node.replicas.values():
            replica.copy.cluster = SECURITY.identity.names[0].encode()

    def _claim_files(self) -> None:
        for replica in self.node.replicas.values():
            replica.copy.claim()
        self._mark.begin()

    def _note_members(self, topology: Topology) -> None:
        nodes = [(place, node) for place, rack in enumerate(topology.local_dc.racks) for node in rack.nodes]
        self._racks = {member_of(node): rack for rack, node in nodes}
        self._addresses = {member_of(node): node.address for _, node in nodes}
        if not topology.local.generation:
            remember(topology, self._directory)

    def swap(self, topology: Topology, links: Sequence[PeerLink], *, reopens: bool = False) -> None:
        """Take a topology into use. The replicas start anew from their files if a shard has changed, or `reopens`."""
        if reopens or (shards_of(topology.local_dc), _remote_shards(topology)) != (self.node.shards, self.node.remote):
            why = "the files count as copies" if reopens else "the racks or tokens have changed"
            log.info("%s; the replicas of this node start anew", why)
            self._close()
            self._begin(topology)
            self.set_resting(self._is_resting)
        self._note_members(topology)
        for coordinator, shard in zip(self.node.coordinators, self.node.shards, strict=True):
            self.allow_reads(shard, coordinator.in_sync)
        self._peers = {}
        for link in links:
            if link.index == 0 or link.node.dc != topology.local.dc:
                self._peers.setdefault(member_of(link.node), []).append(link)
            self.on_link(link)

    def _close(self) -> None:
        self.node.close()
        for link in self._links.values():
            link.close()
        for files in self._files.values():
            files.close()
        self._links, self._files = {}, {}
        self._context.store_writers.clear()  # the jobs of these links never end

    async def leave(self, end_s: float) -> None:
        """Hands over the shards that this node leads."""
        self._is_leaving = True
        for replica in self.node.replicas.values():
            replica.is_leaving = True
        self._note_order()
        end_s = min(end_s, asyncio.get_running_loop().time() + LEAVE_S)
        await self._until(lambda: all(one.has_left for one in self.node.replicas.values()), end_s)

    async def settle(self, end_s: float) -> None:
        """Waits briefly for the leaders to answer this node's requests, and to confirm its outboxes."""
        end_s = min(end_s, asyncio.get_running_loop().time() + LEAVE_S)
        await self._until(lambda: self.node.is_idle, end_s)

    def stop(self) -> None:
        self._is_closed = True
        self._close()
        self._mark.end()
        for index in self._indexes.values():
            self._log_path.serve_reads(index, False)

    async def _until(self, condition: Callable[[], bool], end_s: float) -> None:
        loop = asyncio.get_running_loop()
        while not condition() and loop.time() < end_s:
            await asyncio.sleep(POLL_S)

    # ---- events

    def on_link(self, link: PeerLink) -> None:
        if link.index == 0 and not link.is_for_primary:
            self.node.on_link(member_of(link.node), link.is_up and link.is_ours, has_ended=link.has_ended)
            self._log_path.wake()

    def note_large(self, size_bytes: int) -> None:
        if not self._is_closed:
            self.node.read_clock()
            self.node.note_large(size_bytes)

    def note_datastore_progress(self, size_bytes: int) -> None:
        if not self._is_closed:
            self.node.read_clock()
            self.node.note_datastore_progress(size_bytes)

    def note_many(self, commands: int) -> None:
        if not self._is_closed:
            self.node.read_clock()
            self.node.note_many(commands)

    def _on_datastore(self, shard: Shard, is_up: bool) -> None:
        self.node.on_datastore(shard, is_up)
        self._log_path.wake()

    def set_state(self, state: NodeState) -> None:
        self.set_resting(state in (NodeState.STANDBY, NodeState.WRITES_ONLY))

    def set_resting(self, is_resting: bool) -> None:
        self._is_resting = is_resting
        for replica in self.node.replicas.values():
            replica.is_resting = is_resting
        self._note_order()

    def set_timeout(self, timeout_ms: int) -> None:
        self._limits = self._limits._replace(timeout_ms=timeout_ms)
        self.node.set_limits(self._limits._replace(current_keys=self._current_keys))

    def force_election(self) -> bool:
        """Return whether a replica has stored a new decision."""
        before = {replica: replica.copy.ballot.decision for replica in self.node.replicas.values()}
        for replica in before:
            replica.force_election()
        self._note_order()
        return any(replica.copy.ballot.decision != decision for replica, decision in before.items())

    def decide(self, verb: str, nodes: Sequence[str]) -> None:
        """Carry out an order of `recover`. `nodes` are node ids."""
        members = [one for one in (self._me, *self.node.peers.all) if node_id_of(one) in nodes]
        leader = members[0] if verb == "elect" and members else ""
        self.node.decide(Decide(members if verb == "lost" else (), leader, verb == "accept-loss"))
        self._log_path.wake()

    def move_home(self, rule: str, datacenter: str, *, is_forced: bool) -> None:
        self.node.move_home(rule, datacenter, is_forced=is_forced)
        self._log_path.wake()

    def _note_order(self) -> None:
        self.node.note_order()
        self._log_path.wake()

    def note_reads(self, reads: dict[bytes, tuple[int, int]]) -> None:
        """Takes keys that clients have read, each with its shard and the bit of the rack that was asked; 0: leader."""
        groups: dict[tuple[int, int], list[bytes]] = {}
        for key, reader in reads.items():
            groups.setdefault(reader, []).append(key)
        for (index, rack_bit), keys in groups.items():
            shard = self.node.shards[index]
            asked = (member for member in shard.members if 1 << self._racks.get(member, 64) == rack_bit)
            self.node.note_read(shard, keys, next(asked, self.node.coordinators[index].leader))

    # ---- what the io worker asks

    @property
    def member(self) -> str:
        return self._me

    def leads(self, key: bytes, token: int) -> bool:
        shard = self.node.shards[self._map.index_of(token)]
        return not key.startswith(RESERVED) and self.node.coordinators[self._indexes[shard.name]].leader == self._me

    def unanswered(self) -> list[tuple[bytes, int]]:
        """See StoreLink.unanswered; one for each replica."""
        return [link.unanswered() for link in self._links.values()]

    def copies(self, serial: int | None, counts_failover: bool = False) -> tuple[int, int]:
        """How many racks have every write that this node had acknowledged when it returned `serial`, or has now.

        Returns the serial number to ask with again, and that count. With `counts_failover`, another datacenter that
        can stand in for a shard counts as one rack."""
        outboxes, coordinators = self.node.outboxes, self.node.coordinators
        serial = outboxes.serial if serial is None else serial
        racks = (
            len(one.in_sync) or int(counts_failover and one.forwarding is not None and one.forwarding.can_fail_over)
            for one in coordinators
        )
        return serial, min(racks) if outboxes.is_confirmed(serial) else 0

    async def recall(self, command: bytes) -> bytes | None:
        """Return the reply to a write that has just got "outcome unknown", once a leader with a majority is reachable.

        None: the write was not executed, or its reply cannot be learned.
        """
        node = self.node
        ask = node.recall(command)
        while ask is not None and node is self.node and not self._is_closed:
            answer: asyncio.Future[list[bytes] | None] = asyncio.get_running_loop().create_future()
            ask(answer.set_result)
            self._log_path.wake()
            if (replies := await asyncio.shield(answer)) is not None:
                return next(iter(replies), None)
            await asyncio.sleep(RECALL_AGAIN_S)
        return None

    async def reload(self, keys: Sequence[bytes]) -> list[bytes]:
        """Replaces this node's values by the leaders'. Returns the keys for which that has failed."""
        owned, failed = self._by_replica(keys)
        for replica, own in list(owned.items()):
            if len(replica.status().in_sync) > 2:  # a leader that two others have outvoted
                await self._step_aside(replica)
            if replica.status().role:
                failed += owned.pop(replica)
                log.error(LEADER_DIFFERS, replica.shard.name, len(own))
            else:
                replica.reload(own)
        self._log_path.wake()
        end_s = asyncio.get_running_loop().time() + RELOAD_S
        await self._until(lambda: all(one.has_reloaded(own) for one, own in owned.items()), end_s)
        return failed + [key for one, own in owned.items() if not one.has_reloaded(own) for key in own]

    async def reload_from(self, datacenter: str, keys: Sequence[bytes]) -> list[bytes]:
        """Asks another datacenter for its values. Returns the keys that have not come."""
        self._awaited.update(keys)
        owned, _ = self._by_replica(keys)
        for replica, own in owned.items():
            self.node.want_keys(replica.shard, datacenter, own)
        self._log_path.wake()
        end_s = asyncio.get_running_loop().time() + self._context.config.timeout / 1000
        await self._until(lambda: self._awaited.isdisjoint(keys), end_s)
        failed = [key for key in keys if key in self._awaited]
        self._awaited.difference_update(keys)
        return failed

    async def _step_aside(self, replica: Replica) -> None:
        replica.is_leaving = True
        self._note_order()
        end_s = asyncio.get_running_loop().time() + RELOAD_S
        await self._until(lambda: replica.status().leader not in ("", self._me), end_s)
        replica.is_leaving = self._is_leaving
        self._note_order()

    def _by_replica(self, keys: Sequence[bytes]) -> tuple[dict[Replica, list[bytes]], list[bytes]]:
        """The keys of each replica at this node, and the others."""
        config = self._context.config
        owned: dict[Replica, list[bytes]] = {}
        others: list[bytes] = []
        for key in keys:
            shard = self.node.shards[self._map.index_of(hash_key(config.hash, tagged(key, config.hash_tag)))]
            replica = self.node.replicas.get(shard.name)
            (others if replica is None else owned.setdefault(replica, [])).append(key)
        return owned, others

    def may_report_late(self, key: bytes) -> bool:
        """Whether this node has a replica of the key, but `tell_written` may be missing a write that has its reply."""
        owned, _ = self._by_replica([key])
        return any(
            key not in self.wanted_keys or self._me not in self.node.coordinators[self._indexes[one.shard.name]].in_sync
            for one in owned
        )

    def rows(self) -> tuple[ReplicaRow, ...]:
        self._note_name()
        evicts = any(replica.copy.datastore.evicts for replica in self.node.replicas.values())
        self._log_path.sample_mask = SAMPLED_READS - 1 if evicts else 2**64 - 1
        self._context.port.slab.set_gauge("log_outbox_writes", sum(one.outbox.writes for one in self.node.coordinators))
        self._on_readable(all(self._readable.values()))
        for member, links in self._peers.items():
            for link in links if member not in self.node.peers.hears_directly else ():
                if link.is_up:
                    link.hurry()  # after a partition, TCP would wait for minutes before it sends again
        silent = (one for one, links in self._peers.items() if links[0].is_up and not self.node.peers.all[one].statuses)
        self._silent = {member: self._silent.get(member, 0) + 1 for member in silent}
        strangers = [member for member, seconds in self._silent.items() if seconds > STRANGER_S]
        return replica_rows(self.node, self._me, self._addresses, strangers)

    # ---- replication.log.ports.Host

    def nonce(self) -> int:
        return (1 << 40) + secrets.randbits(61)

    def disk(self, shard: Shard) -> ShardFiles:
        if shard.name not in self._files:
            directory, has_crashed = self._directory / shard.name, self._mark.has_crashed
            self._files[shard.name] = ShardFiles(directory, has_crashed=has_crashed, first=self._claim_files)
        return self._files[shard.name]

    def datastore(self, shard: Shard) -> Datastore:
        config, store = self._context.config, self._context.datastore
        user, password = (store.user, store.password) if store else (None, None)
        secret, databases = secrets.token_hex(16).encode(), config.copied_databases
        options = StoreOptions(databases, lambda: self.keeps_strays, user, password, secret, self._has_one_shard)
        options = options._replace(clock_ms=self.wall_ms, own_flushes=lambda: self.own_flushes)
        options = options._replace(clock_error_ms=partial(self.clock_error_ms, shard.name))
        options = options._replace(writers=self._context.store_writers)
        options = options._replace(clock_offset_ms=self.clock_offset_ms, keys_in=partial(keys_in, config))
        options = options._replace(is_external=bool(store and not store.managed), has_run_alone=self._has_run_alone)
        options = options._replace(address=str(config.datastore.address) if config.datastore else "managed")
        return self._kind.datastore(shard.name, self.keys_in(shard), options)

    def keys_in(self, shard: Shard) -> Callable[[bytes], bool]:
        return keys_in(self._context.config, shard.ranges)

    def reconnect(self, member: str) -> None:
        for link in self._peers.get(member, ()):
            link.skip_backoff()

    def allow_reads(self, shard: Shard, members: Sequence[str]) -> None:
        racks = sum(1 << self._racks[member] for member in members if self._racks.get(member, 64) < 64)
        self._log_path.allow_reads(self._indexes[shard.name], racks)

    def serve_reads(self, shard: Shard, is_readable: bool) -> None:
        self._readable[shard.name] = is_readable
        self._log_path.serve_reads(self._indexes[shard.name], is_readable)
        self._on_readable(all(self._readable.values()))

    def set_aside(self, writes: Sequence[Write], are_conflicts: bool = False) -> None:
        append_writes(self._context.data_dir, map(self.commands.for_client, writes), are_conflicts)

    def save_lost_writes(self, name: str, writes: Sequence[Write], *, is_first: bool) -> None:
        save_lost(self._context.data_dir, name, map(self.commands.for_client, writes), is_first=is_first)

    def has_begun_lost_writes(self, name: str) -> bool:
        return unfinished_path(self._context.data_dir, name).exists()

    def finish_lost_writes(self, name: str) -> None:
        finish_lost(self._context.data_dir, name)

    def on_strays(self, keys: Sequence[bytes]) -> None:
        config = self._context.config
        owned, others = self._by_replica([key for key in keys if _has_owner(config, key)])
        for replica, own in owned.items():
            replica.strays.reload(own)
        if unowned := self.node.reload_moving(others):
            next(iter(self.node.replicas.values())).remove(unowned)


def _remote_shards(topology: Topology) -> dict[str, list[Shard]]:
    return {dc.name: shards_of(dc) for dc in topology.datacenters[1:]}


def keys_in(config: Config, ranges: Sequence[tuple[int, int]]) -> Callable[[bytes], bool]:
    return KeysIn(config.hash, config.hash_tag, ranges, config.owns_empty_tags)


def _has_owner(config: Config, key: bytes) -> bool:
    """A key with an empty hash tag stays at the node that was asked, outside the log."""
    return bool(config.owns_empty_tags or not key or tagged(key, config.hash_tag))


def leave_log_to_first_worker(path: RequestPath) -> None:
    path.log.connect(None, [2**32 - 1], [0], [], None)
