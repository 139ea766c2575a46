"""Sends a leader's committed entries to the leader of one shard of another datacenter.

The shipper stores nothing. Whenever either side has a new leader, it resumes at the position that the receiver reports.
If the log no longer reaches back that far, it syncs: it sends all values, a page at a time, between the entries.

Invariant: a page travels with an empty entry that was appended just after it was read. So it has a place in the order
of the log, and holds exactly the entries before it.
"""

import logging
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job, owned_writes
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    PUBLISHED,
    RESTATE,
    Entry,
    Write,
    entry_of,
    pack,
)
from dynomite_mp.protocol.log.messages import AT_MAJORITY, REMOTE, Page, RemoteStatus, Replies, known
from dynomite_mp.replication.datacenters.homes import moves_in
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.origins import RemoteShard, number_of, remote_origins, seq_of, sync_of
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending, Stream
from dynomite_mp.replication.log.surroundings import Surroundings

log = logging.getLogger("dynomite_mp.io")

IN_FLIGHT_BYTES: Final = 4 << 20
IN_FLIGHT_REQUESTS: Final = 8192
PAGE_BYTES: Final = 512 << 10
PAGE_KEYS_FIRST, PAGE_KEYS_MOST = 16, 2048
PATIENCE_SILENCES: Final = 2


