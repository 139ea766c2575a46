"""What one node does about the map that it knows, with its datastore and its log.

    copying      it copies the ranges that it gains (intake.py)
    paused       it holds requests --> drained --> all are drained: it reports its positions
                 --> all positions agree: it freezes its replicas --> stores the first records --> prepared
    no change    it deletes the keys and logs that it no longer needs (cleanup.py)

A node that has missed a switch first saves the writes that it has acknowledged since (missed_switch.py).

Invariants:
- from its report "prepared" until it knows the next map, a node changes no key. That also holds after a restart;
- it copies and deletes nothing while its datastore has a position that is later than its map.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from dynomite_mp.datastore.interface import DatastoreTrouble, Job
from dynomite_mp.protocol.log.entries import RESERVED, Position
from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.protocol.log.moves import Declined, Merged, Pull, Pulled, Report, Unmerged
from dynomite_mp.replication.datacenters.copied_part import has_part_of_keys
from dynomite_mp.replication.datacenters.reloads import has_evicted
from dynomite_mp.replication.log.later_logs import ADVICE, PROBLEM, LaterPositions
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.local_copy import CLOCK_NOTE_MS
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.moves import next_logs
from dynomite_mp.replication.moves.answers import is_exact
from dynomite_mp.replication.moves.cleanup import Cleanup, former_shards
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.intake import Intake
from dynomite_mp.replication.moves.last_copies import Holders
from dynomite_mp.replication.moves.leftovers import NAME
from dynomite_mp.replication.moves.merging import Sender, serving_leader
from dynomite_mp.replication.moves.missed_switch import OldWrites
from dynomite_mp.replication.moves.pauses import agreed_positions, last_positions
from dynomite_mp.replication.moves.ports import MapStore, MoveHost, OldWritesStep
from dynomite_mp.replication.moves.ranges import EVERYTHING, union
from dynomite_mp.replication.moves.restored_files import doubt_votes, note_restored_map
from dynomite_mp.replication.moves.transfer import Interrupted

log = logging.getLogger("dynomite_mp.io")

NO_LEADER: Final = "shard %s has no elected leader; if most of its replicas are lost, run `dynomite-mp recover`"
OLD_WRITES: Final = "it has writes from before it learned of the last switch; every other datacenter needs its leaders"


class LocalSteps:
    def __init__(
        self,
        host: MoveHost,
        limits: Limits,
        store: MapStore,
        send: Callable[[MapNode, Pull | Unmerged], None],
        hears: Callable[[str], bool],
    ) -> None:
        self._host = host
        self._limits = limits
        self._store = store
        self._send = send
        self._hears = hears
        self._is_connected = False
        self._job: Job[None] | None = None
        self._intake: Intake | None = None
        self._cleanup: Cleanup | None = None
        self._later = LaterPositions()
        self._old_writes: OldWrites | None = None
        self._failures = 0
        self._trouble = ""
        self._now_ms = self._next_ms = self._exchange_ms = self._connects_ms = 0.0
        self._noted_ms = 0  # the clock's last stored reading
        self._connection = 0  # of the log, when its datastore was last checked for leftovers
        self._is_drained = False
        self._unchecked: set[str] = set()  # replicas whose connections have not answered since the first records
        # It may have reported that it is prepared before it was restarted.
        self._is_frozen = store.stored.map is not None and store.stored.map.is_paused
        doubt_votes(store)
        if (own := store.stored.map) and (store.stored.held or not self.is_active):  # a new disk holds no ranges
            former = self.former_shards(own, store.stored.id)
            note_restored_map(host.disk, former, own.layout.shards_at(store.stored.id))

    @property
    def _takes_part(self) -> bool:
        stored = self._store.stored
        return stored.map is not None and bool(stored.map.target) and stored.id in stored.map.participants

    @property
    def is_active(self) -> bool:
        return self._takes_part or self._store.stored.has_leftovers or bool(self._store.stored.old_writes)

    @property
    def is_working(self) -> bool:
        """Whether it is copying or deleting keys."""
        is_cleaning = self._is_connected and self._cleanup and (self._cleanup.is_deleting or self._cleanup.returning)
        return bool(is_cleaning or self._old_writes or (self._intake and self._intake.ranges))

    @property
    def _has_no_log(self) -> bool:
        stored = self._store.stored
        has_replicas = stored.map is not None and stored.id in stored.map.voters and stored.map.layout.has_log
        return has_replicas and self._host.log is None

    @property
    def _replicas(self) -> list[Replica]:
        return list(self._host.log.replicas.values()) if self._host.log is not None else []

    # ---- events

    def on_map(self, before: ClusterMap, after: ClusterMap) -> None:
        self._is_drained, self._is_frozen, self._noted_ms = False, False, 0
        self._cleanup = self._old_writes = None
        if not self._takes_part or before.next_generation != after.next_generation:
            self._intake, self._failures, self._trouble, self._next_ms = None, 0, "", 0.0
            self._job, self._is_connected = None, False
            self._connects_ms = self._host.monotonic_us() / 1000 + self._limits.silence_ms
            self._host.connect(False)

    def declare_lost(self, cluster_map: ClusterMap) -> None:
        """Stop this node's elections and full syncs from waiting for the nodes that the map calls dead."""
        members = [member for one, member in cluster_map.layout.members.items() if one in cluster_map.dead]
        for replica in self._replicas:
            replica.on_decide(Decide(members))

    def on_datastore(self, is_connected: bool) -> None:
        if self._intake is not None:
            self._give_up("its datastore was disconnected")
        self._is_connected, self._job, self._cleanup = is_connected, None, None

    def on_replies(self, replies: Any) -> None:
        """Pass the datastore's replies to the job. None starts the job."""
        if self._job is None:
            return
        try:
            self._exchange_ms = self._now_ms
            self._host.exchange(self._job.send(replies))
        except StopIteration:
            self._job = None
        except (Interrupted, DatastoreTrouble, OSError) as problem:
            self._job = None
            self._give_up(str(problem))

    def on_answer(self, answer: Pulled | Declined) -> None:
        if self._intake is not None:
            self._intake.on_answer(answer)

    def on_merged(self, merged: Merged) -> None:
        if own := self._old_writes or (self._cleanup and self._cleanup.returning):
            own.sender.on_merged(merged)

    def on_part(self, address: str, shard: str, now_ms: float) -> None:
        if self._intake is not None:
            self._intake.on_part(address, shard, now_ms)

    def _reload(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        return keys if self._intake is None else self._intake.reload(keys)

    def _give_up(self, why: str) -> None:
        log.warning("this node starts its part of the topology change again: %s", why)
        self._intake = self._cleanup = self._old_writes = None
        self._failures, self._trouble = self._failures + 1, why
        self._next_ms = self._now_ms + self._limits.silence_ms

    # ---- acting

    def act(self, now_ms: float, reports: Mapping[str, Report | None]) -> None:
        """Take this node's next step of the change. `reports` are those of the participants, this node included, on the
        present map."""
        self._now_ms, cluster_map = now_ms, self._store.stored.map
        if cluster_map is None:
            return
        self._note_outdated()
        self._host.connect(self.is_active)
        self.restrain()
        job = None
        if not self.is_active:
            self._cleanup = None
        elif self._store.stored.old_writes:
            try:
                job = self._save_old_writes(cluster_map, reports)
            except OSError as failure:
                self._give_up(str(failure))
        elif self._takes_part and cluster_map.is_paused:
            job = self._pause(cluster_map, reports)
        elif not self._later.allow(cluster_map.version):
            job = self._read_positions(cluster_map.version) if self._is_free else None
        else:
            job = self._copy(cluster_map, reports) if self._takes_part else self._clean(cluster_map, reports)
        self.restrain()
        if job is not None:
            self._job = job
            self.on_replies(None)

    def _note_outdated(self) -> None:
        """Check for restored leftovers. A datastore that has returned to a state from before a change has that change's
        leftovers again."""

        def look(replica: Replica) -> Job[None]:
            """Look for the move's record. The deletion of leftovers ends with that record. A datastore that loses its
            last writes has it again."""
            is_gone = yield from replica.copy.datastore.missing([RESERVED + NAME.encode()])
            stored = self._store.stored
            if stored.map and not self.is_active and (not is_gone or self.former_shards(stored.map, stored.id)):
                replica.copy.promise(may_be_outdated=True)

        node = self._host.log
        if node is not None and node.connection != self._connection and not self.is_active:
            self._connection = node.connection
            for replica in self._replicas[:1]:
                replica.add_task(look(replica))
        outdated = [replica.copy for replica in self._replicas if replica.copy.ballot.may_be_outdated]
        if not outdated or self._takes_part or self._job is not None:  # a job relies on `held` until it ends
            return
        stored = replace(self._store.stored, held=EVERYTHING, has_leftovers=True, awaits_others=True)
        if self._store.save(stored):
            self._cleanup = None
            try:
                for copy in outdated:
                    copy.promise(may_be_outdated=False)
            except OSError as failure:
                self._trouble = f"a ballot cannot be stored: {failure.strerror}; check the disk of data_dir"

    def restrain(self) -> None:
        """Hold requests and freeze replicas as the map demands. A new log needs this before its first turn."""
        self._host.hold(self._store.stored.map is not None and self._store.stored.map.is_paused)
        if self._host.log is not None:
            self._host.log.reload_moving = self._reload
            self._host.log.freeze(self._is_frozen or self._store.stored.old_writes is OldWritesStep.COLLECT)

    @property
    def has_started_empty(self) -> bool:
        """Whether a replica has lost the keys of the switch, and no operator has accepted that."""
        return any(one.copy.ballot.empty_at and one.copy.ballot.has_lost_writes for one in self._replicas)

    @property
    def may_have_evicted(self) -> bool:
        return any(has_evicted(one.copy) for one in self._replicas)

    @property
    def has_part_of_keys(self) -> bool:
        return any(has_part_of_keys(one.copy.origins) for one in self._replicas)

    @property
    def has_job(self) -> bool:
        return self._job is not None

    @property
    def _is_free(self) -> bool:
        return self._is_connected and self._job is None and self._now_ms >= self._next_ms

    def _read_positions(self, version: int) -> Job[None]:
        if self._host.has_checked_positions():
            self._later.note_none()
            return
        yield from self._later.read(self._host.datastore(NAME, ()), version)
        if self._later.exceed(version):
            self._next_ms = self._now_ms + self._limits.silence_ms

    def _copy(self, cluster_map: ClusterMap, reports: Mapping[str, Report | None]) -> Job[None] | None:
        stored = self._store.stored
        if self._intake is None and self._is_free:
            intake = Intake(self._host, self._limits, cluster_map, stored.id, self._send, self._failures)
            if self._store.save(replace(stored, held=union(stored.held, intake.ranges), has_leftovers=True)):
                self._intake = intake
        if self._intake is not None:
            self._intake.note_reports({one: report for one, report in reports.items() if report and self._hears(one)})
        return self._transfer(cluster_map.version, None)

    def _transfer(self, version: int, ends: Mapping[str, Position] | None) -> Job[None] | None:
        if self._intake is None:
            return None
        try:
            self._intake.ask(self._now_ms, ends, self._hears)
        except Interrupted as problem:
            self._give_up(str(problem))
            return None
        return self._intake.next_job(self._now_ms, version) if self._is_free else None

    def _pause(self, cluster_map: ClusterMap, reports: Mapping[str, Report | None]) -> Job[None] | None:
        node, stored = self._host.log, self._store.stored
        is_idle = not self._host.has_requests() and (node is None or node.is_drained)
        self._is_drained |= is_idle or stored.id not in cluster_map.voters
        if self._is_frozen:
            self._note_clock(cluster_map)
        job, intake = self._transfer(cluster_map.version, last_positions(reports)), self._intake
        others = {name: one for name, one in reports.items() if name != stored.id}
        own = None if job is not None or agreed_positions(others) is None else self.report(reports)
        if intake is None or agreed_positions({**others, stored.id: own}) is None:
            return job
        self._is_frozen |= not any(replica.has_job for replica in self._replicas)
        homes = next_logs.latest_homes(report.homes for report in reports.values() if report)
        if self._is_frozen and self._is_free and intake.prepared != (cluster_map.version, homes):
            flushes = dict(item for one in (*reports.values(), own) if one for item in one.flushes.items())
            losses = next_logs.ranges_with_losses(cluster_map, {**reports, stored.id: own})
            return self._prepare(intake.prepare(cluster_map, homes, flushes, losses))
        return None

    def _note_clock(self, paused: ClusterMap) -> None:
        """Store the clock's highest reading for the new replicas. If it was ahead, keys have expired early, and neither
        a frozen replica nor a finished copy deals with that."""
        reading_ms = max(self._host.wall_us() // 1000, self._intake.clock_ms if self._intake else 0)
        if reading_ms > self._noted_ms + CLOCK_NOTE_MS:
            try:
                for shard in paused.next_layout.shards_at(self._store.stored.id):
                    disk = self._host.disk(shard.name)
                    disk.note_clock(max(reading_ms, disk.noted_clock_ms))
            except OSError as failure:  # the pause then fails
                self._give_up(f"the clock's reading cannot be stored: {failure.strerror}; check the disk of data_dir")
            self._noted_ms = reading_ms

    def _prepare(self, storing: Job[None]) -> Job[None]:
        """Prepare the new logs. A replica's connection that answers afterwards shows that the records are in the
        datastore that it wrote."""

        def check(replica: Replica, unchecked: set[str]) -> Job[None]:
            yield from replica.copy.datastore.pause()
            unchecked.discard(replica.shard.name)

        self._unchecked = {replica.shard.name for replica in self._replicas}
        yield from storing
        for replica in self._replicas:
            replica.add_task(check(replica, self._unchecked))

    def _clean(self, cluster_map: ClusterMap, reports: Mapping[str, Report | None]) -> Job[None] | None:
        if self._cleanup is None:
            self._cleanup = Cleanup(self._host, self._store, cluster_map, partial(Sender, self._limits, self._send))
        elif self._cleanup.has_deleted:
            self._trouble = ""
        return self._cleanup.next_job(self._now_ms, reports, self._holders(reports), is_free=self._is_free)

    def _holders(self, reports: Mapping[str, Report | None]) -> Holders:
        return Holders(self._store.stored, reports, is_cache=self._limits.is_cache)

    def _save_old_writes(self, cluster_map: ClusterMap, reports: Mapping[str, Report | None]) -> Job[None] | None:
        def collect(writes: OldWrites) -> Job[None]:
            yield from writes.collect()
            if not self._store.save(replace(self._store.stored, old_writes=OldWritesStep.SEND)):
                raise Interrupted("the cluster map cannot be written")

        stored = self._store.stored
        if self._old_writes is None and (former := self.former_shards(cluster_map, stored.id)):
            if not self._is_free or any(replica.shard.name in former for replica in self._replicas):
                return None
            sender, is_cache = Sender(self._limits, self._send), self._limits.is_cache
            self._old_writes = OldWrites(self._host, cluster_map, stored.id, former, sender, is_cache=is_cache)
        writes = self._old_writes
        if writes is not None and stored.old_writes is OldWritesStep.COLLECT:
            return collect(writes) if self._is_free else None
        is_sent = writes is None or writes.send(self._now_ms, reports)
        if is_sent and writes is not None and writes.is_beside_others:  # former files would cause a cleanup
            self._host.remove_files(self.former_shards(cluster_map, stored.id))
        if is_sent and self._store.save(replace(stored, old_writes=OldWritesStep.NONE)):
            if writes is not None and writes.sender.dropped:
                log.error("%d writes from before this node knew the map could not be merged", writes.sender.dropped)
            self._old_writes = None
        return None

    def former_shards(self, cluster_map: ClusterMap, me: str) -> list[str]:
        return former_shards(self._host, cluster_map, me)

    # ---- what the others are told

    def report(self, reports: Mapping[str, Report | None], *, was_removed: bool = False) -> Report:
        stored, replicas, intake = self._store.stored, self._replicas, self._intake
        report = partial(Report, was_removed=was_removed)
        if self._has_no_log:
            return report(waits_for="it does not run the replication log", has_failed=True)
        report = partial(report, is_serving=all(map(is_exact, replicas)), is_cleaning=stored.has_leftovers)
        incomplete = [one.shard.name for one in replicas if next_logs.is_incomplete(one, in_change=self._takes_part)]
        report = partial(report, incomplete=incomplete)
        if stored.map is not None and (node := stored.map.layout.nodes.get(stored.id)):
            leading = list(filter(serving_leader, replicas))
            led = {one.shard.name: int(next_logs.holding_of(stored.map, node.dc, one)) for one in leading}
            elected = ((one.copy, one.role) for one in replicas if one in leading or is_exact(one))
            terms = ((copy, copy.log.last_terms(role.term)) for copy, role in elected if isinstance(role, Leader))
            histories = {copy.name: (copy.ballot.log_id, own, copy.log.first) for copy, own in terms}
            report = partial(report, histories=histories)
            if stored.map.generation and not stored.map.target:
                held = ((one.shard, next_logs.switched_ranges(stored.map, one)) for one in replicas)
                report = partial(report, switched={shard.name: own for shard, own in held if own is not None})
            report = partial(report, led=led)
        elif stored.map is not None and not self._takes_part:
            report = partial(report, has_set_aside=self._host.has_set_aside())
        if stored.old_writes:
            return report(is_cleaning=True, waits_for=self._store_trouble or OLD_WRITES, has_failed=True)
        if stored.map is not None and self.is_active and self._later.exceed(stored.map.version):
            return report(waits_for=f"{PROBLEM}; {ADVICE}", has_failed=True, is_cleaning=not self._takes_part)
        if stored.map is None or not self._takes_part:
            return report(**self._about_leftovers(reports)) if stored.map and stored.has_leftovers else report()
        keys, size_bytes = intake.copied if intake is not None else (0, 0)
        report = partial(report, is_cleaning=False, copied_keys=keys, copied_bytes=size_bytes)
        if not stored.map.is_paused:
            return report(waits_for=self._waits_for(stored.map))
        fields: dict[str, Any] = {"is_drained": self._is_drained, "has_failed": intake is None}
        others = (one for name, one in reports.items() if name != stored.id)
        if intake is not None and self._is_drained and all(one and one.is_drained for one in others):
            fields |= {"positions": self._positions(stored.map, intake), "homes": next_logs.homes_of(replicas)}
            fields["flushes"] = next_logs.flushes_of(stored.map.participants[stored.id].dc, replicas)
            fields["clock_us"] = next_logs.last_clock(replicas) if fields["positions"] else 0
            if self._is_frozen and not self._unchecked and intake.prepared:
                version, homes = intake.prepared
                if version == stored.map.version:
                    fields |= {"is_prepared": True, "prepared_homes": homes}
        return report(**fields)

    def _about_leftovers(self, reports: Mapping[str, Report | None]) -> dict[str, Any]:
        holders, trouble = self._holders(reports), self._store_trouble or self._trouble
        own = {"returns_keys": self._store.stored.awaits_others and holders.are_only_copies}
        fields: dict[str, Any] = self._cleanup.report(holders) if self._cleanup is not None else own
        return fields | {"waits_for": trouble} if trouble and not fields.get("has_last_copies") else fields

    @property
    def _store_trouble(self) -> str:
        if self._job is not None and self._now_ms > self._exchange_ms + 2 * self._limits.silence_ms:
            return "its datastore does not answer"
        return "" if self._is_connected or self._now_ms < self._connects_ms else "its datastore is not connected"

    def _positions(self, cluster_map: ClusterMap, intake: Intake) -> list[tuple[str, Position]] | None:
        lost = [cluster_map.layout.members[one] for one in cluster_map.lost]
        copies, datacenter = intake.positions(), cluster_map.participants[self._store.stored.id].dc
        if copies is None or not all(next_logs.is_settled(replica, lost) for replica in self._replicas):
            return None
        if self._clock_obstacle(cluster_map):
            return None
        own = [(f"{datacenter}/{one.shard.name}", (one.copy.log.term, one.copy.log.last)) for one in self._replicas]
        return [*own, *copies]

    def _clock_obstacle(self, cluster_map: ClusterMap) -> str:
        is_exempt = self._limits.is_cache and all(one.copy.datastore.flush_rules for one in self._replicas)  # memcached
        skews_us = self._host.log.clock_skews_us() if self._host.log is not None and not is_exempt else {}
        slower = next_logs.slower_giver(cluster_map, self._store.stored.id, skews_us)
        return f"its clock is ahead of that of {slower.address}; set the clocks" if slower else ""

    def _waits_for(self, cluster_map: ClusterMap) -> str:
        """Return what this node waits for before a pause. A pause is short only if every log is nearly up to date, and
        the future peers are connected."""
        if self._intake is None:
            return self._store_trouble or self._trouble or "it is about to copy keys"
        lost = [cluster_map.layout.members[one] for one in cluster_map.lost]
        for replica in self._replicas:
            name, role = replica.shard.name, replica.role
            if not replica.leader:
                return NO_LEADER % name
            if not is_exact(replica) or replica.is_resting:
                return replica.trouble or f"its replica of shard {name} is not in sync"
            if isinstance(role, Leader) and (behind := next_logs.lagging(role, lost, self._limits.silence_ms)):
                return f"{behind} is behind in shard {name}"
        if waits_for := self._clock_obstacle(cluster_map) or self._intake.waits_for(self._now_ms):
            waits_for = self._store_trouble or waits_for
            return f"{waits_for} (attempt {self._failures + 1}: {self._trouble})" if self._failures else waits_for
        address = self._host.unconnected()
        return f"it is not connected to {address} yet" if address else ""
