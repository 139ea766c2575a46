"""How a leader turns the requests that wait into its next entry.

    requests --> known already? its stored reply --> Work --> one datastore transaction --> Entry, and the replies

Invariants:
- a write is executed only if its number is above the highest of its origin in the log;
- an entry with a flush or SWAPDB gets no early replies, because a merge cannot repeat a write that has no keys. The
  exception is a flush that can be merged, which is the first write of its entry;
- a request that needs much of the log to be read delays only the later requests of its own origin.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from typing import Final

from dynomite_mp.datastore.interface import MANY_COMMANDS, Job
from dynomite_mp.datastore.work import Executed, Work
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    AT_QUORUM,
    FROM_REMOTE_VALUE,
    KEYS,
    OVERWRITE,
    Entry,
    Operation,
    Write,
    as_kept,
    entry_of,
)
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_EVERY_DATACENTER,
    AT_MAJORITY,
    BLIND,
    MERGE,
    MERGE_SOURCE,
    MOVE_HOME,
    MOVED,
    RECALL,
    REMOTE,
    REMOTE_WRITES,
    UNCONFIRMED,
    VALUES,
    WANT_KEYS,
    Role,
    role_of,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.protocol.log.slices import as_writes
from dynomite_mp.replication.datacenters.exchange import Peering
from dynomite_mp.replication.datacenters.flushes import Flushes
from dynomite_mp.replication.datacenters.origins import remote_origins
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import result_notes
from dynomite_mp.replication.datacenters.write_times import RANKS, EntryClock
from dynomite_mp.replication.log.batch import Answer, Batch
from dynomite_mp.replication.log.checkpoint import checkpoint
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.late_writes import LaterWrites, MissedWrites, Transaction, set_aside_unordered
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.merges import Merges
from dynomite_mp.replication.log.outbox_deadlines import limit_deadlines
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement, Overwrites
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.slow_requests import SlowRequests, log_results
from dynomite_mp.replication.log.stored_replies import REPLY_BYTES_KEPT, StoredReplies, shortened
from dynomite_mp.replication.log.unlogged_overwrites import UnloggedOverwrites

LOADED_PER_WRITE: Final = 2  # reading so many writes of the history from the disk costs as much as merging one
SLOW_SHARE: Final = 0.5  # of a request's timeout; less than it takes to replace a leader for being busy


class Batches:
    """Makes the entries of one leader's term."""

    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy, term: int, exchange: Peering | None) -> None:
        self._env, self._copy, self._term, self._exchange = env, copy, term, exchange
        self._clock_ms = env.wall_ms
        is_isolated = role_of(term) is Role.ISOLATED_LEADER
        self._executor = copy.datastore.executor(shard.members.index(env.me) + 1 if is_isolated else 0)
        self.take_unlogged_reads = self._executor.take_unlogged_reads
        self._stored = StoredReplies(copy)
        self._began = began_us, _ = env.host.wall_us(), copy.log.last + 1
        self._overwrites = Overwrites(copy.log, began_us, copy.unlogged)
        self._unlogged = UnloggedOverwrites(copy, is_isolated=is_isolated)
        self._later = LaterWrites(copy, began_us)
        self._missed: dict[int, MissedWrites] = {}  # by origin
        self._needs_log: dict[int, int] = {}  # by origin: the last blind request for which the log must be read
        self._positions = Positions(env, shard, copy)
        self._merges = Merges(env, copy, self._executor, self._positions.place)
        newest = copy.log.read(copy.log.last, 0) if env.remote and exchange is None else []
        self._own_clock = EntryClock(env.wall_us, env.monotonic_us, is_cache=bool(copy.datastore.flush_rules))
        self._last_clock = self._own_clock.resume(entry_of(newest[0])) if newest else 0
        self._merges_flushes = copy.datastore.flush_rules is not None
        self.waiting: deque[Asked] = deque()
        self.running: Batch | None = None
        self._slow = SlowRequests(env)
        self._counts_by_node_clock = copy.datastore.counts_by_node_clock

    def forget_old(self) -> None:
        """Drop outdated state. Call this about once a second, between two batches."""
        self._stored.forget_unused()
        self._slow.clear()
        self._overwrites.forget_old(self._env.wall_us())
        self._later.forget_old(self._env.wall_us())
        self._executor.forget_old(self._env.wall_ms())
        self._missed = {origin: one for origin, one in self._missed.items() if one.scan.is_used}
        self._needs_log = {origin: last for origin, last in self._needs_log.items() if origin in self._missed}
        for missed in self._missed.values():
            missed.scan.is_used = False
        self._merges.forget_unused()

    def numbers_of(self, origin: int) -> list[int]:
        """Return that origin's requests that are being executed or waiting."""
        running = self.running.asked if self.running else []
        return [asked.request.number for asked in (*running, *self.waiting) if asked.origin == origin]

    def running_by_origin(self) -> dict[tuple[str, int], list[int]]:
        """Return the numbers of the clients' requests that are being executed, by sender and origin."""
        found: dict[tuple[str, int], list[int]] = {}
        for asked in self.running.asked if self.running else ():
            if asked.request.kind < BLIND:
                found.setdefault((asked.sender, asked.origin), []).append(asked.request.number)
        return found

    def hanging(self, origin: int) -> list[int]:
        """Return those of them that are being executed, and that can keep a datastore busy for long."""
        requests = [asked.request for asked in (self.running.asked if self.running else ()) if asked.origin == origin]
        return [one.number for one in requests if one.kind < BLIND and self._slow.may_hang(origin, one)]

    def checkpoint(self, notes: Sequence[bytes] = ()) -> Job[Batch]:
        return checkpoint(Batch(self._env.wall_us()), self._copy, self._term, self._exchange, notes)

    def execute(self) -> Job[Batch]:
        batch = Batch(self._env.wall_us(), self._copy.datastore.transaction_bytes)
        if self._counts_by_node_clock:
            limit_deadlines(self.waiting, self._env, self._copy.datastore)
        self.running, first = batch, self.waiting[0]
        while (asked := self._take_requests(batch, first)) is not None:
            is_new = asked.request.number > self._copy.origins.get(asked.origin, 0)
            is_unlogged = not is_new and (yield from self._unlogged.has(asked.origin, asked.request))
            is_due = asked.request.kind >= BLIND and (is_new or is_unlogged)
            if is_due and not self._has_read_log(asked.origin, asked.request):
                self._postpone(asked.origin)
                yield from self._copy.datastore.pause()
                break
            if asked.request.kind == MERGE and batch.works and self._merges.flush_in(asked.request):
                break
            missed = self._missed.get(asked.origin) if asked.request.kind == BLIND and batch.works else None
            if missed is not None and missed.covers(asked.request) and missed.are_linked(asked.request.payload):
                break  # every write of the linked keys must be in the log
            if not is_unlogged:
                yield from self._add_other(batch, self._pop())
            elif self._add_blind(batch, asked.origin, asked.request):
                self._unlogged.remove(asked.origin, asked.request.number)
                batch.end_request(self._pop())
        yield from self._run(batch)
        if first.request.kind == REMOTE:  # clients wait for one merge, however many datacenters send
            for origin in dict.fromkeys([one.origin for one in self.waiting if one.request.kind == REMOTE]):
                self._postpone(origin)
        elif batch.remote_writes and batch.asked and not batch.has_room():  # and for one costly late write
            self._postpone(batch.asked[-1].origin)
        self.running = None
        return batch

    def _take_requests(self, batch: Batch, first: Asked) -> Asked | None:
        """Add the clients' new requests. Stop at the first other request that fits the batch, and return it."""
        is_merge = first.request.kind >= MERGE
        while self.waiting and (not batch.asked or batch.has_room()):
            asked = self.waiting[0]
            origin, request = asked.origin, asked.request
            if (request.kind >= MERGE) != is_merge or (is_merge and origin != first.origin):
                break  # a merge must find all other writes in the log
            is_new = request.number > max(batch.origins.get(origin, 0), self._copy.origins.get(origin, 0))
            if request.kind >= BLIND:
                if request.kind == BLIND and batch.has_commands and batch.meets(request.payload, origin):
                    break
                if request.kind > BLIND or not (is_new and self._is_recent(origin, request)):
                    return asked
                if not self._add_blind(batch, origin, request):
                    return asked
            elif not batch.admits(work := self._prepare(request, batch.started_us // 1000)) or (
                work.has_other_keys and batch.works and self._merges_flushes
            ):
                break
            elif not work.is_write:
                batch.add(work, origin, request.number, 0, None, AT_ONE)
            elif is_new and not self._is_elsewhere(request.payload):
                self._add_command(batch, work, origin, request)
            else:
                return asked
            batch.end_request(self._pop())
        return None

    def _prepare(self, request: Request, now_ms: int) -> Work:
        """Plan the first request that waits."""
        try:
            if type(request.payload) is not bytes:
                return self._executor.prepare_run(request.payload, request.protocol, now_ms)
            if len(request.payload) > MANY_COMMANDS:
                self._env.note_many(self._env.commands.count_words(request.payload))
            return self._executor.prepare(request.payload, request.protocol, now_ms)
        except Exception:
            assert self.running is not None
            self.running.asked = [self.waiting[0]]  # the only suspect; see running_by_origin
            raise

    def _pop(self) -> Asked:
        asked = self.waiting.popleft()
        if asked.request.kind <= BLIND:
            payload = asked.request.payload
            self._env.host.count("log_executed_requests", 1 if type(payload) is bytes else len(payload))
        return asked

    def _add_other(self, batch: Batch, asked: Asked) -> Job[None]:
        """Take a request that has come before, that is late, or that is no client's."""
        copy, origin, request = self._copy, asked.origin, asked.request
        number, kind, payload = request.number, request.kind, request.payload
        if number <= batch.origins.get(origin, 0):
            return  # it was sent twice
        if kind == UNCONFIRMED:
            batch.answers.append(Answer(asked, AT_ANY, self._exchange.unconfirmed(*payload) if self._exchange else b""))
            return
        if kind == RECALL:  # its entry keeps the write from being executed later
            stored = yield from self._stored.find(origin, *payload)
            batch.origins[origin] = max(number, copy.origins.get(origin, 0))
            batch.answers.append(Answer(asked, request.level, pack([stored])))
            return
        if number <= copy.origins.get(origin, 0):
            reply = b"" if kind in (BLIND, REMOTE) else (yield from self._stored.repeat(origin, request))
            batch.answers.append(Answer(asked, _level_of(request, self._stored.needs_majority(origin, number)), reply))
            return
        if kind < BLIND:  # its home is another datacenter
            batch.answers.append(Answer(asked, AT_ANY, MOVED))
            return
        if kind == BLIND:
            self._add_blind(batch, origin, request)
        elif kind == MOVE_HOME:
            moved = self._exchange.homes.move(payload, copy.origins | batch.origins) if self._exchange else {}
            batch.origins |= {origin: number, **moved}
        elif kind == WANT_KEYS:
            batch.notes += self._exchange.value_requests(*payload) if self._exchange else ()
            batch.origins[origin] = number
        elif kind == REMOTE:
            yield from self._add_remote(batch, origin, request)
            batch.last_remote = asked
        else:
            yield from self._merges.add(batch, origin, request, self.waiting)
        batch.end_request(asked)

    def _has_read_log(self, origin: int, request: Request) -> bool:
        """Read a few more of the entries that a late write must be compared with. Return whether none is left."""
        if request.kind in (MERGE, VALUES):
            return self._merges.read_some(request)
        if request.kind == REMOTE:
            assert self._exchange is not None and self.running is not None
            is_read = self.running.arrivals is not None or self._exchange.has_read_log(origin, request)
            return is_read and self._exchange.history.load_some(origin, request)
        if request.kind != BLIND or self._is_recent(origin, request):
            return True
        missed = self._missed.get(origin)
        if missed is None or not missed.covers(request):
            waiting = [one.request for one in self.waiting if one.origin == origin]
            missed = self._missed[origin] = MissedWrites(self._copy, origin, waiting, self._began)
        return missed.read_some(self._later.recent)

    def _is_recent(self, origin: int, blind: Request) -> bool:
        """Return whether the memory has all that it must be compared with."""
        acknowledged, needs_log = _acknowledgement(origin, blind), blind.number <= self._needs_log.get(origin, 0)
        return not needs_log and self._overwrites.covers(acknowledged) and self._later.covers(acknowledged)

    def _postpone(self, origin: int) -> None:
        self._reorder(lambda asked: asked.origin == origin)

    def prefer_hand_overs(self, withholds_values: bool) -> bool:
        """Move their requests before all others, and return whether one can be merged."""
        self._merges.withholds_values = withholds_values
        self._reorder(lambda asked: not self._merges.may_take(asked.request))
        return bool(self.waiting) and self._merges.may_take(self.waiting[0].request)

    def _reorder(self, goes_last: Callable[[Asked], bool]) -> None:
        self.waiting += sorted([self.waiting.popleft() for _ in range(len(self.waiting))], key=goes_last)

    def _is_elsewhere(self, command: bytes | Sequence[bytes]) -> bool:
        """Return whether the command's home is remote. A coordinator joins no command with a home to others."""
        if self._exchange is None or not isinstance(command, bytes):
            return False
        return self._exchange.homes.is_elsewhere(command, self._copy.origins)

    def _add_command(self, batch: Batch, work: Work, origin: int, request: Request) -> None:
        source = AT_ONE if request.level == AT_ANY else AT_QUORUM
        if work.has_other_keys and self._merges_flushes:
            clock = self._exchange.now_us() + 1 if self._exchange else self._own_clock.read(self._last_clock + RANKS)
            self._merges.add_own_flush(batch, work, origin, request, source, clock)
        else:
            batch.add(work, origin, request.number, batch.started_us, None, source)
        batch.has_commands |= not work.is_overwrite
        if overwritten := work.keys if work.is_overwrite else work.overwritten:
            self._overwrites.note(overwritten, batch.started_us, origin, False)
            batch.overwrites.append((origin, batch.started_us, False, overwritten))

    def _add_blind(self, batch: Batch, origin: int, request: Request) -> bool:
        """Return False if the log must be read first."""
        writes, acknowledged = request.payload, _acknowledgement(origin, request)
        work, overtaking, misses = self._executor.prepare_writes(writes), None, list[Write]()
        losing = self._overwrites.newer_among(work.keys, acknowledged)
        timestamp = min(acknowledged.latest_us, batch.started_us)  # its coordinator knows only an upper bound
        if not self._is_recent(origin, request):
            missed, overtaking = self._missed[origin], self._missed[origin].overtaking
            writes, misses = missed.ordered(request, acknowledged, self._env)
            dropped = missed.outdated(writes, acknowledged, self._env) | missed.superseded(request)
            writes = [one for one in writes if one[KEYS][0] not in dropped] + missed.deletions(dropped, acknowledged)
            losing |= missed.overwritten(work.keys, acknowledged)
        elif recent := self._later.meeting(work.keys, acknowledged):
            overtaking = self._later.overtaking(origin, request, recent)
            if overtaking is None:
                self._needs_log[origin] = max(self.numbers_of(origin))
                return False
        if overtaking is not None:
            overwritten_us = self._overwrites.last_times(work.keys)
            writes, later = self._later.on_top(writes, acknowledged, overtaking, losing, overwritten_us, self._env)
            writes += misses
            for _, when, _, own in later:  # the next late overwrite must find this one before what has overtaken both
                timestamp = min(timestamp, when - 1) if when > acknowledged.likely_us else timestamp
                batch.remote_writes += len(own)
        elif losing:
            writes = [write for write in writes if write[KEYS][0] not in losing]
        written = work.keys
        if request.number <= self._copy.origins.get(origin, 0) and self._unlogged.are_checkpointed:
            work, written = self._executor.prepare_writes(as_kept(writes)), []
        elif losing or overtaking is not None:
            set_aside_unordered(request, acknowledged, writes, self._env)
            work, written = self._executor.prepare_writes(writes), [write[KEYS][0] for write in writes]
        batch.add(work, origin, request.number, timestamp, BLIND_REPLY, AT_ONE)
        self._overwrites.note(written, min(timestamp, acknowledged.earliest_us), origin, True)
        batch.overwrites.append((origin, timestamp, True, written))
        return True

    def _add_remote(self, batch: Batch, origin: int, request: Request) -> Job[None]:
        assert self._exchange is not None
        batch.arrivals = batch.arrivals or self._exchange.arrivals(request)
        loaded = self._exchange.history.loaded
        merged = yield from self._exchange.merge(batch.arrivals, origin, request, batch.origins)
        for writes, timestamp, reply, source in merged:
            batch.add(self._executor.prepare_writes(writes), origin, request.number, timestamp, reply, source)
            if source == FROM_REMOTE_VALUE:  # only a later transaction can tell whether the value has expired here
                batch.most_bytes = 0
        if batch.arrivals is not None:  # so that a restart sends them too
            batch.journal.update(batch.arrivals.to_send)
        batch.remote_writes += len(request.payload[REMOTE_WRITES])
        batch.remote_writes += (self._exchange.history.loaded - loaded) // LOADED_PER_WRITE
        batch.origins[origin] = request.number

    def remote_entry(self) -> Job[Batch] | None:
        """Return the job of an entry that another datacenter causes without a request."""
        assert self._exchange is not None
        if self._exchange.flushes.is_ready:
            return self._flush(self._exchange.flushes)
        return self._copy_page() if self._exchange.has_page else None

    def _flush(self, flushes: Flushes) -> Job[Batch]:
        name, timestamp, write, misses = yield from flushes.take()
        batch = Batch(self._env.wall_us())
        for writes in filter(None, ([write], misses)):
            batch.add(self._executor.prepare_writes(writes), 0, 0, min(timestamp, batch.started_us), None, AT_QUORUM)
        batch.origins[name], batch.has_commands = timestamp, True
        yield from self._run(batch)
        flushes.finish(name)
        return batch

    def _copy_page(self) -> Job[Batch]:
        """Build an entry with the next page of a catch-up from another datacenter."""
        assert self._exchange is not None
        batch = Batch(self._env.wall_us())
        if found := (yield from self._exchange.merge_page(self._executor)):
            batch.arrivals, page, merged = found
            for writes, timestamp, reply, source in merged:
                batch.add(self._executor.prepare_writes(writes), 0, 0, timestamp, reply, source)
            batch.journal.update(batch.arrivals.to_send)
            batch.origins |= page.stored | ({0: 0} if batch.journal else {})
            batch.is_sent = page.is_last
            yield from self._run(batch)
        return batch

    def _run(self, batch: Batch) -> Job[None]:
        env, copy = self._env, self._copy
        origins, record = copy.origins, None
        if batch.origins:
            origins = copy.origins_with((batch.origins,))
            if batch.arrivals is not None:
                batch.arrivals.note_missing(copy.missing)
            elif copy.missing.keys:
                copy.missing.remove([key for *_, keys in batch.overwrites for key in keys])
            record = copy.record(self._term, copy.log.last + 1, batch.journal, origins, None, batch.overwrites)
        elif not batch.works:
            return
        began_us = env.monotonic_us()
        executed = yield from self._executor.run(batch.works, record, self._clock_ms)
        if env.monotonic_us() - began_us > 1000 * SLOW_SHARE * env.limits.timeout_ms:
            yield from log_results(env, copy, batch)
        operations: list[Operation] = []
        if not self._take_results(batch, operations):
            yield from self._answer_merges(batch, operations)
        if batch.arrivals is not None:
            refused = [key for work in batch.works for key in work.failed]
            batch.notes += yield from batch.arrivals.finish(executed, refused)
        elif env.remote and record:
            writes = (write for work in batch.works if not work.is_overwrite for write in work.writes)
            batch.notes[:0] = yield from result_notes(
                copy.datastore, writes, batch.started_us, partial(self._needs_result, batch)
            )
        if record:
            self._set_entry(batch, operations, executed, origins)

    def _needs_result(self, batch: Batch, write: Write) -> bool:
        """Return whether the write must survive the loss of this datacenter, or no receiver can repeat it."""
        return self._positions.are_split(write[KEYS]) or bool(batch.answers_at(AT_EVERY_DATACENTER))

    def _take_results(self, batch: Batch, operations: list[Operation]) -> bool:
        """Fill in the operations. If the requests are clients', also make their answers and return True."""
        needs_majority = _has_write_without_keys(batch.works) and not self._merges_flushes
        for at in range(len(batch.works)):
            work = batch.works[at]
            if work.is_write:
                origin, number, timestamp, known, source = batch.heads[at]
                source = AT_QUORUM if needs_majority and known is None and source == AT_ONE else source
                kept = work.reply if known is None and source <= AT_ONE else known
                if kept is not None and len(kept) > REPLY_BYTES_KEPT:
                    kept = shortened(kept, origin, number, batch.asked, self._env.commands.error("outcome_unknown"))
                operations.append((origin, number, timestamp, kept, work.writes, source))
                batch.messages += work.messages
                is_noted = work.is_overwrite or (len(work.overwritten) == len(work.keys) and not work.has_other_keys)
                if source > AT_ONE or not (is_noted or known == BLIND_REPLY):  # _add_blind notes its earliest time
                    keys = as_writes(work.writes if timestamp else ()).keys_of(OVERWRITE)  # 0 is older than all writes
                    self._overwrites.note(keys, timestamp, origin, kept == BLIND_REPLY)
                if work.strays:
                    self._env.host.on_strays(work.strays)
        for at in range(len(batch.asked)):
            asked = batch.asked[at]
            if asked.request.kind >= MERGE:  # then all are
                return False
            work = batch.works[batch.ends[at] - 1]
            reply = work.reply if asked.request.kind < BLIND else b""
            batch.answers.append(Answer(asked, _level_of(asked.request, needs_majority), reply))
        return True

    def _answer_merges(self, batch: Batch, operations: list[Operation]) -> Job[None]:
        for asked, (first, end) in zip(batch.asked, pairwise([0, *batch.ends]), strict=True):
            request, reply = asked.request, b""
            failed = [key for work in batch.works[first:end] for key in work.failed]
            if request.kind == MERGE:
                reply = pack([*batch.wanted[request.number], *failed])
                operations.append((asked.origin, request.number, 0, reply, (), request.payload[MERGE_SOURCE]))
            elif request.kind == VALUES:
                reply = yield from self._merges.refusal(batch, request, failed)
            batch.answers.append(Answer(asked, request.level, reply))

    def _set_entry(
        self, batch: Batch, operations: list[Operation], executed: Executed, origins: dict[int, int]
    ) -> None:
        seq, present = self._copy.log.last + 1, executed.present
        if batch.notes:
            operations.append((0, 0, batch.started_us, None, batch.notes, AT_QUORUM))
        if batch.has_commands or batch.wanted or batch.arrivals is not None:  # merged writes can overtake a SET too
            attempts = {batch.heads[at][:2]: own for at, own in self._executor.attempts.items()}
            self._later.recent.append(Transaction(batch.started_us, seq, batch.journal, attempts))
        batch.entry = Entry(
            self._term, seq, self._copy.commit, operations, executed.keys,
            present,  # type: ignore[arg-type]  # it is only encoded
            executed.absent, batch.origins, 0, {}, False,
        )  # fmt: skip
        if self._exchange is not None:
            batch.entry = self._exchange.with_clock(batch.entry, origins, is_sent=batch.is_sent)
        elif self._env.remote:  # an isolated leader's entries are sent if it is elected later
            seen = remote_origins(origins) | self._positions.flushes_in(origins)
            self._last_clock = self._own_clock.read(self._last_clock + RANKS)
            seen |= self._own_clock.note(self._last_clock, self._copy.log.number_of(seq))
            batch.entry = batch.entry._replace(clock=self._last_clock, seen=seen, is_sent=True)


def _has_write_without_keys(works: list[Work]) -> bool:
    for work in works:
        if work.has_other_keys and as_writes(work.writes).has_keyless:
            for _, _, keys, command, _, _ in work.writes:
                if command and not keys:
                    return True
    return False


def _level_of(request: Request, needs_majority: bool) -> int:
    return AT_MAJORITY if needs_majority and request.kind < BLIND and request.level == AT_ANY else request.level


def _acknowledgement(origin: int, blind: Request) -> Acknowledgement:
    return Acknowledgement(origin, blind.since, blind.timestamp, blind.protocol)