class Shipper:
    def __init__(self, around: Surroundings, shard: Shard, copy: LocalCopy, remote: RemoteShard) -> None:
        self._around = around
        self._name = shard.name
        self._copy = copy
        self.remote = remote
        self._owns = None if remote.shard.ranges == shard.ranges else around.host.keys_in(remote.shard)
        self.status: RemoteStatus | None = None  # of the receiver, while it is reachable
        self._target = "", 0
        self._target_origin = 0  # a receiver with new disks starts its epochs anew
        self._stream: Stream | None = None
        self._cursor = copy.log.first - 1  # the last entry that was read
        self._in_flight_bytes = 0
        self._scan: int | None = None  # the cursor of a sync
        self._waits_for_page = False
        self._pages: deque[tuple[int, Page, int]] = deque()  # with the entry that carries each, and its size
        self._page_keys = PAGE_KEYS_FIRST
        self._synced = 0  # the number of the last page
        self._current_ms = around.now_ms
        self.sent = 0

    @property
    def confirmed(self) -> int:
        """A majority of the other datacenter has this shard's writes up to this entry."""
        if self._stream is not None and self._stream.sent:
            return next(iter(self._stream.sent.values())).since - 1
        return self._cursor

    @property
    def is_waiting(self) -> bool:
        return bool(self._stream)

    @property
    def has_unsent(self) -> bool:
        return self.status is not None and (self._stream is None or self._cursor < self._copy.commit)

    def lag(self) -> tuple[int, int, int]:
        """In entries, in bytes on their way, and in milliseconds."""
        entries = max(self._copy.commit - self.confirmed, 0)
        if self._stream is not None and self._stream.sent:
            oldest_us = next(iter(self._stream.sent.values())).timestamp
            return entries, self._in_flight_bytes, max(self._around.host.wall_us() - oldest_us, 0) // 1000
        return entries, 0, int(self._around.now_ms - self._current_ms) if entries else 0

    def is_syncing(self, seen: int) -> bool:
        """Whether the receiver had not got all pages when it had merged this log up to `seen`."""
        return self._scan is not None or seen < self._synced

    # ---- the receiver

    def find_receiver(self) -> None:
        members = self.remote.shard.members
        statuses = {one: self._around.peers.status_of(one, self.remote.shard.name) for one in members}
        leading = {one: status for one, status in statuses.items() if status and status.remote and status.remote[0]}
        leader = max(leading, key=lambda one: leading[one].term, default="")
        self.status = known(RemoteStatus, leading[leader].remote or ()) if leader else None
        if self.status and (leader, leading[leader].term, self.status.origin) != (*self._target, self._target_origin):
            self._target, self._target_origin, self._stream = (leader, leading[leader].term), self.status.origin, None
        if self._stream is not None:
            self._stream.aim(*(self._target if leader else ("", 0)))

    def _resume(self, origin: int, status: RemoteStatus, current: Sequence[int]) -> None:
        copy = self._copy
        patience_ms = PATIENCE_SILENCES * self._around.limits.silence_ms
        self._stream = Stream(self._around, self.remote.shard.name, origin, self._done, patience_ms)
        self._stream.aim(*self._target)
        self._pages.clear()
        position = status.origins.get(origin, 0)
        seq = seq_of(copy.log, position)
        # The log does not send on what it has merged, so it cannot replace a log that is gone.
        is_whole = seq + 1 >= copy.log.first and bool(position or remote_origins(copy.origins).keys() <= set(current))
        self._scan = 0 if not is_whole or sync_of(status.origins, origin) else None
        # A receiver with keys of its own keeps its values, so pages cannot stand in for the entries before them.
        adds_keys = not (is_whole or position or status.is_filling)
        if adds_keys:
            self._pages.append((0, (False, []), 0))  # the first entry opens the sync
        self._waits_for_page = not (is_whole or adds_keys)
        self._cursor = max(seq, copy.log.first) - 1  # that entry too: its reply says that a majority has it
        self._in_flight_bytes = 0
        if self._scan is not None:
            log.info("shard %s: all keys are sent to datacenter %s", self._name, self.remote.datacenter)
        if position and not is_whole:
            self._around.host.count("log_incomplete_merges")
            log.error(
                "shard %s: the log no longer has all writes for datacenter %s, so whole keys are sent; deletions "
                "and concurrent writes of that time may be lost. Raise hint_log_bytes_max",
                self._name, self.remote.datacenter,
            )  # fmt: skip

    def on_replies(self, message: Replies) -> None:
        if self._stream is not None and (message.origin, message.term) == (self._stream.origin, self._stream.term):
            self._stream.on_replies(message)

    def _done(self, pending: Pending, _reply: bytes | None) -> None:
        self._in_flight_bytes -= pending.size_bytes
        self.sent += len(pending.payload[0])

    def tick(self) -> None:
        if self.confirmed >= self._copy.commit:
            self._current_ms = self._around.now_ms
        if self._stream is not None:
            self._stream.tick()
            self._stream.send([])

    # ---- entries

    def ship(self, origin: int, current: Sequence[int]) -> None:
        """Sends the next few entries. `current` are the origins of the other datacenters' logs."""
        copy = self._copy
        if self.status is None:
            return
        if self._stream is None or (self._cursor + 1 < copy.log.first and not self._waits_for_page):
            self._resume(origin, self.status, current)
        stream = self._stream
        assert stream is not None
        fresh: list[Pending] = []
        while self._has_room and not (fresh or self._waits_for_page) and self._cursor < copy.commit:
            records = copy.log.read(self._cursor + 1)[: copy.commit - self._cursor]
            for packed in records:
                if pending := self._request_for(entry_of(packed), len(packed)):
                    stream.take(pending)
                    fresh.append(pending)
                    self._in_flight_bytes += pending.size_bytes
            self._cursor += len(records)
            if not records:
                break
        stream.send(fresh)

    @property
    def _has_room(self) -> bool:
        waiting = len(self._stream) if self._stream is not None else IN_FLIGHT_REQUESTS
        return waiting < IN_FLIGHT_REQUESTS and self._in_flight_bytes < IN_FLIGHT_BYTES

    def _request_for(self, entry: Entry, size_bytes: int) -> Pending | None:
        if not entry.is_sent:
            return None
        writes, page = self._writes_of(entry), None
        if self._pages and self._pages[0][0] <= entry.seq:
            _, page, size_bytes = self._pages.popleft()
        states = (entry.present, entry.absent) if writes else ({}, ())
        payload = writes, *states, entry.seen, page, moves_in(entry.origins)
        pending = Pending(REMOTE, AT_MAJORITY, 0, payload, since=entry.seq, timestamp=entry.clock)
        pending.number, pending.size_bytes = number_of(self._copy.log, entry.seq), size_bytes if writes or page else 0
        return pending

    def _writes_of(self, entry: Entry) -> list[Write]:
        writes: list[Write] = []
        for operation in entry.operations:
            own = operation[4]
            if own and own[0][0] == RESTATE:
                writes += [published(key, values, None, {}, Lifetime()) for key, values in by_first_key(own).items()]
            elif operation[5] not in (FROM_REMOTE, FROM_REMOTE_VALUE):
                writes += [write for write in own if write[2] and write[0] != CANCELLED]
        if self._owns is None:
            return writes
        return [part for write in writes for part in owned_writes(self._copy.datastore, write, self._owns)]

    # ---- a sync

    @property
    def wants_page(self) -> bool:
        is_behind = not self._waits_for_page and self._cursor < self._copy.commit
        return self._scan is not None and self.status is not None and self._has_room and not (is_behind or self._pages)

    def read_page(self) -> Job[None]:
        """The caller appends an empty entry next."""
        copy, stream = self._copy, self._stream
        assert self._scan is not None
        after, keys = yield from copy.datastore.scan(self._scan, self._page_keys)
        keys = keys if self._owns is None else list(filter(self._owns, keys))
        writes = yield from copy.datastore.values(keys, False, self._around.wall_ms())
        if stream is not self._stream:  # the receiver has changed meanwhile
            return
        size_bytes, seq = sum(len(write[3]) for write in writes), copy.log.last + 1
        self._page_keys = max(1, self._page_keys // 2) if size_bytes > PAGE_BYTES else self._page_keys * 2
        self._page_keys, self._scan = min(self._page_keys, PAGE_KEYS_MOST), after or None
        self._pages.append((seq, (not after, writes), size_bytes))
        self._synced = number_of(copy.log, seq)
        if self._waits_for_page:
            self._cursor, self._waits_for_page = seq - 1, False


def by_first_key(writes: Sequence[Write]) -> dict[bytes, list[Write]]:
    values: dict[bytes, list[Write]] = {}
    for write in writes:
        values.setdefault(write[2][0], []).append(write)
    return values


def published(
    key: bytes, writes: Sequence[Write], needed_at: int | None, contains: Mapping[int, int], lifetime: Lifetime
) -> Write:
    """Without writes it is an offer.
    `needed_at`: the place that lacks the key. Only that one takes the value even if it has written the key meanwhile.
    `contains`: see KeyWindow."""
    return PUBLISHED, 0, (key,), b"", pack((needed_at, writes, contains, lifetime.packed)), 0
