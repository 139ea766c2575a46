"""The requests of one transaction of a leader, and their replies."""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.work import Work
from dynomite_mp.protocol.log.entries import OVERWRITE, Entry, Write
from dynomite_mp.protocol.log.records import Asked
from dynomite_mp.protocol.log.slices import Keys, as_writes
from dynomite_mp.replication.datacenters.arrivals import Arrivals
from dynomite_mp.replication.log.checkpointed_overwrites import Overwritten
from dynomite_mp.replication.log.entry_log import ALL_KEYS

WORKS_MOST: Final = 1024
KEYS_MOST: Final = 4096
BYTES_MOST: Final = 4 << 20
LIMIT_SHARE: Final = 16  # of the datastore's limit; the rest is for the last request, the probes and the record
REMOTE_WRITES_MOST: Final = 4096
"""Far fewer than a shipper has in flight, so that the next ones are here when a transaction ends."""


class Answer:
    """The reply to a request, and the level that it waits for. None: the reply is no longer known."""

    def __init__(self, asked: Asked, level: int, reply: bytes | None) -> None:
        self.sender, self.origin, self.number = asked.sender, asked.origin, asked.request.number
        self.level, self.reply = level, reply


class Unanswered:
    """The answers of one batch and level, until the entry `seq` and that round of Appends are acknowledged."""

    def __init__(self, seq: int, in_round: int, made_ms: float, answers: list[Answer]) -> None:
        self.seq, self.round, self.made_ms, self.answers = seq, in_round, made_ms, answers
        self.messages: Sequence[Sequence[bytes]] = ()
        self.sent = 0
        """The last entry up to `seq` that other datacenters get."""
        self.ready_ms: float | None = None
        """Since when it waits only for in-sync followers."""


class Batch:
    def __init__(self, started_us: int, limit_bytes: int = 0) -> None:
        self.most_bytes = min(limit_bytes // LIMIT_SHARE or BYTES_MOST, BYTES_MOST)
        self.started_us = started_us
        self.works: list[Work] = []
        self.heads: list[tuple[int, int, int, bytes | None, int]] = []
        """For each work: origin, number, timestamp, the reply if it is known beforehand, and source."""
        self.asked: list[Asked] = []
        self.ends: list[int] = []
        """Behind the works of each request."""
        self.answers: list[Answer] = []
        self.origins: dict[int, int] = {}
        self.journal = Keys()
        self.overwrites: list[Overwritten] = []
        self.wanted: dict[int, list[bytes]] = {}
        """By the number of a merged request: the keys whose whole values its sender is to send."""
        self.has_commands = False
        """It has writes that are not overwrites. A late overwrite has to go underneath those."""
        self.protocol = self.size_bytes = self.remote_writes = 0
        self.entry: Entry | None = None
        self.messages: list[Sequence[bytes]] = []
        self.notes: list[Write] = []
        """Writes without a command, for the other datacenters."""
        self.arrivals: Arrivals | None = None
        self.last_remote: Asked | None = None
        """The last request of another datacenter."""
        self.is_sent = False
        """The other datacenters get the entry even if it has no writes for them."""

    def add(self, work: Work, origin: int, number: int, timestamp: int, reply: bytes | None, source: int) -> None:
        self.works.append(work)
        self.heads.append((origin, number, timestamp, reply, source))
        self.size_bytes += work.size_bytes
        if work.is_write:
            if number >= self.origins.get(origin, 0):
                self.origins[origin] = number
            self.journal.update(work.keys)
            if work.has_other_keys:
                self.journal.add(ALL_KEYS)

    def end_request(self, asked: Asked) -> None:
        """Assign the works since the last call to this request."""
        self.asked.append(asked)
        self.ends.append(len(self.works))

    def answers_at(self, level: int) -> list[Answer]:
        return [answer for answer in self.answers if answer.level == level]

    def has_room(self) -> bool:
        if self.remote_writes >= REMOTE_WRITES_MOST:
            return False
        return len(self.works) < WORKS_MOST and len(self.journal) < KEYS_MOST and self.size_bytes < self.most_bytes

    def meets(self, overwrites: Sequence[Write], origin: int) -> bool:
        """Return whether another origin's request may write one of those keys."""
        if len(self.origins) <= (origin in self.origins):
            return False
        return self.journal.has(ALL_KEYS) or bool(self.journal.among(as_writes(overwrites).keys_of(OVERWRITE)))

    def admits(self, work: Work) -> bool:
        """Return whether the work can join this batch. A connection speaks one protocol version at a time, and a watch
        must see the writes before it."""
        if work.protocol and self.protocol and work.protocol != self.protocol:
            return False
        if work.watched and (self.journal.has(ALL_KEYS) or self.journal.among(work.watched)):
            return False
        self.protocol = self.protocol or work.protocol
        return True
