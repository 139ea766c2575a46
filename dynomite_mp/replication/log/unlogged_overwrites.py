"""Finds the blind overwrites that an isolated leader's datastore has executed, and that its log lacks.

A transaction stores its request numbers in the datastore. It gets no entry if the node stops, the connection breaks or
the clock jumps. An elected leader then restates the keys. An isolated leader hands over only its log, so it executes
such an overwrite again, as a late one. Other requests get "outcome unknown".

Invariant: an isolated leader confirms an overwrite only once its log has it, because the outbox then forgets it.
"""

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.messages import BLIND
from dynomite_mp.protocol.log.records import Asked
from dynomite_mp.replication.log.local_copy import LocalCopy


class UnloggedOverwrites:
    """Valid for one term."""

    def __init__(self, copy: LocalCopy, *, is_isolated: bool) -> None:
        self._copy = copy
        self._is_isolated = is_isolated
        self._numbers: dict[int, range] = {}  # by origin

    def has(self, asked: Asked) -> Job[bool]:
        copy, origin = self._copy, asked.origin
        if not self._is_isolated or asked.request.kind != BLIND or (copy.has_position and not copy.dirty):
            return False
        if origin not in self._numbers:
            logged = yield from self._last_logged(origin, min(asked.request.since, copy.commit))
            self._numbers[origin] = range(0) if logged is None else range(logged + 1, copy.origins.get(origin, 0) + 1)
        return asked.request.number in self._numbers[origin]

    def remove(self, asked: Asked) -> None:
        self._numbers[asked.origin] = range(asked.request.number + 1, self._numbers[asked.origin].stop)

    def _last_logged(self, origin: int, since: int) -> Job[int | None]:
        """Return the origin's highest number behind entry `since`, or None if the log cannot tell.

        The search begins at the end, because the log of a partition can be long.
        """
        log, count = self._copy.log, 16
        while True:
            after, highest = max(log.last - count, since, log.first - 1), 0
            for page in log.pages(after):
                highest = max(highest, *(entry.origins.get(origin, 0) for entry in page))
                yield from self._copy.datastore.pause()
            if highest or after == since:
                return highest
            if after < log.first:
                return None
            count *= 8
