"""Finds the blind overwrites that a leader's datastore has executed, and that its log does not have.

A transaction stores its request numbers in the datastore. It gets no entry if the node stops, the connection breaks or
the clock jumps. An elected leader then checkpoints the keys. An isolated leader hands over only its log, so it executes
such an overwrite again, as a late one. Other requests get "outcome unknown".

A hand-over omits checkpoints. So until those are committed, a leader logs such an overwrite without executing it.

Invariant: a leader confirms an overwrite only if it is committed or would be handed over. The outbox then forgets it.
"""

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import entry_of
from dynomite_mp.protocol.log.messages import BLIND, Role, role_of
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.log.checkpointed_overwrites import checkpointed_in
from dynomite_mp.replication.log.local_copy import LocalCopy


class UnloggedOverwrites:
    """Valid for one term."""

    def __init__(self, copy: LocalCopy, *, is_isolated: bool) -> None:
        self._copy, self._is_isolated = copy, is_isolated
        self._numbers: dict[int, range] = {}  # by origin

    @property
    def are_checkpointed(self) -> bool:
        return not self._is_isolated or (self._copy.has_position and not self._copy.dirty)

    def has(self, origin: int, request: Request) -> Job[bool]:
        """Return whether the log still needs a request that comes again."""
        copy = self._copy
        if request.kind != BLIND or (self.are_checkpointed and not self._awaits_commit()):
            return False
        if origin not in self._numbers:
            logged = yield from self._last_logged(origin, min(request.since, copy.commit))
            if logged is None and self.are_checkpointed and copy.log.acknowledged_after <= request.since:
                logged = 0  # a dropped entry may have had it, and the table of changed keys shows the later writes
            self._numbers[origin] = range(0) if logged is None else range(logged + 1, copy.origins.get(origin, 0) + 1)
        return request.number in self._numbers[origin]

    def remove(self, origin: int, number: int) -> None:
        """Take note that the next entry has this request."""
        numbers = self._numbers[origin]
        self._numbers[origin] = range(max(number + 1, numbers.start), numbers.stop)

    def _firsts(self) -> list[int]:
        """Return the first entries of the epochs that have committed nothing. They claim all executed requests."""
        return [seq for term, seq in self._copy.log.terms if role_of(term) is Role.LEADER and seq > self._copy.commit]

    def _awaits_commit(self) -> bool:
        entries = (self._copy.log.read(seq, 0) for seq in self._firsts())
        return any(not found or checkpointed_in(entry_of(found[0])) for found in entries)

    def _last_logged(self, origin: int, since: int) -> Job[int | None]:
        """Return the origin's highest number behind entry `since`, or None if the log cannot tell.

        The search begins at the end, because the log of a partition can be long.
        """
        log, count, firsts = self._copy.log, 16, self._firsts()
        while True:
            after, highest = max(log.last - count, since, log.first - 1), 0
            for page in log.pages(after):
                highest = max([highest, *(entry.origins.get(origin, 0) for entry in page if entry.seq not in firsts)])
                yield from self._copy.datastore.pause()
            if highest or after == since:
                return highest
            if after < log.first:
                return None
            count *= 8
