"""Answers the pulls of future owners, and takes the answers to this node's pulls.

The replica's copy.Source reads the values, as it does for a sync. A large answer travels through a Bulk, so it resumes
after a lost connection, and delays no report or heartbeat. The link to another datacenter may be slow, so nearly
every answer counts as large there.
"""

from collections.abc import Callable
from typing import Any, Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import COMMAND, unpack
from dynomite_mp.protocol.log.messages import Contents, Fetch, Part, Receipt, known
from dynomite_mp.protocol.log.moves import Declined, PartReceipt, Pull, Pulled, PulledPart
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.log.bulk import VALUES, WINDOW, Bulk
from dynomite_mp.replication.log.follower import Follower
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.moves.ports import MoveHost
from dynomite_mp.replication.moves.ranges import union

ENTRIES_BYTES: Final = 2 << 20
PART_FACTOR: Final = 8  # parts are larger than between replicas, because each of them is a frame of its own


def is_exact(replica: Replica) -> bool:
    """Return whether its datastore is the result of its log, which an elected leader has made."""
    role, copy = replica.role, replica.copy
    is_led = (isinstance(role, Leader) and role.is_elected and role.term == copy.log.term) or (
        isinstance(role, Follower) and role.is_matched
    )
    may_differ = copy.dirty or copy.ballot.has_prior_keys or copy.expired_ms
    return is_led and copy.contents is Contents.EXACT and not may_differ


def _objection(replica: Replica) -> str:
    if is_exact(replica) and not (replica.source.has_wrong_clock or replica.is_resting):
        return ""
    return replica.trouble or ("it is not in sync" if replica.leader else "its shard has no elected leader")


class Answers:
    """`send(address, message)` is best effort."""

    def __init__(self, host: MoveHost, limits: Limits, send: Callable[[str, Any], None]) -> None:
        self._host = host
        self._send = send
        self._bulk = Bulk("", limits._replace(part_bytes=PART_FACTOR * limits.part_bytes), host.nonce)
        self._remote: set[str] = set()  # the addresses in other datacenters that have pulled
        self._remote_bulk = Bulk("", limits, host.nonce, self._remote)
        self._whole_bytes = WINDOW * PART_FACTOR * limits.part_bytes
        self._queued: dict[tuple[str, str], int] = {}  # the pull whose answer was queued last, by address and shard

    @property
    def _now_ms(self) -> float:
        return self._host.monotonic_us() / 1000

    def _bulk_to(self, address: str) -> Bulk:
        return self._remote_bulk if address in self._remote else self._bulk

    def tick(self) -> None:
        for bulk in (self._bulk, self._remote_bulk):
            bulk.tick(self._now_ms)
            for address in bulk.queues:
                self._send_due(address)

    def _send_due(self, address: str) -> None:
        for shard, part in self._bulk_to(address).due(address, self._now_ms):
            self._send(address, PulledPart(shard, part))

    def on_receipt(self, address: str, message: PartReceipt) -> None:
        self._bulk_to(address).on_receipt(address, message.shard, known(Receipt, message.receipt), self._now_ms)
        self._send_due(address)

    def on_part(self, address: str, message: PulledPart) -> list[Pulled]:
        """Return the messages that this part completes."""
        receipt, frames = self._bulk.on_part(address, message.shard, known(Part, message.part), self._now_ms)
        self._send(address, PartReceipt(message.shard, receipt))
        return [known(Pulled, unpack(frame)) for frame in frames]

    def on_pull(self, address: str, pull: Pull) -> None:
        node = self._host.log
        if node is None or (replica := node.replicas.get(pull.shard)) is None:
            self._send(address, Declined(pull.number, "it has not started the shard's log"))
        elif not replica.is_open or replica.is_resting:
            self._send(address, Declined(pull.number, replica.trouble or "its replica is not running"))
        else:
            replica.add_task(self._answer(address, replica, pull, lambda: node.connection))

    def _answer(self, address: str, replica: Replica, pull: Pull, connection: Callable[[], int]) -> Job[None]:
        (self._remote.add if pull.is_remote else self._remote.discard)(address)
        channel, bulk = (pull.shard, VALUES), self._bulk_to(address)
        whole_bytes = bulk.part_bytes(address) if pull.is_remote else self._whole_bytes

        def send(part: Pulled) -> None:
            size_bytes = sum(map(len, part.entries)) + sum(len(write[COMMAND]) for write in part.writes or ())
            if not (part.part or part.has_more or size_bytes > whole_bytes):
                self._send(address, part)
                return
            self._queued[address, pull.shard] = pull.number
            bulk.add(address, channel, pack(part._replace(entries=()) if part.has_more else part), self._now_ms)
            self._send_due(address)

        if bulk.is_sending(address, channel) and self._queued[address, pull.shard] == pull.number:
            return
        bulk.cancel(address, channel)
        if objection := _objection(replica):
            self._send(address, Declined(pull.number, objection))
        elif pulled := (yield from self._read(address, replica, pull)):
            pulled = pulled._replace(connection=connection(), clock_ms=self._host.wall_us() // 1000)
            commit = replica.copy.log.position_at(min(replica.copy.commit, pulled.seq))
            pulled = pulled._replace(log_id=replica.copy.ballot.log_id, commit=commit)
            if pull.scan:
                yield from replica.source.send_in_parts(pulled, send)
            else:
                self._send(address, pulled)

    def _read(self, address: str, replica: Replica, pull: Pull) -> Job[Pulled | None]:
        """Return the entries behind the pull's position. If they reach the end of the log, also the values at that
        end."""
        log, source = replica.copy.log, replica.source
        term, seq = pull.position or (log.term, log.last)
        if seq > log.last or log.term_at(seq) != term:
            return Pulled(pull.number, None)
        source.retain(address, seq + 1)
        entries: list[bytes] = []
        size_bytes = 0
        while seq < log.last and size_bytes < ENTRIES_BYTES:
            if not (packed := log.read(seq + 1)):
                return Pulled(pull.number, None)
            entries += packed
            seq, size_bytes = seq + len(packed), size_bytes + sum(map(len, packed))
        pulled = Pulled(pull.number, (log.term_at(seq), seq), 0, entries, None, pull.cursor)
        if seq < log.last:
            return pulled
        fetch = Fetch(0, pull.number, pull.keys, None, pull.page_keys, pull.is_portable, scan=pull.scan, skip=pull.skip)
        fetches = [fetch] * bool(pull.keys) + [fetch._replace(cursor=pull.cursor)] * (pull.cursor is not None)
        pulled, owns = pulled._replace(writes=(), cursor=None), self._host.keys_in(union(pull.ranges))
        for fetch in fetches:
            if (values := (yield from source.read(address, fetch, owns))) is None:
                return None
            if values.is_void:
                return Pulled(pull.number, None, is_void=True)
            assert not isinstance(values.cursor, bytes)
            pulled = pulled._replace(writes=[*(pulled.writes or ()), *values.writes], cursor=values.cursor)
        return pulled
