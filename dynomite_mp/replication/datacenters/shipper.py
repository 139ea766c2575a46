"""Sends a leader's committed entries to the leader of one shard of another datacenter.

The shipper stores nothing. Whenever either side has a new leader, it resumes at the position that the receiver reports.
If the log no longer reaches back that far, or if the receiver is empty, it waits for the receiver's catch-up.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby, takewhile
from operator import itemgetter
from typing import Any, Final, NamedTuple

from dynomite_mp.datastore.interface import Datastore, Job, owned_writes
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    CHECKPOINT,
    DEADLINE,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    SENT_VALUE,
    SOURCE,
    WANTED,
    WRITES,
    Entry,
    Operation,
    Write,
    entry_of,
    is_kept,
)
from dynomite_mp.protocol.log.messages import (
    AT_MAJORITY,
    REMOTE,
    REMOTE_PAGE,
    REMOTE_WRITES,
    RemoteStatus,
    Replies,
    known,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.datacenters.deadlines import by_own_clock, offset_of
from dynomite_mp.replication.datacenters.homes import moves_in
from dynomite_mp.replication.datacenters.lifetime import Lifetime, sent_lifetime
from dynomite_mp.replication.datacenters.origins import HAS_RANGES, RemoteShard, Slot, remote_origins, seq_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.results import AS_OVERWRITE, AS_VALUE, as_overwrites, computed_by
from dynomite_mp.replication.datacenters.write_times import timed_operations
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.stream import Pending, Stream

IN_FLIGHT_BYTES_FIRST, IN_FLIGHT_BYTES_MOST = 256 << 10, 4 << 20
IN_FLIGHT_REQUESTS: Final = 8192
PATIENCE_SILENCES: Final = 2
RESULT_BYTES: Final = 16 << 20
"""Of the results of one entry. Larger ones would delay its commit for seconds, so each receiver asks for them."""
EVERYWHERE: Final = 0
"""As the place that needs a value. A checkpoint may have writes that no entry has sent. A receiver that ignored the
values of the keys that it has written meanwhile would keep only a part of a transaction."""
STATUS_ORIGIN: Final = RemoteStatus._fields.index("origin")


class Target(NamedTuple):
    leader: str
    term: int


class Incarnation(NamedTuple):
    origin: int
    boot: int


class Lag(NamedTuple):
    entries: int
    in_flight_bytes: int
    age_ms: int


class Shipper:
    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, positions: Positions, remote: RemoteShard
    ) -> None:
        self._positions = positions
        self._env = env
        self._copy = copy
        self.remote = remote
        self._owns = None if remote.shard.ranges == shard.ranges else env.host.keys_in(remote.shard)
        self.status: RemoteStatus | None = None  # of the receiver, while it is reachable
        self.target = Target("", 0)
        self.incarnation = Incarnation(0, 0)  # of the receiver; after a loss of data, it uses its epochs again
        self._previous = 0  # the number of the last entry that the receiver has or gets
        self._stream: Stream | None = None
        self._cursor = copy.log.first - 1  # the last entry that was read
        self._in_flight_bytes = 0
        self._room_bytes = IN_FLIGHT_BYTES_FIRST  # it grows with the replies, as in TCP's slow start
        self._current_ms = env.now_ms
        self.sent = 0
        self.has_skipped = False
        """The log has dropped entries without writes, whose numbers a third datacenter may have seen."""
        self.answered: set[bytes] = set()  # see Deferrals.answers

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
        return self.status is not None and self._stream is not None and self._cursor < self._copy.commit

    def lag(self) -> Lag:
        entries = max(self._copy.commit - self.confirmed, 0)
        if self._stream is not None and self._stream.sent:
            oldest_us = next(iter(self._stream.sent.values())).timestamp
            return Lag(entries, self._in_flight_bytes, max(self._env.host.wall_us() - oldest_us, 0) // 1000)
        return Lag(entries, 0, int(self._env.now_ms - self._current_ms) if entries else 0)

    @property
    def is_current(self) -> bool:
        """Whether the receiver is reachable, gets this log's entries, and needs no catch-up."""
        return self.status is not None and self._stream is not None and not self.status.catching_up

    # ---- the receiver

    def find_receiver(self) -> None:
        members = self.remote.shard.members
        statuses = {one: self._env.peers.status_of(one, self.remote.shard.name) for one in members}
        leading = {one: own for one, own in statuses.items() if own and own.remote and own.remote[STATUS_ORIGIN]}
        leader = max(leading, key=lambda one: leading[one].term, default="")
        self.status = known(RemoteStatus, leading[leader].remote or ()) if leader else None
        if self.status:
            boot = self._env.peers.all[leader].newest_boot
            found = Target(leader, leading[leader].term), Incarnation(self.status.origin, boot)
            if found != (self.target, self.incarnation):
                (self.target, self.incarnation), self._stream = found, None
        if self._stream is not None and self.status and self._skips_last_entry(self._stream, self.status):
            self._stream = None
        if self._stream is not None:
            self._stream.set_leader(*(self.target if leader else ("", 0)))

    def _skips_last_entry(self, stream: Stream, status: RemoteStatus) -> bool:
        """Return whether the receiver refuses the next request; see received_entries.py. That needs no rollback: the
        stream may have resumed at an old position, and the log may have dropped the entries without writes since."""
        last, oldest = status.origins.get(slot(Slot.NUMBER, stream.origin), 0), next(iter(stream.sent.values()), None)
        return oldest is not None and oldest.protocol < last < oldest.number

    def payload_of(self, request: Request) -> Sequence[Any]:
        """Return the content of an entry that has come from that shard."""
        return by_own_clock(self._env, self._copy.datastore.flush_rules, self.target.leader, request.payload)

    def _resume(self, origin: int, status: RemoteStatus, current: Sequence[int]) -> Stream | None:
        copy, start = self._copy, self._positions.start
        position = status.origins.get(origin, 0)
        seq = max(seq_of(copy.log, position), start)
        self._cursor, self._previous, self._in_flight_bytes = seq, position, 0
        # An empty receiver of release 0.3.0 cannot catch up, and serves after the first entry.
        has_all = position or remote_origins(copy.origins).keys() <= set(current)
        if position < self._positions.first or (status.is_filling and (status.first is not None or not has_all)):
            return None
        self.has_skipped |= seq + 1 < copy.log.first
        patience_ms = PATIENCE_SILENCES * self._env.limits.silence_ms
        stream = Stream(self._env, self.remote.shard.name, origin, self._done, patience_ms)
        stream.set_leader(*self.target)
        self._cursor = max(seq - 1, start, copy.log.first - 1)  # that entry too: its reply says that a majority has it
        return stream

    def on_replies(self, message: Replies) -> None:
        """The receiver merges and commits the entries in order, so a reply confirms all earlier ones too."""
        stream = self._stream
        if stream is not None and (message.origin, message.term) == (stream.origin, stream.term):
            last = max((number for number, _ in message.replies), default=0)
            confirmed = [(number, None) for number in takewhile(lambda one: one <= last, stream.sent)]
            stream.on_replies(message._replace(replies=confirmed))

    def _done(self, pending: Pending, _reply: bytes | None) -> None:
        self._in_flight_bytes -= pending.size_bytes
        self._room_bytes = min(self._room_bytes + pending.size_bytes, IN_FLIGHT_BYTES_MOST)
        self.sent += len(pending.payload[REMOTE_WRITES])

    def tick(self) -> None:
        if self.confirmed >= self._copy.commit:
            self._current_ms = self._env.now_ms
        if self._stream is not None:
            self._stream.tick()
            self._send_due()

    def _send_due(self) -> None:
        """Resend the requests that are due. Sending a full window again would delay a slow receiver's heartbeats, and
        cause the next timeout."""
        stream = self._stream
        if stream is not None and stream.is_due and len(stream) > 1 and self._room_bytes > IN_FLIGHT_BYTES_FIRST:
            self._room_bytes = IN_FLIGHT_BYTES_FIRST
            if self._in_flight_bytes > 2 * IN_FLIGHT_BYTES_FIRST:
                self._cursor, self._stream = self.confirmed, None
        if self._stream is not None:
            self._stream.send([])

    # ---- entries

    def ship(self, origin: int, current: Sequence[int]) -> None:
        """Send the next few entries. `current` are the origins of the other datacenters' logs."""
        copy = self._copy
        if self.status is None:
            return
        self._send_due()
        if self._stream is None or self._stream.origin != origin or self._cursor + 1 < copy.log.first:
            self._stream = self._resume(origin, self.status, current)
        if (stream := self._stream) is None:
            return
        fresh: list[Pending] = []
        if self._has_room and self._cursor < copy.commit:
            records = copy.log.read(self._cursor + 1)[: copy.commit - self._cursor]
            for packed in records:
                if pending := self._request_for(entry_of(packed), len(packed)):
                    stream.take(pending)
                    fresh.append(pending)
                    self._in_flight_bytes += pending.size_bytes
            self._cursor += len(records)
        stream.send(fresh)

    @property
    def _has_room(self) -> bool:
        waiting = len(self._stream) if self._stream is not None else IN_FLIGHT_REQUESTS
        return waiting < IN_FLIGHT_REQUESTS and self._in_flight_bytes < self._room_bytes

    def _request_for(self, entry: Entry, size_bytes: int) -> Pending | None:
        if not entry.is_sent:
            return None
        entry = as_overwrites(self._copy.datastore, entry, [AS_OVERWRITE])
        (writes, lengths), seen = self._writes_of(entry), remote_origins(entry.seen)
        states = (entry.present, entry.absent) if writes else ({}, ())
        ranges = entry.seen if HAS_RANGES in entry.seen else {}
        seen = {one: max(last, ranges.get(slot(Slot.RANGE, one, self.remote.place), 0)) for one, last in seen.items()}
        flushes = self._positions.flushes_in(entry.seen, self.remote.place)
        takes_times = self.status is not None and self.status.first is not None  # release 0.3.0 does not
        times: list[object] = [lengths] if takes_times and any(time != entry.clock for time, _ in lengths) else []
        if takes_times and (offset := offset_of(self._env, entry)):
            times = [lengths, offset]
        payload = writes, *states, seen, None, moves_in(entry.origins) | flushes, *times
        pending = Pending(REMOTE, AT_MAJORITY, self._previous, payload, since=entry.seq, timestamp=entry.clock)
        pending.number, pending.size_bytes = self._copy.log.number_of(entry.seq), size_bytes if writes else 0
        self._previous = pending.number
        return pending

    def _writes_of(self, entry: Entry) -> tuple[list[Write], list[tuple[int, int]]]:
        """Return the writes for the receiver, and the lengths for write_times.runs_of."""
        writes: list[Write] = []
        lengths: list[tuple[int, int]] = []
        for time, run in groupby(timed_operations(entry), itemgetter(1)):
            own = [write for operation, _, _ in run for write in _sent_writes(entry, operation)]
            if self._owns is not None:
                own = [part for write in own for part in owned_writes(self._copy.datastore, write, self._owns)]
            if own:
                writes += own
                lengths.append((time, len(own)))
        return writes, lengths


