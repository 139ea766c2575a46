"""Finds the blind overwrites that a leader's datastore has executed, and that its log lacks.

A transaction stores its request numbers in the datastore. It gets no entry if the node stops, the connection breaks or
the clock jumps. An elected leader then restates the keys. An isolated leader hands over only its log, so it executes
such an overwrite again, as a late one. Other requests get "outcome unknown".

A hand-over omits restated values. They also lack the times by which late overwrites are ordered. So a leader logs such
an overwrite without executing it again, unless another late one has replaced its value meanwhile.
So does a leader whose log was rebased or has overflowed. It omits the keys that the table of changed keys shows to be
written later.

Invariant: a leader confirms an overwrite only if it is committed or would be handed over. The outbox then forgets it.
"""

from collections.abc import Callable, Iterable

from dynomite_mp.datastore.interface import Executor, Job
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    AT_QUORUM,
    CANCELLED,
    DATABASE,
    KEYS,
    KIND,
    OVERWRITE,
    REPLY,
    RESTATE,
    WRITES,
    Write,
    entry_of,
)
from dynomite_mp.protocol.log.messages import BLIND, Role, role_of
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.protocol.log.slices import Keys
from dynomite_mp.replication.log.batch import Batch
from dynomite_mp.replication.log.entry_log import BLIND_REPLY, EntryLog, rows_about
from dynomite_mp.replication.log.history import Scan
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.overwrites import Acknowledgement, Overwrites


def _keys_of(request: Request) -> set[bytes]:
    return {write[KEYS][0] for write in request.payload}


def _acknowledgement(origin: int, request: Request) -> Acknowledgement:
    return Acknowledgement(origin, request.since, request.timestamp, request.protocol)


def _part_of(one: Request, keys: set[bytes]) -> Request:
    writes = [write for write in one.payload if write[KEYS][0] in keys]
    return Request(one.number, one.kind, one.level, one.protocol, writes, one.since, one.timestamp)


def _not_written_since(log: EntryLog, request: Request, time_us: int) -> list[Write]:
    """Return the request's writes for whose keys the table of changed keys has no write from that time on."""
    rows = {write[KEYS][0]: rows_about(write[KEYS][0], write[DATABASE]) for write in request.payload}
    changes = log.changes.get({row for own in rows.values() for row in own})
    later = {key for key, one in changes.items() if one.seq > request.since and one.timestamp >= time_us}
    return [write for write in request.payload if later.isdisjoint(rows[write[KEYS][0]])]


class RestatedRequests:
    """An origin's requests whose effects may be only in restated values.

    Only the first entry of an epoch claims requests that the log lacks. A dropped one may have claimed any.
    """

    def __init__(self, copy: LocalCopy, origin: int, since: int) -> None:
        self._log = log = copy.log
        self._origin, self._scan = origin, Scan(since, since)
        self._firsts = [seq for term, seq in log.terms if role_of(term) is Role.LEADER and seq > since]
        is_rebased = log.first in self._firsts and log.term_at(log.first - 1) < 0 and log.acknowledged_after <= since
        claims: dict[int, int] = {}
        for entry in (entry_of(packed) for seq in self._firsts for packed in log.read(seq, 0)):
            if is_rebased or any(one[WRITES] and one[WRITES][0][KIND] == RESTATE for one in entry.operations):
                claims[entry.seq] = entry.origins.get(origin, 0)
        self.seq = self._restated_from = max(claims, key=claims.__getitem__, default=0)
        """The entry with the restated values, or 0."""
        if self._firsts and self._firsts[0] < log.first and log.acknowledged_after <= since:
            self._restated_from = self._firsts[0]
            claims[self._restated_from] = copy.origins.get(origin, 0)
        self._logged, self._claimed = 0, max(claims.values(), default=0)
        self._is_certain = False  # that the dropped entries had no request above `_logged`
        self._keys: set[bytes] = set()
        self._replaced: set[bytes] = set()

    def has(self, number: int) -> bool:
        can_tell = self._is_certain or self._log.acknowledged_after <= self._scan.since
        return can_tell and self._logged < number <= self._claimed

    def remove(self, number: int) -> None:
        self._logged = max(self._logged, number)

    def read_some(self, request: Request, waiting: Iterable[Asked]) -> bool:
        """Return whether it has read enough for this request. One pass serves all that wait."""
        if not self._logged < request.number <= self._claimed:
            return True
        if not self._keys.issuperset(_keys_of(request)):
            outbox = (one.request for one in waiting if one.origin == self._origin and one.request.kind == BLIND)
            self._keys.update(*map(_keys_of, outbox))
            self._scan = Scan(self._scan.since, self._scan.since)
        for entry in self._scan.next_entries(self._log):
            if entry.seq not in self._firsts and entry.origins.get(self._origin, 0) > self._logged:
                self._logged, self._is_certain = entry.origins[self._origin], True
            if entry.seq > self._restated_from and not self._keys.isdisjoint(entry.keys):
                blind = (write for one in entry.operations if one[REPLY] == BLIND_REPLY for write in one[WRITES])
                overwritten = (key for write in blind if write[KIND] == OVERWRITE for key in write[KEYS])
                self._replaced |= self._keys.intersection(overwritten)
        return request.number <= self._logged or self._scan.seq >= self._log.last

    def replaced(self, request: Request, unlogged: Keys) -> set[bytes]:
        """Return the keys whose restated values another blind overwrite has replaced without a comparison."""
        log, keys, earliest_us = self._log, _keys_of(request), _acknowledgement(self._origin, request).earliest_us
        if not self.has(request.number):
            return set()
        # If a dropped entry had had this request, each of its rows would have at least its time.
        self._is_certain |= request.since + 1 >= log.first or bool(_not_written_since(log, request, earliest_us))
        rows = log.changes.get(keys).items() if self._restated_from < log.first else ()
        in_table = {key for key, one in rows if one.blind_origin and one.seq > self._restated_from}
        return in_table.union(keys & self._replaced, filter(unlogged.has, keys)) if self._is_certain else set()


