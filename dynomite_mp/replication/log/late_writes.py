"""A blind overwrite that reaches the leader after writes that began later, at other nodes.

Its coordinator has answered before the leader had it. So its client may have gone on, and an INCR or EXPIRE of the
same key can overtake it. The leader applies those writes again on top of it. The replies that they got stand.

Invariant: a write that began after the overwrite's reply counts as later, however uncertain the clocks are. A write
that the overwrite's coordinator had seen does not; see Acknowledgement.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, repeat
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Conflicts
from dynomite_mp.protocol.log.entries import COMMAND, DATABASE, KEYS, KIND, OVERWRITE, Write, entry_of
from dynomite_mp.protocol.log.messages import WRITE
from dynomite_mp.protocol.log.records import Asked, compile_constructors
from dynomite_mp.protocol.log.slices import Keys
from dynomite_mp.replication.log.entry_log import ALL_KEYS, may_write_any_key
from dynomite_mp.replication.log.history import Scan
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement, Overwrite

KEPT_US: Final = 1_000_000
NO_KEYS: Final = Keys()


class Transaction(NamedTuple):
    started_us: int
    seq: int
    keys: Keys
    """Those that its requests name."""
    unlogged: Sequence[Asked]
    """Its requests, because the log has no trace of an EXPIRE that found no key."""
    calls: Mapping[bytes, Sequence[bytes]]
    """See Executor.unlogged_calls."""


compile_constructors(Transaction)


class MissedWrites:
    """The log's writes of an outbox's keys, for overwrites that are older than what the leader keeps in memory."""

    def __init__(self, copy: LocalCopy, since: int, keys: Iterable[bytes], began_us: int) -> None:
        self.scan = Scan(since, since)
        self._copy = copy
        self._transactions: dict[bytes, list[Transaction]] = {key: [] for key in (*keys, ALL_KEYS)}
        self._overwrites: dict[bytes, Overwrite] = {}
        self.known_us = began_us
        """The log has every write from this time on."""

    def covers(self, since: int, keys: Iterable[bytes]) -> bool:
        return since >= self.scan.since and all(map(self._transactions.__contains__, keys))

    def read_some(self) -> bool:
        """Return whether it has reached the end of the log."""
        for entry in self.scan.next_entries(self._copy.log):
            times = [one[2] for one in entry.operations if one[2]] or [entry.clock]
            self.known_us = min(self.known_us, max(times) or self.known_us)
            keys = self._transactions.keys() & entry.keys
            for key in keys | {ALL_KEYS} if may_write_any_key(entry) else keys:
                self._transactions[key].append(Transaction(max(times), entry.seq, NO_KEYS, (), {}))
            for origin, _, timestamp, reply, writes, _ in entry.operations if keys else ():
                replaced = keys.intersection(key for write in writes if write[KIND] == OVERWRITE for key in write[KEYS])
                self._overwrites |= dict.fromkeys(replaced, (timestamp, origin, entry.seq, reply == BLIND_REPLY))
        return self.scan.seq >= self._copy.log.last

    def newer_among(self, keys: Iterable[bytes], acknowledged: Acknowledgement) -> set[bytes]:
        return {key for key in keys if acknowledged.loses_to(self._overwrites.get(key))}

    def meeting(self, keys: Iterable[bytes]) -> Iterator[Transaction]:
        return chain.from_iterable(self._transactions[key] for key in (*keys, ALL_KEYS))


class LaterWrites:
    """The leader's recent transactions, by time."""

    def __init__(self, copy: LocalCopy, now_us: int) -> None:
        self._copy = copy
        self.recent: deque[Transaction] = deque()
        self._recent_us, self._recent_after = now_us, copy.log.last  # `recent` has all from that time and entry on

    def forget_old(self, now_us: int) -> None:
        while self.recent and self.recent[0].started_us < now_us - KEPT_US:
            self._recent_us, self._recent_after = self.recent.popleft()[:2]

    def covers(self, acknowledged: Acknowledgement) -> bool:
        return acknowledged.earliest_us >= self._recent_us or acknowledged.since >= self._recent_after

    def meeting(
        self, keys: Sequence[bytes], acknowledged: Acknowledgement, missed: MissedWrites | None
    ) -> list[Transaction]:
        """Return the later transactions that name one of these keys, oldest first."""
        since, timestamp = acknowledged.since, acknowledged.earliest_us
        found = {one.seq: one for one in missed.meeting(keys) if one.started_us > timestamp} if missed else {}
        for one in reversed(self.recent):
            if one.started_us <= timestamp:
                break
            if one.keys.has(ALL_KEYS) or one.keys.among(keys):
                found[one.seq] = one
        return [found[seq] for seq in sorted(found) if seq > since] if found else []

    def on_top(
        self, writes: Sequence[Write], acknowledged: Acknowledgement, later: Sequence[Transaction]
    ) -> list[Write]:
        """Return the overwrites, each followed by the later writes of its key. An overwrite is left out if those
        cannot be repeated, or if its database was flushed later."""
        datastore, now_ms = self._copy.datastore, later[-1].started_us // 1000
        newest = {write[KEYS][0]: write for write in writes}
        conflicts: dict[bytes, Conflicts] = {}
        flushed: set[int] = set()
        entries = (entry_of(packed) for one in later for packed in self._copy.log.read(one.seq, 0))
        for own, _, when, reply, effects, _ in (operation for entry in entries for operation in entry.operations):
            if own == acknowledged.origin or not acknowledged.precedes(when, reply == BLIND_REPLY):
                continue
            for part in (part for whole in effects for part in datastore.by_key(whole)):
                if part[KEYS] and part[KEYS][0] in newest:
                    conflicts.setdefault(part[KEYS][0], datastore.conflicts()).note(when, part, False)
                elif part[COMMAND] and not part[KEYS]:
                    flushed.add(part[DATABASE])
        found = [write for write in writes if write[KEYS][0] not in conflicts]
        for key, rules in conflicts.items():
            found += rules.merge(acknowledged.earliest_us, newest[key], 0, now_ms) or ()
        return [write for write in found if write[DATABASE] not in flushed]


def unlogged_commands(later: Sequence[Transaction], origin: int) -> Iterator[tuple[bytes, int]]:
    """Yield the commands of other origins that may have changed nothing, each with its time."""
    for one in later:
        for asked in one.unlogged:
            if asked.origin != origin and asked.request.kind == WRITE:
                payload = asked.request.payload
                for command in [payload] if type(payload) is bytes else payload:
                    yield from zip(one.calls.get(command, [command]), repeat(one.started_us))
