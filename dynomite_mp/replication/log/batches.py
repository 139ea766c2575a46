"""How a leader turns the requests that wait into its next entry.

    requests --> known already? its stored reply --> Work --> one datastore transaction --> Entry, and the replies

Invariants:
- a write is executed only if its number is above the highest of its origin in the log;
- an entry with a flush or SWAPDB gets no early replies, because a merge cannot repeat a write that has no keys;
- a request that needs much of the log to be read delays only the later requests of its own origin.
"""

import logging
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dynomite_mp.datastore.interface import MANY_COMMANDS, Job, Work
from dynomite_mp.protocol.log.entries import AT_ONE, AT_QUORUM, RELOAD, RESERVED, RESTATE, Entry, Operation, Write, pack
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    AT_MAJORITY,
    BLIND,
    MERGE,
    MOVE_HOME,
    MOVED,
    RECALL,
    REMOTE,
    VALUES,
    WANT_KEYS,
    Asked,
    Request,
)
from dynomite_mp.replication.datacenters.arrivals import Arrivals
from dynomite_mp.replication.datacenters.exchange import Exchange
from dynomite_mp.replication.datacenters.origins import remote_origins
from dynomite_mp.replication.log.entry_log import ALL_KEYS
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.history import (
    BLIND_REPLY,
    REPLY_BYTES_KEPT,
    Acknowledgement,
    Merge,
    Overwrites,
    StoredReplies,
)
from dynomite_mp.replication.log.late_writes import LaterWrites, MissedWrites, Transaction, unlogged_commands
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")

WORKS_MOST: Final = 1024
KEYS_MOST: Final = 4096
BYTES_MOST: Final = 4 << 20
REMOTE_WRITES_MOST: Final = 4096
"""Far fewer than a shipper has in flight, so that the next ones are here when a transaction ends."""
LOADED_PER_WRITE: Final = 2  # reading so many writes of the history from the disk costs as much as merging one
SLOW_SHARE: Final = 0.5  # of a request's timeout; less than it takes to replace a leader for being busy
MERGE_IDLE_ROUNDS: Final = 30
MERGES_KEPT: Final = 8  # each has an open file, and each page of a founder is a merge of its own
UNLOGGED_BYTES_MOST: Final = 64 << 10  # of a transaction whose requests stay in memory for a second

Answer = tuple[str, int, int, int, bytes | None]
"""The node that has asked, the origin, the level, the request's number, and the reply."""


@dataclass(slots=True)
class Batch:
    """The requests of one transaction."""

    started_us: int
    works: list[Work] = field(default_factory=list)
    heads: list[tuple[int, int, int, bytes | None, int]] = field(default_factory=list)
    """For each work: origin, number, timestamp, the reply if it is known beforehand, and source."""
    asked: list[tuple[Asked, int, int]] = field(default_factory=list)
    """Each request with the range of its works."""
    answers: list[Answer] = field(default_factory=list)
    origins: dict[int, int] = field(default_factory=dict)
    journal: dict[bytes, None] = field(default_factory=dict)
    wanted: dict[int, list[bytes]] = field(default_factory=dict)
    """By the number of a merged entry: the keys whose whole values its sender is to send."""
    has_commands: bool = False
    """It has writes that are not overwrites. A late overwrite has to go underneath those."""
    protocol: int = 0
    size_bytes: int = 0
    remote_writes: int = 0
    entry: Entry | None = None
    messages: list[Sequence[bytes]] = field(default_factory=list)
    notes: list[Write] = field(default_factory=list)
    """Writes without a command, for the other datacenters."""
    arrivals: Arrivals | None = None
    last_remote: tuple[int, Request] | None = None
    """The last request of another datacenter, behind its origin."""
    is_sent: bool = False
    """The other datacenters get the entry even if it has no writes for them."""

    def add(self, work: Work, origin: int, number: int, timestamp: int, reply: bytes | None, source: int) -> None:
        self.works.append(work)
        self.heads.append((origin, number, timestamp, reply, source))
        self.size_bytes += work.size_bytes
        if work.is_write:
            if number >= self.origins.get(origin, 0):
                self.origins[origin] = number
            for key in work.keys:
                self.journal[key] = None
            if work.has_other_keys:
                self.journal[ALL_KEYS] = None

    @property
    def has_room(self) -> bool:
        if self.remote_writes >= REMOTE_WRITES_MOST:
            return False
        return len(self.works) < WORKS_MOST and len(self.journal) < KEYS_MOST and self.size_bytes < BYTES_MOST

    def meets(self, writes: Sequence[Write], origin: int) -> bool:
        """Whether another origin's request may write one of those keys."""
        return any(write[2][0] in self.journal for write in writes) and bool(self.origins.keys() - {origin})

    def admits(self, work: Work) -> bool:
        """A connection speaks one protocol version at a time, and a watch must see the writes before it."""
        if work.protocol and self.protocol and work.protocol != self.protocol:
            return False
        if (
            work.watched
            and self.journal
            and (ALL_KEYS in self.journal or not self.journal.keys().isdisjoint(work.watched))
        ):
            return False
        self.protocol = self.protocol or work.protocol
        return True