class UnloggedOverwrites:
    """Valid for one term."""

    def __init__(self, copy: LocalCopy, executor: Executor, overwrites: Overwrites, *, is_isolated: bool) -> None:
        self._copy, self._executor, self._overwrites = copy, executor, overwrites
        self._is_isolated = is_isolated
        self._numbers: dict[int, range] = {}  # by origin
        self._restated: dict[int, RestatedRequests] = {}

    def read_some(self, asked: Asked, waiting: Iterable[Asked]) -> bool:
        """Read a few entries for a request that comes again. Return whether the other methods can decide on it."""
        origin, request = asked.origin, asked.request
        if request.kind != BLIND:
            return True
        if origin not in self._restated:
            self._restated[origin] = RestatedRequests(self._copy, origin, min(request.since, self._copy.commit))
        return self._restated[origin].read_some(request, waiting)

    def has(self, asked: Asked, unlogged: Keys) -> Job[bool]:
        """Return whether a request that comes again must be executed. The next entry will write `unlogged`."""
        copy, origin = self._copy, asked.origin
        if asked.request.kind != BLIND:
            return False
        if self._has_restated():
            return bool(self._restated[origin].replaced(asked.request, unlogged))
        if origin not in self._numbers:
            logged = yield from self._last_logged(origin, min(asked.request.since, copy.commit))
            self._numbers[origin] = range(0) if logged is None else range(logged + 1, copy.origins.get(origin, 0) + 1)
        return asked.request.number in self._numbers[origin]

    def _has_restated(self) -> bool:
        return not self._is_isolated or (self._copy.has_position and not self._copy.dirty)

    def repeat(self, batch: Batch, asked: Asked, add_blind: Callable[[Batch, int, Request], bool]) -> bool:
        """Take a request for which `has` holds. Return False if `add_blind` must read the log first.

        A committed value may have the effects of later requests too, so only the replaced keys are written.
        Until the commit, a hand-over needs the request in one operation.
        """
        origin, request, restated = asked.origin, asked.request, self._restated[asked.origin]
        is_committed = self._has_restated() and restated.seq <= self._copy.commit
        keys = restated.replaced(request, batch.journal) if is_committed else _keys_of(request)
        if not add_blind(batch, origin, _part_of(request, keys)):
            return False
        self.keep(batch, origin, _part_of(request, _keys_of(request) - keys))
        self._remove(origin, request.number)
        return True

    def _remove(self, origin: int, number: int) -> None:
        self._restated[origin].remove(number)
        if numbers := self._numbers.get(origin):
            self._numbers[origin] = range(max(number + 1, numbers.start), numbers.stop)

    def keep(self, batch: Batch, origin: int, request: Request) -> bool:
        """Add what the log needs of a request that comes again, and execute nothing. Return whether it needs any."""
        copy, number = self._copy, request.number
        if request.kind != BLIND or number > copy.origins.get(origin, 0) or not self._restated[origin].has(number):
            return False
        self._remove(origin, number)
        writes, acknowledged = request.payload, _acknowledgement(origin, request)
        if request.since + 1 < copy.log.first:  # a dropped entry may have had it; a hand-over must undo no later write
            writes = _not_written_since(copy.log, request, acknowledged.likely_us)
        if not writes:
            return False
        source = AT_ONE if self._restated[origin].seq > copy.commit else AT_QUORUM  # only the former is handed over
        work = self._executor.prepare_writes([(CANCELLED, 0, (), b"", pack(writes), 0)])
        batch.add(work, origin, number, request.timestamp, BLIND_REPLY, source)
        self._overwrites.note_kept(sorted(_keys_of(request)), acknowledged)
        return True

    def _last_logged(self, origin: int, since: int) -> Job[int | None]:
        """Return the origin's highest number behind entry `since`, or None if the log cannot tell.

        The search begins at the end, because the log of a partition can be long.
        """
        log, count = self._copy.log, 16
        while True:
            after, highest = max(log.last - count, since, log.first - 1), 0
            for page in log.pages(after):
                highest = max([highest, *(entry.origins.get(origin, 0) for entry in page)])
                yield from self._copy.datastore.pause()
            if highest or after == since:
                return highest
            if after < log.first:
                return None
            count *= 8
