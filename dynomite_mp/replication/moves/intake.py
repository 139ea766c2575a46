"""One node's copies for the next generation: which ranges it needs, where they come from, and how fast.

    delete leftovers of those ranges --> transfer.Transfer for each shard --> store the first records of the new logs

An Intake lives as long as its datastore connection and its change. Whatever interrupts it, the next one starts over.
That deletes the copy, which may be the last one (leftovers.py). So an Intake deletes keys only while each source has a
replica that reports, on the same map, that it is in sync. Silence ends an Intake only once such a replica is heard.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import COMMAND, SEQ, Position
from dynomite_mp.protocol.log.moves import Declined, Pull, Pulled, Report
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.moves import next_logs
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.leftovers import NAME, Copy, Leftovers, full_name
from dynomite_mp.replication.moves.ports import MoveHost
from dynomite_mp.replication.moves.ranges import Ranges, union, without
from dynomite_mp.replication.moves.sources import sources_of
from dynomite_mp.replication.moves.transfer import Interrupted, Transfer

FOLLOW_MS: Final = 20  # between two pulls that ask only for entries
AGAIN_MS: Final = 200  # until a pull is repeated
KEY_BYTES: Final = 256  # each key counts so much more against the rate, for the CPU time that it takes
NO_LEADER: Final = "it keeps its earlier copy until it hears the leader of each source"
FULL: Final = "its datastore is out of memory; raise maxmemory, or abort the change"


@dataclass(slots=True)
class Source:
    transfer: Transfer
    nodes: Sequence[MapNode]
    """The shard's replicas. The first one is asked."""
    pull: Pull | None = None
    pulled: Pulled | None = None
    """The answer to `pull`, until it is being taken."""
    is_taking: bool = False
    sent_ms: float = 0.0
    answered_ms: float = 0.0
    clock_ms: int = 0
    """The highest reading of this node's clock when it sent `pull`."""
    is_arriving: bool = False
    """Parts of the answer have arrived."""
    objection: str = ""
    """Why the replica has declined `pull`."""

    @property
    def copy(self) -> Copy:
        return self.transfer.key, self.transfer.ranges

    @property
    def complaint(self) -> str:
        what = f"cannot send keys: {self.objection}" if self.objection else "does not answer"
        return f"its source {self.nodes[0].address} {what}"