class Batches:
    """Of one leader, for one term."""

    def __init__(self, env: Environment, copy: LocalCopy, term: int, exchange: Exchange | None) -> None:
        self._exchange = exchange
        self._env = env
        self._copy = copy
        self._term = term
        self._executor = copy.datastore.executor()
        self._stored = StoredReplies(copy)
        self._began_us = env.host.wall_us()
        self._overwrites = Overwrites(copy, self._began_us)
        self._later = LaterWrites(copy, self._began_us)
        self._missed: dict[int, MissedWrites] = {}  # by origin
        self._merges: dict[int, tuple[Merge, int]] = {}  # by source, with the rounds for which it was not used
        self.waiting: deque[Asked] = deque()
        self.running: Batch | None = None

    def forget_old(self) -> None:
        """To be called about once a second, between two batches."""
        self._stored.forget_unused()
        self._overwrites.forget_old(self._env.host.wall_us())
        self._later.forget_old(self._env.host.wall_us())
        self._executor.forget_old(self._env.wall_ms())
        self._missed = {origin: one for origin, one in self._missed.items() if one.scan.is_used}
        for missed in self._missed.values():
            missed.scan.is_used = False
        merges = self._merges.items()
        self._merges = {source: (merge, idle + 1) for source, (merge, idle) in merges if idle < MERGE_IDLE_ROUNDS}

    def numbers_of(self, origin: int) -> list[int]:
        """Return that origin's requests that are being executed or waiting."""
        running = [asked for asked, _, _ in self.running.asked] if self.running else []
        return [request[0] for _, own, request in (*running, *self.waiting) if own == origin]

    def running_by_origin(self) -> dict[tuple[str, int], list[int]]:
        """Return the numbers of the clients' requests that are being executed, by sender and origin."""
        found: dict[tuple[str, int], list[int]] = {}
        for (sender, origin, (number, kind, *_)), _, _ in self.running.asked if self.running else ():
            if kind < BLIND:
                found.setdefault((sender, origin), []).append(number)
        return found

    def hanging(self, origin: int) -> list[int]:
        """Return those of them that are being executed, and that can keep a datastore busy for long."""
        found, may_hang = [], self._env.host.commands.may_hang
        for (_, own, (number, kind, _, _, payload, _, _)), _, _ in self.running.asked if self.running else ():
            if own == origin and kind < BLIND and any(map(may_hang, [payload] if type(payload) is bytes else payload)):
                found.append(number)
        return found

    def restate(self, notes: Sequence[bytes] = ()) -> Job[Batch]:
        """An entry with this replica's values of its dirty keys, which are the truth from now on. `notes` are reserved
        names, which the entry lists among its keys."""
        copy = self._copy
        batch = Batch(self._env.host.wall_us())
        keys = [key for key in copy.dirty if not key.startswith(RESERVED)]
        values = yield from copy.datastore.values(keys, False, batch.started_us // 1000)
        writes = [(RESTATE, *write[1:]) for write in values]
        operations: list[Operation] = [(0, 0, batch.started_us, None, writes, AT_QUORUM)] if writes else []
        if self._exchange is not None and (wishes := self._exchange.repeated_wishes()):
            operations.append((0, 0, batch.started_us, None, wishes, AT_QUORUM))
        keys += notes
        batch.entry = Entry(self._term, copy.log.last + 1, copy.commit, operations, keys, {}, (), dict(copy.origins))
        if self._exchange is not None:
            batch.entry = self._exchange.stamp(batch.entry, copy.origins, is_sent=True)
        elif not copy.ballot.log_id:
            batch.entry = batch.entry._replace(clock=batch.started_us)
        return batch

    def execute(self) -> Job[Batch]:
        copy, waiting = self._copy, self.waiting
        batch = self.running = Batch(self._env.host.wall_us())
        is_merge = waiting[0][2][1] >= MERGE
        first_origin = waiting[0][1]
        while waiting and batch.has_room:
            _, origin, (number, kind, _, protocol, payload, since, _) = asked = waiting[0]
            if (kind >= MERGE) != is_merge or (is_merge and origin != first_origin):
                break  # a merge must find all other writes in the log
            if kind < BLIND and type(payload) is bytes and len(payload) > MANY_COMMANDS:
                self._env.note_many(self._env.host.commands.count_words(payload))
            prepare: Any = self._executor.prepare if type(payload) is bytes else self._executor.prepare_run
            work = prepare(payload, protocol, batch.started_us // 1000) if kind < BLIND else None
            if work is not None and not batch.admits(work):
                break
            if kind == BLIND and batch.has_commands and batch.meets(payload, origin):
                break
            if kind >= BLIND and number > copy.origins.get(origin, 0) and not self._has_read_log(origin, asked[2]):
                self._postpone(origin)
                yield from copy.datastore.pause()
                break
            waiting.popleft()
            if kind <= BLIND:
                self._env.host.count("log_executed_requests", 1 if type(payload) is bytes else len(payload))
            first = len(batch.works)
            if work is not None and not work.is_write:
                batch.add(work, origin, number, 0, None, AT_ONE)
            elif number <= batch.origins.get(origin, 0):
                continue  # it was sent twice
            elif kind == RECALL:  # its entry keeps the write from being executed later
                stored = yield from self._stored.find(origin, *payload)
                batch.origins[origin] = max(number, copy.origins.get(origin, 0))
                batch.answers.append((asked[0], origin, asked[2][2], number, pack([stored])))
                continue
            elif number <= copy.origins.get(origin, 0):
                reply = b"" if kind in (BLIND, REMOTE) else (yield from self._stored.find(origin, number, since))
                level = _level_of(asked[2], self._stored.needs_majority(origin, number))
                batch.answers.append((asked[0], origin, level, number, reply))
                continue
            elif work is not None and self._is_elsewhere(payload):
                batch.answers.append((asked[0], origin, AT_ANY, number, MOVED))
                continue
            elif work is not None:
                self._add_command(batch, work, origin, number, asked[2][2])
            elif kind == BLIND:
                self._add_blind(batch, origin, asked[2])
            elif kind == MOVE_HOME:
                moved = self._exchange.homes.move(payload, copy.origins | batch.origins) if self._exchange else {}
                batch.origins |= {origin: number, **moved}
            elif kind == WANT_KEYS:
                batch.notes += self._exchange.wishes(*payload) if self._exchange else ()
                batch.origins[origin] = number
            elif kind == REMOTE:
                yield from self._add_remote(batch, origin, asked[2])
            else:
                yield from self._add_merged(batch, origin, asked[2])
            batch.asked.append((asked, first, len(batch.works)))
        yield from self._run(batch)
        self.running = None
        return batch

    def _has_read_log(self, origin: int, request: Request) -> bool:
        """Read a few more of the entries that a late write must be compared with. Return whether none is left."""
        _, kind, _, _, payload, since, _ = request
        if kind in (MERGE, VALUES):
            return self._merge_of(request).read_some()
        if kind != BLIND or self._is_recent(_acknowledgement(origin, request)):
            return True
        missed = self._missed.get(origin)
        if missed is None or not missed.covers(since, _keys_of(payload)):
            outbox = [one for _, own, one in self.waiting if own == origin and one[1] == BLIND]
            keys, oldest = _keys_of(write for one in outbox for write in one[4]), min(one[5] for one in outbox)
            missed = self._missed[origin] = MissedWrites(self._copy, oldest, keys, self._began_us)
        return missed.read_some()

    def _is_recent(self, acknowledged: Acknowledgement) -> bool:
        return self._overwrites.covers(acknowledged) and self._later.covers(acknowledged)

    def _postpone(self, origin: int) -> None:
        """Move that origin's requests behind all others."""
        ordered = sorted(self.waiting, key=lambda asked: asked[1] == origin)
        self.waiting.clear()
        self.waiting += ordered

    def _merge_of(self, request: Request) -> Merge:
        _, kind, _, _, (source, *payload), since, _ = request
        if source in self._merges:
            merge = self._merges.pop(source)[0]
        else:
            self._merges = dict(list(self._merges.items())[-MERGES_KEPT:])
            memory = self._copy.scratch(), self._env.limits.history_bytes
            merge = Merge(self._copy, *memory, source, since, payload[0][0][2] if kind == MERGE else 0)
            self._env.host.count("log_incomplete_merges", not merge.is_complete)
        self._merges[source] = merge, 0
        return merge

    def _is_elsewhere(self, command: bytes | Sequence[bytes]) -> bool:
        """A coordinator joins no command that has a home to others."""
        if self._exchange is None or not isinstance(command, bytes):
            return False
        return self._exchange.homes.is_elsewhere(command, self._copy.origins)

    def _add_command(self, batch: Batch, work: Work, origin: int, number: int, level: int) -> None:
        batch.add(work, origin, number, batch.started_us, None, AT_ONE if level == AT_ANY else AT_QUORUM)
        batch.has_commands |= not work.is_overwrite
        if keys := work.keys if work.is_overwrite else work.overwritten:
            self._overwrites.note_keys(keys, batch.started_us, origin, False)

    def _add_blind(self, batch: Batch, origin: int, request: Request) -> None:
        number, _, _, _, writes, since, timestamp = request
        work, acknowledged = self._executor.prepare_writes(writes), _acknowledgement(origin, request)
        losing = self._overwrites.newer_among(work.keys, acknowledged)
        missed = None if self._is_recent(acknowledged) else self._missed[origin]
        if missed is not None:
            losing |= missed.newer_among(work.keys, acknowledged)
        if missed is not None and since + 1 < self._copy.log.first:  # the log had no room for all that it has missed
            changes = self._copy.log.changes.get([*work.keys, ALL_KEYS]).items()
            losing |= {key for key, one in changes if one.seq > since and acknowledged.precedes(one.timestamp, False)}
            losing = set(work.keys) if ALL_KEYS in losing else losing
            if since < self._copy.log.known_after and timestamp < missed.known_us:  # nothing records the later writes
                self._env.host.count("log_incomplete_merges")
                log.error("old writes from an outbox are dropped, since later ones may exist: %.200r", work.keys)
                losing = set(work.keys)
        later = self._later.meeting([key for key in work.keys if key not in losing], acknowledged, missed)
        if losing or later:
            writes = [write for write in writes if write[2][0] not in losing]
            writes = self._later.on_top(writes, acknowledged, later) if later else writes
            work = self._executor.prepare_writes(writes)
        timestamp = min(timestamp, batch.started_us)  # its coordinator knows only an upper bound of this clock
        batch.add(work, origin, number, timestamp, BLIND_REPLY, AT_ONE)
        self._overwrites.note_keys(work.keys, min(timestamp, acknowledged.earliest_us), origin, True)
        sets_deadline = self._env.host.commands.sets_deadline
        for command, asked_us in unlogged_commands(later, origin):
            if sets_deadline(command) and (again := self._executor.prepare(command, 2, asked_us // 1000)).keys:
                own = [write for write in writes if write[2][0] == again.keys[0]]
                # A change of the deadline that is in the log has found the key, so it is the later one.
                if own and not any(sets_deadline(write[3]) for write in own) and batch.admits(again):
                    batch.add(again, origin, number, asked_us, BLIND_REPLY, AT_ONE)

    def _add_merged(self, batch: Batch, origin: int, request: Request) -> Job[None]:
        number, kind, _, _, (source, *payload), _, _ = request
        merge = self._merge_of(request)
        wanted = batch.wanted[number] = []
        if kind == VALUES:
            writes, timestamps, *if_absent = payload
            if any(if_absent):
                timestamps = dict.fromkeys((yield from self._copy.datastore.missing(list(timestamps))), 0)
            yield from merge.look_up(timestamps)
            self._env.host.count("log_merge_conflicts", sum(map(merge.is_concurrent, timestamps)))
            for key, timestamp in timestamps.items():
                if own := merge.winning([write for write in writes if write[2][0] == key], {key: timestamp}):
                    batch.add(self._executor.prepare_writes(own), origin, number, timestamp, None, source)
        else:
            operations, present = payload
            yield from merge.look_up(key for operation in operations for write in operation[4] for key in write[2])
            for operation in operations:
                if not merge.has(operation):
                    writes, keys = merge.writes_for(operation, present, batch.started_us // 1000)
                    wanted += keys
                    head: tuple[int, int, int, bytes | None] = operation[:4]
                    batch.add(self._executor.prepare_writes(writes), *head, source)
            self._env.host.count("log_merged_writes", len(operations))
        batch.origins[origin] = number

    def _add_remote(self, batch: Batch, origin: int, request: Request) -> Job[None]:
        assert self._exchange is not None
        if batch.arrivals is None:
            batch.arrivals = yield from self._exchange.arrivals(origin, request)
        loaded = self._exchange.history.loaded
        for writes, reply, source in (yield from self._exchange.merge(batch.arrivals, origin, request, batch.origins)):
            batch.add(self._executor.prepare_writes(writes), origin, request[0], request[6], reply, source)
        if batch.arrivals is not None:  # so that a restart publishes them too
            batch.journal |= dict.fromkeys(batch.arrivals.to_publish)
        batch.remote_writes += len(request[4][0]) + (self._exchange.history.loaded - loaded) // LOADED_PER_WRITE
        batch.origins[origin], batch.last_remote = request[0], (origin, request)

    def copy_page(self) -> Job[Batch]:
        """An entry with the next page of a catch-up from another datacenter."""
        assert self._exchange is not None
        batch = Batch(self._env.host.wall_us())
        if found := (yield from self._exchange.merge_page(self._executor)):
            batch.arrivals, page, merged = found
            for writes, reply, source in merged:
                batch.add(self._executor.prepare_writes(writes), 0, 0, page.values.clock, reply, source)
            batch.journal |= dict.fromkeys(batch.arrivals.to_publish)
            batch.origins |= page.origins | ({0: 0} if batch.journal else {})
            batch.is_sent = page.is_last
            yield from self._run(batch)
        return batch

    def _log_results(self, batch: Batch) -> Job[None]:
        """Replace the commands that may have made a transaction slow by the values that they have computed. Otherwise
        each would hang the datastores of all followers and datacenters too. A key that was only read gets no value,
        because the merge rules would take that for an overwrite."""
        datastore, later = self._copy.datastore, set[bytes]()
        for work, head in zip(reversed(batch.works), reversed(batch.heads), strict=True):
            keys = [key for write in work.writes for key in write[2]]
            command = work.writes[0][3] if len(work.writes) == 1 and head[4] <= AT_ONE else b""
            if command and self._env.host.commands.may_hang(command):
                parts = datastore.by_key(work.writes[0])
                if later.isdisjoint([ALL_KEYS, *keys]) and keys and all(part[0] == RELOAD for part in parts):
                    written = [key for part in parts for key in part[2]]
                    work.writes = yield from datastore.values(written, False, self._env.wall_ms())
                    yield from datastore.verify()
            later.update(keys if all(write[2] for write in work.writes) else [ALL_KEYS])

    def _run(self, batch: Batch) -> Job[None]:
        copy, host = self._copy, self._env.host
        seq, origins, record = copy.log.last + 1, copy.origins, None
        if batch.origins:
            origins = copy.origins_with((batch.origins,))
            if batch.arrivals is not None:
                batch.arrivals.note_missing(copy.missing)
            elif copy.missing.keys:
                copy.missing.remove(batch.journal)
            record = copy.record(self._term, seq, list(batch.journal), origins)
        elif not batch.works:
            return
        began_us = host.monotonic_us()
        executed = yield from self._executor.run(batch.works, record, self._env.wall_ms)
        if host.monotonic_us() - began_us > 1000 * SLOW_SHARE * self._env.limits.timeout_ms:
            yield from self._log_results(batch)
        operations: list[Operation] = []
        needs_majority = ALL_KEYS in batch.journal and _has_write_without_keys(batch.works)
        for work, (origin, number, timestamp, known, source) in zip(batch.works, batch.heads, strict=True):
            if work.is_write:
                source = AT_QUORUM if needs_majority and known is None and source == AT_ONE else source
                reply = work.reply if known is None and source <= AT_ONE else known
                kept = reply if reply is not None and len(reply) <= REPLY_BYTES_KEPT else None
                operations.append((origin, number, timestamp, kept, work.writes, source))
                batch.messages += work.messages
                is_noted = work.is_overwrite or (len(work.overwritten) == len(work.keys) and not work.has_other_keys)
                if source > AT_ONE or not is_noted:
                    self._overwrites.note(operations[-1], seq)
                if work.strays:
                    host.on_strays(work.strays)
        for (sender, origin, request), first, end in batch.asked:
            reply = batch.works[first].reply if request[1] < BLIND else b""
            if request[1] == MERGE:
                failed = (key for work in batch.works[first:end] for key in work.failed)
                reply = pack([*batch.wanted[request[0]], *failed])
                operations.append((origin, request[0], 0, reply, (), request[4][0]))
            elif request[1] == VALUES and (lost := [key for work in batch.works[first:end] for key in work.failed]):
                reply = pack((yield from copy.datastore.missing(lost)))
            level = _level_of(request, needs_majority) if needs_majority else request[2]
            batch.answers.append((sender, origin, level, request[0], reply))
        if batch.arrivals is not None:
            refused = [key for work in batch.works for key in work.failed]
            batch.notes += yield from batch.arrivals.finish(executed, refused)
        if batch.notes:
            operations.append((0, 0, batch.started_us, None, batch.notes, AT_QUORUM))
        if record:
            keys = list(executed.keys)
            if batch.has_commands:
                unlogged = [one[0] for one in batch.asked] if batch.size_bytes <= UNLOGGED_BYTES_MOST else ()
                self._later.recent.append(Transaction(batch.started_us, seq, batch.journal, unlogged))
            batch.entry = Entry(
                self._term, seq, copy.commit, operations, keys, executed.present, executed.absent, batch.origins
            )
            if self._exchange is not None:
                batch.entry = self._exchange.stamp(batch.entry, origins, is_sent=batch.is_sent)
            elif self._env.remote:  # an isolated leader's entries are sent if it is elected later
                batch.entry = batch.entry._replace(clock=batch.started_us, seen=remote_origins(origins), is_sent=True)


def _has_write_without_keys(works: Iterable[Work]) -> bool:
    return any(write[3] and not write[2] for work in works if work.has_other_keys for write in work.writes)


def _level_of(request: Request, needs_majority: bool) -> int:
    return AT_MAJORITY if needs_majority and request[1] < BLIND and request[2] == AT_ANY else request[2]


def _acknowledgement(origin: int, blind: Request) -> Acknowledgement:
    _, _, _, uncertainty_us, _, since, timestamp = blind
    return Acknowledgement(origin, since, timestamp - uncertainty_us, timestamp)


def _keys_of(writes: Iterable[Write]) -> Iterator[bytes]:
    return (key for write in writes for key in write[2])
