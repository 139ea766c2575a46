"""The leader's side of hand-overs: it turns the entries and values of isolated leaders into writes of its own.

Invariants:
- of two whole values, the one with the later write wins. The other is set aside if the winner is missing its writes, or
  may be the result of an expiry. A missing key is set aside as a deletion. A cache drops the other value;
- a whole value in a log is no client's overwrite, so a value whose writes it replaces is set aside too;
- a value that loses to a passed deadline of the other side is set aside if it has a later write;
- a key from before the log is added only if the leader knows that no client has deleted it. Otherwise it is set aside;
- a page of values is merged only in a form that the datastore can read. The reply names the keys that it has refused.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from dynomite_mp.datastore.interface import MANY_COMMANDS, REPEATED_MOST, Datastore, Executor, Job
from dynomite_mp.datastore.work import Work
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    COMMAND,
    CREATE,
    EXPECT,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    RELOAD,
    TIMESTAMP,
    WRITES,
    Operation,
    Write,
    entry_of,
)
from dynomite_mp.protocol.log.messages import MERGE, MERGE_OPERATIONS, MERGE_SOURCE, VALUES, VALUES_TIMESTAMPS, Contents
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.datacenters.shipper import by_first_key
from dynomite_mp.replication.datacenters.write_times import clock_at
from dynomite_mp.replication.log.batch import Batch
from dynomite_mp.replication.log.environment import COMMANDS_PER_MS, Environment
from dynomite_mp.replication.log.history import LOADED_AT_ONCE, Merge
from dynomite_mp.replication.log.late_writes import exceeds_transaction, set_aside
from dynomite_mp.replication.log.later_keys import LaterKeys
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.renewals import RENEWED, Lifetime
from dynomite_mp.replication.log.saved_values import (
    deleted_by,
    existing,
    keeps_prior_values,
    set_aside_losers,
    set_aside_values,
)
from dynomite_mp.replication.pager import fitting

READ_PER_WRITE: Final = 8  # reading so many writes of a history costs as much as merging one
IDLE_ROUNDS: Final = 30
SMALL_STEP: Final = 16  # entries or keys; reading so few delays no heartbeat
MERGES_KEPT: Final = 8  # each has an open file, and each page of prior keys is a merge of its own


class Values(NamedTuple):
    """The payload of a VALUES request, behind its source."""

    writes: Sequence[Write]
    timestamps: Mapping[bytes, int]
    if_absent: bool = False
    replaced: Mapping[bytes, int] = {}
    """If the sender's log has overflowed: when each value was replaced, or 0 if that was before the logs diverged."""
    is_doubtful: bool = False
    """The sender may or may not have written them. They are only compared, unless `if_absent` adds them."""
    lifetimes: Mapping[bytes, Lifetime] = {}
    expired_ms: int = 0
    """The sender's clock may have expired keys with deadlines up to this time early."""
    intact: Sequence[bytes] = ()
    """See ReplacedKeys."""


@dataclass(slots=True)
class Source:
    merge: Merge
    since: int
    """The entry behind which the merge reads the log. A later request may need an earlier one."""
    idle_rounds: int = 0
    flush: LaterKeys | None = None
    flush_number: int = 0
    """That of the request with the flush."""
    meets_expiry: bool = False
    """Both sides have written one of its keys, which may have expired early here."""
    saved: set[bytes] = field(default_factory=set)
    """The keys whose values here were set aside before a dump or a deadline replaced them."""
    merges_value: dict[bytes, bool] = field(default_factory=dict)
    """By each key whose whole value was asked for. False: that value is only set aside."""