class Intake:
    """`send(node, pull)` asks a replica. `failures` of earlier copies decide which one, so that all get a turn."""

    def __init__(
        self,
        host: MoveHost,
        limits: Limits,
        cluster_map: ClusterMap,
        me: str,
        send: Callable[[MapNode, Pull], None],
        failures: int,
    ) -> None:
        self._host = host
        self._limits = limits
        self._map = cluster_map
        self._send = send
        self._node = cluster_map.participants[me]
        self._shards = cluster_map.next_layout.shards_at(me)
        self.ranges: Ranges = without(cluster_map.next_layout.ranges_of(me), cluster_map.layout.ranges_of(me))
        self._store = host.datastore(NAME, self.ranges)
        self._leftovers: Leftovers | None = None  # until the record is read
        self._sources = self._find_sources(failures)
        self._has_begun = False
        self._obstacle = ""  # to the deletion of leftovers
        self._doubtful: Ranges | None = None  # see Leftovers
        self._jobs: set[Job[None]] = set()  # see Transfer.forget_links
        self._pause = 0  # the map's version in the stored first records
        self._has_withdrawn = False
        self._patience_ms = max(limits.timeout_ms, 4 * limits.silence_ms) * (1 + failures)  # DUMP may take long
        self.clock_ms = 0  # its highest reading
        self._scanning_ms = -math.inf  # when it last had pages to copy
        self._page_ms = 0.0  # when the rate allows the next page
        self.prepared: tuple[int, dict[int, int]] | None = None
        """The map's version and the homes in the first records. None: the copy has changed since they were stored."""

    def _find_sources(self, failures: int) -> list[Source]:
        sources = []
        for shard, ranges, nodes in sources_of(self._map, self._node, self.ranges):
            transfer = Transfer(
                full_name(shard), shard.name, ranges, self._host.keys_in(ranges), self._host.nonce(),
                is_limited=self._map.rate > 0,
            )  # fmt: skip
            turn = failures % len(nodes)
            sources.append(Source(transfer, nodes[turn:] + nodes[:turn]))
        return sources

    @property
    def copied(self) -> tuple[int, int]:
        """Keys and bytes."""
        transfers = [source.transfer for source in self._sources]
        return sum(one.copied_keys for one in transfers), sum(one.copied_bytes for one in transfers)

    @property
    def _is_full(self) -> bool:
        return self._store.is_full and not self._store.evicts

    def waits_for(self, now_ms: float) -> str:
        """Return what the intake still waits for. The copied keys must be on disk before the switch, because they may
        have been there for years."""
        if self._is_full and self._sources:
            return FULL
        transfers = [source.transfer for source in self._sources]
        is_ready = self._has_begun and all(one.is_nearly_exact for one in transfers)
        if is_ready and now_ms < self._scanning_ms + self._host.sync_ms:
            return "its datastore is writing the keys to disk"
        if is_ready or not self._has_begun:
            return "" if is_ready else self._obstacle or "it is deleting old keys of the ranges that it gains"
        late_ms = now_ms - 2 * self._limits.silence_ms
        waiting = [one for one in self._sources if one.pull and not one.pulled]
        reasons = [one.trouble for one in transfers if one.trouble]
        reasons += [one.complaint for one in waiting if one.objection or one.answered_ms < late_ms]
        reasons += [f"it is receiving large values from {one.nodes[0].address}" for one in waiting if one.is_arriving]
        is_scanning = any(one.is_scanning for one in transfers)
        return next(iter(reasons), "it is copying keys" if is_scanning else "its copy is catching up with new writes")

    def positions(self) -> list[tuple[str, Position]] | None:
        """Return the position of each copy, or None unless all copies are exact."""
        found = []
        for source in self._sources:
            transfer = source.transfer
            if transfer.position is None or transfer.is_scanning or transfer.dirty or source.pulled or source.is_taking:
                return None
            found.append((transfer.key, transfer.position))
        return found if self._has_begun else None

    def reload(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        """See Transfer."""
        for source in self._sources:
            keys = source.transfer.reload(keys)
        return keys

    def _forget_links(self) -> None:
        jobs = {one.job for one in self._host.log.replicas.values() if one.job} if self._host.log else set()
        if jobs.isdisjoint(self._jobs):
            self._jobs = jobs
            for source in self._sources:
                source.transfer.forget_links()

    def note_reports(self, heard: Mapping[str, Report]) -> None:
        """Call this before `next_job`, with the reports of the nodes that can be heard."""
        if self._has_begun or self._leftovers is None:
            return
        self._doubtful = self._leftovers.doubtful(heard)
        self._obstacle = NO_LEADER if self._doubtful is None else ""
        for source in self._sources:
            reports = [heard[node.id] for node in source.nodes if node.id in heard]
            if not any(report.is_serving for report in reports):
                what = "cannot send keys: it is not in sync" if reports else "does not answer"
                self._obstacle = f"its source {source.nodes[0].address} {what}"

    def on_answer(self, answer: Pulled | Declined) -> None:
        for source in self._sources:
            if source.pull is None or source.pull.number != answer.number or source.pulled is not None:
                continue
            if isinstance(answer, Declined):
                source.objection = answer.reason
            else:
                source.pulled = source.transfer.join(source.pull, answer)

    def on_part(self, address: str, shard: str, now_ms: float) -> None:
        """Count a source as responsive when a part of its answer arrives."""
        for source in self._sources:
            if (source.nodes[0].address, source.transfer.shard) == (address, shard) and source.pull is not None:
                source.sent_ms = source.answered_ms = now_ms
                source.is_arriving, source.objection = True, ""

    def _pull(self, source: Source, pull: Pull) -> None:
        pull = pull._replace(is_remote=source.nodes[0].dc != self._node.dc)
        source.pull, source.clock_ms, source.is_arriving, source.objection = pull, self.clock_ms, False, ""
        self._send(source.nodes[0], pull)

    def ask(self, now_ms: float, ends: Mapping[str, Position] | None, hears: Callable[[str], bool]) -> None:
        """Send the pulls that are due. In a pause, `ends` has the positions that replicas have reported."""
        self.clock_ms = max(self.clock_ms, self._host.wall_us() // 1000)
        for source in self._sources if self._has_begun else ():
            transfer, node = source.transfer, source.nodes[0]
            if source.is_taking:
                continue
            source.answered_ms = source.answered_ms or now_ms
            if source.pull is not None:
                if now_ms > source.answered_ms + self._patience_ms and any(hears(one.id) for one in source.nodes):
                    raise Interrupted(source.complaint)
                # The first one is lost if its source has not started the log yet. A late page is more likely slow than
                # lost, and a repeated pull makes the source read it twice. The waits double.
                is_page = transfer.position is not None and source.pull.cursor is not None
                again_ms = max(AGAIN_MS, self._limits.silence_ms) if is_page else AGAIN_MS
                if source.pulled is None and now_ms > 2 * source.sent_ms - source.answered_ms + again_ms:
                    source.sent_ms = now_ms
                    self._send(node, source.pull)
                continue
            wants_page = transfer.is_scanning and now_ms >= self._page_ms and not self._is_full
            is_due = now_ms >= source.sent_ms + (self._limits.silence_ms if transfer.trouble else FOLLOW_MS)
            if ends is not None:
                is_due = ends.get(transfer.key, transfer.position) != transfer.position or bool(transfer.dirty)
            if is_due or transfer.is_behind or (wants_page and not transfer.trouble):
                source.sent_ms = source.answered_ms = now_ms
                self._pull(source, transfer.pull(self._host.nonce(), wants_page=wants_page))

    def next_job(self, now_ms: float, version: int) -> Job[None] | None:
        """`version` is that of the present map."""
        if 0 < self._pause < version:
            return self._withdraw_positions()
        if (leftovers := self._leftovers) is None:
            return self._open()
        if not self._has_begun:
            is_due = now_ms >= leftovers.due_ms and not self._obstacle
            return self._begin(leftovers, now_ms, self._doubtful) if is_due and self._doubtful is not None else None
        source = min((one for one in self._sources if one.pulled), key=lambda one: one.sent_ms, default=None)
        return self._take(leftovers, source, now_ms) if source is not None else None

    def _open(self) -> Job[None]:
        leftovers = Leftovers(self._host, self._map, self._node.id, self._store, (yield from self._store.open()))
        leftovers.commits = {source.copy: () for source in self._sources} | leftovers.commits
        yield from self._store.save(leftovers.record)
        self._leftovers = leftovers

    def _begin(self, leftovers: Leftovers, now_ms: float, doubtful: Ranges) -> Job[None]:
        """Delete one page of leftovers. Before the first page, it stores the records of the new logs."""
        if not self._has_withdrawn:
            yield from self._withdraw_positions()
            self._has_withdrawn = True
        if self.ranges:
            yield from leftovers.delete_page(now_ms, doubtful)
        if leftovers.is_done or not self.ranges:
            leftovers.forget(self.ranges)
            leftovers.commits |= {source.copy: () for source in self._sources}
            yield from self._store.save(leftovers.record)
            self._has_begun = True

    def _withdraw_positions(self) -> Job[None]:
        """Store that the new logs have no position. After a pause that has ended without a switch, the keys change
        again, so a snapshot with that pause's records would claim other keys than it has."""
        self.prepared, self._pause = None, 0
        for shard in self._shards:
            disk = self._host.disk(shard.name)  # its directory tells the cleanup which record to delete
            if disk.load("ballot") not in (None, next_logs.missed_ballot()):
                disk.save("ballot", next_logs.missed_ballot(), sync=True)
        records = {shard.name: next_logs.empty_record(self._map) for shard in self._shards}
        if (yield from self._store_records(records)) is None and self._has_begun and not self._store.evicts:
            raise Interrupted("its datastore has been flushed")

    def _take(self, leftovers: Leftovers, source: Source, now_ms: float) -> Job[None]:
        self._forget_links()
        pull, pulled = source.pull, source.pulled
        assert pull is not None and pulled is not None
        skew_ms = 2 * self._limits.skew_ms
        if pulled.clock_ms and not source.clock_ms - skew_ms <= pulled.clock_ms <= self.clock_ms + skew_ms:
            # The datastore whose clock is ahead has expired keys early.
            raise Interrupted(f"its clock differs from that of its source {source.nodes[0].address}; set the clock")
        source.pull, source.pulled, source.is_taking = None, None, True
        if pulled.entries or pulled.writes:
            self.prepared = None
        if pulled.writes and self._map.rate:
            cost_bytes = sum(len(write[COMMAND]) + KEY_BYTES for write in pulled.writes)
            self._page_ms = max(self._page_ms, now_ms - FOLLOW_MS) + 1000 * cost_bytes / self._map.rate
        may_go_on = now_ms >= self._page_ms and not self._is_full
        if may_go_on and (ahead := source.transfer.pull_after(pull, pulled, self._host.nonce())):
            self._pull(source, ahead)
        if pulled.commit and pulled.commit[SEQ] and not self._limits.is_cache:
            leftovers.commits[source.copy] = pulled.log_id, *pulled.commit
        yield from source.transfer.take(self._store, leftovers.record, pull, pulled)
        is_last_page = pull.cursor is not None and not source.transfer.is_scanning
        if self._is_full or is_last_page:  # only the next write shows whether it is full now
            yield from self._store.save(leftovers.record)
        taken_ms = self._host.monotonic_us() / 1000
        if pull.cursor is not None:
            self._scanning_ms = taken_ms
        if source.pull is not None:
            source.sent_ms = source.answered_ms = taken_ms
        source.is_taking = False

    def prepare(self, paused: ClusterMap, homes: dict[int, int], flushes: dict[int, int], losses: Ranges) -> Job[None]:
        """Store the first state of each new log. `losses` are the tokens with lost writes. Raise Interrupted."""
        self.prepared, self._pause = None, paused.version
        records = {one.name: next_logs.first_record(paused, self._node.dc, one, homes, flushes) for one in self._shards}
        if (yield from self._store_records(records)) is None and not self._store.evicts:
            raise Interrupted("its datastore has been flushed")
        replicas = self._host.log.replicas.values() if self._host.log else ()
        evicted = union(*(one.shard.ranges for one in replicas if one.copy.ballot.may_have_evicted))
        for shard in self._shards:
            ballot = next_logs.first_ballot(paused, shard, losses, evicted)
            self._host.disk(shard.name).save("ballot", ballot, sync=True)
        self.prepared = paused.version, homes

    def _store_records(self, records: Mapping[str, bytes]) -> Job[bytes | None]:
        """Return the move's own record. The connection watches one record at a time, and that one in the end."""
        for name, record in records.items():
            store = self._host.datastore(name, ())
            yield from store.open()
            yield from store.save(record)
        return (yield from self._store.open())
