"""The side of a shard that every node has: it takes its clients' requests to the leader, whichever replica that is.

    request --> waits for a leader --> Stream --> reply, or the same request to the next leader
    blind overwrite at DC_ONE --> Outbox --> the same Stream --> OK, without waiting for the leader

Invariants:
- a request that is refused was never sent. One that was sent and is given up gets "outcome unknown";
- this node reads directly only from replicas that have every write that it has been answered;
- a request that may have hung or crashed one leader's datastore is not sent to another leader;
- a write is sent again only to a leader that knows whether its datastore has executed it;
- a write whose effect depends on the data does not run on both sides of a partition. The merge keeps only one effect,
  and the client may have got the reply of the other;
- an isolated leader without a position gets no request while another datacenter may have the keys. It would ignore
  those keys, and its writes would keep a full sync from replacing its own. See empty_leader.py for the exception;
- no request fails over to another datacenter ahead of a write of its key that is in the outbox or in flight, and no
  write ahead of such a read.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from dynomite_mp.protocol.log.entries import KEYS, SEQ
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_EVERY_DATACENTER,
    BLIND,
    READ,
    WRITE,
    Contents,
    Held,
    RemoteStatus,
    Replies,
    Role,
    Status,
    known,
)
from dynomite_mp.protocol.log.slices import Strings, as_strings
from dynomite_mp.protocol.log.unpacking import strings_in
from dynomite_mp.replication.datacenters.catch_up import MEET_SILENCES
from dynomite_mp.replication.datacenters.empty_leader import is_empty_leader
from dynomite_mp.replication.datacenters.forwarding import Forwarding
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.outbox import Outbox
from dynomite_mp.replication.log.outboxes import Outboxes
from dynomite_mp.replication.log.peers import REMOTE_SILENCES
from dynomite_mp.replication.log.recalls import GivenUp
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending, Stream

RUN_MOST: Final = 256
RUN_BYTES: Final = 64 << 20  # a datastore with a lower limit gets no runs, because a leader cannot divide one
GIVE_UP_SILENCES: Final = 4  # without a leader for so long, requests are refused at once


class Coordinator:
    """`statuses()` gives those of the shard's replicas that are reachable.

    `remote` are the coordinators of the other datacenters' shards, which have no `outboxes`.
    """

    def __init__(
        self,
        env: Environment,
        shard: Shard,
        outboxes: Outboxes | None,
        statuses: Callable[[], dict[str, Status]],
        remote: Sequence["Coordinator"] = (),
    ) -> None:
        self._env = env
        self._host = env.host
        self.shard = shard
        self._is_remote = outboxes is None
        self._outboxes = outboxes = outboxes or Outboxes()
        self.forwarding = Forwarding(env, self, remote) if remote else None
        # Keys in the outbox cannot fail over, so overwrites for a sole replica on another node are not blind.
        self._is_sole_elsewhere = bool(remote) and len(shard.members) == 1 and env.me not in shard.members
        self._after: Sequence[int] = ()
        self.last_written: Sequence[int] = ()
        """Of another datacenter's shard: the position in its log that includes every write that it has answered."""
        self._is_filling = False
        self._has_empty_leader = self._misses_keys = False  # the second: another datacenter may have that one's keys
        self._statuses = statuses
        patience_ms = 2 * env.limits.silence_ms if self._is_remote else 0
        self._stream = Stream(env, shard.name, env.host.nonce(), self._done, patience_ms)
        records = None if self._is_remote else env.host.disk(shard).records("outbox")
        self.outbox = Outbox(env, shard.name, self._stream, outboxes, records)
        self._commands = env.host.commands
        self._open: Pending | None = None  # the last request of this turn, if others can join it
        self._status: Status | None = None  # of the leader
        self._since = 0
        self._last_leader, self._term = "", 0
        self._leaderless_ms: float | None = env.now_ms
        self._unmerged_at = ""  # the replica that has answered this node without a majority
        self.in_sync: Sequence[str] = ()
        self.given_up = GivenUp()

    @property
    def leader(self) -> str:
        return self._stream.leader

    @property
    def awaits_keys(self) -> bool:
        """Whether only another datacenter can serve the shard."""
        return self._is_filling and not self._stream.leader

    @property
    def is_idle(self) -> bool:
        return not (self._stream.sent or self._stream.unsent or self.outbox.earlier)

    def can_send(self) -> bool:
        """Return whether the first request that waits may go now."""
        if not self._stream.unsent or self._status is None or (self.outbox.earlier and any(self.outbox.earlier)):
            return False
        if self.forwarding is not None and self._is_held():
            return False
        barrier = self._stream.unsent[0].barrier
        return not (barrier and self._outboxes.tokens and self._outboxes.has_earlier(barrier, self.outbox))

    def _is_held(self) -> bool:
        """Return whether requests wait, because the shard is about to fail over or is failing back."""
        if self.forwarding is None or self._status is None or self._misses_keys:
            return False
        return self.forwarding.has_failed_over or (len(self.shard.members) == 1 and not self._status.can_lead)

    # ---- requests

    def submit(self, asker: Any, command: bytes, token: int, is_write: bool, level: int, protocol: int) -> None:
        """Submit one command. `token`: that of its key, or -1 if it has several."""
        if level == AT_ANY and token >= 0 and not is_write and self.outbox.answer(asker, command, token, protocol):
            return
        commands = Strings()
        commands.append(command, token)
        self.submit_all([asker], commands, is_write, level, protocol)

    def submit_all(self, askers: list[Any], commands: Strings, is_write: bool, level: int, protocol: int) -> None:
        """Submit several commands. Each command has its token as its number. Similar requests of one turn are sent as
        one."""
        if is_write and self.forwarding is not None and self.forwarding.takes_any(commands, level):
            for at in range(len(askers)):
                if not self.forwarding.take_write(askers[at], commands.string(at), level, protocol):
                    self._queue([askers[at]], commands.part(at, at + 1), WRITE, level, protocol)
        else:
            self._queue(askers, commands, WRITE if is_write else READ, level, protocol)

    def _queue(self, askers: list[Any], commands: Strings, kind: int, level: int, protocol: int) -> None:
        """Queue commands for the leader. After a write that is not blind, no later one is."""
        start = joined_end = self._take_blind(askers, commands) if kind == WRITE and level == AT_ANY else 0
        while start < len(askers):
            may_join = self._status is not None and not self._misses_keys
            if start >= joined_end and may_join and not 0 < self._env.transaction_bytes < RUN_BYTES:
                joined_end = start + self._commands.joining(commands, start)
            pending = self._open if start < joined_end else None
            if pending is None or pending.kind != kind or pending.level != level or pending.protocol != protocol:
                end = start + 1
                pending = Pending(kind, level, protocol, commands.string(start), [askers[start]])
                pending.deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
                self._stream.unsent.append(pending)
            else:
                end = min(joined_end, start + RUN_MOST - len(pending.askers))
                if len(pending.askers) == 1:
                    pending.payload = as_strings([pending.payload])
                pending.payload.extend(commands.part(start, end))
                pending.askers += askers[start:end]
            pending.barrier = self._outboxes.serial if kind == WRITE else 0
            self._open = pending if start < joined_end and len(pending.askers) < RUN_MOST else None
            start = end

    def take_overwrites(self, askers: list[Any], commands: Strings) -> int:
        """Put the leading blind writes of these DC_ONE writes into the outbox, and return their number."""
        if self.forwarding is not None and self.forwarding.takes_any(commands, AT_ANY):
            return 0
        return self._take_blind(askers, commands)

    def enqueue(self, pending: Pending) -> None:
        self._open, pending.barrier = None, self._outboxes.serial if pending.kind == WRITE else 0
        self._stream.unsent.append(pending)

    def _take_blind(self, askers: list[Any], commands: Strings) -> int:
        count = 0
        while count < len(askers) and commands.number(count) >= 0:
            count += 1
        if not count or self._stream.unsent or self._misses_keys:
            return 0
        if self.outbox.run is None:
            is_open = self._status is not None and not (self._status.is_full or self.outbox.earlier)
            if not is_open or self._is_sole_elsewhere or self._is_held():
                return 0
        return self.outbox.take(askers, commands.part(0, count), self._since)

    def flush(self) -> None:
        """Send the requests of this turn."""
        stream, outbox = self._stream, self.outbox
        may_fail_back = self._status is not None and not self._misses_keys
        if self.forwarding is not None and self.forwarding.has_failed_over and may_fail_back:
            for pending in self.forwarding.fail_back():
                stream.take(pending)
                stream.is_due = True
        if outbox.run is None and not (stream.is_due or outbox.earlier or stream.unsent):
            return
        self._open, fresh = None, outbox.log()
        outbox.send_earlier()
        if self._has_empty_leader:
            self._divide(fresh)
        while self._status is not None and self.can_send():
            pending = stream.unsent.popleft()
            if pending.level == AT_ANY or _can_commit(self._status, pending.level):
                pending.since = self._since
                stream.take(pending)
                fresh.append(pending)
            else:
                self._reply_all(pending, self._commands.error("no_majority"))
        stream.send(fresh)
        if self._leaderless_ms is not None and stream.unsent:
            if self.forwarding is not None:
                self._fail_over(self.forwarding)
            self._refuse_if_hopeless()

    def _divide(self, blind: Sequence[Pending]) -> None:
        """Leave only those requests to an empty leader that it can answer."""
        forwarding, unsent = self.forwarding, self._stream.unsent
        assert forwarding is not None
        forwarding.note_local(blind)
        if not self._misses_keys:
            forwarding.note_local(unsent)
            return
        for pending in [unsent.popleft() for _ in range(len(unsent))]:
            if not forwarding.divide(pending):
                self._refuse(pending)

    def _fail_over(self, forwarding: Forwarding) -> None:
        unsent, has_no_data = self._stream.unsent, self._is_filling or len(self.shard.members) == 1
        if not (has_no_data or self._env.limits.reads_remote) or self._expects_first_leader():
            return
        held = {key for run in self.outbox.runs() for write in run.payload for key in write[KEYS]}
        being_read: set[bytes] = set()
        for pending in self._stream.sent.values():  # the next leader gets these again
            (being_read if pending.kind == READ else held).update(forwarding.keys_of(pending))
        waiting = []
        while unsent:
            keys = forwarding.keys_of(unsent[0])
            if not held.isdisjoint(keys) or (unsent[0].kind == WRITE and not being_read.isdisjoint(keys)):
                held.update(keys)
                waiting.append(unsent.popleft())
            elif forwarding.fail_over(unsent[0], keys, has_no_data):
                unsent.popleft()
                self._set_in_sync(self.in_sync)  # after a write, no replica here may answer reads
            elif has_no_data and keys and forwarding.can_fail_over:  # it holds up only the requests for its keys
                held.update(keys)
                waiting.append(unsent.popleft())
            else:
                break
        unsent.extendleft(reversed(waiting))

    def _expects_first_leader(self) -> bool:
        """Return whether nothing shows a fault of the sole replica yet. A coordinator begins without a leader, also
        after a switch. A write that failed over then would be concurrent with the writes of the other nodes."""
        env, (member, *others) = self._env, self.shard.members
        silences = REMOTE_SILENCES if self._is_filling else MEET_SILENCES  # a leader first hears the other datacenters
        if self._last_leader or others or env.now_ms > min(silences * env.limits.silence_ms, env.limits.timeout_ms / 2):
            return False
        if (status := self._statuses().get(member)) is None:
            return member == env.me or not env.peers.all[member].has_ended
        return not (known(RemoteStatus, status.remote).is_filling if status.remote else is_empty_leader(status))

    def _withdraw_sent(self) -> None:
        """Withdraw the sent requests. Later requests are about to fail over, so these must not be sent again behind
        them. Reads fail over too."""
        stream, self._open = self._stream, None
        for pending in [one for one in stream.sent.values() if one.kind == WRITE]:
            self._give_up(pending)
        for pending in reversed([one for one in stream.sent.values() if one.kind == READ]):
            del stream.sent[pending.number]
            pending.number = 0
            stream.unsent.appendleft(pending)

    def _reply_all(self, pending: Pending, reply: bytes) -> None:
        if pending.then is not None:
            pending.then(reply, self._after)
            return
        askers, pending.askers, give = pending.askers, [], self._host.reply
        for asker in askers:
            give(asker, reply)

    def on_replies(self, sender: str, message: Replies) -> None:
        for stream in (self._stream, *self.outbox.earlier):
            if stream.origin == message.origin and sender == stream.leader and message.term == stream.term:
                self._since = max(self._since, message.commit)  # a large reply arrives after later ones
                self._unmerged_at = sender if message.is_early else self._unmerged_at
                self._set_in_sync(message.in_sync)
                self._after = message.after
                if message.after:  # replies overtake each other
                    is_same_log = tuple(message.after[:1]) == tuple(self.last_written[:1])
                    self.last_written = max(tuple(message.after), tuple(self.last_written) if is_same_log else ())
                stream.on_replies(message)
                self._after = ()

    def on_held(self, sender: str, message: Held) -> None:
        for stream in (self._stream, *self.outbox.earlier):
            if stream.origin == message.origin and message.interrupted:  # that leader has stepped down by now
                for pending in stream.suspects(message):
                    self._give_up(pending, "outcome_unknown")
            elif stream.origin == message.origin and (sender, message.term) == (stream.leader, stream.term):
                stream.on_held(message)

    def _done(self, pending: Pending, reply: bytes | None) -> None:
        if pending.kind == BLIND:
            self.outbox.confirm(pending)
        elif reply is None or len(pending.askers) <= 1:
            self._reply_all(pending, self._commands.error("outcome_unknown") if reply is None else reply)
        else:
            askers, pending.askers = pending.askers, []
            self._host.reply_all(askers, strings_in(reply))

    # ---- the leader

    def _awaits_keys(self, member: str, status: Status) -> bool:
        """Return whether it leads, and another datacenter must serve in its place."""
        if status.remote:
            return not known(RemoteStatus, status.remote).serves
        if not is_empty_leader(status):
            return False
        if member == self._unmerged_at or (member == self._stream.leader and self._stream.sent):
            return False  # no other datacenter has the writes that this node has sent it
        return self._is_remote or self._has_keys_elsewhere(status)

    def _has_keys_elsewhere(self, leader: Status) -> bool:
        forwarding = self.forwarding
        return forwarding is not None and forwarding.expects_keys_elsewhere(has_log=leader.contents == Contents.LOST)

    def _note_empty_leader(self, leader: Status | None) -> None:
        if (forwarding := self.forwarding) is None:
            return
        is_empty = leader is not None and is_empty_leader(leader)
        if is_empty and not self._has_empty_leader:
            forwarding.note_local([*self.outbox.runs(), *self._stream.sent.values()])
        elif leader is not None and not is_empty:
            forwarding.local_keys.clear()
        self._has_empty_leader = forwarding.has_empty_leader = is_empty
        self._misses_keys = leader is not None and is_empty and self._has_keys_elsewhere(leader)

    def choose_leader(self) -> None:
        statuses, stream = self._statuses(), self._stream
        filling = [one for one, status in statuses.items() if self._awaits_keys(one, status)]
        taking = {member: status for member, status in statuses.items() if status.role and member not in filling}
        self._is_filling = bool(filling)
        leader = max(taking, key=lambda one: (max(taking[one].term, 0), one == stream.leader), default="")
        unmerged = statuses.get(self._unmerged_at)
        if unmerged is None or not unmerged.unmerged:
            self._unmerged_at = ""
        elif leader != self._unmerged_at:
            leader = ""  # until that replica has handed over, the leader is missing writes of this node's clients
        log_id = self._status.log_id if self._status else None
        self._status = status = taking.get(leader)
        self._note_empty_leader(status)
        if status is None:
            self._set_in_sync(() if filling else self.in_sync)
            stream.set_leader("", 0)
            if self._is_sole_elsewhere and not statuses and self.forwarding and self.forwarding.can_fail_over:
                self._withdraw_sent()
            self._leaderless_ms = self._env.now_ms if self._leaderless_ms is None else self._leaderless_ms
            return
        if self.forwarding is not None and status.remote:
            self.forwarding.note_status(known(RemoteStatus, status.remote))
        self._leaderless_ms = None
        self._since = status.commit[SEQ]
        for pending in stream.stuck_elsewhere(leader):
            self._give_up(pending, "outcome_unknown")
        if status.may_repeat and status.term != self._term:
            for pending in [one for one in stream.sent.values() if one.kind == WRITE]:
                self._give_up(pending)
        if status.role is Role.ISOLATED_LEADER and self._last_leader not in (*statuses, ""):
            self._give_up_dependent()
        if status.term != self._term or status.log_id != log_id:
            self.outbox.note_leader(status)
        self._last_leader, self._term = leader, status.term
        if (leader, status.term) != (stream.leader, stream.term):
            stream.set_leader(leader, status.term)
            self.outbox.compare_clocks()
        self._set_in_sync(status.in_sync)
        if status.role is Role.ISOLATED_LEADER:  # it must not execute these
            for pending in [one for one in stream.sent.values() if one.level != AT_ANY]:
                self._give_up(pending)

    def _give_up_dependent(self) -> None:
        """Give up the writes that the unreachable last leader may have executed on other data. If it has ended, and
        could commit nothing without the other replicas, then those have all its data."""
        if self.shard.majority == len(self.shard.members) and self._env.peers.all[self._last_leader].has_ended:
            return
        for pending in [one for one in self._stream.sent.values() if one.kind == WRITE]:
            commands = [pending.payload] if isinstance(pending.payload, bytes) else pending.payload
            if any(map(self._commands.depends_on_data, commands)):
                self._give_up(pending)

    def _set_in_sync(self, members: Sequence[str]) -> None:
        if self.forwarding is not None and (self.forwarding.has_failed_over or self._misses_keys):
            members = ()
        if members != self.in_sync and not self._is_remote:
            self.in_sync = members
            self._host.allow_reads(self.shard, members)

    def tick(self) -> None:
        stream, now_ms, self._open = self._stream, self._env.now_ms, None
        if self.forwarding is not None:
            self.forwarding.tick()
        stream.tick()
        self.outbox.tick()
        if self.given_up.noted:
            self.given_up.forget(now_ms - self._env.limits.timeout_ms)
        expired = []
        for pending in stream.sent.values():
            if pending.kind != BLIND:
                if pending.deadline_ms > now_ms:
                    break
                expired.append(pending)
        for pending in expired:
            self._give_up(pending)
        while stream.unsent and stream.unsent[0].deadline_ms <= now_ms:
            self._refuse(stream.unsent.popleft())

    def _refuse_if_hopeless(self) -> None:
        assert self._leaderless_ms is not None
        waited_ms = self._env.now_ms - self._leaderless_ms
        is_coming = self._unmerged_at or self._is_filling
        if waited_ms > GIVE_UP_SILENCES * self._env.limits.silence_ms and not is_coming:
            while self._stream.unsent:
                self._refuse(self._stream.unsent.popleft())

    def _refuse(self, pending: Pending) -> None:
        self._reply_all(pending, self._commands.error("no_home" if self._is_remote and pending.then else "no_leader"))

    def _give_up(self, pending: Pending, error: str = "") -> None:
        del self._stream.sent[pending.number]
        self.given_up.note(pending, self._env.now_ms)
        error = error or ("outcome_unknown" if pending.kind == WRITE else "no_leader")
        self._reply_all(pending, self._commands.error(error))

    def close(self) -> None:
        """End every request. Overwrites that no leader has confirmed stay in the outbox, for the next start."""
        self._stream.set_leader("", 0)
        if self.forwarding is not None:
            self.forwarding.close()
        self.outbox.trim()
        for pending in [one for one in self._stream.sent.values() if one.kind != BLIND]:
            self._give_up(pending)
        while self._stream.unsent:
            self._refuse(self._stream.unsent.popleft())


def _can_commit(leader: Status, level: int) -> bool:
    reaches_all = (
        level != AT_EVERY_DATACENTER or leader.remote is None or known(RemoteStatus, leader.remote).reaches_all
    )
    return leader.has_quorum and reaches_all
