"""Saves the writes that a restored node has acknowledged in an old generation, before it learned of the switch.

    collect   copies them from its old logs and outboxes into one file; its new replicas are frozen meanwhile
    send      gives that file to the leaders of one datacenter that has the keys of the switch

Its own full sync deletes those writes, and the log of that datacenter brings them back.

In an old log of one datacenter, entries have no rising clocks. After a clock error, a write from before the switch can
look later, and a merge would repeat it. So the values of the written keys are set aside for an operator instead. Those
of an isolated leader's last entries, and of the entries behind the copy, count whatever the clock has shown. Without a
position, the commands are saved too.
A node that the switch has removed sets its values aside too, because it has no replica that could settle a conflict.

Invariants:
- no write from before the switch is sent, because the new logs have it: see ClusterMap.switched_us. Nor is a value
  that was copied from another restored datacenter, although it has the time of that copy;
- a value is set aside if the merge may miss one of its writes: if another restored datacenter has written the key
  (written_keys.py), or if the shard keeps its keys, which may lose to another datacenter's;
- the leader's history begins at the switch, so it does not show the writes between the copy and the switch. The leader
  therefore sets aside every value that a whole value replaces;
- no deadline that was replaced in time deletes a key. A renewal brings no key back, because a client may have deleted
  that key before the switch. So a renewed value is set aside if a former deadline has passed;
- the value of a key is set aside if a write behind the copy has a time from before the switch, as with a slow clock;
- all values are set aside if neither the log nor the table of changed keys reaches back to the switch, and in the
  cases of SAVES_VALUES;
- all nodes of a datacenter choose the same receiver, and give an entry the same origin and number. So an entry that
  several replicas have is merged once;
- values have another source than writes, so the leader orders them by time. A replica whose log has dropped a write
  sends its value, and another replica may send that write later. Each outbox has its own source for the same reason;
- a cache's flush goes to every shard, and keeps the values that were stored after it.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import IntEnum
from hashlib import blake2b
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    AT_QUORUM,
    CHECKPOINT,
    COMMAND,
    EXPECT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    OVERWRITE,
    RELOAD,
    RESERVED,
    SOURCE,
    START,
    TIMESTAMP,
    WRITES,
    Operation,
    Write,
    entry_of,
    unpack,
)
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.protocol.log.moves import Holding, Report, Unmerged, UnmergedEntry
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.origins import RemoteShard, Slot, slot
from dynomite_mp.replication.log.entry_log import ALL_KEYS, READ_BYTES, UNLIMITED, EntryLog
from dynomite_mp.replication.log.overwrites import BLIND_REPLY
from dynomite_mp.replication.log.ports import Disk, Records
from dynomite_mp.replication.log.renewals import MARGIN_MS, Lifetime, SentLifetimes
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.saved_values import existing
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stored_state import ballot_in, record_in
from dynomite_mp.replication.moves.answers import is_exact
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.merging import Sender, first_clock, first_named_clock, leaders_of, reading_time_ms
from dynomite_mp.replication.moves.next_logs import current_log_id
from dynomite_mp.replication.moves.ports import MoveHost
from dynomite_mp.replication.moves.ranges import EVERYTHING, Ranges, common, union, without
from dynomite_mp.replication.moves.restored_files import BESIDE_OTHERS, SAVES_VALUES, claim_keys
from dynomite_mp.replication.moves.written_keys import WrittenKeys
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST

log = logging.getLogger("dynomite_mp.io")

PAGE_BYTES: Final = 128 << 10
ROWS_AT_ONCE: Final = 100


class Part(NamedTuple):
    """A shard, and the tokens whose writes it gets."""

    shard: Shard
    ranges: Ranges


class Content(IntEnum):
    WRITES = 0
    VALUES = 1
    """They travel in place of their keys' writes."""
    RESULTS = 2
    """Values whose writes travel."""
    RENEWED = 3
    """The same for renewed keys. `present` has the earliest deadline that was replaced."""


class Saved(NamedTuple):
    """A record of the file. Apart from `content` and `is_of_outbox`, it is an UnmergedEntry."""

    origin: int
    number: int
    operations: Sequence[Operation]
    present: dict[bytes, int]
    content: int = Content.WRITES
    lifetimes: Mapping[bytes, Lifetime] = {}
    is_of_outbox: bool = False


