"""What the parts of one node's log share: its name, its time, its peers, and the messages of the current turn."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import MANY_COMMANDS
from dynomite_mp.protocol.log.framing import frame_of
from dynomite_mp.protocol.log.messages import Busy, Message, Relay, Touch
from dynomite_mp.replication.log.bulk import Bulk
from dynomite_mp.replication.log.pace import STEP_US
from dynomite_mp.replication.log.peers import Peers
from dynomite_mp.replication.log.ports import Host, Limits
from dynomite_mp.replication.log.shards import Shard, datacenter_of

HEARTBEATS: Final = 5  # in `silence_ms`
LARGE_BYTES: Final = 4 << 20
COPIED_BYTES_PER_MS: Final = 25_000  # at the least, for all copies of one turn, also on a busy machine
COMMANDS_PER_MS: Final = 25  # the same for the commands of a transaction or script


class Environment:
    """`remote` has the shards of each other datacenter."""

    def __init__(
        self, me: str, peers: Peers, host: Host, limits: Limits, remote: Mapping[str, Sequence[Shard]]
    ) -> None:
        self.remote = remote
        self.datacenter = datacenter_of(me)
        self.me = me
        self.boot = 0  # the random id of this process, which the node draws
        self.peers = peers
        self.host = host
        self.limits = limits
        self.commands = host.commands
        self._monotonic_us, self._wall_us, self._skew_us = host.monotonic_us, host.wall_us, limits.skew_ms * 1000
        self.heartbeat_ms = limits.silence_ms / HEARTBEATS
        self.now_ms = 0.0
        """The time of all timeouts. It nearly stops while this process is paused, because the messages of others
        are then waiting in its sockets."""
        self._read_us = host.monotonic_us()
        self._offset_us = host.wall_us() - self._read_us
        self.busy_until_ms = 0.0
        self.datastore_busy_until_ms = 0.0
        """The same for the datastore. A request that merely arrives does not excuse a datastore that hangs."""
        self.transaction_bytes = 0  # see Datastore; the other replicas are expected to have the same limit
        self.irreplaceable: set[str] = set()
        """The shards that only this node can lead. While there is one, it trusts its clock against any majority."""
        self.is_unlisted = False
        """Nodes with keys do not list this one, so they send it no status. It is then no isolated leader, because a
        node that begins to list it would find no keys there."""
        self.clock_jumps = 0
        self.stepped_back_from_ms = 0
        """What the wall clock showed when it was last set back."""
        self.outboxes: dict[str, int] = {}  # as in this node's last heartbeat
        self.applied_us: dict[str, int] = {}
        """By shard: the leader's time of the last write that this node has applied as its follower."""
        self.bulk = Bulk(me, limits, host.nonce, {member for member, peer in peers.all.items() if peer.is_remote})
        self.outgoing: dict[str, list[tuple[str, Message]]] = {}
        self.own: list[tuple[str, Message]] = []
        self.has_update = True
        """A status has changed in a way that others act on, so a heartbeat is sent at once."""

    def send_touch(self, members: Iterable[str], shard: str, keys: Sequence[bytes]) -> None:
        """Tell replicas which keys were read. Each replica evicts separately, so it must know of the keys that another
        one has read."""
        for member in members if keys else ():
            self.send(member, shard, Touch(keys))

    def monotonic_us(self) -> int:
        return self._monotonic_us()

    def wall_us(self) -> int:
        return self._wall_us()

    def read_clock(self) -> None:
        now_us = self.monotonic_us()
        self.now_ms += min((now_us - self._read_us) / 1000, 2 * self.heartbeat_ms)
        self._read_us = now_us
        offset_us = self.wall_us() - now_us
        if abs(offset_us - self._offset_us) > min(STEP_US, self._skew_us):  # others compute timestamps from this clock
            self.has_update = True
        if abs(offset_us - self._offset_us) > self._skew_us:
            self.clock_jumps += 1
            self.peers.note_own_jump(offset_us - self._offset_us)
            if offset_us < self._offset_us:
                self.stepped_back_from_ms = max(self.stepped_back_from_ms, (now_us + self._offset_us) // 1000)
        self._offset_us = offset_us

    def note_large(self, size_bytes: int) -> None:
        """Announce a pause before a large value is copied. A process sends no heartbeat while it copies a value. So
        before a large one, it tells the other nodes how long to wait. A process that ends meanwhile is still noticed at
        once, by its connections."""
        if size_bytes > LARGE_BYTES:
            self.announce_silence(size_bytes / COPIED_BYTES_PER_MS)

    def note_many(self, commands: int) -> None:
        """Announce a pause before many commands are handled. Otherwise one large transaction would depose each leader
        that gets it."""
        if commands > MANY_COMMANDS:
            self.announce_silence(commands / COMMANDS_PER_MS)

    def announce_silence(self, for_ms: float) -> None:
        for_ms = max(for_ms, self.busy_until_ms - self.now_ms)
        self.busy_until_ms, frame = self.now_ms + for_ms, frame_of(self.me, [("", Busy(for_ms))])
        for member, route in self.peers.routes.items():
            self.host.send_now(route, frame if route == member else frame_of(self.me, [("", Relay(member, frame))]))

    def busy_ms(self, member: str) -> float:
        """Return until when that node may be busy with a large value or transaction."""
        return self.busy_until_ms if member == self.me else self.peers.all[member].busy_until_ms

    def wall_ms(self) -> int:
        return self.wall_us() // 1000

    def clock_error_us(self) -> int:
        return 0 if self.irreplaceable else self.peers.clock_error_us(self._offset_us)

    def leads_while_ahead(self) -> bool:
        """Return whether the clock is ahead, and counts as right only because a shard needs this node."""
        return bool(self.irreplaceable) and self.peers.clock_error_us(self._offset_us) > 0

    def clock_skews_us(self) -> dict[str, int]:
        return self.peers.skews_us(self._offset_us)

    def send(self, member: str, shard: str, message: Message) -> None:
        if member == self.me:
            self.own.append((shard, message))
        else:
            self.outgoing.setdefault(member, []).append((shard, message))
