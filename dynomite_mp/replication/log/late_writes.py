"""A blind overwrite that reaches the leader after writes that began later, at other nodes.

Its coordinator has answered before the leader had it. So its client may have gone on, and an INCR or EXPIRE of the
same key can overtake it. The leader applies those writes again on top of it. The replies that they got stand.
If a RENAME, COPY or SWAPDB has taken the earlier value, its target gets the late one. An update in place, such as
PFMERGE, is repeated while its operands are unchanged. Targets and operands are the key's linked keys.

A whole value from another datacenter has the time at which it was read, and a catch-up may hide deletions. If only such
a value or deletion can be later, the overwrite is set aside, and a cache deletes the item.

Invariant: a write that began after the overwrite's reply counts as later, however uncertain the clocks are. A write
that the overwrite's coordinator had seen does not. A write that replaces the key goes by Acknowledgement.likely_us.
"""

import logging
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import REPEATED_MOST, Attempts
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    DATABASE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    OVERWRITE,
    SOURCE,
    TIMESTAMP,
    Write,
    entry_of,
)
from dynomite_mp.protocol.log.messages import BLIND
from dynomite_mp.protocol.log.records import Request, compile_constructors
from dynomite_mp.protocol.log.slices import Keys
from dynomite_mp.replication.datacenters.origins import unnamed_until_us
from dynomite_mp.replication.log.change_table import rows_about
from dynomite_mp.replication.log.checkpointed_overwrites import checkpointed_in
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.key_histories import KeyHistories
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.overtaking import Later, Overtaking
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement, Overwrite
from dynomite_mp.replication.log.scans import Scan

log = logging.getLogger("dynomite_mp.io")

COMMAND_BYTES, LIMIT_SHARE = 64, 0.8  # the server's overhead for a command; the rest of its limit is for the record
KEPT_US: Final = 1_000_000
READ_AT_ONCE_BYTES: Final = 16 << 10  # for one request; beyond that, one pass serves all that wait


class Transaction(NamedTuple):
    started_us: int
    seq: int
    keys: Keys
    """Those that its requests name."""
    attempts: Mapping[tuple[int, int], Attempts]
    """By the origin and number of their request. The log has no trace of an EXPIRE that found no key."""


compile_constructors(Transaction)


def set_aside(writes: Sequence[Write], env: Environment, are_conflicts: bool = False) -> None:
    env.host.set_aside(writes, are_conflicts)
    env.host.count("log_incomplete_merges")
    keys = [write[KEYS][0] for write in writes]
    log.error("old writes are set aside; run `dynomite-mp recover`: %.200r", keys)


def exceeds_transaction(writes: Sequence[Write], env: Environment, used_bytes: int = 0) -> bool:
    """Return whether the datastore would close the connection. A late write is sent to one leader after another."""
    size_bytes = used_bytes + sum(len(write[COMMAND]) + COMMAND_BYTES for write in writes)
    return 0 < env.transaction_bytes * LIMIT_SHARE < size_bytes


def set_aside_unordered(blind: Request, acknowledged: Acknowledgement, kept: Sequence[Write], env: Environment) -> None:
    """Save the overwrites that lose after the clock was set back. The winner may be from either side of that step."""
    if acknowledged.latest_us < blind.timestamp and not env.limits.is_cache:
        keys = {write[KEYS] for write in kept}
        if losers := [write for write in blind.payload if write[KEYS] not in keys]:
            set_aside(losers, env, are_conflicts=True)