def receiver_of(cluster_map: ClusterMap, own: str, reports: Mapping[str, Report | None]) -> str | None:
    """Return the datacenter that is to merge the writes, or None if that is not known yet."""
    layout, gone = cluster_map.layout, {*cluster_map.dead, *cluster_map.lost}
    holdings: dict[str, int] = {}
    for name, shards in layout.shards.items():
        led = [[one.led[shard.name] for one in leaders_of(shard, layout, reports).values()] for shard in shards]
        if all(led):
            holdings[name] = min(map(min, led))
        elif name != own and not any(gone.issuperset(map(layout.ids.get, shard.members)) for shard in shards):
            return None
    others = [(-holding, name) for name, holding in holdings.items() if name != own and holding]
    _, best = min(others, default=(0, own if own in holdings else None))
    return best


def _with_other_keys(cluster_map: ClusterMap, own: str, reports: Mapping[str, Report | None]) -> list[Shard]:
    """Return the datacenter's shards that have kept their replicas' keys, because nothing could replace those."""
    layout = cluster_map.layout
    led = ((shard, leaders_of(shard, layout, reports).values()) for shard in layout.shards[own])
    return [shard for shard, all_ in led if any(one.led[shard.name] == Holding.OTHER_KEYS for one in all_)]


def _sources_of(cluster_map: ClusterMap, replica: Replica) -> list[Part]:
    """Return the remote shards that have replaced a part of such a shard's keys."""
    remote = (RemoteShard(name, one) for name, shards in cluster_map.layout.shards.items() for one in shards)
    sources = (one.shard for one in remote if slot(Slot.FILL, one.place) in replica.copy.origins)
    return [Part(shard, common(shard.ranges, replica.shard.ranges)) for shard in sources]


def _origin_of(*names: object) -> int:
    return (1 << 40) + int.from_bytes(blake2b(repr(names).encode(), digest_size=7).digest())


def _owned(operation: Operation, owns: Callable[[bytes], bool]) -> Operation:
    writes = [write for write in operation[WRITES] if not write[KEYS] or owns(write[KEYS][0])]
    return (*operation[:4], writes, operation[SOURCE])


def _has_clocks(disk: Disk) -> bool:
    """Return whether the log's entries were made for several datacenters."""
    entries = EntryLog(disk)
    return all(one.is_sent or one.seen for one in map(entry_of, entries.read(entries.last, 0)))


def _last_copied(disk: Disk, entries: EntryLog, switched_logs: Sequence[int]) -> int:
    """Return the log's last entry when its files were found to be copies, or UNLIMITED if they never were. A log that
    has taken part in no switch counts as an empty copy: it is of new disks, or of a shard that was declared lost."""
    ballot = ballot_in(disk.load("ballot"))
    if ballot and switched_logs and ballot.log_id not in switched_logs:
        return 0
    term, seq = ballot.copied if ballot else START
    return entries.common([(term, seq)], seq, {}) if seq else UNLIMITED


def _records_in(records: Records) -> Iterator[list[bytes]]:
    number = records.first
    while number <= records.last:
        yield (page := records.read(number, READ_BYTES))
        number = max(number + len(page), records.first)  # behind a damaged record, which was reported


