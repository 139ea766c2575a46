"""Collects the writes that have overtaken an outbox's overwrites, by key, while the leader reads its log.

    entries --> the writes of each open key --> runs, which the datastore folds --> KeyHistories

A key is open while it may hold a late value, or is an operand of one.

Invariants:
- the work for a request follows the folded writes of its own keys, and not the length of the log;
- a run has no time or entry within it at which one of the overwrites begins or expires.
"""

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile, groupby
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import (
    ALL_KEYS,
    REPEATED_MOST,
    UNFOLDED_MOST,
    WHEN,
    WRITE,
    Attempts,
    Datastore,
    TimedWrite,
)
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    DEADLINE,
    EXPECT,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    RELOAD,
    REPLAY,
    Entry,
    Write,
)
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.log.checkpointed_overwrites import checkpointed_in
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement

Head = tuple[int, int, int, int, bytes | None]
"""An operation's entry, its place there, its origin, timestamp and reply."""
HEAD_SEQ: Final = 0
HEAD_WHEN: Final = 3
HEAD, NUMBER = range(WRITE + 1, WRITE + 3)
"""The further fields of a TimedWrite here. The numbers have the order of the log."""
Later = tuple[int, int, bytes | None, list[Write]]
"""An operation's origin, timestamp and reply, and those of its writes that matter."""
RUN_MOST: Final = 8 * UNFOLDED_MOST


@dataclass(slots=True)
class KeyWrites:
    times: list[int] = field(default_factory=list)
    entries: list[int] = field(default_factory=list)
    """Both are sorted, and end a run."""
    writes: list[TimedWrite] = field(default_factory=list)
    run: list[TimedWrite] = field(default_factory=list)
    run_name: tuple[object, ...] = ()
    links: set[bytes] = field(default_factory=set)
    linked_us: float = math.inf
    """The time of its first write with a linked key."""
    deadline: int = 0
    """Set by a write that is later than all overwrites."""