class Merges:
    def __init__(self, env: Environment, copy: LocalCopy, executor: Executor, place: int) -> None:
        self._env, self._copy, self._executor, self._place = env, copy, executor, place
        self._sources: dict[int, Source] = {}
        is_founder = copy.contents is Contents.UNKNOWN
        self._current_keys = env.limits.current_keys if is_founder else ()
        self.withholds_values = False  # see copy.Source

    def may_take(self, request: Request) -> bool:
        """Return whether it is of a hand-over that need not wait for another leader."""
        if request.kind not in (MERGE, VALUES):
            return False
        source = self._sources.get(request.payload[MERGE_SOURCE])
        return not (self.withholds_values and self._copy.expired_ms and source and source.meets_expiry)

    def forget_unused(self) -> None:
        self._sources = {name: one for name, one in self._sources.items() if one.idle_rounds < IDLE_ROUNDS}
        for source in self._sources.values():
            source.idle_rounds += 1

    def _source_of(self, request: Request) -> Source:
        name, content, *_ = request.payload
        if (source := self._sources.pop(name, None)) is None or request.since < source.since:
            self._sources = dict(list(self._sources.items())[-MERGES_KEPT:])
            first_us = content[0][TIMESTAMP] if request.kind == MERGE else 0
            memory = self._copy.scratch(), self._env.limits.history_bytes
            source = Source(Merge(self._copy, *memory, name, request.since, first_us), request.since)
            self._env.host.count("log_incomplete_merges", not source.merge.is_complete)
        self._sources[name], source.idle_rounds = source, 0
        return source

    def flush_in(self, request: Request) -> Operation | None:
        if request.kind != MERGE or self._copy.datastore.flush_rules is None:
            return None
        first: Operation = request.payload[MERGE_OPERATIONS][0]
        return None if first[WRITES][0][KEYS] else first

    def read_some(self, request: Request) -> bool:
        """Read a few more of the entries that the request is compared with. Return whether none is left."""
        source, keys = self._source_of(request), _keys_of(request, self._copy.datastore)
        source.merge = source.merge.reaching_back(_times_of(request), has_older=request.kind == VALUES)
        unread = self._copy.log.last - source.merge.scan.seq
        if max(unread, len(keys)) > SMALL_STEP:  # a successor would have to read everything again
            self._env.announce_silence(LOADED_AT_ONCE / COMMANDS_PER_MS)
        if (flush := self.flush_in(request)) is None:
            is_read = source.merge.read_some(keys)
            if is_read and self._copy.expired_ms:
                source.meets_expiry |= source.merge.has_written_expiring(keys)
            return is_read and self.may_take(request)
        if source.flush is None or source.flush_number != request.number:
            timestamp = min(flush[TIMESTAMP], self._env.wall_us())
            source.flush_number = request.number
            source.flush = LaterKeys(self._env, self._copy, timestamp, request.since)
        return source.merge.read_some(keys) & source.flush.read_some()

    def add_own_flush(self, batch: Batch, work: Work, origin: int, request: Request, source: int, clock: int) -> None:
        """Store a flush among the origins, where other datacenters and a hand-over find it without the log.

        Both sides of a partition request a delayed flush. A log has it once, and it is merged at its deadline.
        """
        rules, origins = self._copy.datastore.flush_rules, self._copy.origins
        assert rules is not None
        overdue_us, flush_id = rules.delay_of(request.payload)
        name, delayed = slot(Slot.FLUSH, self._place), slot(Slot.FLUSH, self._place, 2)
        if flush_id == origins.get(delayed):
            batch.add(rules.repeated_flush(), origin, request.number, 0, None, AT_ONE)
            return
        batch.origins[name] = max(clock, origins.get(name, 0) + 1)
        if flush_id:
            batch.origins[delayed] = flush_id
        if source == AT_ONE and not overdue_us:
            batch.origins[slot(Slot.FLUSH, self._place, 1)] = self._copy.log.last + 1
        timestamp = batch.started_us - (overdue_us if source == AT_ONE else 0)
        batch.add(work, origin, request.number, timestamp, None, source)

    def add(self, batch: Batch, origin: int, request: Request, waiting: Iterable[Asked]) -> Job[None]:
        number, (source, *payload) = request.number, request.payload
        merge = (state := self._source_of(request)).merge
        wanted = batch.wanted[number] = []
        if request.kind == VALUES:
            yield from self._add_values(batch, origin, request, Values(*payload))
        else:
            operations, present, *optional = payload
            operations = self._copy.datastore.marked_for_merge(operations)
            lifetimes = {key: Lifetime(*one) for own in optional[:1] for key, one in own.items()}
            written = [key for one in operations for write in one[WRITES] for key in write[KEYS]]
            yield from merge.look_up(written)
            yield from merge.check_deadlines(written, lifetimes, batch.started_us // 1000)
            yield from merge.look_for_expired(present)
            yield from merge.look_for_gone(written, batch.started_us // 1000)
            unshared, differing = merge.shared.unshared(operations)
            if differing and self._keeps_losers:
                set_aside(differing, self._env, are_conflicts=True)
            new, unordered = self._ordered(merge, unshared, present, lifetimes)
            later = (one.request for one in waiting if one.origin == origin and one.request.number > number)
            merge.begin_request(new, (one for following in later for one in following.payload[MERGE_OPERATIONS]))
            if self._keeps_losers:
                # A renewal that is set aside cannot bring back a value that has expired here.
                wanted += [one[KEYS][0] for one in unordered if one[KIND] == EXPECT or one[KEYS][0] in lifetimes]
                wanted += yield from self._meet_whole_values(state, new, {key for own in optional[1:] for key in own})
                state.merges_value |= {key: False for key in wanted if key not in state.merges_value}
            for operation in new:
                if operation is operations[0] and self.flush_in(request):
                    self._add_flush(batch, request, operation)
                    continue
                if (cost := merge.cost_of(operation[WRITES])) > MANY_COMMANDS:
                    self._env.note_many(min(cost, REPEATED_MOST))
                writes, keys = merge.writes_for(operation, present, lifetimes, batch.started_us // 1000)
                if exceeds_transaction(writes, self._env, batch.size_bytes):
                    merge.set_aside += [one for one in operation[WRITES] if one[KEYS] and one[COMMAND]]
                    writes = []
                if writes:
                    batch.remote_writes += cost // READ_PER_WRITE
                    yield from self._copy.datastore.pause() if cost > MANY_COMMANDS else ()
                wanted += keys
                state.merges_value |= dict.fromkeys(keys, True)
                head: tuple[int, int, int, bytes | None] = operation[:WRITES]
                batch.add(self._executor.prepare_writes(writes), *head, source)
            if merge.set_aside:
                set_aside(merge.set_aside, self._env)
            if self._keeps_losers:
                wanted += yield from self._meet_deadlines(state)
            self._env.host.count("log_merged_writes", len(operations))
        batch.origins[origin] = number

    @property
    def _keeps_losers(self) -> bool:
        return not (self._copy.datastore.flush_rules or self._env.limits.is_cache or self._copy.datastore.evicts)

    def _meet_whole_values(self, source: Source, operations: Sequence[Operation], old: set[bytes]) -> Job[list[bytes]]:
        """Set aside the values that the sender's dumps replace. Return the keys whose writes lose to a whole value in
        the log. `old` are the keys whose values build on a copy from before the log."""
        datastore, merge, losers, replaced = self._copy.datastore, source.merge, list[bytes](), set[bytes]()
        for _, _, timestamp, _, writes, _ in operations:
            for write in (part for whole in writes if whole[KEYS] for part in datastore.by_key(whole)):
                key = write[KEYS][0]
                if write[KIND] in (OVERWRITE, CREATE, MODIFY, RELOAD) and merge.loses_to_value(write, timestamp):
                    losers.append(key)
                elif key in old and key not in source.saved:
                    replaced.update(() if merge.has_overwritten(write, timestamp) else [key])
                elif write[KIND] == OVERWRITE and datastore.is_dump(write) and key not in source.saved:
                    replaced.update([key] if merge.has_written(key) else ())
        yield from set_aside_values(self._env, self._copy, sorted(replaced), are_conflicts=True)
        source.saved |= replaced
        return losers

    def _meet_deadlines(self, source: Source) -> Job[list[bytes]]:
        """Set aside the values that the sender's deadlines delete. Return the keys for which the reverse happens."""
        ours, theirs = set(source.merge.expires_here) - source.saved, source.merge.expires_there
        yield from set_aside_values(self._env, self._copy, sorted(ours), are_conflicts=True)
        source.saved |= ours
        source.merges_value |= {key: False for key in theirs if key not in source.merges_value}
        return theirs

    def refusal(self, batch: Batch, request: Request, failed: list[bytes]) -> Job[bytes]:
        """Return the reply to a page of values. A value without a timestamp also fails if its key exists."""
        if failed and not any(request.payload[VALUES_TIMESTAMPS].values()):
            failed = yield from self._copy.datastore.missing(failed)
        return pack(keys) if (keys := [*batch.wanted.get(request.number, ()), *failed]) else b""

    def _ordered(
        self, merge: Merge, operations: Sequence[Operation], present: Mapping[bytes, int],
        lifetimes: Mapping[bytes, Lifetime],
    ) -> tuple[list[Operation], list[Write]]:  # fmt: skip
        """Set aside the writes of unknown order. Return the operations without them, and those writes. A cache deletes
        the items instead."""
        datastore, ordered, unordered = self._copy.datastore, list[Operation](), list[Write]()
        if (merge.is_complete and not merge.copied_us) or datastore.flush_rules:
            return list(operations), []
        for origin, number, timestamp, reply, writes, source in operations:
            kept: list[Write] = []
            for part in (part for whole in writes for part in datastore.by_key(whole)):
                if is_unordered := bool(part[KEYS] and part[COMMAND]):
                    key = part[KEYS][0]
                    is_unordered = merge.is_unordered(part, origin, number, timestamp)
                    if not (is_unordered or (key in lifetimes and merge.may_have_expired(key, lifetimes[key]))):
                        is_unordered = merge.changes_gone_value(part, timestamp, key in present, key in lifetimes)
                (unordered if is_unordered else kept).append(part)
            ordered.append((origin, number, timestamp, reply, kept, source))
        if unordered:
            set_aside(unordered, self._env)
        return ordered, unordered

    def _add_values(self, batch: Batch, origin: int, request: Request, values: Values) -> Job[None]:
        datastore, merge, timestamps = self._copy.datastore, self._source_of(request).merge, values.timestamps
        if values.if_absent:
            missing = yield from datastore.missing(list(timestamps))
            timestamps = {key: 0 for key in missing if key not in self._current_keys}
            if keeps_prior_values(self._env, self._copy):
                yield from self._set_aside_rivals(merge, values, set(missing))
        yield from merge.look_up(timestamps)
        if values.is_doubtful and not values.if_absent:
            yield from self._set_aside_changed(merge, by_first_key(values.writes))
            return
        if values.if_absent and merge.has_unknown_writes:
            undecided = merge.winning([one for one in values.writes if one[KEYS][0] in timestamps], timestamps)
            if undecided and self._keeps_losers:
                set_aside(undecided, self._env, are_conflicts=True)
            return
        if any(timestamps.values()) and not (yield from self._executor.accepts(values.writes)):
            if len(request.payload) > VALUES_TIMESTAMPS + 1:
                batch.wanted[request.number] += timestamps
                return
            set_aside(values.writes, self._env)  # a sender of release 0.3.0 does not repeat a page
        self._env.host.count("log_merge_conflicts", sum(map(merge.is_concurrent, timestamps)))
        rules, source = datastore.flush_rules, request.payload[MERGE_SOURCE]
        unordered = [one for one in values.writes if merge.predates_history(timestamps.get(one[KEYS][0], 0))]
        if unordered and not rules:
            set_aside(unordered, self._env)
        evicted = set((yield from datastore.missing(list(timestamps))) if rules and self._env.remote else ())
        replaced, refused = list[bytes](), list[Write]()
        deleted = deleted_by(datastore, values.writes) if self._keeps_losers else []
        gone_at_both = set((yield from datastore.missing(deleted)) if deleted else ())
        kept = set() if rules else (yield from self._outliving(merge, values, batch.started_us // 1000))
        merges_value = self._source_of(request).merges_value
        for key, timestamp in (one for one in timestamps.items() if one[0] not in kept):
            value, own, reply = [write for write in values.writes if write[KEYS][0] == key], None, None
            if not (merges_value.get(key, True) or key in values.replaced):
                refused += [] if merge.predates_history(timestamp) else existing(datastore, value)
                continue
            if key in values.lifetimes and value:
                own = yield from self._renewed(merge, value, Lifetime(*values.lifetimes[key]), batch.started_us // 1000)
                reply = RENEWED if own and merge.is_complete else None
            is_conflict = own is None and timestamp and value and self._keeps_losers and key not in gone_at_both
            own = merge.winning(value, {key: timestamp}) if own is None else own
            if rules and key in values.replaced and merge.keeps_replaced(key, values.replaced[key], takes=bool(own)):
                own = [rules.miss(key)]
            elif rules and timestamp and key in evicted:  # the other datacenters' items would miss that write
                own = own or [rules.miss(key)]
            if exceeds_transaction(own, self._env, batch.size_bytes):
                batch.wanted[request.number].append(key)
                continue
            if own:
                batch.add(self._executor.prepare_writes(own), origin, request.number, timestamp, reply, source)
            if is_conflict and _drops_writes(merge, values, value[0], datastore, takes=bool(own)):
                replaced += [key] if own else []
                refused += [] if own or merge.predates_history(timestamp) else value
        if refused:
            set_aside(refused, self._env, are_conflicts=True)
        unwritten = [key for key in replaced if not merge.has_written(key)]
        yield from set_aside_values(self._env, self._copy, unwritten, are_conflicts=True)
        yield from set_aside_losers(self._env, self._copy, list(filter(merge.has_written, replaced)))

    def _set_aside_rivals(self, merge: Merge, values: Values, missing: set[bytes]) -> Job[None]:
        """Keep the prior values that differ from the leader's, if clients may have used them or have missed them."""
        theirs = by_first_key(values.writes)
        keys = [key for key in theirs if key not in missing and (values.is_doubtful or merge.has_created(key))]
        while keys:
            count = yield from fitting(self._copy.datastore, keys)
            ours = by_first_key((yield from self._copy.datastore.values(keys[:count], False, self._env.wall_ms())))
            if rivals := [write for key in ours if pack(theirs[key]) != pack(ours[key]) for write in theirs[key]]:
                set_aside(rivals, self._env, are_conflicts=True)
            del keys[:count]

    def _outliving(self, merge: Merge, values: Values, now_ms: int) -> Job[set[bytes]]:
        """Return the keys that exist here, and whose values at the sender may be the result of an expiry. Such a value
        is not newer than this side's, so it is set aside."""
        datastore, theirs = self._copy.datastore, by_first_key(values.writes)
        lifetimes = ((key, Lifetime(*one)) for key, one in values.lifetimes.items())
        keys = {key for key, one in lifetimes if one.has_expired(now_ms) and not (one.began_us or one.changed_us)}
        unexplained = values.replaced.keys() & deleted_by(datastore, values.writes)  # it may have been emptied too
        keys.update(key for key in unexplained if merge.has_renewed(key, values.replaced[key]))
        if values.expired_ms and (doubted := [key for key in theirs if key not in values.intact]):
            keys.update(filter(merge.has_written, doubted))  # that may have removed the deadline
            keys.update((yield from datastore.expiring(doubted, values.expired_ms)))
        keys.difference_update((yield from datastore.missing(sorted(keys))) if keys else ())
        if given_up := [write for write in values.writes if write[KEYS][0] in keys]:
            set_aside(given_up, self._env, are_conflicts=True)
        return keys

    def _renewed(self, merge: Merge, value: list[Write], lifetime: Lifetime, now_ms: int) -> Job[list[Write] | None]:
        """See Merge.renewed."""
        key = value[0][KEYS][0]
        may_undo = lifetime.renews_shared and merge.has_unrepeatable_change(key)
        if not (may_undo or merge.may_have_expired(key, lifetime)):
            self._env.note_many(merge.cost_of(value))
            if (merged := merge.renewed(value, lifetime, now_ms)) == [] and self._keeps_losers:
                self._set_aside_existing(value)
            return merged
        may_undo |= merge.has_renewed(key, lifetime.changed_us)
        if not may_undo and (yield from self._copy.datastore.missing([key])):
            return value
        set_aside(value, self._env, are_conflicts=True)
        return []

    def _set_aside_existing(self, value: Sequence[Write]) -> None:
        if writes := existing(self._copy.datastore, value):
            set_aside(writes, self._env, are_conflicts=True)

    def _set_aside_changed(self, merge: Merge, theirs: Mapping[bytes, Sequence[Write]]) -> Job[None]:
        """Keep the values that differ from the leader's. If the leader's side has written one, it may be just stale."""
        conflicts = set(filter(merge.has_written, theirs))
        keys = [key for key in theirs if key not in conflicts]
        ours = by_first_key((yield from self._copy.datastore.values(keys, False, self._env.wall_ms())))
        changed = [key for key in keys if pack(theirs[key]) != pack(ours.get(key))]
        for own, are_conflicts in (changed, False), (sorted(conflicts), True):
            if own:
                set_aside([write for key in own for write in theirs[key]], self._env, are_conflicts)

    def _add_flush(self, batch: Batch, request: Request, operation: Operation) -> None:
        source, (origin, number, _, reply, _, _) = self._source_of(request), operation
        assert source.flush is not None and not batch.works
        later, source.flush, name = source.flush, None, request.payload[MERGE_SOURCE]
        batch.add(self._executor.prepare_writes([later.flush()]), origin, number, later.timestamp, reply, name)
        shared = [entry_of(one).clock + 1 for one in self._copy.log.read(request.since, 0)]
        own = slot(Slot.FLUSH, self._place)  # it stays if this side has flushed later
        clocks = [clock_at(later.timestamp, entry_of(one)) for one in self._copy.log.read(self._copy.log.last, 0)]
        batch.origins[own] = max(later.timestamp, *clocks, *shared or [self._copy.origins.get(own, 0) + 1])
        source.merge.note_flush(later.timestamp)
        if self._env.remote and (misses := later.misses()):
            batch.add(self._executor.prepare_writes(misses), origin, number, later.timestamp, reply, name)
        batch.has_commands = True


def additions(datastore: Datastore, source: int, values: Sequence[Write], compares: bool = False) -> tuple[object, ...]:
    """Return the payload of a VALUES request that leaves the leader's keys alone."""
    writes = existing(datastore, values)
    return source, writes, {write[KEYS][0]: 0 for write in writes}, True, {}, compares


def merged_without_value(datastore: Datastore, payload: Sequence[Any]) -> set[bytes]:
    """Return the keys of a MERGE request whose writes have exact rules. If the leader no longer knows its reply, their
    whole values must not replace the merged ones."""
    _, operations, present, *lifetimes = payload
    parts = [part for one in operations for whole in one[WRITES] for part in datastore.by_key(whole) if part[KEYS]]
    others = {one[KEYS][0] for one in parts if one[KIND] in (RELOAD, EXPECT) or datastore.needs_history(one, False)}
    return {one[KEYS][0] for one in parts if present.get(one[KEYS][0], 0) <= 0}.difference(others, *lifetimes)


def _drops_writes(merge: Merge, values: Values, value: Write, datastore: Datastore, *, takes: bool) -> bool:
    """Return whether the value that loses is to be set aside. `takes`: the sender's value wins."""
    key = value[KEYS][0]
    if not (takes or values.expired_ms):
        return not merge.has_overwritten(value, values.timestamps[key])
    replaced_us = 0 if datastore.is_dump(value) else values.replaced.get(key, 0)
    return bool(values.expired_ms) or merge.has_written(key, replaced_us)


def _times_of(request: Request) -> list[int]:
    if request.kind == VALUES:
        return list(request.payload[VALUES_TIMESTAMPS].values())
    return [one[TIMESTAMP] for one in request.payload[MERGE_OPERATIONS]]


def _keys_of(request: Request, datastore: Datastore) -> dict[bytes, str]:
    """Return the keys of a request, each with the name from Datastore.accumulates if all its writes have the same."""
    if request.kind == VALUES:
        return dict.fromkeys(request.payload[VALUES_TIMESTAMPS], "")
    found: dict[bytes, str] = {}
    for write in (write for one in request.payload[MERGE_OPERATIONS] for write in one[WRITES]):
        name = datastore.accumulates(write)
        for key in write[KEYS]:
            found[key] = name if found.get(key, name) == name else ""
    return found
