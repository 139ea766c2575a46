"""A shard's leader: it executes requests, sends the entries to its followers, and decides when a reply may be given.

A reply is given when all that its request could have seen is committed, a majority has confirmed the epoch since the
request came, and every in-sync follower has applied it. A follower that makes a reply wait for more than LATE_MS stops
being in sync, and coordinators stop reading from it.

While no majority acknowledges, replies at DC_ONE are given early, without a commit. The ballot then says from which
entry on, so that these entries are merged and not dropped if another replica wins the next election. An isolated
leader is a leader without an epoch and without followers, all of whose replies are early.
"""

import logging
from collections import deque
from collections.abc import Sequence
from itertools import chain
from typing import Final

from dynomite_mp.datastore.interface import DatastoreTrouble, Job
from dynomite_mp.protocol.log.entries import RESET, entry_of
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_EVERY_DATACENTER,
    AWAIT,
    REMOTE,
    Ack,
    Append,
    Contents,
    Held,
    Inquiry,
    LogInfo,
    Replies,
    Requests,
    Role,
    Status,
    role_of,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked
from dynomite_mp.replication.copy import Source
from dynomite_mp.replication.datacenters import unsent_entries
from dynomite_mp.replication.datacenters.exchange import Peering
from dynomite_mp.replication.datacenters.origins import is_in_fill
from dynomite_mp.replication.log import rebase
from dynomite_mp.replication.log.admission import Admission
from dynomite_mp.replication.log.batch import Answer, Batch, Unanswered
from dynomite_mp.replication.log.batches import Batches
from dynomite_mp.replication.log.bulk import ENTRIES, VALUES
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import EXPIRED, LocalCopy
from dynomite_mp.replication.log.outboxes import OutboxHistory
from dynomite_mp.replication.log.progress import Progress
from dynomite_mp.replication.log.shards import Shard, datacenter_of

log = logging.getLogger("dynomite_mp.io")

LATE_MS: Final = 8
OVERTAKING_MOST: Final = 4096
FORGET_MS: Final = 1000
STUCK_SHARE: Final = 0.2  # of a request's timeout; well before the leader is replaced
SEQ, MADE_MS = range(2)  # the fields of an uncommitted entry