class OldWrites:
    """`former` are the names of the shards whose files the node has from the old generation. `me` is its id."""

    def __init__(
        self, host: MoveHost, cluster_map: ClusterMap, me: str, former: Sequence[str], sender: Sender, *, is_cache: bool
    ) -> None:
        node = cluster_map.layout.nodes.get(me)
        self.sender = sender
        self._is_cache = is_cache
        self._host = host
        self._map, self._me = cluster_map, me
        self._datacenter = node.dc if node else ""
        self._former = former
        self._saves_values = any(host.disk(name).load(SAVES_VALUES) for name in former)
        self.is_beside_others = any(host.disk(name).load(SAVES_VALUES) == BESIDE_OTHERS for name in former)
        has_receiver = node is not None and len(cluster_map.layout.shards) > 1 and not self._saves_values
        self._merges = has_receiver and all(_has_clocks(host.disk(name)) for name in former)
        self._file = host.disk(min(former)).records("unmerged")
        self._store = host.datastore(min(former), EVERYTHING)
        self._keys = WrittenKeys(self._store, cluster_map.switched_us)
        self._has_position, self._has_gap, self._has_merged = False, self._saves_values, False
        self._outbox_after_us = cluster_map.switched_us
        self._copied: dict[str, int] = {}  # by former shard: see `_last_copied`
        self._flushed_us = 0  # the time of the last flush in the file
        self._shards: list[Part] | None = None  # those that have yet to get the file
        self._doubtful: Ranges = EVERYTHING  # the tokens whose writes are set aside
        self._kept: Ranges = ()  # those whose values are, because their shards have kept this node's keys
        self._next = 0  # of its records

    # ---- collecting

    def collect(self) -> Job[None]:
        if self.is_beside_others:
            yield from self._claim_keys()
        self._has_position = yield from self._open()
        self._file.reset(0)
        for name in () if self._saves_values else self._former:
            yield from self._collect_log(name)
        if self._has_gap or self._has_merged or self._keys.whole or self._file.last:
            yield from self._forget_prepared()
        if self._has_gap and not (self._saves_values and self._is_cache):
            yield from self._set_aside_all()
        written = self._keys
        yield from self._save({key: at for key, at in written.whole.items() if self._survives(key, at)}, Content.VALUES)
        if self._merges and not self._store.flush_rules:
            others = {key: at for key, at in written.own.items() if key not in written.whole}
            renewed = {key: others.pop(key) for key in written.renewed.keys() & others.keys()}
            yield from self._save(renewed, Content.RENEWED)
            yield from self._save(others, Content.RESULTS)
            yield from self._set_aside_values(sorted(written.undated.union(written.received)))
        for name in () if self._saves_values and self._is_cache else self._former:
            yield from self._collect_outbox(name)

    def _claim_keys(self) -> Job[None]:
        """Count all keys as the cluster's if the datastore has a position of its present logs."""
        records = map(record_in, (yield from self._store.positions()).values())
        if any(one and one.log_id == current_log_id(self._map) for one in records):
            claim_keys(self._host, self._map.layout.shards_at(self._me), self._former)
            self.is_beside_others = False

    def _collect_outbox(self, name: str) -> Job[None]:
        """A node also has outboxes for the shards of which it has no log."""
        switched_us, disk = self._map.switched_us, self._host.disk(name)
        copied = self._copied.get(name, 0 if self._copied else UNLIMITED)
        for page in _records_in(disk.records("outbox")):
            undated: list[Write] = []
            for origin, requests in map(unpack, page):
                for number, _, _, _, writes, seen, timestamp in requests:
                    blind = origin, number, timestamp, BLIND_REPLY, writes, AT_ONE
                    if not self._merges:
                        self._add_unexecuted(blind)
                    elif timestamp > switched_us:
                        self._add_blind(blind)
                    elif (seen if isinstance(seen, int) else seen[-1]) >= copied:  # release 0.3.0 stored a number
                        undated += writes
            if undated and not self._store.flush_rules:
                self._set_aside(undated, are_conflicts=True)
            yield from self._store.pause()

    def _values_of(self, keys: Sequence[bytes]) -> Job[Sequence[Write]]:
        writes = yield from self._store.values(keys, False, reading_time_ms(self._host, self._store))
        yield from self._store.verify()
        return writes if self._has_position else existing(self._store, writes)  # the keys may be lost, and not deleted

    def _save(self, times: Mapping[bytes, int], content: Content) -> Job[None]:
        """Append the values of those keys to the file, each just behind the time of its last write."""
        origin, keys = _origin_of(self._host.nonce()) if times else 0, sorted(times)
        for at in range(0, len(keys), PAGE_KEYS_FIRST):
            writes = yield from self._values_of(keys[at : at + PAGE_KEYS_FIRST])
            operations = [(origin, at + 1, times[one[KEYS][0]] + 1, None, [one], AT_QUORUM) for one in writes]
            renewed = self._keys.renewed if content is Content.RENEWED else {}
            deadlines = {key: renewed[key] for key in keys[at : at + PAGE_KEYS_FIRST] if key in renewed}
            self._file.append([pack((origin, at + 1, operations, deadlines, int(content)))])

    def _set_aside_values(self, keys: Sequence[bytes]) -> Job[None]:
        for at in range(0, len(keys), PAGE_KEYS_FIRST):
            if writes := (yield from self._values_of(keys[at : at + PAGE_KEYS_FIRST])):
                self._set_aside(writes, are_conflicts=True)

    def _set_aside(self, writes: Sequence[Write], *, are_conflicts: bool) -> None:
        if (node := self._host.log) is not None:
            node.set_aside(writes, are_conflicts)
            return
        self._host.set_aside(writes, are_conflicts)
        log.error("this node has missed a switch, and has set %d writes aside; keep its data_dir", len(writes))

    def _forget_prepared(self) -> Job[None]:
        """Delete the first positions of the new logs. A node that has lost its map during the pause may have them, and
        its keys have changed since. With SAVES_VALUES, that holds for every position of the present shards."""
        names = [shard.name for shard in self._map.layout.shards.get(self._datacenter, ())]
        if not self._saves_values:
            records = {name: record_in(one) for name, one in (yield from self._store.positions()).items()}
            names = [name for name in names if (own := records.get(name)) and own.seq == 1]
        if names:
            yield self._host.forget(names)

    def _add_blind(self, blind: Operation) -> None:
        """Keep the overwrites of an outbox for the merge. Their keys' whole values may not have them."""
        origin, number, timestamp, reply, writes, source = blind
        if kept := [one for one in writes if self._survives(one[KEYS][0], timestamp)]:
            operations = [(origin, number, timestamp, reply, kept, source)]
            self._file.append([pack((_origin_of(origin), number, operations, {}, int(Content.WRITES), {}, True))])

    def _add_unexecuted(self, blind: Operation) -> None:
        """Keep the overwrites of an outbox that are later than the switch and than their keys' values."""
        origin, number, timestamp, reply, writes, source = blind
        if later := [one for one in writes if timestamp > self._keys.whole.get(one[KEYS][0], self._outbox_after_us)]:
            self._file.append([pack((origin, number, [(origin, number, timestamp, reply, later, source)], {}))])

    def _open(self) -> Job[bool]:
        """Return whether the datastore has a position of the old generation. `verify` then watches that one."""
        for name in self._former:
            self._store = self._host.datastore(name, EVERYTHING)
            if (record := record_in((yield from self._store.open()))) and record.contents < Contents.LOST:
                return True
        return False

    def _collect_log(self, name: str) -> Job[None]:
        entries, switched_us = EntryLog(self._host.disk(name)), self._map.switched_us
        _, last_elected = (0, entries.last) if self._merges else entries.position_at(entries.last)
        copied = _last_copied(self._host.disk(name), entries, self._map.switched_logs)
        last_elected = last_elected if self._merges else min(last_elected, copied)
        if last_elected < entries.last:
            self._outbox_after_us = 0
        self._copied |= {name: copied} if copied < UNLIMITED else {}
        has_all = entries.first <= 1 or (0 < first_clock(entries) <= switched_us and entries.first <= copied + 1)
        if not (self._merges and has_all):
            yield from self._collect_table(entries, last_elected, copied)
        lifetimes = SentLifetimes(self._store)
        if self._merges and not self._store.flush_rules:
            yield from self._keys.read_ahead(entries, copied, lifetimes)
            yield from lifetimes.look_up() if self._has_position else ()
        for page in entries.pages(0):
            for entry in (one for one in page if one.clock > switched_us or not self._merges):
                # Clocks rise within a log. Isolated leaders have negative terms, and each has a log of its own.
                origin = _origin_of(self._datacenter, name, min(entry.term, 0))
                after_us = 0 if entry.seq > last_elected else switched_us
                own = self._keys.lifetimes_in(entry, lifetimes)
                self._add(origin, entry.clock, entry.operations, entry.present, after_us, own)
            yield from self._store.pause()
        self._has_gap |= last_elected < entries.acknowledged_after
        if self._merges and entries.acknowledged_after:
            self._has_gap |= first_named_clock(entries, entries.acknowledged_after) > switched_us
            self._has_gap |= copied < entries.acknowledged_after

    def _collect_table(self, entries: EntryLog, last_elected: int, copied: int) -> Job[None]:
        """Note the keys of the entries that the log had no room for."""
        start: bytes | None = b""
        while start is not None:
            rows = entries.changes.stored.page(start, ROWS_AT_ONCE)  # with the marks from before a rebase
            start = max(rows) + b"\0" if rows else None
            for key, row in rows.items():
                if key == ALL_KEYS:
                    self._add_flush(row.timestamp)
                elif key.startswith(RESERVED):
                    continue
                elif self._merges:
                    self._keys.note_row(key, row, copied)
                    self._has_merged |= row.timestamp > self._map.switched_us
                elif row.timestamp > self._map.switched_us or last_elected < row.seq <= entries.last:
                    self._keys.note_whole(key, row.timestamp)
            yield from self._store.pause()

    def _set_aside_all(self) -> Job[None]:
        """Save every value, because a damaged log does not name all written keys. Most are just outdated."""
        cursor = None
        while cursor != 0:
            cursor, keys = yield from self._store.scan(cursor or 0, PAGE_KEYS_FIRST)
            values = yield from self._store.values(keys, False, reading_time_ms(self._host, self._store))
            if writes := existing(self._store, values):
                self._set_aside(writes, are_conflicts=True)

    def _add_flush(self, timestamp: int) -> None:
        """Add a flush to the writes to save. It does not name the keys that it has kept here. The leader finds the
        later ones in its own log."""
        if (rules := self._store.flush_rules) and timestamp > max(self._map.switched_us, self._flushed_us):
            origin, self._flushed_us = _origin_of(self._host.nonce()), timestamp
            flush = origin, 1, timestamp, None, [rules.flush_except(())], AT_QUORUM
            self._file.append([pack((origin, 1, [flush], {}))])

    def _survives(self, key: bytes, timestamp: int) -> bool:
        """Return whether a write at that time counts after the flushes in the file."""
        rules = self._store.flush_rules
        return rules is None or timestamp >= self._flushed_us or rules.outlives_flush(key)

    def _add(
        self, origin: int, number: int, operations: Sequence[Operation], present: dict[bytes, int], after_us: int,
        lifetimes: Mapping[bytes, Lifetime] = {},
    ) -> None:  # fmt: skip
        found, written = [], self._keys
        for operation in (one for one in operations if one[TIMESTAMP] > after_us):
            own, request, timestamp, reply, writes, source = operation
            if source in (FROM_REMOTE, FROM_REMOTE_VALUE):
                self._has_merged |= bool(writes)
                if self._merges:
                    written.note_remote(operation)
                continue
            if any(write[KIND] == OVERWRITE and not write[KEYS] for write in writes):
                self._add_flush(timestamp)
            changes = (whole for whole in writes if whole[KIND] < CHECKPOINT)
            parts = [one for whole in changes for one in self._store.by_key(whole) if one[KEYS]]
            parts = [one for one in parts if self._survives(one[KEYS][0], timestamp)]
            for part in parts:
                kind, key = part[KIND], part[KEYS][0]
                written.note_own(part, timestamp)
                if kind == RELOAD or key in written.whole or not (self._merges or kind == EXPECT):
                    written.note_whole(key, timestamp)
            parts = [one for one in parts if self._merges and one[KEYS][0] not in written.whole]
            if not (self._merges or self._has_position):
                parts = [one for one in writes if one[KEYS] and one[COMMAND] and one[KIND] != EXPECT]
            if parts:
                found.append((own, request, timestamp, reply, parts, source))
        if found:
            self._file.append([pack((origin, number, found, present, int(Content.WRITES), lifetimes))])

    # ---- sending

    def send(self, now_ms: float, reports: Mapping[str, Report | None]) -> bool:
        """Return whether the leaders have all."""
        layout, file = self._map.layout, self._file
        if not self._merges or file.first > file.last:
            return self._set_aside_page()
        if self._shards is None and not self._choose_shards(reports):
            return False
        if self._shards and self.sender.page is None:
            self._next = max(self._next, file.first)
            if self._next > file.last:
                self._shards, self._next = self._shards[1:], 0
            else:
                self._read_page(*self._shards[0])
        if self._shards:
            self.sender.send(now_ms, list(leaders_of(self._shards[0].shard, layout, reports)))
        return not self._shards and (not (self._doubtful or self._kept) or self._set_aside_page())

    def _choose_shards(self, reports: Mapping[str, Report | None]) -> bool:
        """Return False until the receiver is known. A shard that keeps this node's keys has the writes. One that keeps
        other nodes' keys can have them only from another rack."""
        layout, own = self._map.layout, self._datacenter
        receiver = receiver_of(self._map, own, reports)
        if receiver is None or self._host.log is None:
            return False
        kept, replicas = _with_other_keys(self._map, own, reports), self._host.log.replicas
        held = [replicas[one.name] for one in kept if one.name in replicas]
        if not all(map(is_exact, held)):
            return False
        self._doubtful = union(*(one.ranges for one in kept if len(one.members) > 1 and one.name not in replicas))
        unsent = union(self._doubtful, *(one.shard.ranges for one in held))
        self._kept = () if self._store.flush_rules else union(*(one.shard.ranges for one in held))
        parts = [Part(shard, without(shard.ranges, unsent)) for shard in layout.shards[receiver]]
        parts += [part for one in held for part in _sources_of(self._map, one)]
        self._shards = [part for part in parts if part.ranges]
        return True

    def _set_aside_page(self) -> bool:
        """Return whether none is left. A restart sets them aside again."""
        self._next = max(self._next, self._file.first)
        if self._next <= self._file.last:
            records = [Saved(*unpack(one)) for one in self._file.read(self._next, READ_BYTES)]
            travelling = [one for one in records if one.content <= Content.VALUES]
            values = [one for one in records if one.content >= Content.VALUES]
            for own, ranges, are_conflicts in (travelling, self._doubtful, False), (values, self._kept, True):
                owns, operations = self._host.keys_in(ranges), (one for saved in own for one in saved.operations)
                if writes := [write for one in operations for write in _owned(one, owns)[WRITES]]:
                    self._set_aside(writes, are_conflicts=are_conflicts)
            self._next += len(records)
        return self._next > self._file.last

    def _read_page(self, shard: Shard, ranges: Ranges) -> None:
        records, owns = self._file.read(self._next, PAGE_BYTES), self._host.keys_in(ranges)
        entries: list[UnmergedEntry] = []
        are_values, outbox = False, 0
        for saved in (Saved(*unpack(one)) for one in records):
            origin, number, operations, present, content, lifetimes, is_of_outbox = saved
            if entries and (are_values, outbox) != (content == Content.VALUES, origin * is_of_outbox):
                break
            are_values, outbox = content == Content.VALUES, origin * is_of_outbox
            if content == Content.RENEWED:
                if entries:  # the reply to those may name its keys
                    break
                self._set_aside_renewed([write for one in operations for write in _owned(one, owns)[WRITES]], present)
            own = [part for one in operations if (part := _owned(one, owns))[WRITES]]
            entries += [(origin, number, own, present, lifetimes)] if own and content <= Content.VALUES else []
            self._next += 1
        if entries:
            name = [outbox] if outbox else [Content.VALUES.name] * are_values
            source = _origin_of(self._datacenter, self._map.switched_us, *name)
            self.sender.take(Unmerged(self._host.nonce(), shard.name, source, entries, are_values=are_values))

    def _set_aside_renewed(self, values: Sequence[Write], deadlines: Mapping[bytes, int]) -> None:
        """Keep the values whose keys may have expired at the leader. It has merged their writes by now."""
        until_ms = self._host.wall_us() // 1000 + MARGIN_MS
        keys = {key for key, deadline in deadlines.items() if deadline <= until_ms or key in self.sender.unmerged}
        if writes := existing(self._store, [one for one in values if one[KEYS][0] in keys]):
            self._set_aside(writes, are_conflicts=True)
