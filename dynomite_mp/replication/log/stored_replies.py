"""The replies of repeated requests. The log has them, so any new leader can read them."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    AT_QUORUM,
    CHECKPOINT,
    KEYS,
    KIND,
    NUMBER,
    ORIGIN,
    REPLY,
    SOURCE,
    WRITES,
    Operation,
    unpack,
)
from dynomite_mp.protocol.log.messages import MERGE, MERGE_OPERATIONS
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.replication.log.change_table import WANTED_KEY
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.scans import Scan

REPLY_BYTES_KEPT: Final = 1 << 20


def shortened(reply: bytes, origin: int, number: int, batch: Sequence[Asked], error: bytes) -> bytes | None:
    """Return what the log stores of a reply above REPLY_BYTES_KEPT. Joined commands keep the smallest replies."""
    requests = (one.request for one in batch if (one.origin, one.request.number) == (origin, number))
    if all(type(one.payload) is bytes for one in requests):
        return None
    replies, room_bytes = list(unpack(reply)), REPLY_BYTES_KEPT // 2  # the rest is for the errors
    for at in sorted(range(len(replies)), key=lambda at: len(replies[at])):
        room_bytes -= len(replies[at])
        replies[at] = replies[at] if room_bytes >= 0 else error
    return pack(replies)


class OriginScan(NamedTuple):
    scan: Scan
    operations: dict[int, Operation]
    """Those that the scan has found, by their request numbers."""


class StoredReplies:
    """For requests that come again."""

    def __init__(self, copy: LocalCopy) -> None:
        self._copy = copy
        self._scans: dict[int, OriginScan] = {}

    def find(self, origin: int, number: int, since: int) -> Job[bytes | None]:
        if origin not in self._scans or self._scans[origin].scan.since > since:
            self._scans[origin] = OriginScan(Scan(since, since), {})
        scan, found = self._scans[origin]
        scan.is_used = True
        for at, page in enumerate(self._copy.log.pages(scan.seq) if scan.seq < self._copy.log.last else ()):
            if at:
                yield from self._copy.datastore.pause()
            for operation in (operation for entry in page for operation in entry.operations):
                if operation[ORIGIN] == origin:
                    found[operation[NUMBER]] = operation
                elif operation[WRITES] and operation[WRITES][0][KIND] == CHECKPOINT:
                    _forget_checkpointed(found, {write[KEYS][0] for write in operation[WRITES]})
            scan.seq = page[-1].seq
        return found[number][REPLY] if number in found else None

    def repeat(self, origin: int, request: Request) -> Job[bytes | None]:
        """Return the reply that the request has got. The table of changed keys keeps the replies to hand-overs."""
        log, reply = self._copy.log, (yield from self.find(origin, request.number, request.since))
        if reply is not None or request.kind != MERGE:
            return reply
        keys = [key for one in request.payload[MERGE_OPERATIONS] for write in one[WRITES] for key in write[KEYS]]
        rows = log.changes.get({WANTED_KEY % (origin, key) for key in keys})  # first: damage shortens the span
        if log.acknowledged_after > request.since:
            return None
        return pack([key for key in keys if WANTED_KEY % (origin, key) in rows])

    def needs_majority(self, origin: int, number: int) -> bool:
        """Return whether the request that `find` has just found would be dropped by a hand-over."""
        found = self._scans[origin].operations.get(number) if origin in self._scans else None
        return found is not None and found[SOURCE] == AT_QUORUM

    def forget_unused(self) -> None:
        self._scans = {origin: kept for origin, kept in self._scans.items() if kept.scan.is_used}
        for scan, _ in self._scans.values():
            scan.is_used = False


def _forget_checkpointed(found: dict[int, Operation], keys: set[bytes]) -> None:
    """Forget the operations on checkpointed keys. A new leader may have missed the effect of these operations, so their
    replies may not hold."""
    for number in [at for at, one in found.items() if any(not keys.isdisjoint(write[KEYS]) for write in one[WRITES])]:
        del found[number]