class Leader:
    """`term` is the epoch in which it was elected, or an `isolated_term`."""

    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy, source: Source, term: int) -> None:
        self._env, self._source, self._copy = env, source, copy
        self._shard, self._name = shard, shard.name
        self._majority = shard.majority
        self.term = term
        self.is_elected = role_of(term) is Role.LEADER
        self.exchange = Peering(env, shard, copy) if env.remote and self.is_elected else None
        self._batches = Batches(env, shard, copy, term, self.exchange)
        self._followers = {member: Progress(env.now_ms) for member in shard.members if member != env.me}
        self._first = 0  # its first entry; 0 until that is made
        self._outboxes = OutboxHistory(env, shard.name)
        self._round = self._confirmed = 0
        self._received: dict[int, int] = {}  # the highest request number of each origin
        self._overtaking: dict[tuple[int, int], Requests] = {}  # by origin, and the number that each comes behind
        self._waiting: list[deque[Unanswered]] = [deque(), deque(), deque()]  # by level
        self._answered = 0  # the last entry whose replies were given
        self._early = 0  # the last entry whose replies were given early
        self._uncommitted: deque[tuple[int, float]] = deque()
        self._forget_ms = self._beat_ms = self._quorum_ms = env.now_ms
        self.in_sync: tuple[str, ...] = (env.me,)
        self.has_quorum = self.is_elected
        self.is_leaving = False
        self.is_unclean = False  # it may be missing committed entries
        self.may_repeat = bool(copy.remains)  # see Status
        self.awaits_successor = True  # if its keys have expired early: a reachable replica may have them
        self.admission = Admission()
        self.step_ms = self._commit_ms = env.now_ms  # when its datastore last answered, and the last commit

    @property
    def is_sole(self) -> bool:
        """Whether only another datacenter can take over from it."""
        return self.exchange is not None and not self._followers

    @property
    def is_idle(self) -> bool:
        return not (any(self._waiting) or (self.exchange and self.is_sole and self.exchange.has_unconfirmed))

    @property
    def is_busy(self) -> bool:
        return any(self._waiting) or (self.exchange is not None and self.exchange.has_unsent)

    @property
    def may_hang(self) -> bool:
        return any(self._batches.hanging(origin) for _, origin in self._batches.running_by_origin())

    @property
    def readable(self) -> tuple[str, ...]:
        """The replicas that may answer reads by themselves, this one first."""
        is_empty = self.exchange is not None and not (self.exchange.serves and self._first)
        return () if is_empty else self.in_sync

    def lags(self) -> list[tuple[str, int, int]]:
        last, now_ms = self._copy.log.last, self._env.now_ms
        return [
            (member, last - progress.clean, int(now_ms - progress.current_ms) if progress.clean < self._answered else 0)
            for member, progress in (self._followers.items() if self.is_elected else ())
        ]

    def note_statuses(self, statuses: dict[str, Status]) -> None:
        able = (
            status.is_open and status.contents < Contents.LOST and not status.sync
            for one, status in statuses.items()
            if one != self._env.me and status.is_member and status.epoch == self.term
        )
        fills = self.exchange is not None and self.exchange.catch_up.fills
        self._env.has_update |= self.admission.update(statuses, self._env.now_ms, self._env.limits.timeout_ms, fills)
        if 1 + sum(able) >= self._majority:
            self._quorum_ms = self._env.now_ms
        # A datastore that reconnects counts as absent no sooner than a node that is silent.
        has_quorum = self.is_elected and self._env.now_ms < self._quorum_ms + self._env.limits.silence_ms
        self.has_quorum, self._env.has_update = has_quorum, self._env.has_update or has_quorum != self.has_quorum
        if self.exchange is not None and self._first:
            self.exchange.fills_alone = self.admission.awaits_fill and not has_quorum
            self.exchange.find_receivers()
            self._release()
        self._drop([member for member in self.in_sync if member not in statuses or not statuses[member].is_open])
        self._answer()

    # ---- the datastore

    def next_job(self) -> Job[None] | None:
        if not self._first:
            return self._begin()
        if self._source.fetches and self.is_elected and (job := self._source.next_job()):
            return job
        if self._env.now_ms > self._forget_ms + FORGET_MS:
            self._forget_ms = self._env.now_ms
            self._outboxes.update(self._copy.commit)
            self._batches.forget_old()
            if self.exchange is not None:
                self.exchange.forget_old()
            rebase.trim(self._env, self._copy, min(self._keep_from(), self._source.keep_from))
        self._copy.log.compact(bool(self._batches.waiting))
        if self.is_elected and self._copy.dirty:
            return self._checkpoint()
        if self.is_leaving:
            self._env.has_update |= self.is_idle  # it steps down now, and not at the next heartbeat
            return None
        if self.is_elected and self._copy.expired_ms:
            if self.awaits_successor and self._batches.prefer_hand_overs(self._source.withholds_values):
                return self._execute(self._batches.execute())
            return None if self.awaits_successor else self._accept_expiry()
        if self.exchange is not None and (job := self._remote_job(self.exchange)):
            return self._before_clients(job)
        return self._execute(self._batches.execute()) if self._batches.waiting else None

    def _remote_job(self, exchange: Peering) -> Job[None] | None:
        if (origins := exchange.new_origins()) is not None:
            self._copy.origins = self._copy.origins_with((origins,))
            return self._checkpoint()
        return self._execute(entry) if (entry := self._batches.remote_entry()) else exchange.next_job()

    def _before_clients(self, job: Job[None]) -> Job[None]:
        """Run a job for another datacenter, and then give the clients a turn."""
        yield from job
        self._release()
        if self._batches.waiting:
            yield from self._execute(self._batches.execute())

    def _begin(self) -> Job[None]:
        copy, env = self._copy, self._env
        if not copy.has_position and (copy.remains or not self.is_elected):
            yield from rebase.read_origins(copy)
        if self.is_elected:
            yield from rebase.continue_empty(env, copy, self.term)
            has_lost_position = not copy.has_position
            if rebase.is_due(env, copy) and not (yield from rebase.rebase(env, copy, self._source)):
                return
            unsent_entries.record(env, self._shard, copy, is_unclean=self.is_unclean)
            if self.exchange is not None:
                yield from self.exchange.begin(has_lost_position=has_lost_position, may_miss_entries=self.is_unclean)
            yield from self._checkpoint()
            if copy.ballot.unmerged_from:
                self._early = copy.log.last
            if copy.ballot.has_prior_keys:
                copy.promise(has_prior_keys=False, base=self._env.host.nonce())
                yield from copy.save()
            copy.promise(remembers=True)
        rebase.keep_origins(env, copy)
        self._first, self._answered = copy.log.last + (not self.is_elected), copy.log.last
        for member in self._followers if self.is_elected else ():
            self.on_follow(member)
        self._env.has_update = True
        self._advance()

    def _accept_expiry(self) -> Job[None]:
        """Accept early expiries, since no reachable replica has those keys. The followers then compare their keys."""
        copy, doubts = self._copy, self._copy.expiry_doubts
        log.warning("shard %s: no replica is sure to have all keys with deadlines; this one's count", self._name)
        yield from self._checkpoint([EXPIRED + b"%d" % copy.expired_ms])
        if doubts == copy.expiry_doubts:
            copy.expired_ms = 0
            yield from copy.save()
        self._env.has_update = True

    def _checkpoint(self, notes: Sequence[bytes] = ()) -> Job[None]:
        """Put this replica's values of its dirty keys into the log."""
        copy = self._copy
        batch = yield from self._batches.checkpoint(notes)
        assert batch.entry is not None
        keys, is_behind = list(copy.dirty), copy.clean < copy.log.last or copy.contents is not Contents.EXACT
        if not is_behind:  # the record's journal says the same
            copy.dirty = {}
        yield from copy.datastore.save(copy.record(self.term, batch.entry.seq, keys, copy.origins))
        self._append(batch)
        copy.unlogged = []
        if is_behind:  # only now may the record claim the whole log; no follower has been sent the entry yet
            assert not self._first
            copy.dirty, copy.contents = {}, Contents.EXACT
            yield from copy.save()

    def _execute(self, making: Job[Batch]) -> Job[None]:
        jumps = self._env.clock_jumps
        batch = yield from making
        if jumps != self._env.clock_jumps:  # the datastore may have taken keys for expired that are not
            raise DatastoreTrouble("this node's clock has jumped during a transaction, which is discarded")
        self._append(batch)
        if self.exchange is not None and self.exchange.history.is_slow:  # replies leave only at the end of a turn
            yield from self._copy.datastore.pause()

    def _append(self, batch: Batch) -> None:
        copy, entry, now_ms = self._copy, batch.entry, self._env.now_ms
        packed = []
        if entry is not None:
            assert entry.term == self.term
            self._env.note_large(batch.size_bytes)
            packed = [pack(entry)]
            copy.log.append([entry], packed)
            copy.origins = copy.origins_with((entry.origins,))
            self._uncommitted.append((entry.seq, now_ms))
            self._env.host.on_written(entry.keys)
            if self.exchange is not None and batch.last_remote is not None:
                asked, has_writes = batch.last_remote, batch.arrivals is not None
                self.exchange.on_merged(asked.origin, asked.request, entry_of(packed[0]), has_writes=has_writes)
            elif self.exchange is not None and batch.arrivals is not None:
                self.exchange.on_page(is_last=batch.is_sent)
        self._round += 1
        sent = self.exchange.last_sent if self.exchange is not None else 0
        for level in range(len(self._waiting)):
            if answers := batch.answers_at(level):
                unanswered = Unanswered(copy.log.last, self._round, now_ms, answers)
                unanswered.sent, unanswered.messages, batch.messages = sent, batch.messages, []
                self._waiting[level].append(unanswered)
        for member, progress in self._followers.items():
            if packed and progress.next == copy.log.last and progress.has_room():
                self._send(member, progress, packed)
            elif progress.next and not packed:
                self._send(member, progress, [])
        self._release()
        self._advance()

    # ---- messages

    def on_requests(self, sender: str, message: Requests) -> None:
        """Accept requests in order. Frames between datacenters take several connections, and overtake each other."""
        origin = message.origin
        if message.term != self.term:
            return
        if message.previous > self._received.get(origin, 0):
            self._overtaking[origin, message.previous] = message
            if len(self._overtaking) > OVERTAKING_MOST:
                del self._overtaking[next(iter(self._overtaking))]
            return
        following: Requests | None = message
        while following is not None:
            last = following.requests[-1].number
            self._received[origin] = max(last, self._received.get(origin, 0))
            for request in following.requests:
                asked = Asked(sender, origin, request)
                if request.kind not in (REMOTE, AWAIT):
                    self._batches.waiting.append(asked)
                elif self.exchange is not None:
                    self.exchange.hold(asked)
                elif request.kind == AWAIT:
                    self._answer_awaiting(asked)
            following = self._overtaking.pop((origin, last), None) if self._overtaking else None
        self._release()

    def _release(self) -> None:
        if self.exchange is None:
            return
        for asked in self.exchange.release():
            if asked.request.kind == AWAIT:
                self._answer_awaiting(asked)
            else:
                self._batches.waiting.append(asked)

    def _answer_awaiting(self, asked: Asked) -> None:
        self._waiting[AT_ANY].append(Unanswered(self._copy.log.last, 0, self._env.now_ms, [Answer(asked, AT_ANY, b"")]))
        self._answer()

    def on_follow(self, member: str, number: int = 0) -> None:
        if self._first:
            known = self._followers[member]
            self._followers[member] = Progress(current_ms=known.current_ms, applied=known.applied)
            self._drop([member])
            entries, ballot = self._copy.log, self._copy.ballot
            bounds, losses = (entries.terms, entries.first, entries.last), (ballot.has_lost_writes, ballot.empty_at)
            log_info = LogInfo(self.term, *bounds, number, ballot.base, entries.known_after, *losses, entries.epoch_ids)
            self._env.bulk.cancel(member, (self._name, ENTRIES))
            self._env.send(member, self._name, log_info._replace(is_in_fill=is_in_fill(self._copy.origins)))

    def on_remote_replies(self, sender: str, shard: str, message: Replies) -> None:
        if self.exchange is not None:
            self.exchange.on_replies(sender, shard, message)
            self._answer()

    def on_inquiry(self, sender: str, inquiry: Inquiry) -> None:
        """Report progress. A request makes progress while the datastore works on it or on those before it, and then
        while entries are transferred and committed. So it does while a replica that it waits for is busy with a large
        value."""
        env, origin = self._env, inquiry.origin
        if inquiry.term != self.term:
            return
        own_busy_ms, *busy_ms = (min(env.busy_ms(one), env.now_ms) for one in (env.me, *self._followers))
        step_ms = max(self.step_ms if self._batches.running else 0.0, own_busy_ms)
        since_ms = dict.fromkeys(self._batches.numbers_of(origin), step_ms)
        sent_ms = (env.bulk.sent_ms(one, (self._name, own)) for one in self._followers for own in (ENTRIES, VALUES))
        moved_ms = max(chain([self._commit_ms], sent_ms, busy_ms))
        for one in (one for waiting in self._waiting for one in waiting):
            own_ms = max(one.made_ms, moved_ms if one.seq > self._copy.commit else 0)
            since_ms |= {answer.number: own_ms for answer in one.answers if answer.origin == origin}
        is_stuck = env.now_ms > self.step_ms + STUCK_SHARE * env.limits.timeout_ms
        stuck = self._batches.hanging(origin) if is_stuck else []
        idle_ms = {number: int(env.now_ms - own_ms) for number, own_ms in since_ms.items()}
        env.send(sender, self._name, Held(self.term, origin, inquiry.through, idle_ms, stuck))

    def report_interrupted(self) -> None:
        """Report the running requests, which may have made the datastore's connection or the transaction fail."""
        for (sender, origin), numbers in self._batches.running_by_origin().items():
            held = Held(self.term, origin, 0, {}, self._batches.hanging(origin), numbers)
            self._env.send(sender, self._name, held)

    def on_ack(self, member: str, ack: Ack) -> None:
        progress = self._followers[member]
        if not self._first or ack.applied > self._copy.log.last:
            return
        if ack.resume or not progress.next:
            progress.resume_at(ack.resume or ack.applied + 1)
            self._env.bulk.cancel(member, (self._name, ENTRIES))
        progress.note_ack(ack)
        if progress.next <= self._copy.log.last:
            self._catch_up(member, progress)
        if ack.resume and progress.next:
            self._send(member, progress, [])
        if progress.clean >= self._answered:
            progress.current_ms = self._env.now_ms
            if member not in self.in_sync and ack.clean >= self._first and self._env.now_ms >= progress.rejoin_ms:
                self.in_sync, self._env.has_update = (*self.in_sync, member), True
        self._advance()

    def _catch_up(self, member: str, progress: Progress) -> None:
        while progress.next <= self._copy.log.last and progress.has_room():
            if not (packed := self._copy.log.read(progress.next)):
                self.on_follow(member)  # the LogInfo shows it that it needs a full sync
                progress.next = 0
                return
            self._send(member, progress, packed)

    def _send(self, member: str, progress: Progress, packed: Sequence[bytes]) -> None:
        append = Append(self.term, progress.next - 1, packed, self._round, self._copy.commit, self._keep_from())
        self._env.send(member, self._name, append)
        if packed:
            progress.note_sent(packed)

    def _keep_from(self) -> int:
        first = min(self._copy.commit + 1, self._outboxes.keep_from)
        for progress in self._followers.values():
            first = min(first, progress.applied + 1)
        if self.exchange is None:  # an isolated leader does not know what other datacenters have
            return 0 if self._env.remote else first
        return min(first, self.exchange.keep_from)

    def tick(self) -> None:
        if self._env.now_ms >= self._beat_ms + self._env.heartbeat_ms:
            self._beat_ms = self._env.now_ms
            if len(self.in_sync) <= len(self._followers):
                self._round += 1  # followers acknowledge a new round, and a dropped one rejoins with its Ack
            for member, progress in self._followers.items():
                if progress.next:  # a follower that has lost an Append sees the gap
                    self._send(member, progress, [])
            self._env.send_touch(self._followers, self._name, self._batches.take_unlogged_reads())
        if self.exchange is not None:
            self.exchange.tick()
        self._answer()

    # ---- commit

    def _advance(self) -> None:
        copy = self._copy
        if self.is_elected and self._first:
            rounds, cleans = [self._round], [copy.log.last]
            for progress in self._followers.values():
                rounds.append(progress.round)
                cleans.append(progress.clean)
            rounds.sort()
            cleans.sort()
            self._confirmed, held = rounds[-self._majority], cleans[-self._majority]
            if held >= self._first and held > copy.commit:  # as in Raft, only by an entry of its own epoch
                self._commit(held)
        self._answer()

    def _commit(self, seq: int) -> None:
        copy = self._copy
        assert self.is_elected and copy.log.term_at(seq) == self.term and copy.commit < seq <= copy.log.last
        copy.commit, self._commit_ms = seq, self._env.now_ms
        while self._uncommitted and self._uncommitted[0][SEQ] <= seq:
            self._uncommitted.popleft()
        if not copy.ballot.log_id:
            copy.promise(log_id=copy.log.began_us() or self._env.host.nonce())
            self._env.has_update = True
        if copy.ballot.unmerged_from and seq >= self._early and not self._is_degraded():
            copy.promise(unmerged_from=0, unmerged_origin=0)
            self._env.has_update = True
        if self.exchange is not None:
            self.exchange.on_commit(is_urgent=bool(self._waiting[AT_EVERY_DATACENTER]))

    def _is_degraded(self) -> bool:
        waited_ms = self._env.now_ms - self._uncommitted[0][MADE_MS] if self._uncommitted else 0
        return not self.has_quorum or waited_ms > 2 * self._env.limits.silence_ms

    def _answer(self) -> None:
        copy, now_ms = self._copy, self._env.now_ms
        for level, waiting in enumerate(self._waiting):
            while waiting:
                first = waiting[0]
                is_early = first.seq > copy.commit or first.round > self._confirmed
                if is_early and not (level == AT_ANY and self._is_degraded()):
                    break
                if level == AT_EVERY_DATACENTER and self.exchange is not None and first.seq > self.exchange.confirmed:
                    break
                if late := self._behind(first.seq):
                    first.ready_ms = now_ms if first.ready_ms is None else first.ready_ms
                    if now_ms < first.ready_ms + LATE_MS:
                        break
                    self._drop(late)
                if first.seq > max(copy.commit, self._early):
                    self._note_early(first.seq)
                assert level == AT_ANY or (first.seq <= copy.commit and first.round <= self._confirmed)
                self._reply(waiting.popleft(), first.seq > copy.commit)

    def _behind(self, seq: int) -> list[str]:
        """Return the in-sync followers that have not applied this entry."""
        found = []
        for member, progress in self._followers.items():
            if progress.clean < seq and member in self.in_sync:
                found.append(member)
        return found

    def _note_early(self, seq: int) -> None:
        copy = self._copy
        self._early = seq
        if not copy.ballot.unmerged_from:
            copy.promise(unmerged_from=copy.commit + 1, unmerged_origin=self._env.host.nonce())
            self._env.has_update = True

    def _drop(self, members: Sequence[str]) -> None:
        for member in members:
            if member in self.in_sync[1:]:
                self.in_sync, self._env.has_update = tuple(one for one in self.in_sync if one != member), True
                self._followers[member].rejoin_ms = self._env.now_ms + self._env.heartbeat_ms
                self._env.host.count("log_followers_dropped")

    def _reply(self, unanswered: Unanswered, is_early: bool) -> None:
        self._answered = max(self._answered, unanswered.seq)
        by_origin: dict[tuple[str, int], list[tuple[int, bytes | None]]] = {}
        for answer in unanswered.answers:
            by_origin.setdefault((answer.sender, answer.origin), []).append((answer.number, answer.reply))
        for (sender, origin), replies in by_origin.items():
            message = Replies(self.term, origin, self._copy.commit, self.readable, is_early, replies, ())
            if self.exchange is not None and origin < RESET and datacenter_of(sender) != self._env.datacenter:
                message = message._replace(after=self.exchange.send_now(unanswered.sent))
            self._env.send(sender, self._name, message)
        if unanswered.messages:
            self._env.host.publish(unanswered.messages)
