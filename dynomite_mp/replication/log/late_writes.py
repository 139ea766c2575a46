"""A blind overwrite that reaches the leader after writes that began later, at other nodes.

Its coordinator has answered before the leader had it. So its client may have gone on, and an INCR or EXPIRE of the
same key can overtake it. The leader applies those writes again on top of it. The replies that they got stand.
If a RENAME, COPY or SWAPDB has taken the earlier value, its target gets the late one. An update in place, such as
PFMERGE, is repeated while its operands are unchanged. Targets and operands are the key's linked keys.

Invariant: a write that began after the overwrite's reply counts as later, however uncertain the clocks are. A write
that the overwrite's coordinator had seen does not. A write that replaces the key goes by Acknowledgement.likely_us.
"""

import logging
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Attempts
from dynomite_mp.protocol.log.entries import (
    DATABASE,
    KEYS,
    KIND,
    OVERWRITE,
    TIMESTAMP,
    Operation,
    Write,
    entry_of,
)
from dynomite_mp.protocol.log.records import Request, compile_constructors
from dynomite_mp.protocol.log.slices import Keys
from dynomite_mp.replication.log.entry_log import ALL_KEYS, may_write_any_key, rows_about
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.history import Scan
from dynomite_mp.replication.log.key_histories import KeyHistories
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement, Overwrite
from dynomite_mp.replication.log.restated_overwrites import restated_in

log = logging.getLogger("dynomite_mp.io")

KEPT_US: Final = 1_000_000
NO_KEYS: Final = Keys()


class Transaction(NamedTuple):
    started_us: int
    seq: int
    keys: Keys
    """Those that its requests name."""
    attempts: Mapping[tuple[int, int], Attempts]
    """By the origin and number of their request. The log has no trace of an EXPIRE that found no key."""


compile_constructors(Transaction)


def _set_aside(writes: Sequence[Write], env: Environment) -> None:
    env.host.set_aside(writes)
    env.host.count("log_incomplete_merges")
    keys = [write[KEYS][0] for write in writes]
    log.error("old writes from an outbox are set aside; run `dynomite-mp recover`: %.200r", keys)


class MissedWrites:
    """The log's writes of an outbox's keys, for overwrites that are older than what the leader keeps in memory."""

    def __init__(self, copy: LocalCopy, since: int, keys: Iterable[bytes], began_us: int) -> None:
        self.scan = Scan(since, since)
        self._copy = copy
        self._transactions: dict[bytes, list[Transaction]] = {key: [] for key in (*keys, ALL_KEYS)}
        self._linked: set[bytes] = set()  # the writes of their linked keys are noted too
        self._keys = set(self._transactions)
        self._overwrites: dict[bytes, Overwrite] = {
            key: (timestamp, origin, copy.clean + 1, is_blind)
            for origin, timestamp, is_blind, overwritten in copy.unlogged  # an isolated leader restates nothing
            for key in overwritten
        }
        self.known_us = began_us
        """The log has every write from this time on."""

    def covers(self, request: Request) -> bool:
        return request.since >= self.scan.since and self._keys.issuperset(one[KEYS][0] for one in request.payload)

    def read_some(self) -> bool:
        """Return whether it has reached the end of the log."""
        for entry in self.scan.next_entries(self._copy.log):
            times = [one[TIMESTAMP] for one in entry.operations if one[TIMESTAMP]] or [entry.clock]
            self.known_us = min(self.known_us, max(times) or self.known_us)
            restated = restated_in(entry)
            keys = self._transactions.keys() & entry.keys
            keys |= {ALL_KEYS} if may_write_any_key(entry) else set()
            for key in keys:
                self._transactions[key].append(Transaction(max(times), entry.seq, NO_KEYS, {}))
            for origin, _, timestamp, reply, writes, _ in (*entry.operations, *restated) if keys else restated:
                for write in writes:
                    if self._copy.datastore.leaves_shard(write):
                        self._linked.update(keys.intersection(write[KEYS]))
                    for key, other in self._copy.datastore.linked_keys(write, self._transactions):
                        self._linked.add(key)
                        self._transactions.setdefault(other, [])
                overwritten = (key for write in writes if write[KIND] == OVERWRITE for key in write[KEYS])
                replaced = self._keys.intersection(overwritten)
                self._overwrites |= dict.fromkeys(replaced, (timestamp, origin, entry.seq, reply == BLIND_REPLY))
        return self.scan.seq >= self._copy.log.last

    def are_linked(self, writes: Sequence[Write]) -> bool:
        """Whether the key of one of these overwrites has linked keys."""
        return any(write[KEYS][0] in self._linked for write in writes)

    def is_complete(self, acknowledged: Acknowledgement) -> bool:
        return acknowledged.since + 1 >= self._copy.log.first

    def overwritten(self, keys: Iterable[bytes], acknowledged: Acknowledgement) -> set[bytes]:
        """Return the keys that have a newer overwrite in the log."""
        return {key for key in keys if acknowledged.loses_to(self._overwrites.get(key))}

    def outdated(self, writes: Sequence[Write], acknowledged: Acknowledgement, env: Environment) -> set[bytes]:
        """Return the keys that have a newer write that the log no longer has.

        If nothing tells whether a key has one, its write is set aside, and the key is returned too.
        """
        keys = [write[KEYS][0] for write in writes]
        losing, since = set[bytes](), acknowledged.since
        if self.is_complete(acknowledged):
            return losing
        rows = {write[KEYS][0]: rows_about(write[KEYS][0], write[DATABASE]) for write in writes}
        for key, one in self._copy.log.changes.get(set(chain.from_iterable(rows.values()))).items():
            blind = (one.timestamp, one.blind_origin, one.seq, True) if one.blind_origin else None
            if acknowledged.loses_to(blind) or (one.seq > since and one.exact_us > acknowledged.likely_us):
                losing.add(key)
        losing = {key for key in keys if not losing.isdisjoint(rows[key])}
        if since < self._copy.log.acknowledged_after and acknowledged.latest_us < self.known_us:
            decided = losing | self.overwritten(keys, acknowledged)
            if undecided := [write for write in writes if write[KEYS][0] not in decided]:
                _set_aside(undecided, env)
            return set(keys)
        return losing

    def meeting(self, keys: Iterable[bytes]) -> Iterator[Transaction]:
        return chain.from_iterable(self._transactions.get(key, ()) for key in (*keys, ALL_KEYS))