def _sent_writes(entry: Entry, operation: Operation) -> list[Write]:
    own = operation[WRITES]
    if own and own[0][KIND] == CHECKPOINT:
        stale = {write[KEYS] for write in entry.operations[-1][WRITES] if write[KIND] == WANTED}
        whole = by_first_key([write for write in own if write[KEYS] not in stale])
        # A value from an unfinished catch-up may have writes that the entry does not claim. They must not be repeated.
        may_be_copied = any(slot(Slot.COPIED, one) in entry.seen for one in remote_origins(entry.seen))
        needed_at = None if may_be_copied else EVERYWHERE
        return [sent_value(key, values, needed_at, {}, Lifetime()) for key, values in whole.items()]
    if not own or operation[SOURCE] in (FROM_REMOTE, FROM_REMOTE_VALUE) or is_kept(own[0]):
        return []
    return [write for write in own if write[KEYS] and write[KIND] != CANCELLED]


def carries_writes(request: Request) -> bool:
    return bool(request.payload[REMOTE_WRITES]) or request.payload[REMOTE_PAGE] is not None


def by_first_key(writes: Sequence[Write]) -> dict[bytes, list[Write]]:
    values: dict[bytes, list[Write]] = {}
    for write in writes:
        values.setdefault(write[KEYS][0], []).append(write)
    return values