class MissedWrites:
    """The log's writes of an outbox's keys, for overwrites that are older than what the leader keeps in memory."""

    def __init__(self, copy: LocalCopy, origin: int, waiting: Sequence[Request], began: tuple[int, int]) -> None:
        outbox = [one for one in waiting if one.kind == BLIND]
        since = min(one.since for one in outbox)
        self.scan = Scan(since, since)
        self._copy, self._origin, self._outbox = copy, origin, outbox
        self._next_us: dict[int, dict[bytes, int]] = {}  # by request and key: the time of the next overwrite
        following: dict[bytes, int] = {}
        for one in sorted({one.number: one for one in waiting}.values(), key=lambda one: -one.number):
            if one.kind != BLIND:  # it may read any of them
                following = {}
                continue
            keys = [write[KEYS][0] for write in one.payload]
            self._next_us[one.number] = {key: following[key] for key in following.keys() & keys}
            following |= dict.fromkeys(keys, one.timestamp)
        self._keys = {write[KEYS][0] for one in outbox for write in one.payload}
        self.overtaking = Overtaking(copy.datastore, origin, outbox)
        self._overwrites: dict[bytes, Overwrite] = {
            key: (timestamp, origin, copy.clean + 1, is_blind)
            for origin, timestamp, is_blind, overwritten in copy.unlogged  # an isolated leader checkpoints nothing
            for key in overwritten
        }
        self._uncopied = dict(self._overwrites)  # the same without the whole values of other datacenters
        self._began_us, self._began_at = began  # the leader's start, and its first entry

    def covers(self, request: Request) -> bool:
        return request.number in self._next_us

    def superseded(self, request: Request) -> set[bytes]:
        return {key for key, when in self._next_us[request.number].items() if self.overtaking.is_superseded(key, when)}

    def read_some(self, recent: Iterable[Transaction]) -> bool:
        """Return whether it has reached the end of the log."""
        last, log = self.scan.seq, self._copy.log
        attempts = {one.seq: one.attempts for one in recent if one.seq > last} if last < log.last else {}
        for entry in self.scan.next_entries(log):
            if entry.seq > last + 1:  # the table of changed keys stands for all before a gap
                self.overtaking = Overtaking(self._copy.datastore, self._origin, self._outbox)
            last = entry.seq
            self.overtaking.read(entry, attempts.get(entry.seq, {}))
            operations = () if self._keys.isdisjoint(entry.keys) else filter(itemgetter(TIMESTAMP), entry.operations)
            for origin, _, timestamp, reply, writes, source in (*operations, *checkpointed_in(entry)):
                replaced = self._keys.intersection(key for one in writes if one[KIND] == OVERWRITE for key in one[KEYS])
                found = dict.fromkeys(replaced, (timestamp, origin, entry.seq, reply == BLIND_REPLY))
                self._overwrites |= found
                self._uncopied |= {} if source == FROM_REMOTE_VALUE else found
        return self.scan.seq >= log.last

    def are_linked(self, writes: Sequence[Write]) -> bool:
        """Return whether the key of one of these overwrites has linked keys."""
        return self.overtaking.are_linked([write[KEYS][0] for write in writes])

    def is_complete(self, acknowledged: Acknowledgement) -> bool:
        return acknowledged.since + 1 >= self._copy.log.first

    def overwritten(self, keys: Iterable[bytes], acknowledged: Acknowledgement) -> set[bytes]:
        """Return the keys that have a newer overwrite in the log."""
        return {key for key in keys if acknowledged.loses_to(self._overwrites.get(key))}

    def ordered(
        self, request: Request, acknowledged: Acknowledgement, env: Environment
    ) -> tuple[list[Write], list[Write]]:
        """Set aside the overwrites whose order is unknown. Return the others, and a cache's deletions."""
        writes, rules = request.payload, self._copy.datastore.flush_rules
        hidden = self._hidden([write[KEYS][0] for write in writes], acknowledged) if env.remote else set()
        hidden = {key for key in hidden - self.superseded(request) if not (rules and rules.outlives_flush(key))}
        if hidden and not rules:
            set_aside([write for write in writes if write[KEYS][0] in hidden], env)
        misses = list(map(rules.deletion, sorted(hidden))) if rules else []
        return [write for write in writes if write[KEYS][0] not in hidden], misses

    def _hidden(self, keys: Sequence[bytes], acknowledged: Acknowledgement) -> set[bytes]:
        since = acknowledged.since
        has_hidden = acknowledged.likely_us < unnamed_until_us(self._copy.origins, since)
        found = set(keys) if has_hidden else self.overwritten(keys, acknowledged)
        for key, row in () if self.is_complete(acknowledged) else self._copy.log.changes.get(keys).items():
            if row.marks and row.replaced_after(since) > acknowledged.likely_us:
                (found.add if row.is_value else found.discard)(key)
        return {key for key in found if not acknowledged.loses_to(self._uncopied.get(key))}

    def outdated(self, writes: Sequence[Write], acknowledged: Acknowledgement, env: Environment) -> set[bytes]:
        """Return the keys that have a newer write that the log no longer has.

        If nothing tells whether a key has one, its write is set aside, and the key is returned too.
        """
        keys = [write[KEYS][0] for write in writes]
        losing, since = set[bytes](), acknowledged.since
        if self.is_complete(acknowledged):
            return losing
        rows = {write[KEYS][0]: rows_about(write[KEYS][0], write[DATABASE]) for write in writes}
        changed = set[bytes]()  # by a write that should have run on top of the overwrite
        for key, one in self._copy.log.changes.get(set(chain.from_iterable(rows.values()))).items():
            blind = (one.timestamp, one.blind_origin, one.seq, True) if one.blind_origin else None
            if acknowledged.loses_to(blind) or (one.seq > since and one.exact_us > acknowledged.likely_us):
                losing.add(key)
                changed.update([key] if one.replaced_after(since) <= acknowledged.likely_us else ())
        losing = {key for key in keys if not losing.isdisjoint(rows[key])}
        changed -= self.overwritten(keys, acknowledged)
        if (overtaken := [write for write in writes if write[KEYS][0] in changed]) and not env.limits.is_cache:
            set_aside(overtaken, env)
        unknown_through = self._copy.log.acknowledged_after
        known_us = min(self.scan.known_us, self._began_us if unknown_through <= self._began_at else UNLIMITED)
        if since < unknown_through and acknowledged.latest_us < known_us:
            decided = losing | self.overwritten(keys, acknowledged)
            if undecided := [write for write in writes if write[KEYS][0] not in decided]:
                set_aside(undecided, env)
            return set(keys)
        return losing

    def deletions(self, dropped: Collection[bytes], acknowledged: Acknowledgement) -> list[Write]:
        """Return what takes the place of a cache's dropped overwrites. A later change must not keep the old value."""
        rules, likely_us = self._copy.datastore.flush_rules, acknowledged.likely_us
        if rules is None or self.is_complete(acknowledged):
            return []
        rows = [(key, row) for key, row in self._copy.log.changes.get(dropped).items() if row.seq > acknowledged.since]
        return [rules.deletion(key) for key, row in sorted(rows) if row.replaced_us <= likely_us < row.exact_us]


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

    def meeting(self, keys: Sequence[bytes], acknowledged: Acknowledgement) -> list[Transaction]:
        """Return the later transactions that name one of these keys, newest first."""
        found = []
        for one in reversed(self.recent):
            if one.started_us <= acknowledged.earliest_us or one.seq <= acknowledged.since:
                break
            if one.keys.has(ALL_KEYS) or one.keys.among(keys):
                found.append(one)
        return found

    def overtaking(self, origin: int, request: Request, later: Sequence[Transaction]) -> Overtaking | None:
        """Return None if the log must be read: the entries are large or have later whole values, or only it has the
        overwrites of a linked key."""
        likely_us = Acknowledgement(origin, request.since, request.timestamp, request.protocol).likely_us
        found, size_bytes = Overtaking(self._copy.datastore, origin, [request]), 0
        for one in reversed(later):
            for packed in self._copy.log.read(one.seq, 0):
                if (size_bytes := size_bytes + len(packed)) > READ_AT_ONCE_BYTES:
                    return None
                entry = entry_of(packed)
                if any(own[SOURCE] == FROM_REMOTE_VALUE and own[TIMESTAMP] > likely_us for own in entry.operations):
                    return None
                found.read(entry, one.attempts)
            if one.seq < self._copy.log.first:  # it is trimmed or damaged
                return None
        return None if found.are_linked([write[KEYS][0] for write in request.payload]) else found

    def on_top(
        self, writes: Sequence[Write], acknowledged: Acknowledgement, overtaking: Overtaking, losing: set[bytes],
        overwritten_us: Mapping[bytes, int], env: Environment,
    ) -> tuple[list[Write], list[Later]]:  # fmt: skip
        """Return the overwrites, each followed by the later writes of its key; and the operations of those writes. An
        overwrite is left out if they cannot be repeated, if its database was flushed later, or if its key is `losing`.

        `overwritten_us`: the time of each key's last overwrite. `recent` omits the transactions that only overwrite.
        """
        writes = [one for one in writes if one[KEYS][0] not in losing or overtaking.are_linked(one[KEYS])]
        if busy := overtaking.too_busy([one[KEYS][0] for one in writes]):
            set_aside([one for one in writes if one[KEYS][0] in busy], env)
            writes = [one for one in writes if one[KEYS][0] not in busy]
        keys, now_ms = [one[KEYS][0] for one in writes], env.wall_ms()
        if not (later := overtaking.later_than(acknowledged, keys)):
            return [one for one in writes if one[KEYS][0] not in losing], later
        env.note_many(sum(len(own) for *_, own in later))
        age_ms = now_ms - acknowledged.latest_us // 1000
        # A node that has crashed is unreachable at once, and can be back before `silence_ms` has passed.
        is_stranded = age_ms >= min(env.limits.silence_ms, env.now_ms - env.peers.reachable_since_ms)
        has_links = overtaking.are_linked(keys)
        histories = KeyHistories(self._copy.datastore, writes, acknowledged, has_links, now_ms, is_stranded)
        histories.note_deadlines(overtaking.deadlines if has_links else {})
        for operation in later:
            histories.add(*operation)
            if histories.copied > REPEATED_MOST:
                set_aside([one for one in writes if overtaking.are_linked(one[KEYS])], env)
                others = [one for one in writes if not overtaking.are_linked(one[KEYS])]
                return self.on_top(others, acknowledged, overtaking, losing, overwritten_us, env)
        env.note_many(histories.copied)
        if histories.moved:
            set_aside(histories.moved, env)
        histories.drop_overwritten(overwritten_us)
        merged = histories.merged(losing, max(when for _, when, _, _ in later) // 1000)
        if exceeds_transaction(merged, env):
            met = {key for *_, own in later for write in own for key in write[KEYS] or keys}
            set_aside([one for one in writes if one[KEYS][0] in met], env)
            return [one for one in writes if one[KEYS][0] not in met and one[KEYS][0] not in losing], []
        return merged, later
