"""A coordinator's outbox: the blind overwrites that it has acknowledged, and that no leader has confirmed yet.

    take --> the run of this turn --> log: appended to a file, and sent in the coordinator's Stream --> acknowledge

A process that starts sends what its predecessors have left in the file, before any request of its own.

Invariants:
- an overwrite is in the file and on its way to the leader before its client gets the reply;
- its timestamp and the uncertainty bound the leader's clock at that reply; see overwrites.Acknowledgement;
- if the leader's clock was set back since, the uncertainty reaches back to that reply by the present clock;
- its `since` counts in the log of the leader that gets it. An isolated leader, or one of an unclean election, may have
  given the sequence numbers that the coordinator had seen to later writes. A new log uses the epochs again too;
- it sets a deadline only while all reachable clocks agree, because a leader with another clock may execute the write.
"""

import logging
from collections import deque
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from dynomite_mp.protocol.log.entries import DEADLINE, EPOCH, unpack
from dynomite_mp.protocol.log.messages import AT_ANY, BLIND, Status
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.slices import Strings, Writes
from dynomite_mp.replication.log.entry_log import shared_through
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.outboxes import Outboxes
from dynomite_mp.replication.log.overwrites import SET_BACK_US, packed_uncertainty
from dynomite_mp.replication.log.ports import Records
from dynomite_mp.replication.log.stream import Pending, Stream

log = logging.getLogger("dynomite_mp.io")

WRITES_MOST: Final = 4096  # beyond these a client waits for the leader, which bounds the lag
BYTES_MOST: Final = 16 << 20
SLOW_LINK_US: Final = 1000  # a shorter round trip bounds the leader's clock better than NTP does