class Overtaking:
    def __init__(self, datastore: Datastore, origin: int, outbox: Sequence[Request]) -> None:
        self._datastore, self._origin, self._count = datastore, origin, 0
        self._latest_us, self._since = max(one.timestamp for one in outbox), max(one.since for one in outbox)
        self._all = {ALL_KEYS: KeyWrites()}
        for request in outbox:
            known = Acknowledgement(origin, request.since, request.timestamp, request.protocol)
            for write in request.payload:
                own = self._all.setdefault(write[KEYS][0], KeyWrites())
                own.times += known.earliest_us, known.likely_us, known.latest_us, write[DEADLINE] * 1000 - 1
                own.entries.append(request.since)
        for own in self._all.values():
            own.times.sort()
            own.entries.sort()
        self._open = {key: own for key, own in self._all.items() if key != ALL_KEYS}
        self._last_swap: tuple[bytes, int] | None = None
        self.deadlines: dict[bytes, int] = {}
        """The earliest one that each open key has had."""

    # ---- reading

    def read(self, entry: Entry, attempts: Mapping[tuple[int, int], Attempts]) -> None:
        absent = self._open.keys() & entry.absent
        for place, (origin, number, when, reply, writes, _) in enumerate((*entry.operations, *checkpointed_in(entry))):
            is_blind = reply == BLIND_REPLY
            if is_blind and origin == self._origin:
                self._note_deadlines((key, one[DEADLINE]) for one in writes for key in one[KEYS])
                continue
            head = entry.seq, place, origin, when, reply if is_blind else None
            is_last = when > self._latest_us and entry.seq > self._since and origin != self._origin
            repeated = set()
            for write in self._with_attempts(writes, attempts.get((origin, number), ()), when):
                keys = write[KEYS]
                if len(keys) != 1:
                    self._add_shared(head, write, is_last=is_last)
                elif keys[0] in self._open and not (write[KIND] == REPLAY and keys in repeated):
                    if write[KIND] == REPLAY:  # only its presence matters
                        repeated.add(keys)
                    self._add(head, write, is_last=is_last, was_absent=keys[0] in absent)
                    absent.discard(keys[0])
        self._note_deadlines(entry.present.items())

    def _with_attempts(self, writes: Sequence[Write], attempts: Attempts, when: int) -> Sequence[Write]:
        merged = list(writes)
        for place, command in reversed(attempts):
            if attempt := self._datastore.attempt_of(command, when // 1000):
                merged.insert(place, attempt)
        return merged

    def _note_deadlines(self, deadlines: Iterable[tuple[bytes, int]]) -> None:
        for key, deadline in deadlines:
            if deadline > 0 and key in self._all:
                self.deadlines[key] = min(deadline, self.deadlines.get(key, deadline))

    def _add(self, head: Head, write: Write, *, is_last: bool, was_absent: bool) -> None:
        (seq, _, origin, when, reply), key = head, write[KEYS][0]
        own = self._open[key]
        if was_absent and is_last and 0 < own.deadline <= when // 1000:  # it has expired, whichever value it had
            write = OVERWRITE, *write[1:]
        if write[KIND] == EXPECT:
            self._note_deadlines([(key, write[DEADLINE])])
            return
        if self._datastore.leaves_shard(write):
            own.links.add(key)
            own.linked_us = min(own.linked_us, when)
        flushes = len(self._all[ALL_KEYS].writes)
        name = bisect_left(own.times, when), bisect_left(own.entries, seq), flushes, origin == self._origin, reply
        if name != own.run_name or was_absent:
            self._end_run(own)
        elif len(own.run) >= RUN_MOST:
            own.run = self._datastore.folded(own.run)
            if len(own.run) > UNFOLDED_MOST:
                self._end_run(own)
        self._count, own.run_name = self._count + 1, name
        own.run.append((when, write, head, self._count))
        if is_last and write[KIND] in (OVERWRITE, RELOAD):
            del self._open[key]
        elif is_last and write[KIND] == MODIFY and write[DEADLINE] > 0:
            own.deadline = write[DEADLINE]

    def _folded(self, run: list[TimedWrite]) -> list[TimedWrite]:
        return self._datastore.folded(run) if len(run) > 1 and self._count > RUN_MOST else run

    def _end_run(self, own: KeyWrites) -> None:
        if len(own.writes) <= REPEATED_MOST:
            own.writes += self._folded(own.run)
        own.run = []

    def _add_shared(self, head: Head, write: Write, *, is_last: bool) -> None:
        """Take a write of several keys, or one that names none."""
        datastore, keys, when = self._datastore, write[KEYS], head[HEAD_WHEN]
        if self._open.keys().isdisjoint(keys) if keys else not (write[COMMAND] and self._open):
            return
        if keys and write[KIND] == OVERWRITE:
            for part in (one for one in datastore.by_key(write) if one[KEYS][0] in self._open):
                self._add(head, part, is_last=is_last, was_absent=False)
            return
        swap = None if keys else (write[COMMAND], len(self._open))  # if it is repeated, it links no further keys
        pairs = [] if swap and swap == self._last_swap else datastore.linked_keys(write, self._open)
        self._last_swap = swap
        for key, other in pairs:
            source, target = self._all[key], self._all.setdefault(other, KeyWrites())
            if not target.times:
                target.times, target.entries = source.times, source.entries
            elif target.times is not source.times and target.times != source.times:
                target.times = source.times = sorted({*target.times, *source.times})
                target.entries = source.entries = sorted({*target.entries, *source.entries})
            source.links.add(other)
            source.linked_us, target.linked_us = min(source.linked_us, when), min(target.linked_us, when)
            self._open[other], target.deadline = target, 0
        self._count += 1
        for own in [self._open[key] for key in self._open.keys() & keys] or [self._all[ALL_KEYS]]:
            self._end_run(own)
            own.writes += [(when, write, head, self._count)] * (len(own.writes) <= REPEATED_MOST)
        if is_last and keys and not datastore.updates_in_place(write):
            replaced = {one[KEYS][0] for one in datastore.by_key(write) if one[KIND] == RELOAD}
            for key in replaced.difference(other for _, other in pairs):
                self._open.pop(key, None)

    # ---- for one request

    def are_linked(self, keys: Iterable[bytes]) -> bool:
        return any(self._all[key].links for key in keys)

    def is_superseded(self, key: bytes, next_us: int) -> bool:
        """Return whether an overwrite needs no repeated writes, because the outbox's next one of that time replaces
        it."""
        own = self._all[key]
        return bool(own.writes or own.run) and own.linked_us > next_us

    def _reached_from(self, keys: Iterable[bytes]) -> Iterator[KeyWrites]:
        waiting = list(seen := set(keys))
        while waiting:
            own = self._all[waiting.pop()]
            waiting += own.links - seen
            seen |= own.links
            own.run = self._folded(own.run)
            yield own

    def _size_of(self, keys: Iterable[bytes]) -> int:
        return sum(len(own.writes) + len(own.run) for own in self._reached_from(keys))

    def too_busy(self, keys: Sequence[bytes]) -> set[bytes]:
        """Return the keys with the most writes, without which one transaction can repeat those of the others."""
        if self._size_of([*keys, ALL_KEYS]) <= REPEATED_MOST:
            return set()
        found = {key for key in keys if self._all[key].links}
        found = found if self._size_of(found) > REPEATED_MOST // 2 else set()
        excess = self._size_of({*keys, ALL_KEYS} - found) - REPEATED_MOST
        sizes = {(self._size_of([key]), key) for key in keys if not self._all[key].links}
        for size, key in sorted(sizes, reverse=True):
            if excess > 0:
                found.add(key)
                excess -= size
        return set(keys) if excess > 0 else found

    def later_than(self, acknowledged: Acknowledgement, keys: Sequence[bytes]) -> list[Later]:
        """Return the operations with the writes of these keys and of their linked keys, in the order of the log."""
        reached = self._reached_from([*keys, ALL_KEYS] if keys else ())
        items = {(one[NUMBER], id(one[WRITE])): one for own in reached for one in (*own.writes, *own.run)}
        in_order = sorted(items.values(), key=itemgetter(NUMBER))
        unseen = (one for one in in_order if one[HEAD][HEAD_SEQ] > acknowledged.since)
        later = dropwhile(lambda one: one[WHEN] <= acknowledged.earliest_us, unseen)
        groups = groupby(later, itemgetter(HEAD))
        return [(origin, when, reply, [one[WRITE] for one in own]) for (_, _, origin, when, reply), own in groups]
