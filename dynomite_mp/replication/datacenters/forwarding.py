"""The requests of one shard's clients that another datacenter executes.

    a write whose key has its home there       the reply waits until this datacenter has merged the write, so the
    a write at DC_EACH_SAFE_QUORUM             client can read it here; the first datacenter orders these
    any request while this shard has no data   its only replica is away, or it has yet to be filled

Invariants:
- after writes have failed over, this node sends the shard's leader no request until it has merged them;
- a key may be written both here and at a home, as by DEL and XADD. A write then leaves only after the home has this
  datacenter's earlier writes of its keys, and behind the other forwarded writes of those keys.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from dynomite_mp.datastore.client_commands import ReadParts
from dynomite_mp.protocol.log.entries import KEYS, START, unpack
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_EVERY_DATACENTER,
    AWAIT,
    BLIND,
    MOVED,
    READ,
    UNCONFIRMED,
    WRITE,
    CatchingUp,
    RemoteStatus,
    Status,
    known,
)
from dynomite_mp.replication.datacenters.catch_up import MEET_SILENCES
from dynomite_mp.replication.datacenters.empty_leader import LocalKeys
from dynomite_mp.replication.datacenters.homes import RULE, STREAMS, Homes, moves_in
from dynomite_mp.replication.datacenters.origins import RemoteShard, overlaps, place_of, remote_origins
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.shards import Shard, datacenter_of
from dynomite_mp.replication.log.stream import Pending

POSITION_MARK: Final = b"\x92"  # begins a msgpack pair, and no error


class Sender(Protocol):
    """A coordinator."""

    shard: Shard
    last_written: Sequence[int]

    @property
    def leader(self) -> str: ...
    def enqueue(self, pending: Pending) -> None: ...


@dataclass(slots=True, eq=False)
class Outgoing:
    """A write on its way to a home."""

    pending: Pending
    keys: Sequence[bytes]
    home: Sender
    is_ready: bool = False


def _has_keys(heard: Mapping[str, Status]) -> bool:
    return any(one.position > START for one in heard.values())


def _is_filling(heard: Mapping[str, Status]) -> bool:
    return any(known(RemoteStatus, one.remote).is_filling for one in heard.values() if one.remote)


class Forwarding:
    """`local` coordinates the shard, and `remote` the shards of the other datacenters."""

    def __init__(self, env: Environment, local: Sender, remote: Sequence[Sender]) -> None:
        self._env, self._began_ms = env, env.now_ms
        self._commands = env.host.commands
        self._local = local
        self._remote = [(one, env.host.keys_in(one.shard)) for one in remote if overlaps(local.shard, one.shard)]
        self._place = RemoteShard(env.datacenter, local.shard).place
        self.homes = Homes(env, local.shard)
        self.moves: dict[int, int] = {}
        self._knows_moves = False
        self._moved: list[Pending] = []  # their home has said that it no longer is, or not yet
        self._failed_over: deque[tuple[Sender, Pending]] = deque()  # writes that may be unanswered
        self._failed_over_to: list[Sender] = []  # they have writes that the shard's leader has not been asked to await
        self._awaits = 0
        self._outgoing: dict[bytes, deque[Outgoing]] = {}  # by key
        self.has_empty_leader, self.local_keys = False, LocalKeys()
        self.has_failed_over = False
        """The shard's leader may be missing writes that another datacenter has taken from this node."""

    def note_status(self, status: RemoteStatus) -> None:
        self.moves |= moves_in(status.origins)
        if not self._knows_moves:
            self._knows_moves = True
            self.tick()  # before later writes overtake those that have waited

    def takes_any(self, commands: Sequence[bytes], level: int) -> bool:
        """Return whether `take_write` would take one of these."""
        return level == AT_EVERY_DATACENTER or self.homes.has_any(commands)

    def stays_local(self, command: bytes, level: int) -> bool:
        """Return whether a request goes to this datacenter's leader, even if it travels as a write."""
        may_leave = self.has_failed_over or self.has_empty_leader or self.takes_any([command], level)
        return bool(self._local.leader) and not may_leave

    def has_own_route(self, command: bytes, level: int) -> bool:
        """Return whether a write runs in another datacenter than a DEL of its key would."""
        found = self.homes.rule_of(command)
        usual = self.homes.first if level == AT_EVERY_DATACENTER else self._env.datacenter
        return found is not None and found[RULE] == STREAMS and self.homes.home_of(*found, self.moves) != usual

    def take_write(self, asker: Any, command: bytes, level: int, protocol: int) -> bool:
        """Return whether one datacenter orders the write, and it is on its way there."""
        if level != AT_EVERY_DATACENTER and self.homes.rule_of(command) is None:
            return False
        deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
        self._send_home(Pending(WRITE, level, protocol, command, [asker], deadline_ms=deadline_ms))
        return True

    def _send_home(self, pending: Pending) -> None:
        found = self.homes.rule_of(pending.payload)
        home = self.homes.first if found is None else self.homes.home_of(*found, self.moves)
        pending.then = partial(self._on_reply, pending)
        if home == self._env.datacenter:
            self._local.enqueue(pending)
            return
        keys = self._commands.keys_of(pending.payload)
        for one, owns in self._remote:
            if datacenter_of(one.shard.members[0]) == home and all(map(owns, keys)):
                if keys and (found is None or found[RULE] == STREAMS):
                    self._send_behind_local_writes(Outgoing(pending, list(dict.fromkeys(keys)), one), home)
                else:
                    one.enqueue(pending)
                return
        if home in self._env.remote or self._knows_moves:
            name = "keys_span_nodes" if home in self._env.remote else "no_home"
            self._env.host.reply(pending.askers[0], self._commands.error(name))
        else:  # the first home may have been removed after a move
            self._moved.append(pending)

    def _send_behind_local_writes(self, write: Outgoing, datacenter: str) -> None:
        """Forward a write after the earlier local writes. Without a leader that can answer, the write goes at once: the
        home serves while this shard does not."""
        for key in write.keys:
            self._outgoing.setdefault(key, deque()).append(write)
        env, local = self._env, self._local
        heard = [one for one in local.shard.members if one in env.peers.routes]
        if local.leader and all(map(env.peers.is_current, heard)):
            end_ms, then = env.now_ms + env.limits.timeout_ms / 2, partial(self._on_unconfirmed, write)
            local.enqueue(Pending(UNCONFIRMED, AT_ANY, 0, (datacenter, write.keys), deadline_ms=end_ms, then=then))
        else:
            self._release(write)

    def _on_unconfirmed(self, write: Outgoing, reply: bytes, _after: Sequence[int]) -> None:
        if reply.startswith(POSITION_MARK):
            end_ms, then = write.pending.deadline_ms, partial(self._release, write)
            write.home.enqueue(Pending(AWAIT, AT_ANY, 0, unpack(reply), deadline_ms=end_ms, then=then))
        else:
            self._release(write)

    def _release(self, write: Outgoing, error: bytes = b"", _after: Sequence[int] = ()) -> None:
        """Send each write that is ready, and is the first for all its keys."""
        if error:
            self._refuse(write)
        write.is_ready, due = True, [write]
        while due:
            first = due.pop()
            if first.is_ready and all(key in self._outgoing and self._outgoing[key][0] is first for key in first.keys):
                if first.pending.askers:
                    first.home.enqueue(first.pending)
                for key in first.keys:
                    self._outgoing[key].popleft()
                    if self._outgoing[key]:
                        due.append(self._outgoing[key][0])
                    else:
                        del self._outgoing[key]

    def _refuse(self, write: Outgoing) -> None:
        if write.pending.askers:
            self._env.host.reply(write.pending.askers.pop(), self._commands.error("no_home"))

    def _on_reply(self, pending: Pending, reply: bytes, after: Sequence[int]) -> None:
        def give(*_: object) -> None:
            self._env.host.reply(pending.askers[0], reply)

        if reply == MOVED:
            pending.number = 0
            self._moved.append(pending)
        elif after and self._local.leader:
            deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
            self._local.enqueue(Pending(AWAIT, AT_ANY, 0, after, deadline_ms=deadline_ms, then=give))
        else:
            give()

    def tick(self) -> None:
        moved, self._moved = self._moved, []
        for pending in moved:
            if self._env.now_ms < pending.deadline_ms:
                self._send_home(pending)
            else:
                self._env.host.reply(pending.askers[0], self._commands.error("no_home"))

    def close(self) -> None:
        while self._outgoing:
            for write in self._outgoing.popitem()[1]:
                self._refuse(write)
        while self._moved:
            self._env.host.reply(self._moved.pop().askers[0], self._commands.error("no_home"))

    @property
    def can_fail_over(self) -> bool:
        return any(one.leader for one, _ in self._remote)

    def expects_keys_elsewhere(self, *, has_log: bool) -> bool:
        """Return whether another datacenter that is running may have keys of the shard. Without a log, this may be the
        cluster's first start, so a silent datacenter counts only until it has had time to answer."""
        heard = [(one.shard, self._heard_in(one.shard)) for one, _ in self._remote]
        if any(_has_keys(own) and not _is_filling(own) for _, own in heard):
            return True
        if not has_log and self._env.now_ms > self._began_ms + MEET_SILENCES * self._env.limits.silence_ms:
            return False
        missing = {datacenter_of(shard.members[0]) for shard, own in heard if not self._may_serve(shard, own)}
        return not missing.issuperset(self._env.remote)

    def _heard_in(self, shard: Shard) -> dict[str, Status]:
        return {one: status for one in shard.members if (status := self._env.peers.status_of(one, shard.name))}

    def _may_serve(self, shard: Shard, heard: Mapping[str, Status]) -> bool:
        """An unresponsive replica may have the keys, unless its node is known not to run."""
        has_silent = not all(one in heard or self._env.peers.all[one].has_ended for one in shard.members)
        return has_silent and not _is_filling(heard)

    def keys_of(self, pending: Pending) -> list[bytes]:
        """Return the keys of a client's request; a request of the node itself has none."""
        if pending.kind not in (READ, WRITE):
            return []
        commands = pending.payload if len(pending.askers) > 1 else [pending.payload]
        return [key for command in commands for key in self._commands.keys_of(command)]

    def note_local(self, requests: Iterable[Pending]) -> None:
        """Record the writes that an empty leader gets."""
        for pending in requests:
            if pending.kind == BLIND:
                self.local_keys.add(key for write in pending.payload for key in write[KEYS])
            elif pending.kind == WRITE:
                self.local_keys.add(self.keys_of(pending))

    def divide(self, pending: Pending) -> bool:
        """Give a request to the empty leader or to another datacenter. Return False if neither has all its keys."""
        keys, is_local = self.keys_of(pending), self.local_keys.has
        if all(map(is_local, keys)):
            self._local.enqueue(pending)
            return True
        if any(map(is_local, keys)):
            return pending.kind == READ and self._read_in_parts(pending, (self._local, is_local))
        return self.fail_over(pending, keys, True)

    def fail_over(self, pending: Pending, keys: Sequence[bytes], has_no_data: bool) -> bool:
        """Offer a request that has no leader here to another datacenter, and return whether one has taken it."""
        if pending.then is not None or pending.kind not in (READ, WRITE):
            return False
        if not (has_no_data or (self._env.limits.reads_remote and pending.kind == READ)):
            return False
        for one, owns in self._failover_order():
            if all(map(owns, keys)):
                one.enqueue(pending)
                if pending.kind == WRITE:
                    self._drop_answered()
                    self._failed_over.append((one, pending))
                    self._failed_over_to += [] if one in self._failed_over_to else [one]
                    self.has_failed_over = True
                return True
        return pending.kind == READ and self._read_in_parts(pending)

    def _failover_order(self) -> list[tuple[Sender, Callable[[bytes], bool]]]:
        """Return the remote shards that have leaders. One that waits for an operator may stay without this shard's
        writes, so it comes behind those that have more of them. The order is fixed otherwise, so that a client's
        requests stay at one leader."""
        led = [(one, owns) for one, owns in self._remote if one.leader]
        heard = ((one, self._env.peers.status_of(one.leader, one.shard.name)) for one, _ in led if led[1:])
        statuses = {one: known(RemoteStatus, status.remote) for one, status in heard if status and status.remote}
        if all(status.catching_up != CatchingUp.WAITS for status in statuses.values()):
            return led
        merged = {one: self._merged_by(status) for one, status in statuses.items()}
        return sorted(led, key=lambda pair: -merged.get(pair[0], 0))

    def _merged_by(self, status: RemoteStatus) -> int:
        return sum(last for origin, last in remote_origins(status.origins).items() if place_of(origin) == self._place)

    def _read_in_parts(self, pending: Pending, *first: tuple[Sender, Callable[[bytes], bool]]) -> bool:
        """Fail over a read whose keys are in several shards there. The data path splits writes in advance."""
        led = [*first, *self._failover_order()]
        reads: list[ReadParts] = []
        for command in pending.payload if len(pending.askers) > 1 else [pending.payload]:
            keys = self._commands.keys_of(command)
            groups = [next((at for at, (_, owns) in enumerate(led) if owns(key)), -1) for key in keys]
            if not groups or -1 in groups:
                return False
            is_whole = len(set(groups)) == 1
            read = ([(groups[0], command)], b"".join) if is_whole else self._commands.split_read(command, groups)
            if read is None:
                return False
            reads.append(read)
        for asker, (parts, merged) in zip(pending.askers, reads, strict=True):
            replies: list[bytes] = [b""] * len(parts)
            for at, (group, command) in enumerate(parts):
                then = partial(self._on_part, asker, merged, replies, at)
                part = Pending(READ, pending.level, pending.protocol, command, deadline_ms=pending.deadline_ms)
                part.then = then
                coordinator, _ = led[group]
                coordinator.enqueue(part)
        return True

    def _on_part(
        self, asker: Any, merged: Callable[[Sequence[bytes]], bytes], replies: list[bytes], at: int, reply: bytes,
        _after: Sequence[int],
    ) -> None:  # fmt: skip
        replies[at] = reply
        if all(replies):
            self._env.host.reply(asker, merged(replies))

    def _drop_answered(self) -> None:
        writes = self._failed_over
        while writes:
            coordinator, pending = writes[0]
            if coordinator.leader and pending.askers:
                return
            writes.popleft()

    def fail_back(self) -> list[Pending]:
        """Return the requests that the shard's new leader answers once it has the failed-over writes."""
        self._drop_answered()
        if self._failed_over:
            return []
        deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
        positions, self._failed_over_to = [one.last_written for one in self._failed_over_to if one.last_written], []
        self._awaits += len(positions)
        self.has_failed_over = self._awaits > 0
        return [Pending(AWAIT, AT_ANY, 0, one, deadline_ms=deadline_ms, then=self._on_merged) for one in positions]

    def _on_merged(self, _reply: bytes, _after: Sequence[int]) -> None:
        self._awaits -= 1
        self.has_failed_over = bool(self._awaits or self._failed_over_to)
        self._env.has_update = True