class Outbox:
    """That of another datacenter's shard has no `records`, and stays empty."""

    def __init__(
        self, env: Environment, shard: str, stream: Stream, outboxes: Outboxes, records: Records | None
    ) -> None:
        self._env = env
        self._host = env.host
        self._shard = shard
        self._stream = stream
        self._outboxes = outboxes
        self._records = records
        self.earlier = self._recover()
        """The streams of earlier processes, which go first."""
        self.run: Pending | None = None
        """The overwrites of this turn."""
        self._logged: list[Pending] = []  # runs whose clients are about to get their replies
        self._unconfirmed: deque[Pending] = deque()  # oldest first
        self._size_bytes = self._writes = 0
        self._epoch = 0, 0  # with the id of its log before it
        self._boot = hash(env.limits.machine_boot)  # it fits into 64 bits
        self._trimmed_ms = 0.0
        outboxes.shards.append(self)

    def _recover(self) -> list[Stream]:
        streams: dict[int, Stream] = {}
        if self._records is None:
            return []
        number = self._records.first
        while number <= self._records.last:
            records = self._records.read(number, 1 << 20)
            number = max(number + len(records), self._records.first)  # behind a damaged record, which was reported
            for origin, requests in map(unpack, records):
                stream = streams.setdefault(origin, Stream(self._env, self._shard, origin, lambda *_: None))
                for own, kind, level, protocol, payload, seen, timestamp in requests:
                    run = Pending(kind, level, protocol, payload, timestamp=timestamp, number=own)
                    run.seen, run.since = (None, seen) if isinstance(seen, int) else (seen, seen[-1])  # int: 0.3.0
                    stream.take(run)
        return list(streams.values())

    def note_leader(self, status: Status) -> None:
        """Record a new leader. Call this before anything is sent to it."""
        self._epoch = status.log_id, max(status.term, status.commit[EPOCH])
        for run in self.runs():
            if run.seen is not None:
                log_id, epoch, seq = run.seen[-3:]
                run.since = shared_through(status.terms, (epoch, seq)) if log_id == status.log_id else 0

    def compare_clocks(self) -> None:
        """Call this before the overwrites are sent again. The monotonic clock tells their age. After a reboot, only a
        timestamp in the future shows a step, and all writes that this node had not seen then count as later."""
        now_us, monotonic_us = self._leader_time_us(), self._env.monotonic_us()
        for run in self.runs() if now_us else ():
            boot, taken_us = (run.seen or ())[:-3] or (None, 0)
            latest_us = now_us - (monotonic_us - taken_us if boot == self._boot else 0)
            if run.timestamp > latest_us + SET_BACK_US:
                earliest_us = latest_us if boot == self._boot else 0
                run.protocol = packed_uncertainty(earliest_us, earliest_us, run.timestamp)

    # ---- what it holds

    @property
    def leader(self) -> str:
        return self._stream.leader

    @property
    def writes(self) -> int:
        return self._writes + sum(map(len, self.earlier))

    @property
    def since(self) -> int | None:
        """The entry that the oldest overwrite came after."""
        return next((run.since for run in self.runs()), None)

    def runs(self) -> Iterator[Pending]:
        return chain(*(stream.sent.values() for stream in self.earlier), self._unconfirmed)

    def has_unconfirmed(self, serial: int) -> bool:
        """Return whether the leader has not yet confirmed an overwrite up to that one."""
        return bool(self._unconfirmed) and self._unconfirmed[0].barrier <= serial

    def answer(self, asker: Any, command: bytes, token: int, protocol: int) -> bool:
        """Answer a read if it can. A later write of the key that was answered would have confirmed the overwrite."""
        write = self._outboxes.tokens.newest(token)
        if write is None or not self._stream.leader:
            return False
        reply = self._env.commands.answer(command, write, protocol, self._leader_time_us() // 1000)
        if reply is not None:
            self._host.reply(asker, reply)
        return reply is not None

    # ---- a turn

    def take(self, askers: list[Any], commands: Strings, since: int) -> int:
        """Take the first commands while they are blind overwrites, and return their number."""
        run, room = self.run, WRITES_MOST - self._writes
        if room <= 0 or self._size_bytes >= BYTES_MOST:
            return 0
        timestamp = self._leader_time_us() if run is None else run.timestamp
        if self._env.peers.skewed and not self._env.peers.skewed.isdisjoint(self._env.peers.routes):
            room = self._count_without_deadline(commands.part(0, room), timestamp // 1000)
        writes = Writes()
        taken = self._env.commands.blind(commands.part(0, room), timestamp // 1000, writes) if timestamp else 0
        if not taken or 0 < self._env.transaction_bytes < 2 * (writes.size_bytes + (run.size_bytes if run else 0)):
            return 0  # an acknowledged run that no datastore takes would depose every leader
        if run is None:
            self._outboxes.serial += 1
            run = self.run = Pending(BLIND, AT_ANY, 0, Writes())
            run.since, run.timestamp, run.barrier = since, timestamp, self._outboxes.serial
            run.seen = self._boot, self._env.monotonic_us(), *self._epoch, since
            self._stream.take(run)
            self._unconfirmed.append(run)
        self._outboxes.tokens.add(run.payload, writes)
        run.askers += askers[:taken]
        run.size_bytes += writes.size_bytes
        self._size_bytes += writes.size_bytes
        self._writes += len(writes)
        return taken

    def _count_without_deadline(self, commands: Strings, now_ms: int) -> int:
        writes = Writes()
        count = self._env.commands.blind(commands, now_ms, writes)
        return next((at for at, write in enumerate(writes) if write[DEADLINE] > 0), count)

    def log(self) -> list[Pending]:
        """End the run of this turn, and return what the stream has to send."""
        run, self.run = self.run, None
        if run is None:
            return []
        assert self._records is not None
        if self._stream.leader:  # no earlier than the last of them has come
            run.timestamp = max(run.timestamp, self._leader_time_us())
            run.protocol = self._uncertainty_us(run.timestamp)
        stored = run.number, run.kind, run.level, run.protocol, run.payload, run.seen, run.timestamp
        try:
            self._records.append([pack((self._stream.origin, [stored]))])
            self._logged.append(run)
        except OSError as failure:  # they are answered when the leader has them
            log.error("shard %s: the outbox cannot be written: %s", self._shard, failure.strerror)
        return [run]

    def send_earlier(self) -> None:
        while self.earlier and not self.earlier[0]:
            del self.earlier[0]
        if self.earlier:
            self.earlier[0].set_leader(self._stream.leader, self._stream.term)
            self.earlier[0].send([])

    def acknowledge(self) -> None:
        """Acknowledge the logged overwrites. Call this when the turn's frames are sent, so that an overwrite leaves
        before its client's next write."""
        while self._logged:
            self._reply(self._logged.pop(0))

    def _reply(self, run: Pending) -> None:
        askers, run.askers, give, ok = run.askers, [], self._host.reply, self._env.commands.ok
        for asker in askers:
            give(asker, ok)

    def _leader_time_us(self) -> int:
        """Return a time no earlier than the leader's clock, so an overwrite never loses to one that the leader executed
        before."""
        if self._stream.leader == self._env.me:
            return self._env.wall_us()
        offset_us = self._env.peers.offset_us(self._stream.leader)
        return 0 if offset_us is None else self._env.monotonic_us() + offset_us

    def _uncertainty_us(self, timestamp: int) -> int:
        """Return by how much the leader's clock may be behind that timestamp. An entry that this node has is in the
        past, so a replica that is in sync knows exactly which writes had ended. Behind a slow link it is not in sync,
        so it adds an estimate: its own clock if that is plausible."""
        if self._stream.leader == self._env.me:
            return 0
        lowest_us = self._env.monotonic_us() + self._env.peers.lowest_offset_us(self._stream.leader)
        bounds = lowest_us, self._env.applied_us.get(self._shard, 0)
        earliest_us = max([one for one in bounds if 0 < one <= timestamp] or [timestamp])
        if timestamp - earliest_us < SLOW_LINK_US:
            return timestamp - earliest_us
        own_us = self._env.wall_us()
        likely_us = own_us if lowest_us <= own_us <= timestamp else (lowest_us + timestamp) // 2
        return packed_uncertainty(earliest_us, min(likely_us, timestamp), timestamp)

    # ---- confirmations

    def confirm(self, run: Pending) -> None:
        """Take a run that the stream no longer has. Earlier runs have older values, and must answer no read."""
        self._reply(run)
        unconfirmed = self._unconfirmed
        for earlier in unconfirmed:
            self._outboxes.tokens.remove(earlier.payload)
            if earlier is run:
                break
        while unconfirmed and unconfirmed[0].number not in self._stream.sent:
            self._size_bytes -= unconfirmed[0].size_bytes
            self._writes -= len(unconfirmed.popleft().payload)

    def tick(self) -> None:
        if self.earlier:
            self.earlier[0].tick()
        if self._env.now_ms > self._trimmed_ms + self._env.heartbeat_ms:
            self.trim()

    def trim(self) -> None:
        """Remove the confirmed records. A record is confirmed when its last request is."""
        if self._records is None or self._records.last < self._records.first or self.earlier:
            return
        self._trimmed_ms = self._env.now_ms
        try:
            if not self._unconfirmed:
                self._records.reset(self._records.last)
            else:  # each record has one run, so all but the last so many are confirmed
                self._records.trim(self._records.last - len(self._unconfirmed), 0, 1 << 62)
        except OSError as failure:
            log.error("shard %s: the outbox cannot be trimmed: %s", self._shard, failure.strerror)
