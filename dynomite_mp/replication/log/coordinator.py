"""The side of a shard that every node has: it takes its clients' requests to the leader, whichever replica that is.

    request --> waits for a leader --> Stream --> reply, or the same request to the next leader
    blind overwrite at DC_ONE --> Outbox --> the same Stream --> OK, without waiting for the leader

Invariants:
- a request that is refused was never sent. One that was sent and is given up gets "outcome unknown";
- this node reads directly only from replicas that have every write that it has been answered;
- a request that may have hung or crashed one leader's datastore is not sent to another leader;
- a write is sent again only to a leader that knows whether its datastore has executed it;
- no request fails over to another datacenter ahead of a write of its key that is in the outbox or in flight, and no
  write ahead of such a read.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from dynomite_mp.protocol.log.entries import unpack
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_EVERY_DATACENTER,
    BLIND,
    READ,
    WRITE,
    Held,
    RemoteStatus,
    Replies,
    Role,
    Status,
    known,
)
from dynomite_mp.replication.datacenters.forwarding import Forwarding
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.outbox import Outbox
from dynomite_mp.replication.log.outboxes import Outboxes
from dynomite_mp.replication.log.recalls import GivenUp
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending, Stream

RUN_MOST: Final = 256
GIVE_UP_SILENCES: Final = 4  # without a leader for so long, requests are refused at once


class Coordinator:
    """`statuses()` gives those of the shard's replicas that are reachable.

    `far` are the coordinators of the other datacenters' shards, which have no `outboxes`.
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
        self._statuses = statuses
        patience_ms = 2 * env.limits.silence_ms if self._is_remote else 0
        self._stream = Stream(env, shard.name, env.host.nonce(), self._done, patience_ms)
        records = None if self._is_remote else env.host.disk(shard).records("outbox")
        self.outbox = Outbox(env, shard.name, self._stream, outboxes, records)
        self._commands = env.host.commands
        self._shape: tuple[bool, int, int] | None = None  # of the last request of this turn, if others can join it
        self._status: Status | None = None  # of the leader
        self._since = 0
        self._term = 0  # of the last leader
        self._leaderless_ms: float | None = env.now_ms
        self._unmerged_at = ""  # the replica that has answered this node without a majority
        self.in_sync: Sequence[str] = ()
        self.given_up = GivenUp()

    @property
    def leader(self) -> str:
        return self._stream.leader

    @property
    def is_idle(self) -> bool:
        return not (self._stream.sent or self._stream.unsent or self.outbox.earlier)

    @property
    def can_send(self) -> bool:
        """Whether the first request that waits may go now."""
        if not self._stream.unsent or self._status is None or any(self.outbox.earlier):
            return False
        if self.forwarding is not None and self._is_held():
            return False
        barrier = self._stream.unsent[0].barrier
        return not (barrier and self._outboxes.tokens and self._outboxes.has_earlier(barrier, self.outbox))

    def _is_held(self) -> bool:
        """Whether requests wait, because the shard is about to fail over or is failing back."""
        if self.forwarding is None or self._status is None:
            return False
        return self.forwarding.has_failed_over or (len(self.shard.members) == 1 and not self._status.can_lead)

    # ---- requests

    def submit(self, asker: Any, command: bytes, token: int, is_write: bool, level: int, protocol: int) -> None:
        """`token`: that of its key, or -1 if it has several. Similar requests of one turn are sent as one."""
        if is_write and self.forwarding is not None and self.forwarding.take_write(asker, command, level, protocol):
            return
        if level == AT_ANY and token >= 0 and is_write and self._take_blind([asker], [command], [token]):
            return
        if level == AT_ANY and token >= 0 and not is_write and self.outbox.answer(asker, command, token, protocol):
            return
        self._queue(asker, command, is_write, level, protocol)

    def _queue(self, asker: Any, command: bytes, is_write: bool, level: int, protocol: int) -> None:
        shape, unsent = (is_write, level, protocol), self._stream.unsent
        joins = self._status is not None and self._commands.joins(command)
        if joins and shape == self._shape and len(unsent[-1].askers) < RUN_MOST:
            pending = unsent[-1]
            if len(pending.askers) == 1:
                pending.payload = [pending.payload]
            pending.payload.append(command)
            pending.askers.append(asker)
        else:
            pending = Pending(WRITE if is_write else READ, level, protocol, command, [asker])
            pending.deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
            unsent.append(pending)
            self._shape = shape if joins else None
        pending.barrier = self._outboxes.serial if is_write else 0

    def submit_all(
        self, askers: list[Any], commands: list[bytes], tokens: list[int], is_write: bool, level: int, protocol: int
    ) -> None:
        """Does the same as `submit` for each of several requests, at a fraction of the cost if all can be joined."""
        taken = self.take_overwrites(askers, commands, tokens) if is_write and level == AT_ANY else 0
        is_run = len(askers) > 1 and not taken and self._status is not None and (is_write or level != AT_ANY)
        is_run = is_run and all(map(self._commands.joins, commands))
        if not is_run or (is_write and self.forwarding is not None and self.forwarding.takes_any(commands, level)):
            # After a write that is not blind, no later one is.
            is_plain = self.forwarding is None and (is_write or level != AT_ANY)
            for at in range(taken, len(askers)):
                if is_plain:
                    self._queue(askers[at], commands[at], is_write, level, protocol)
                else:
                    self.submit(askers[at], commands[at], tokens[at], is_write, level, protocol)
            return
        deadline_ms = self._env.now_ms + self._env.limits.timeout_ms
        for at in range(0, len(askers), RUN_MOST):
            run = commands[at : at + RUN_MOST]
            payload, own = run if len(run) > 1 else run[0], askers[at : at + RUN_MOST]
            self.enqueue(Pending(WRITE if is_write else READ, level, protocol, payload, own, deadline_ms=deadline_ms))

    def take_overwrites(self, askers: list[Any], commands: list[bytes], tokens: list[int]) -> int:
        """Of writes at DC_ONE, puts the first ones into the outbox while they are blind. Returns their number."""
        if -1 in tokens:
            commands = commands[: tokens.index(-1)]
        if self.forwarding is not None and self.forwarding.takes_any(commands, AT_ANY):
            return 0
        return self._take_blind(askers, commands, tokens)

    def enqueue(self, pending: Pending) -> None:
        self._shape, pending.barrier = None, self._outboxes.serial if pending.kind == WRITE else 0
        self._stream.unsent.append(pending)

    def _take_blind(self, askers: list[Any], commands: list[bytes], tokens: list[int]) -> int:
        if self._stream.unsent:
            return 0
        if self.outbox.run is None:
            is_open = self._status is not None and not (self._status.is_full or self.outbox.earlier)
            if not is_open or self._is_sole_elsewhere or self._is_held():
                return 0
        return self.outbox.take(askers, commands, tokens, self._since)

    def flush(self) -> None:
        """Sends what has come in this turn."""
        stream, outbox = self._stream, self.outbox
        if self.forwarding is not None and self.forwarding.has_failed_over and self._status is not None:
            for pending in self.forwarding.fail_back():
                stream.take(pending)
                stream.is_due = True
        if not (outbox.run or stream.unsent or stream.is_due or outbox.earlier):
            return
        self._shape, fresh = None, outbox.log()
        outbox.send_earlier()
        while self._status is not None and self.can_send:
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

    def _fail_over(self, forwarding: Forwarding) -> None:
        unsent, has_no_data = self._stream.unsent, self._is_filling or len(self.shard.members) == 1
        if not (has_no_data or self._env.limits.reads_remote):
            return
        held = {key for run in self.outbox.runs() for write in run.payload for key in write[2]}
        being_read: set[bytes] = set()
        for pending in self._stream.sent.values():  # the next leader gets these again
            (being_read if pending.kind == READ else held).update(forwarding.keys_of(pending))
        waiting = []
        while unsent:
            keys = forwarding.keys_of(unsent[0])
            if not held.isdisjoint(keys) or (unsent[0].kind == WRITE and not being_read.isdisjoint(keys)):
                held.update(keys)
                waiting.append(unsent.popleft())
            elif forwarding.stand_in(unsent[0], keys, has_no_data):
                unsent.popleft()
                self._set_in_sync(self.in_sync)  # after a write, no replica here may answer reads
            elif has_no_data and keys and forwarding.has_stand_in:  # it holds up only the requests for its keys
                held.update(keys)
                waiting.append(unsent.popleft())
            else:
                break
        unsent.extendleft(reversed(waiting))

    def _withdraw_sent(self) -> None:
        """Later requests are about to fail over, so these must not be sent again behind them. Reads fail over too."""
        stream, self._shape = self._stream, None
        for pending in [one for one in stream.sent.values() if one.kind == WRITE]:
            self._give_up(pending)
        for pending in reversed([one for one in stream.sent.values() if one.kind == READ]):
            del stream.sent[pending.number]
            stream.unsent.appendleft(replace(pending, number=0))

    def _reply_all(self, pending: Pending, reply: bytes) -> None:
        if pending.then is not None:
            pending.then(reply, self._after)
            return
        askers, pending.askers, give = pending.askers, [], self._host.reply
        for asker in askers:
            give(asker, reply)

    def on_replies(self, sender: str, message: Replies) -> None:
        for stream in (self._stream, *self.outbox.earlier):
            if stream.origin == message.origin and (sender, message.term) == (stream.leader, stream.term):
                self._since = message.commit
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
        if pending.tokens is not None:
            self.outbox.confirm(pending)
        elif reply is None or len(pending.askers) <= 1:
            self._reply_all(pending, self._commands.error("outcome_unknown") if reply is None else reply)
        else:
            askers, pending.askers, give = pending.askers, [], self._host.reply
            for asker, own in zip(askers, unpack(reply), strict=True):
                give(asker, own)

    # ---- the leader

    def choose_leader(self) -> None:
        statuses, stream = self._statuses(), self._stream
        filling = [
            one for one, status in statuses.items() if status.remote and not known(RemoteStatus, status.remote).serves
        ]
        taking = {member: status for member, status in statuses.items() if status.role and member not in filling}
        self._is_filling = bool(filling)
        leader = max(taking, key=lambda one: (max(taking[one].term, 0), one == stream.leader), default="")
        unmerged = statuses.get(self._unmerged_at)
        if unmerged is None or not unmerged.unmerged:
            self._unmerged_at = ""
        elif leader != self._unmerged_at:
            leader = ""  # until that replica has handed over, the leader lacks writes of this node's clients
        self._status = status = taking.get(leader)
        if status is None:
            self._set_in_sync(() if filling else self.in_sync)
            stream.set_leader("", 0)
            if self._is_sole_elsewhere and not statuses and self.forwarding and self.forwarding.has_stand_in:
                self._withdraw_sent()
            self._leaderless_ms = self._env.now_ms if self._leaderless_ms is None else self._leaderless_ms
            return
        if self.forwarding is not None and status.remote:
            self.forwarding.note_status(known(RemoteStatus, status.remote))
        self._leaderless_ms = None
        self._since = status.commit[1]
        for pending in stream.stuck_elsewhere(leader):
            self._give_up(pending, "outcome_unknown")
        if status.may_repeat and status.term != self._term:
            for pending in [one for one in stream.sent.values() if one.kind == WRITE]:
                self._give_up(pending)
        self._term = status.term
        stream.set_leader(leader, status.term)
        self._set_in_sync(status.in_sync)
        if status.role is Role.ISOLATED_LEADER:  # it must not execute these
            for pending in [one for one in stream.sent.values() if one.level != AT_ANY]:
                self._give_up(pending)

    def _set_in_sync(self, members: Sequence[str]) -> None:
        if self.forwarding is not None and self.forwarding.has_failed_over:
            members = ()
        if members != self.in_sync and not self._is_remote:
            self.in_sync = members
            self._host.allow_reads(self.shard, members)

    def tick(self) -> None:
        stream, now_ms, self._shape = self._stream, self._env.now_ms, None
        if self.forwarding is not None:
            self.forwarding.tick()
        stream.tick()
        self.outbox.tick()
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
        """Ends every request. Overwrites that no leader has confirmed stay in the outbox, for the next start."""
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
