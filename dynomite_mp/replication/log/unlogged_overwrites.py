"""Finds the blind overwrites that a leader's datastore has executed, and that its log lacks.

A transaction stores its request numbers in the datastore. It gets no entry if the node stops, the connection breaks or
the clock jumps. An elected leader then restates the keys. An isolated leader hands over only its log, so it executes
such an overwrite again, as a late one. Other requests get "outcome unknown".

A hand-over omits restated values. They also lack the times by which late overwrites are ordered. So a leader logs such
an overwrite without executing it again, unless another late one has replaced its value meanwhile.
So does a leader that has rebased its log. It omits the keys that its table of changed keys shows to be written later.

Invariant: a leader confirms an overwrite only if it is committed or would be handed over. The outbox then forgets it.
"""

from collections.abc import Collection

from dynomite_mp.datastore.interface import Job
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
from dynomite_mp.replication.log.entry_log import BLIND_REPLY, rows_about
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.overwrites import Acknowledgement


class UnloggedOverwrites:
    """Valid for one term."""

    def __init__(self, copy: LocalCopy, *, is_isolated: bool) -> None:
        self._copy = copy
        self._is_isolated = is_isolated
        self._numbers: dict[int, range] = {}  # by origin
        self._restated: dict[int, range] = {}  # the same for those whose effects are in restated values
        self._restated_at: dict[int, int] = {}  # the entry with those values

    def has(self, asked: Asked, unlogged: Keys) -> Job[bool]:
        """Return whether a request that comes again must be executed. The next entry will write `unlogged`."""
        copy, origin = self._copy, asked.origin
        if asked.request.kind != BLIND:
            return False
        if not self._is_isolated or (copy.has_position and not copy.dirty):
            return (yield from self._is_replaced(asked, unlogged))
        if origin not in self._numbers:
            logged = yield from self._last_logged(origin, min(asked.request.since, copy.commit))
            self._numbers[origin] = range(0) if logged is None else range(logged + 1, copy.origins.get(origin, 0) + 1)
        return asked.request.number in self._numbers[origin]

    def remove(self, asked: Asked) -> None:
        for numbers in (one for one in (self._numbers, self._restated) if asked.origin in one):
            numbers[asked.origin] = range(
                max(asked.request.number + 1, numbers[asked.origin].start), numbers[asked.origin].stop
            )

    def _is_restated(self, asked: Asked) -> Job[bool]:
        origin, request = asked.origin, asked.request
        if origin not in self._restated:
            self._restated[origin] = yield from self._only_restated(origin, min(request.since, self._copy.commit))
        return request.number in self._restated[origin]

    def _is_replaced(self, asked: Asked, unlogged: Keys) -> Job[bool]:
        """Return whether another blind overwrite was executed on a restated value, and not compared with this one."""
        log, request = self._copy.log, asked.request
        keys = {write[KEYS][0] for write in request.payload}
        if request.since + 1 < log.first:  # if the log had had this request, a row would have at least its time
            earliest_us = Acknowledgement(0, request.since, request.timestamp, request.protocol).earliest_us
            rows = [one for one in log.changes.get(keys).values() if one.blind_origin not in (0, asked.origin)]
            elected = next((seq for _, seq in log.terms if seq > request.since), log.last)
            if any(one.seq > elected and one.timestamp < earliest_us for one in rows):
                logged = yield from self._last_logged(asked.origin, request.since, dict(log.terms).values())
                return (logged or 0) < request.number
        if not (yield from self._is_restated(asked)):
            return False
        for page in log.pages(self._restated_at[asked.origin]):
            blind = (one[WRITES] for entry in page for one in entry.operations if one[REPLY] == BLIND_REPLY)
            if any(write[KIND] == OVERWRITE and not keys.isdisjoint(write[KEYS]) for own in blind for write in own):
                return True
            yield from self._copy.datastore.pause()
        return bool(unlogged.among(list(keys)))

    def source_of(self, origin: int) -> int:
        """Return the source for `to_keep`. A hand-over must not repeat what a committed value has."""
        return AT_ONE if self._restated_at[origin] > self._copy.commit else AT_QUORUM

    def to_keep(self, asked: Asked) -> Job[list[Write]]:
        """Return what the log needs of a request that comes again. These writes execute nothing."""
        origin, request = asked.origin, asked.request
        if request.kind != BLIND or request.number > self._copy.origins.get(origin, 0):
            return []
        if not (yield from self._is_restated(asked)):
            return []
        self.remove(asked)
        writes = request.payload if request.since + 1 >= self._copy.log.first else self._not_overtaken(request)
        return [(CANCELLED, 0, (), b"", pack(writes), 0)] if writes else []

    def _not_overtaken(self, request: Request) -> list[Write]:
        """The dropped entries may have had this request, and a hand-over must not undo the writes behind it."""
        rows = {write[KEYS][0]: rows_about(write[KEYS][0], write[DATABASE]) for write in request.payload}
        changes = self._copy.log.changes.get({row for own in rows.values() for row in own})
        likely_us = Acknowledgement(0, request.since, request.timestamp, request.protocol).likely_us
        later = {key for key, one in changes.items() if one.seq > request.since and one.timestamp >= likely_us}
        return [write for write in request.payload if later.isdisjoint(rows[write[KEYS][0]])]

    def _only_restated(self, origin: int, since: int) -> Job[range]:
        """Only the first entry of an epoch claims requests that the log lacks."""
        log, claims = self._copy.log, {}
        firsts = [seq for term, seq in log.terms if role_of(term) is Role.LEADER and seq > since]
        is_rebased = log.first in firsts and log.term_at(log.first - 1) < 0 and log.acknowledged_after <= since
        for entry in (entry_of(packed) for seq in firsts for packed in log.read(seq, 0)):
            if is_rebased or any(one[WRITES] and one[WRITES][0][KIND] == RESTATE for one in entry.operations):
                claims[entry.seq] = entry.origins.get(origin, 0)
        logged = (yield from self._last_logged(origin, since, firsts)) if claims else None
        logged = 0 if logged is None and claims and is_rebased else logged
        self._restated_at[origin] = max(claims, key=claims.__getitem__, default=0)
        return range(0) if logged is None else range(logged + 1, max(claims.values()) + 1)

    def _last_logged(self, origin: int, since: int, skipped: Collection[int] = ()) -> Job[int | None]:
        """Return the origin's highest number behind entry `since`, or None if the log cannot tell.

        The search begins at the end, because the log of a partition can be long.
        """
        log, count = self._copy.log, 16
        while True:
            after, highest = max(log.last - count, since, log.first - 1), 0
            for page in log.pages(after):
                highest = max([highest, *(entry.origins.get(origin, 0) for entry in page if entry.seq not in skipped)])
                yield from self._copy.datastore.pause()
            if highest or after == since:
                return highest
            if after < log.first:
                return None
            count *= 8
