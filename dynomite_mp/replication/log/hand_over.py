"""A follower gives its leader what only its own copy has, before that copy is replaced.

    1. the entries whose replies it gave without a majority, one request each; the leader merges them
    2. the whole values of the keys for which the leader has no merge rule
    3. the whole values of the keys in its table of changed keys, if its log has overflowed
    4. all its keys, if its datastore predates the log
    5. all its keys, if it cannot tell which ones it has written; the leader sets those aside that differ from its own

A replica without a position merges no whole value, because its values may be older than its entries. The leader sets
those values aside, and the replica reports a loss and saves its entries (lost_writes.py).

A whole value is set aside if it may have the effect of an uncommitted quorum write. A merge could otherwise keep a
part of that transaction. memcached has no transactions, so its items are merged.

Entries are numbered by their sequence numbers under an origin that is kept in the ballot, so a hand-over that is
interrupted can start again, with any leader, and merges each entry once.

That origin proves nothing in a copy of the files. The original may have used later numbers, and the leader may have
forgotten the origin. So a copy takes a new origin, and sends its old entries only if the leader's log can show which
of them are merged. If only the leader's table of changed keys reaches back, it sends whole values. Else it saves them.

A cache skips the writes before its last flush, except those of a delayed flush's item. That item travels only in its
last state, because the leader would carry out an overdue flush that a later entry replaces.

The leader reads every deadline by its own clock. So the time that a memcached item has left counts from that clock.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from typing import Final

from dynomite_mp.datastore.interface import UNREAD_CLOCK_MS, Job
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    AT_QUORUM,
    COMMAND,
    KEYS,
    KIND,
    OVERWRITE,
    RESERVED,
    SOURCE,
    TIMESTAMP,
    WRITES,
    Entry,
    Operation,
    Write,
    unpack,
)
from dynomite_mp.protocol.log.messages import (
    AT_ANY,
    MERGE,
    MERGE_OPERATIONS,
    VALUES,
    Held,
    LogInfo,
    Replies,
)
from dynomite_mp.replication.datacenters.origins import RemoteShard, Slot, slot
from dynomite_mp.replication.log.early_writes import NEVER_EARLY, early_in, has_lost_entries, keys_written_at, with_kept
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.merges import Values, additions, merged_without_value
from dynomite_mp.replication.log.renewals import SentLifetimes
from dynomite_mp.replication.log.saved_values import deleted_by, existing, set_aside_prior
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending, Stream
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, fitting, next_page_keys

log = logging.getLogger("dynomite_mp.io")

BYTES_IN_FLIGHT: Final = 128 << 10
"""The leader decodes all that is in flight in one turn of its event loop, and must not miss a heartbeat for it."""
WRITE_BYTES: Final = 100  # for the fields of a write beside its command
VALUES_IN_FLIGHT: Final = 4
KEYS_AT_ONCE: Final = 100
COMPARED_AT_ONCE: Final = 500
DROPS_COPIED: Final = (
    "shard %s: the copied files have %d entries that were answered without a majority. They are skipped, because the "
    "leader may have merged them already"
)


class HandOver:
    """`fork` is the last entry that this replica's log shares with the leader's. It is None for a replica that follows
    the leader meanwhile, and so has only keys to hand over."""

    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, leader: str, log_info: LogInfo, fork: int | None
    ) -> None:
        epoch = log_info.epoch
        known_after = log_info.first - 1 if log_info.known_after is None else log_info.known_after
        # Without the leader's history, a key that this side never wrote would replace the other side's newer value.
        self._may_send_all = fork is not None and known_after <= fork
        self._env = env
        self._copy = copy
        self._leader = leader
        self._is_following = fork is None
        self._fork = fork = copy.log.last if fork is None else fork
        ballot = copy.ballot
        self._source = ballot.unmerged_origin or env.host.nonce()
        if ballot.unmerged_from:
            copy.promise(unmerged_origin=self._source, handed_over=(self._source, copy.log.last))
        self._entries = Stream(env, shard.name, self._source, self._merged)
        self._values = Stream(env, shard.name, env.host.nonce(), self._stored)
        self._entries.set_leader(leader, epoch)
        self._values.set_leader(leader, epoch)
        after = max(fork, ballot.unmerged_from - 1) if ballot.unmerged_from else copy.log.last
        term, seq = ballot.copied
        self._unsure_through = copy.log.common([(term, seq)], seq, {}) if fork + 1 < log_info.first else 0
        self.has_skipped = after < self._unsure_through and fork < known_after  # writes that its log has
        if self.has_skipped:
            env.host.count("log_incomplete_merges")
            log.warning(DROPS_COPIED, shard.name, self._unsure_through - after)
            after = self._unsure_through
        self._unmerged_after = after
        self._after = self._read = self._skip_flushed(RemoteShard(env.datacenter, shard).place, after)
        self._held: dict[bytes, tuple[int, Write]] = {}  # of keys that outlive a flush: when stored, and the last write
        self._pages: Iterator[list[Entry]] | None = None if self._is_following else copy.log.pages(after)
        self._unsent: list[Entry] | None = None  # a page whose job was interrupted
        self._flying_bytes = 0
        self._written: dict[bytes, int] = {}  # the timestamp of each key's last write
        self._replaced: dict[bytes, int] = {}  # if the log has overflowed: see Change.replaced_us
        self._wanted: dict[bytes, None] = {}
        self._page_keys = PAGE_KEYS_FIRST
        self._listed: list[bytes] = []  # by the scan, and not yet sent
        self._refused: list[bytes] = []  # the leader is missing them, and its datastore cannot read their DUMPs
        self._scanned: dict[int, list[bytes]] = {}  # the keys of each page of the scan that is in flight
        self._unconfirmed: dict[int, list[bytes]] = {}  # the same for wanted keys that travel as DUMPs
        self._needs_commands = False  # the leader's datastore has refused such a page
        self._at_leader_too: set[bytes] = set()
        self._began_at = copy.log.last
        self._name = shard.name
        self._has_gap = False
        self._changed_from: bytes | None = None  # where the table of changed keys goes on
        self._cursor = 0 if ballot.has_prior_keys else None
        self._sets_aside = env.peers.is_current(leader) and not copy.datastore.flush_rules
        self._lifetimes = SentLifetimes(copy.datastore)
        self._unread = copy.log.peeked_pages(after) if self._sets_aside and not self._is_following else None
        self._doubtful_cursor: int | None = None
        self._uncommitted: set[bytes] = set()  # keys of quorum writes that the leader's log does not have
        self._doubtful: list[bytes] = []  # to be compared, and not yet sent
        self._doubted: set[bytes] = set()
        if not self._is_following and has_lost_entries(copy, fork):
            env.host.count("log_incomplete_merges")
            self._doubt_all_keys()
            log.error("shard %s: the damaged log has lost writes that were answered without a majority", shard.name)

    def _skip_flushed(self, place: int, after: int) -> int:
        """Return the entry before the last flush of a cache. Send that flush if the log has dropped it."""
        copy, rules = self._copy, self._copy.datastore.flush_rules
        seq = copy.origins.get(slot(Slot.FLUSH, place, 1), 0)
        is_due = max(after, self._unsure_through) < seq <= copy.log.last and self._env.peers.is_current(self._leader)
        if rules is None or not is_due:
            return after
        if seq < copy.log.first:
            timestamp = copy.origins[slot(Slot.FLUSH, place)]
            flush = self._at_leader((self._source, seq, timestamp, None, [rules.flush_except(())], AT_ONE))
            self._entries.take(Pending(MERGE, AT_ANY, 0, (self._source, [flush], {}), since=self._fork, number=seq))
            self._entries.is_due = True
        return seq - 1

    def _at_leader(self, operation: Operation) -> Operation:
        """Give a flush its time by the leader's clock, because that time decides about all keys."""
        origin, number, timestamp, reply, writes, source = operation
        return (
            operation if writes[0][KEYS] else (origin, number, timestamp - 1000 * self._ahead_ms, reply, writes, source)
        )

    def _note_gap(self) -> None:
        """Report an incomplete merge. The log had no room for some of the entries, or they are damaged."""
        copy, self._has_gap = self._copy, True
        self._lifetimes.withhold_values()
        self._env.host.count("log_incomplete_merges")
        log.error(
            "shard %s: the log does not have all writes of the partition, so whole keys are merged or set aside. "
            "If it has overflowed, raise hint_log_bytes_max",
            self._name,
        )
        if (copy.has_position or copy.datastore.flush_rules) and copy.log.acknowledged_after <= self._after:
            self._changed_from = b""
        else:
            self._doubt_all_keys()

    def _doubt_all_keys(self) -> None:
        copy, env = self._copy, self._env
        if self._sets_aside:
            self._doubtful_cursor = 0
            if not env.limits.is_cache:
                copy.promise(has_lost_writes=True)  # no value shows a deletion
        elif copy.has_position and self._has_gap and self._may_send_all:
            self._cursor = 0

    @property
    def is_done(self) -> bool:
        return self._pages is None and not (self._entries or self._values or self._has_values or self._has_doubtful)

    @property
    def _has_values(self) -> bool:
        is_reading = self._changed_from is not None or self._cursor is not None
        return is_reading or bool(self._held or self._wanted or self._listed or self._refused)

    @property
    def _has_doubtful(self) -> bool:
        return self._doubtful_cursor is not None or bool(self._doubtful)

    def before_applying(self, entries: Sequence[Entry]) -> Job[None]:
        """Keep the keys back that the leader has had. Otherwise the rest of a list that is longer here would return
        when the leader's is empty."""
        yield from set_aside_prior(self._env, self._copy, entries, self._at_leader_too)
        self._at_leader_too.update(*(entry.present for entry in entries))

    def on_replies(self, message: Replies | Held) -> None:
        for stream in (self._entries, self._values):
            if stream.origin == message.origin and stream.term == message.term:
                stream.on_held(message) if isinstance(message, Held) else stream.on_replies(message)

    def tick(self) -> None:
        for stream in (self._entries, self._values):
            stream.tick()
            stream.send([])

    def _merged(self, pending: Pending, reply: bytes | None) -> None:
        self._flying_bytes -= pending.size_bytes
        writes = (write for operation in pending.payload[MERGE_OPERATIONS] for write in operation[WRITES])
        keys = [key for write in writes for key in write[KEYS]] if reply is None else list(unpack(reply))
        if self._copy.has_position:
            is_unknown = reply is None and self._sets_aside
            exact = merged_without_value(self._copy.datastore, pending.payload) if is_unknown else set()
            self._compare_once(sorted(exact))
            self._wanted |= dict.fromkeys(key for key in keys if key not in exact)
            rows = self._copy.log.changes.get(keys) if self._has_gap and self._sets_aside else {}
            self._uncommitted.update(key for key, row in rows.items() if row.quorum_seq > self._fork)
        else:
            self._doubt(keys)

    def _compare_once(self, keys: Collection[bytes]) -> None:
        self._doubtful += [key for key in dict.fromkeys(keys) if key not in self._doubted]
        self._doubted.update(keys)

    def _doubt(self, keys: Collection[bytes]) -> None:
        """Report keys that need their whole values, which this replica cannot supply."""
        if keys and self._sets_aside:
            self._env.host.count("log_incomplete_merges", not self._doubted)
            self._compare_once(keys)
            self.has_skipped = True
            if not self._env.limits.is_cache:
                self._copy.promise(has_lost_writes=True)

    def _stored(self, pending: Pending, reply: bytes | None) -> None:
        """Handle the leader's reply to a page of keys. This replica will delete the keys that the leader is missing, so
        each has to arrive."""
        if (keys := self._scanned.pop(pending.number, None)) and reply is None:
            self._listed += keys
        elif keys and reply:
            self._refused += unpack(reply)
        elif (keys := self._unconfirmed.pop(pending.number, None)) and reply != b"":
            self._wanted |= dict.fromkeys(unpack(reply) if reply else keys)
            self._needs_commands |= bool(reply)
        elif reply and (lost := unpack(reply)):
            log.error("shard %s: the leader's datastore refuses the values of %.200r", self._name, lost)
            self._doubt(lost)

    def next_job(self) -> Job[None] | None:
        if self._unread is not None:
            return self._read_lifetimes(self._unread)
        if self._pages is not None:
            return self._send_entries() if self._flying_bytes < BYTES_IN_FLIGHT else None
        if self._entries or len(self._values) >= VALUES_IN_FLIGHT:
            return None
        if self._is_following and self._copy.clean < self._began_at:
            return None  # its pages would count as older than a SWAPDB that it has applied
        if self._has_values:
            return self._send_values()
        return self._send_doubtful() if self._has_doubtful and not self._values else None

    @property
    def _ahead_ms(self) -> int:
        """By how much this node's clock is ahead of the leader's, if the datastore's deadlines depend on that."""
        is_relative = self._copy.datastore.counts_by_node_clock
        return self._env.clock_skews_us().get(self._leader, 0) // 1000 if is_relative else 0

    @property
    def _expired_ms(self) -> int:
        """See Values. A missing key may then have expired, and its writes with it."""
        known_ms = 0 if self._copy.expired_ms == UNREAD_CLOCK_MS else self._copy.expired_ms
        return max(known_ms, self._env.wall_ms() if self._env.clock_error_us() > 0 else 0) if self._sets_aside else 0

    @property
    def _doubts_deadlines(self) -> bool:
        """Whether the log's deadlines may be from a wrong clock, while the datastore knows the time that is left."""
        copy = self._copy
        may_differ = bool(self._ahead_ms or self._env.clock_jumps or copy.expired_ms)
        return may_differ and copy.datastore.counts_by_node_clock and copy.has_position

    def _with_stored_deadlines(self, page: list[Entry]) -> Job[list[Entry]]:
        whole = [[with_kept(one) for one in entry.operations if one[WRITES]] for entry in page]
        logged = [write for operations in whole for one in operations for write in one[WRITES]]
        now_ms = self._env.wall_ms() - self._ahead_ms
        writes = iter((yield from self._copy.datastore.with_stored_deadlines(logged, now_ms)))
        return [
            entry._replace(operations=[(*one[:4], list(islice(writes, len(one[WRITES]))), one[SOURCE]) for one in own])
            for entry, own in zip(page, whole, strict=True)
        ]

    def _read_lifetimes(self, pages: Iterator[list[Entry]]) -> Job[None]:
        for entry in (page := next(pages, None)) or ():
            self._lifetimes.note(entry, early_in(entry), keys_written_at(entry, NEVER_EARLY))
        if page is None:
            yield from self._lifetimes.look_up()
            self._unread = None
        if page == [] or not self._copy.has_position or self._unsure_through > self._after:
            self._lifetimes.withhold_values()
        yield from self._copy.datastore.pause()

    def _send_entries(self) -> Job[None]:
        assert self._pages is not None
        fresh = []
        page = self._unsent = self._unsent or next(self._pages, None)
        if page and self._doubts_deadlines:
            page = yield from self._with_stored_deadlines(page)
        self._unsent = None
        if (page[0].seq if page else self._copy.log.last + 1) > self._read + 1 and not self._has_gap:
            self._note_gap()
        misses_skipped = self._unmerged_after < min(self._after, self._copy.log.first - 1)
        if misses_skipped and self._copy.has_position and not (page or self._has_gap):
            self._changed_from = b""
        self._read = max(page[-1].seq if page else 0, self._read)
        for entry in page or ():
            self._uncommitted.update(keys_written_at(entry, [AT_QUORUM]) if self._sets_aside else ())
            if operations := [self._at_leader(one) for one in early_in(entry) if self._select(entry.seq, one)]:
                written = {key: one[TIMESTAMP] for one in operations for write in one[WRITES] for key in write[KEYS]}
                self._written |= {key: self._value_time(entry.seq, when) for key, when in written.items()}
                self._note_replacements(operations)
                if entry.seq <= self._unsure_through:
                    self._wanted |= dict.fromkeys(written if self._copy.has_position else ())
                    self._doubt(() if self._copy.has_position else written)
                    continue
                operations = self._lifetimes.without_replaced(operations, entry.seq)
                lifetimes = self._lifetimes.of(written, entry.seq)
                payload = self._source, operations, entry.present, *([lifetimes] if lifetimes else ())
                size = sum(WRITE_BYTES + len(write[COMMAND]) for one in operations for write in one[WRITES])
                fresh.append(Pending(MERGE, AT_ANY, 0, payload, size_bytes=size, since=self._fork, number=entry.seq))
                self._flying_bytes += size
                self._entries.take(fresh[-1])
        self._entries.send(fresh)
        self._pages = self._pages if page else None
        yield from self._copy.datastore.pause()

    def _note_replacements(self, operations: Sequence[Operation]) -> None:
        replaces = (self._copy.datastore.flush_rules or self._copy.log.changes).replaces
        for _, _, timestamp, _, writes, _ in operations if self._has_gap else ():
            self._replaced |= {key: timestamp for write in filter(replaces, writes) for key in write[KEYS]}

    def _outlives_flush(self, key: bytes) -> bool:
        rules = self._copy.datastore.flush_rules
        return rules is not None and rules.outlives_flush(key)

    def _select(self, seq: int, operation: Operation) -> bool:
        """Return whether the operation travels with its entry. Hold a value that outlives flushes back."""
        write = operation[WRITES][0]
        if len(operation[WRITES]) > 1 or not (write[KEYS] and self._outlives_flush(key := write[KEYS][0])):
            return seq > self._after
        is_removal = bool(write[COMMAND]) and self._copy.datastore.conflicts().is_removal(write)
        if write[KIND] == OVERWRITE:
            self._held[key] = self._value_time(seq, operation[TIMESTAMP]), write
        elif key in self._held and is_removal:
            stored_us, _ = self._held[key]
            self._held[key] = stored_us, write
        return is_removal or key not in self._held

    def _send_values(self) -> Job[None]:
        datastore = self._copy.datastore
        if self._held:
            key, (timestamp, write) = self._held.popitem()
            self._written[key] = timestamp
            self._send_page((self._source, [write], {key: timestamp}))
            yield from datastore.pause()
            return
        if self._changed_from is not None and not self._wanted:
            self._want_changed(self._changed_from)
            yield from datastore.pause()
            return
        if uncommitted := sorted(key for key in self._uncommitted if key in self._wanted):
            self._doubtful += uncommitted
            self._wanted = {key: None for key in self._wanted if key not in self._uncommitted}
            yield from datastore.pause()
            return
        is_wanted = bool(self._wanted)
        if self._is_following:  # each page is a merge of its own, so the leader keeps only a few entries in memory
            self._source, self._fork = self._env.host.nonce(), self._copy.clean
        elif not is_wanted and self._copy.ballot.has_prior_keys and self._copy.clean < self._fork:
            self._source, self._fork = self._env.host.nonce(), self._copy.clean  # the keys may be older than the log
        is_portable = self._needs_commands if is_wanted else bool(self._refused)
        if not (is_wanted or is_portable or self._listed):
            assert self._cursor is not None
            after, found = yield from datastore.scan(self._cursor, KEYS_AT_ONCE)
            self._listed += found
            self._cursor = after or None
        listed = self._refused if is_portable else self._listed
        keys = list(islice(reversed(self._wanted) if is_wanted else listed, self._page_keys))
        if is_wanted and not self._copy.has_position and (rules := datastore.flush_rules):
            writes = [rules.deletion(key) for key in keys]  # the items are lost, and the leader's are outdated
        else:
            keys = keys[: (yield from fitting(datastore, keys))]
            writes = yield from datastore.values(keys, is_portable, self._env.wall_ms() - self._ahead_ms)
            yield from datastore.verify()
        self._page_keys = next_page_keys(len(keys) or self._page_keys, writes, KEYS_AT_ONCE)
        is_conditional = not (is_wanted or is_portable or self._has_gap)
        self._doubtful += filter(self._at_leader_too.__contains__, keys if self._expired_ms else ())
        writes = [write for write in writes if write[KEYS][0] not in self._at_leader_too]
        timestamps = {key: self._written.get(key, 0) if is_wanted else 0 for key in keys}
        if is_conditional and self._env.peers.is_current(self._leader):
            payload = additions(datastore, self._source, writes, not self._is_following or bool(self._expired_ms))
        elif is_wanted and self._env.peers.is_current(self._leader):
            payload = self._source, *self._with_history(writes, timestamps)
        else:  # a leader of release 0.3.0 does not check which keys it has
            payload = self._source, datastore.if_absent(writes) if is_conditional else writes, timestamps
        pending = self._send_page(payload)
        if is_conditional:
            self._scanned[pending.number] = keys
        elif is_wanted and not (is_portable or datastore.flush_rules):
            self._unconfirmed[pending.number] = keys
        if is_wanted:
            for key in keys:
                del self._wanted[key]
        else:
            del listed[: len(keys)]

    def _with_history(self, writes: list[Write], timestamps: dict[bytes, int]) -> Values:
        """Add what the leader needs to tell a newer value from the result of an expiry."""
        known = timestamps if self._has_gap and self._sets_aside else filter(self._replaced.__contains__, timestamps)
        replaced = {key: self._replaced.get(key, 0) for key in known}
        expired_ms, intact = self._expired_ms, self._lifetimes.intact(timestamps)
        if expired_ms:
            self._doubt([key for key in deleted_by(self._copy.datastore, writes) if key not in intact])
        lifetimes = self._lifetimes.of(timestamps, self._began_at)
        return Values(writes, timestamps, False, replaced, False, lifetimes, expired_ms, intact)

    def _send_doubtful(self) -> Job[None]:
        datastore = self._copy.datastore
        if not self._doubtful:
            after, self._doubtful = yield from datastore.scan(self._doubtful_cursor or 0, COMPARED_AT_ONCE)
            self._doubtful_cursor = after or None
            return
        keys = self._doubtful[: (yield from fitting(datastore, self._doubtful[:COMPARED_AT_ONCE]))]
        writes = existing(datastore, (yield from datastore.values(keys, False, self._env.wall_ms())))
        self._send_page((self._source, *Values(writes, dict.fromkeys(keys, 0), is_doubtful=True)))
        del self._doubtful[: len(keys)]

    def _send_page(self, payload: tuple[object, ...]) -> Pending:
        pending = Pending(VALUES, AT_ANY, 0, payload, since=self._fork)
        self._values.take(pending)
        self._values.send([pending])
        return pending

    def _want_changed(self, start: bytes) -> None:
        rows = self._copy.log.changes.page(start, KEYS_AT_ONCE)
        self._changed_from = max(rows) + b"\0" if rows else None
        is_damaged = self._copy.log.acknowledged_after > self._after
        if is_damaged and self._has_gap:
            self._doubt_all_keys()
        for key, change in rows.items():
            if not self._copy.has_position and (key in self._replaced or self._outlives_flush(key)):
                continue  # its last value has travelled in an entry, or is a pending flush
            in_gap = self._has_gap and change.seq > self._after and not key.startswith(RESERVED)
            if change.quorum_seq > self._fork and self._sets_aside:
                self._uncommitted.add(key)
            if in_gap or (change.seq > self._unmerged_after and self._outlives_flush(key)):
                self._wanted[key] = None
                self._written.setdefault(key, self._value_time(change.seq, change.timestamp))
            if in_gap:
                self._replaced.setdefault(key, change.replaced_after(self._fork))

    def _value_time(self, seq: int, timestamp: int) -> int:
        """Return the timestamp of a value to hand over. A copied value loses a tie: the leader has then merged that
        write, and its value has both sides' writes."""
        return max(timestamp - 1, 0) if seq <= self._unsure_through else timestamp