def sent_value(
    key: bytes, writes: Sequence[Write], needed_at: int | None, contains: Mapping[int, int], lifetime: Lifetime,
    *, is_exact: bool = False, awaited: int = 0,
) -> Write:  # fmt: skip
    """Build the write that carries a whole value. Without writes it is an offer. `needed_at`: the place that is missing
    the key. Only that one takes the value even if it has written the key meanwhile. `contains`: see KeyWindow.
    `awaited`: see StaleValues.note_sent."""
    age = sent_lifetime(lifetime, is_exact, awaited)
    return SENT_VALUE, 0, (key,), b"", pack((needed_at, writes, contains, age)), 0


def result_notes(
    datastore: Datastore, writes: Iterable[Write], now_us: int, needs_result: Callable[[Write], bool]
) -> Job[list[Write]]:
    """Return the values that those writes have computed; see results.py. Call this right after their transaction.
    `needs_result` tells whether a command gets its result however large that is."""
    computing = [(one, group) for one in writes if len(one[KEYS]) > 1 and (group := computed_by(datastore, one))]
    groups = [group for _, group in computing]
    if not (keys := dict.fromkeys(key for group in groups for key in group)):
        return []
    if not any(needs_result(one) for one, _ in computing) and (yield from datastore.exceed([*keys], RESULT_BYTES)):
        return []
    values = by_first_key((yield from datastore.values(keys, False, now_us // 1000)))
    single = {key: write for key, own in values.items() if len(own) == 1 and (write := datastore.for_any_version(*own))}
    if others := [key for key in keys if key not in single]:
        values |= by_first_key((yield from datastore.values(others, True, now_us // 1000)))
    yield from datastore.verify()
    undivided = {key for group in groups if not all(map(single.__contains__, group)) for key in group}
    is_removal, notes = datastore.conflicts().is_removal, list[Write]()
    for key, own in (values | {key: [write] for key, write in single.items()}).items():
        deadline_ms = None if len(own) == 1 and is_removal(own[0]) else own[0][DEADLINE]
        lifetime = Lifetime.of_result(deadline_ms, now_us)
        notes.append(sent_value(key, own, AS_VALUE if key in undivided else AS_OVERWRITE, {}, lifetime))
    return notes


def wanted(key: bytes, request: tuple[int, bool, int], lifetime: Lifetime, *, is_reload: bool = False) -> Write:
    """Build a request for a whole value. `request`: the place that is asked, whether the value is needed, and how it is
    wanted."""
    return WANTED, 0, (key,), b"", pack((*request, lifetime.packed, *[True] * is_reload)), 0
