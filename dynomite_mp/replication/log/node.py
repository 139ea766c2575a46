"""The replication log of one node, as a state machine without I/O: events go in, and calls of its Host come out.

    submit, on_frame, on_link, on_datastore, on_datastore_replies, tick     take note
    flush                                                                   acts; once for each turn of the event loop

The node has a Coordinator for every shard of its datacenter, and a Replica for each shard that it owns.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any

from dynomite_mp.protocol.log.entries import RESET, Write
from dynomite_mp.protocol.log.framing import compressed, frame_of, opened
from dynomite_mp.protocol.log.messages import (
    AT_MAJORITY,
    MOVE_HOME,
    VERSION,
    WANT_KEYS,
    Busy,
    Decide,
    Heartbeat,
    Held,
    Message,
    Part,
    Receipt,
    Relay,
    Replies,
    Status,
    Touch,
)
from dynomite_mp.replication.log.coordinator import Coordinator
from dynomite_mp.replication.log.environment import LARGE_BYTES, Environment
from dynomite_mp.replication.log.late_writes import set_aside
from dynomite_mp.replication.log.outboxes import Outboxes
from dynomite_mp.replication.log.pace import DUE, Pace
from dynomite_mp.replication.log.peers import Peers
from dynomite_mp.replication.log.ports import Host, Limits
from dynomite_mp.replication.log.recalls import Recall, Recalled
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending


class LogNode:
    """`has_crashed`: the machine or its disk has failed since the last run, so the files may be missing their last
    writes. `remote` has the shards of each other datacenter."""

    def __init__(
        self,
        me: str,
        shards: Sequence[Shard],
        host: Host,
        limits: Limits,
        has_crashed: bool,
        remote: Mapping[str, Sequence[Shard]] = MappingProxyType({}),
    ) -> None:
        self._me = me
        self._host = host
        self.shards = shards
        self.remote = remote
        remote_shards = [shard for own in remote.values() for shard in own]
        self.peers = Peers(me, (*shards, *remote_shards), limits)
        self._env = env = Environment(me, self.peers, host, limits, remote)
        self._peers, self._queues = self.peers.all, env.bulk.queues
        self._pace = Pace(self.peers, env.heartbeat_ms)
        self._env.boot = host.nonce()
        self.replicas = {shard.name: Replica(env, shard, has_crashed) for shard in shards if me in shard.members}
        for replica in self.replicas.values():
            replica.copy.other_shards = {shard.name for shard in shards} - self.replicas.keys()
            replica.siblings = [one for one in self.replicas.values() if one is not replica]
            replica.copy.on_strays = self._reload_strays
        self.outboxes = Outboxes()
        others = [Coordinator(env, shard, None, partial(self.statuses, shard)) for shard in remote_shards]
        self.coordinators = [
            Coordinator(env, shard, self.outboxes, partial(self.statuses, shard), others) for shard in shards
        ]
        self._all = [*self.coordinators, *others]
        self._by_name: dict[str, list[Coordinator]] = {}  # shards of two datacenters may have the same name
        for shard, coordinator in zip((*shards, *remote_shards), self._all, strict=True):
            self._by_name.setdefault(shard.name, []).append(coordinator)
        self.other_origins: dict[int, Callable[[Replies], None]] = {}
        """Who gets the replies to requests that this node has given its own leader without a coordinator."""
        self.reload_moving: Callable[[Sequence[bytes]], Sequence[bytes]] = lambda keys: keys
        """Reloads the keys that are moving to this node, and returns the others."""
        self._beat_ms = 0.0
        self._has_changed = True  # what this node knows of the others
        self._is_frozen = False
        self.connection = self._env.boot
        """Changes whenever the datastore may have restarted, which makes the cursors of its scans void."""

    def _reload_strays(self, keys: Sequence[bytes]) -> None:
        for replica in self.replicas.values():
            replica.strays.reload_own(keys)

    def statuses(self, shard: Shard) -> dict[str, Status]:
        """Return the statuses of the shard's replicas that are reachable."""
        if self._me in shard.members:
            return self.replicas[shard.name].statuses()
        return {one: status for one in shard.members if (status := self.peers.status_of(one, shard.name))}

    @property
    def is_busy(self) -> bool:
        """Whether it needs a tick every few milliseconds; otherwise one for each heartbeat is enough."""
        return any(replica.is_busy for replica in self.replicas.values())

    # ---- events

    def read_clock(self) -> None:
        self._env.read_clock()

    def on_link(self, member: str, is_linked: bool, *, has_ended: bool = False) -> None:
        if member in self.peers.all:
            self.peers.note_link(member, is_linked, has_ended, self._env.now_ms)
            self._has_changed = self._env.has_update = True

    def on_datastore(self, shard: Shard, is_connected: bool) -> None:
        self.connection += 1
        self.replicas[shard.name].on_connection(is_connected)

    def on_datastore_replies(self, shard: Shard, replies: list[bytes]) -> None:
        self._env.read_clock()
        replica = self.replicas[shard.name]
        replica.on_replies(replies)

    def note_large(self, size_bytes: int) -> None:
        """Announce a pause if a value is large. Call this before the value is copied."""
        self._env.note_large(size_bytes)

    def note_datastore_progress(self, size_bytes: int) -> None:
        """Like `note_large`, for a value that the datastore is working on or sending."""
        self._env.note_large(size_bytes)
        self._env.datastore_busy_until_ms = self._env.busy_until_ms

    def note_many(self, commands: int) -> None:
        """Announce a pause if a transaction has many commands. Call this before they are handled."""
        self._env.note_many(commands)

    def on_frame(self, frame: bytes | bytearray, is_direct: bool = True) -> None:
        if len(frame) > LARGE_BYTES:
            self.note_large(len(frame))
        sender, messages = opened(frame)
        if sender not in self._peers:
            return
        self._env.read_clock()
        if self.peers.note_frame(sender, self._env.now_ms, is_direct=is_direct):
            self._host.reconnect(sender)  # it hears this node only on this node's connection, and soon leads alone
        if not messages:
            self.peers.probers.add(sender)
        for shard, message in messages:
            if type(message) is Heartbeat:
                if self.peers.note_heartbeat(sender, message, self._host.monotonic_us(), self._host.wall_us()):
                    self._reconsider()  # the messages behind it may be for the role that follows from it
            elif type(message) is Part:
                receipt, frames = self._env.bulk.on_part(sender, shard, message, self._env.now_ms)
                self._env.send(sender, shard, receipt)
                for whole in frames:
                    self.on_frame(whole, is_direct=is_direct)
            elif type(message) is Receipt:
                self._env.bulk.on_receipt(sender, shard, message, self._env.now_ms)
            elif type(message) is Busy:
                self._peers[sender].busy_until_ms = self._env.now_ms + message.for_ms
            elif type(message) is not Relay:
                self._deliver(sender, shard, message)
            elif message.target == self._me:
                self.on_frame(message.frame, is_direct=False)
            elif message.target in self._peers:
                self._host.send(message.target, frame_of(self._me, [("", message)]))

    def _deliver(self, sender: str, shard: str, message: Message) -> None:
        if type(message) is Replies:
            if message.origin > RESET:  # to a leader at this node, from another datacenter
                for one in self.replicas.values():
                    one.on_remote_replies(sender, shard, message)
                return
            if message.origin in self.other_origins:
                self.other_origins[message.origin](message)
                return
            for coordinator in self._by_name.get(shard, ()):
                coordinator.on_replies(sender, message)
        elif type(message) is Held:
            for coordinator in self._by_name.get(shard, ()):
                coordinator.on_held(sender, message)
        if (replica := self.replicas.get(shard)) is not None and (not self._is_frozen or type(message) is Decide):
            replica.on_message(sender, message)

    def tick(self) -> None:
        env = self._env
        env.read_clock()
        if env.now_ms >= self._beat_ms + env.heartbeat_ms * DUE:
            env.has_update = True
        elif None in [replica.role for replica in self.replicas.values()]:
            self._has_changed = True
        env.bulk.tick(env.now_ms)
        for replica in () if self._is_frozen else self.replicas.values():
            replica.tick()
        for coordinator in self._all:
            coordinator.tick()

    def note_read(self, shard: Shard, keys: Sequence[bytes], reader: str = "") -> None:
        """Take a sample of the reads that `reader` has answered. All replicas evict, and each counts a read once."""
        for member in shard.members:
            if member != reader:
                self._env.send(member, shard.name, Touch(keys))

    def move_home(self, rule: str, datacenter: str, *, is_forced: bool) -> None:
        """Order a move of a rule's home. Every leader gets the order, and those that it is for log it."""
        deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
        for coordinator in self._all:
            if coordinator.leader:
                order = rule, datacenter, is_forced
                coordinator.enqueue(Pending(MOVE_HOME, AT_MAJORITY, 0, order, deadline_ms=deadline_ms))

    def decide(self, order: Decide) -> None:
        """Pass an operator's order to every reachable replica of every datacenter."""
        for coordinator in self._all:
            for member in coordinator.shard.members:
                self._env.send(member, coordinator.shard.name, order)

    def set_aside(self, writes: Sequence[Write], are_conflicts: bool = False) -> None:
        set_aside(writes, self._env, are_conflicts)

    def want_keys(self, shard: Shard, datacenter: str, keys: Sequence[bytes]) -> None:
        """Make the shard's leader ask that datacenter for the keys' whole values."""
        pending = Pending(WANT_KEYS, AT_MAJORITY, 0, (datacenter, keys))
        pending.deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
        self.coordinators[list(self.shards).index(shard)].enqueue(pending)

    def recall(self, command: bytes) -> Callable[[Recalled], None] | None:
        """Claim a write that has just been given up. Return a function that asks for its reply; see Recall.request."""

        def ask(coordinator: Coordinator, recall: Recall, then: Recalled) -> None:
            if coordinator.leader:
                coordinator.enqueue(recall.request(self._env.now_ms + self._env.limits.timeout_ms, then))
            else:
                then(None)

        claims = ((one, one.given_up.claim(command)) for one in self.coordinators)
        return next((partial(ask, one, recall) for one, recall in claims if recall), None)

    def homes(self) -> dict[str, set[str]]:
        """Return the home of each rule. There are several while it moves."""
        found: dict[str, set[str]] = {}
        for forwarding in filter(None, (one.forwarding for one in self.coordinators)):
            for rule in forwarding.homes.rules:
                found.setdefault(rule, set()).update(forwarding.homes.homes_of(rule, forwarding.moves))
        return found

    def clock_ahead_ms(self, shard: str) -> int:
        return self.replicas[shard].clock_ahead_ms() if self.peers.skewed else 0

    def clock_skews_us(self) -> dict[str, int]:
        """Return by how much this node's clock is ahead of each other node's, or 0 if that is within the limit."""
        return self._env.clock_skews_us()

    @property
    def is_idle(self) -> bool:
        """Whether no request waits for a leader that could answer it."""
        return all(one.is_idle or not one.leader for one in self._all)

    @property
    def is_drained(self) -> bool:
        """Whether leaders have answered every request of this node, and confirmed every write of its outboxes."""
        return all(one.is_idle for one in self._all)

    def freeze(self, is_frozen: bool) -> None:
        """Freeze or resume the replicas. Frozen replicas keep their roles and their positions, as if their process were
        paused."""
        self._env.has_update |= is_frozen != self._is_frozen
        self._is_frozen = is_frozen
        for replica in self.replicas.values():
            replica.is_frozen = is_frozen

    def close(self) -> None:
        for coordinator in self._all:
            coordinator.close()

    def set_limits(self, limits: Limits) -> None:
        """Replace the limits. Only the timeout may differ from that at the start."""
        self._env.limits = limits

    def set_unlisted(self, is_unlisted: bool) -> None:
        self._env.is_unlisted = is_unlisted

    def note_order(self) -> None:
        """Schedule a status update. Call this after changing a replica's `is_leaving` or `is_resting`."""
        self._env.has_update = True

    # ---- acting

    def _reconsider(self) -> None:
        self._has_changed = False
        if self.peers.refresh(self._env.now_ms):
            self._env.has_update = True
        for replica in () if self._is_frozen else self.replicas.values():
            replica.reconsider()
        if not self._is_frozen:
            self._env.stepped_back_from_ms = 0
        for coordinator in self._all:
            is_unchanged = coordinator.shard.name not in self.peers.updated and coordinator.leader and not self.remote
            if not (is_unchanged and coordinator.is_idle) or coordinator.shard.name in self.replicas:
                coordinator.choose_leader()
        self.peers.updated.clear()

    def flush(self) -> None:
        env = self._env
        has_update = False
        while True:
            if self._has_changed or env.has_update:
                has_update, env.has_update = has_update or env.has_update, False
                self._reconsider()
            for coordinator in self._all:
                coordinator.flush()
            while env.own:
                shard, message = env.own.pop(0)
                self._deliver(self._me, shard, message)
            for replica in self.replicas.values():
                replica.pump()
            if not (env.own or env.has_update or self._can_send_more()):
                break
        if has_update:
            self._beat()
        elif self.peers.probers:
            self._send_heartbeats(sorted(self.peers.probers), self._own_statuses())
        if env.outgoing or self._queues:
            self._send_all()
        for coordinator in self.coordinators:
            coordinator.outbox.acknowledge()

    def _can_send_more(self) -> bool:
        for coordinator in self._all:  # noqa: SIM110  # a generator would lose the C type
            if coordinator.can_send():
                return True
        return False

    def _own_statuses(self) -> dict[str, Any]:
        return {name: replica.status() for name, replica in self.replicas.items()}

    def _beat(self) -> None:
        env, statuses = self._env, self._own_statuses()
        self._beat_ms = env.now_ms
        for one in self.coordinators:
            if not one.is_idle:
                self.peers.note_awaited([one.leader] if one.leader else one.shard.members)
        targets, probed = self._pace.plan(env.now_ms, statuses, env.wall_us() - env.monotonic_us())
        self._send_heartbeats(targets, statuses)
        for member in probed:
            self._host.send(member, frame_of(self._me, []))

    def _send_heartbeats(self, targets: Sequence[str], statuses: dict[str, Any]) -> None:
        """Send heartbeats. They go first in their frames, and also by the direct way while that does not seem to
        work."""
        env, peers, host = self._env, self.peers, self._host
        peers.probers.clear()
        times = self._env.boot, host.monotonic_us(), host.wall_us()
        outboxes = {one.shard.name: since for one in self.coordinators if (since := one.outbox.since) is not None}
        env.outboxes = outboxes
        for member in targets:
            peer = peers.all[member]
            peer.told_ms, peer.told = env.now_ms, statuses
            heartbeat = Heartbeat(*times, peer.echo_us, peers.hears, peers.hears_directly, statuses, VERSION, outboxes)
            if peers.routes.get(member) != member:
                frame = frame_of(self._me, [("", heartbeat)])
                host.send(member, frame)
                if member not in peers.routes and (route := peers.route_to(member)) not in ("", member):
                    host.send(route, frame_of(self._me, [("", Relay(member, frame))]))
            env.outgoing.setdefault(member, []).insert(0, ("", heartbeat))

    def _send_all(self) -> None:
        env = self._env
        outgoing, env.outgoing, queues = env.outgoing, {}, self._queues
        for member in queues:
            outgoing.setdefault(member, [])
        for member, messages in outgoing.items():
            if route := self.peers.routes.get(member):
                peer = self._peers[member]
                is_bulk = member in queues or (peer.is_current and env.now_ms < env.busy_until_ms)
                frame = b"" if is_bulk else frame_of(self._me, messages)
                most_bytes = env.bulk.part_bytes(member) if peer.is_remote else env.limits.part_bytes
                if frame and (len(frame) <= most_bytes or not peer.takes_parts):
                    frames = [compressed(frame) if peer.is_remote else frame]
                else:
                    frames = env.bulk.frames(member, messages, env.now_ms)
                for one in frames:
                    self._host.send(route, one if route == member else frame_of(self._me, [("", Relay(member, one))]))