def missed_by(outbox: Sequence[Request], copy: LocalCopy, began_us: int) -> MissedWrites:
    """One pass over the log serves all requests of an outbox."""
    keys = (write[KEYS][0] for request in outbox for write in request.payload)
    return MissedWrites(copy, min(request.since for request in outbox), keys, began_us)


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

    def _operations(self, later: Sequence[Transaction]) -> Iterator[Operation]:
        for one in later:
            for entry in map(entry_of, self._copy.log.read(one.seq, 0)):
                yield from (*entry.operations, *restated_in(entry))

    def linked_to(self, keys: Iterable[bytes], later: Sequence[Transaction]) -> set[bytes]:
        """Return the keys that those transactions link to one of these keys, also through other keys."""
        later = [one for one in later if len(one.keys) != 1 or one.keys.has(ALL_KEYS)]
        writes = (write for *_, effects, _ in self._operations(later) for write in effects if len(write[KEYS]) != 1)
        known = set(keys)
        linked: set[bytes] = set()
        for write in writes:
            new = {other for _, other in self._copy.datastore.linked_keys(write, known)}
            known |= new
            linked |= new
        return linked

    def through_links(
        self, keys: Sequence[bytes], acknowledged: Acknowledgement, missed: MissedWrites
    ) -> list[Transaction]:
        """Like `meeting`, also for the linked keys."""
        found: dict[int, Transaction] = {}
        new = known = set(keys)
        while new:
            later = self.meeting(list(new), acknowledged, missed)
            found |= {one.seq: one for one in later}
            new = self.linked_to(new, later) - known
            known |= new
        return [found[seq] for seq in sorted(found)]

    def on_top(
        self, writes: Sequence[Write], acknowledged: Acknowledgement, later: Sequence[Transaction], losing: set[bytes],
        overwritten_us: Mapping[bytes, int], has_links: bool, env: Environment,
    ) -> list[Write]:  # fmt: skip
        """Return the overwrites, each followed by the later writes of its key. An overwrite is left out if those
        cannot be repeated, if its database was flushed later, or if its key is among `losing`.

        `overwritten_us`: the time of each key's last overwrite. `later` lacks the transactions that only overwrite.
        `has_links`: `later` has every write of the linked keys.
        """
        now_ms = env.wall_ms()
        age_ms = now_ms - acknowledged.latest_us // 1000
        # A node that has crashed is unreachable at once, and can be back before `silence_ms` has passed.
        is_stranded = age_ms >= min(env.limits.silence_ms, env.now_ms - env.peers.reachable_since_ms)
        if not (has_links or is_stranded) and losing.issuperset(write[KEYS][0] for write in writes):
            return []
        histories = KeyHistories(self._copy.datastore, writes, acknowledged, has_links, now_ms, is_stranded)
        for one in later if has_links else ():
            for packed in self._copy.log.read(one.seq, 0):
                histories.note_deadlines(entry_of(packed).present)
        for operation in self._with_attempts(later):
            histories.add(*operation)
        if histories.moved:
            _set_aside(histories.moved, env)
        histories.drop_overwritten(overwritten_us)
        return histories.merged(losing, later[-1].started_us // 1000)

    def _with_attempts(self, later: Sequence[Transaction]) -> Iterator[tuple[int, int, bytes | None, Sequence[Write]]]:
        """Yield each operation's origin, time, reply and writes. Those include its attempts to change a deadline."""
        for one in later:
            for origin, number, when, reply, writes, _ in self._operations([one]):
                merged = list(writes)
                for place, command in reversed(one.attempts.get((origin, number), ())):
                    if attempt := self._copy.datastore.attempt_of(command, when // 1000):
                        merged.insert(place, attempt)
                yield origin, when, reply, merged
