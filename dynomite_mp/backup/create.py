"""Takes a backup: one current replica of every token range is read, and stored as an RDB file.

    node's admin port --> snapshot or scan --> keys of the ranges --> RDB --> gzip --> location

All source nodes are read at the same time, a thread for each. If one fails, its ranges are taken from other racks. The
data passes through this process, so nodes need neither a shared directory nor credentials for the object store.
"""

import contextlib
import functools
import hashlib
import itertools
import logging
import secrets
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Final

from dynomite_mp.backup import disk_snapshot
from dynomite_mp.backup.cluster import ASKED_AT_ONCE, Cluster, Member, Report, members_of
from dynomite_mp.backup.connection import Connection
from dynomite_mp.backup.currency import has_begun_sync
from dynomite_mp.backup.key_set import KeySet
from dynomite_mp.backup.location import Location, LocationError
from dynomite_mp.backup.manifest import FORMAT, BackupFile, Manifest, Ranges, check_name, write_manifest
from dynomite_mp.backup.progress import Progress
from dynomite_mp.backup.proof import Proof
from dynomite_mp.backup.rdb_file import Batch, RdbWriter, compressed, header_of, read_batches
from dynomite_mp.backup.replica import PsyncRefused, Replica
from dynomite_mp.backup.servers import Clock, Memcached, RedisServer, fetched
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.continuum import Continuum
from dynomite_mp.membership.topology import LARGEST_TOKEN
from dynomite_mp.protocol.redis.snapshot import RdbReader

log = logging.getLogger(__name__)

PROGRESS_EVERY_S: Final = 1.0
STALE_MS: Final = 5000  # a node is stale if a write has waited this long for it
CURRENT_S: Final = 5.0  # an election or a short catch-up ends within this time
RETRY_S: Final = 0.5
PAUSE_MS: Final = 30_000  # ends by itself if this process dies


@dataclass(frozen=True, slots=True)
class CreateOptions:
    name: str | None = None
    datacenter: str | None = None
    rack: str | None = None
    allows_stale: bool = False
    pauses: bool = False
    follow_interval_s: float = 0.0


def objections(reports: Mapping[Member, Report | BackupError]) -> dict[Member, str]:
    """Return why each node that may be missing writes should not be a source."""
    answered = {member: report for member, report in reports.items() if isinstance(report, dict)}
    found = {}
    for row in (row for report in answered.values() for row in report["backlog"]):
        for member in reports:
            if row["for"] == member.id and (row["is_dirty"] or row["oldest_ms"] > STALE_MS):
                found[member] = "other nodes hold writes that it has missed"
            elif row["for"] == f"datacenter {member.datacenter}" and row["is_dirty"]:
                found[member] = "its datacenter has missed writes and needs a repair"
    keeping = [m for m, one in answered.items() if one.get("datastore_ids") and one.get("evicted_keys") is None]
    for member in (m for m, one in answered.items() if one.get("evicted_keys") is not None):
        if any(other.datacenter == member.datacenter and other.rack != member.rack for other in keeping):
            found[member] = "its datastore evicts keys, and that of another rack does not"
    found |= dict.fromkeys(_with_less_memory(reports), "it has evicted keys, and another rack has more memory")
    found |= {member: f"it is {report['state']}" for member, report in answered.items() if report["state"] != "NORMAL"}
    return found


def _with_less_memory(asked: Mapping[Member, Report | BackupError]) -> Iterator[Member]:
    """Yield the nodes that have evicted keys which a larger rack of their datacenter may still have."""
    unknown = {(member.datacenter, member.rack) for member, one in asked.items() if not isinstance(one, dict)}
    reports = {m: one for m, one in asked.items() if isinstance(one, dict) and (m.datacenter, m.rack) not in unknown}
    room = Counter[tuple[str, str]]()
    for member, report in reports.items():
        room[member.datacenter, member.rack] += report.get("memory_limit_bytes", 0)
    for member, report in reports.items():
        most_bytes = max(size_bytes for (name, _), size_bytes in room.items() if name == member.datacenter)
        if report.get("evicted_keys") and 0 < room[member.datacenter, member.rack] < most_bytes:
            yield member


def doubts(cluster: Cluster, members: Collection[Member]) -> dict[Member, str]:
    """Return why each of these nodes that cannot show that it has all acknowledged writes should not be a source."""

    def ask(member: Member) -> str:
        try:
            return cluster.doubt(member)
        except BackupError as error:
            return str(error)

    with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
        return {member: why for member, why in zip(members, pool.map(ask, members), strict=True) if why}


def plan(
    ranges: Ranges, members: list[Member], ranks: Mapping[Member, tuple[object, ...]]
) -> dict[Member | None, Ranges]:
    """Give each part of the ranges to its owner with the lowest rank. None gets the parts with no ranked owner."""
    racks = [[one for one in members if one.rack == rack] for rack in sorted({member.rack for member in members})]
    rings = [(rack, Continuum([member.tokens for member in rack])) for rack in racks]
    bounds = sorted({token for member in members for token in member.tokens})
    chosen: dict[Member | None, Ranges] = {}
    for first, last in sorted(ranges):
        for end in [*(token for token in bounds if first <= token < last), last]:
            owners = (rack[ring.owner(end)] for rack, ring in rings)
            parts = chosen.setdefault(min(filter(ranks.get, owners), key=ranks.__getitem__, default=None), [])
            if parts and parts[-1][1] == first - 1:
                parts[-1][1] = end
            else:
                parts.append([first, end])
            first = end + 1
    return chosen


class Creation:
    """One backup. With a change log, `replicas` has each file's open stream afterwards; the caller closes them."""

    def __init__(self, cluster: Cluster, location: Location, options: CreateOptions, progress: Progress) -> None:
        self.replicas: dict[str, tuple[Member, Replica]] = {}
        self.reports: dict[Member, Report] = {}
        """What each source had answered when it was first chosen."""
        self._cluster, self._location, self._options, self._progress = cluster, location, options, progress
        if cluster.settings.get("is_outside"):  # such a node may know only itself, and have an empty datastore
            raise BackupError(
                f"{cluster.contact.address} is no member of its cluster, is being removed, or serves no keys",
                "name another node with --node or --conf",
            )
        datacenter = options.datacenter or cluster.contact.datacenter
        self._members = [member for member in cluster.members if member.datacenter == datacenter]
        if not any(options.rack in (None, member.rack) for member in self._members):
            known = ", ".join(sorted({f"{member.datacenter}/{member.rack}" for member in cluster.members}))
            raise BackupError(f"there is no rack {datacenter}/{options.rack or '*'}", f"the cluster has {known}")
        self._failed: dict[Member, str] = {}
        self._proof = Proof(cluster, datacenter, progress, skips_leaderless=True)
        self._numbers = itertools.count()
        progress.backup_notes.clear()
        settings = cluster.settings
        self._manifest = Manifest(
            FORMAT, self._name(), settings["cluster_name"], cluster.now_ms(), 0, settings["data_store"],
            settings["databases"], settings["hash"], settings["hash_tag"], settings["has_local_tags"], datacenter,
            {member.id: list(member.tokens) for member in cluster.members}, options.follow_interval_s, [], [],
            sorted(cluster.known_as.addresses),
        )  # fmt: skip

    def _name(self) -> str:
        if (name := self._options.name) is not None:
            check_name(name)
            if self._location.objects(name):
                raise BackupError(f"{self._location.url}/{name} exists already", "choose another name")
            return name
        stem = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self._cluster.now_ms() // 1000))
        names = itertools.chain([stem], (f"{stem}-{number}" for number in itertools.count(2)))
        return next(name for name in names if not self._location.objects(name))

    def run(self) -> Manifest:
        self._progress.begin("backing up")
        missing, ended = [[0, LARGEST_TOKEN]], threading.Event()
        threading.Thread(target=self._report_progress, args=(ended,), daemon=True).start()
        try:
            while missing:
                missing = self._round(missing)
            self._check_topology()
            notes = list(self._progress.backup_notes)
            manifest = replace(self._manifest, ended_ms=self._cluster.now_ms(), notes=notes)
            write_manifest(self._location, manifest)
        except BaseException:
            for _, replica in self.replicas.values():
                replica.connection.close()
            raise
        finally:
            ended.set()
        return manifest

    def _report_progress(self, ended: threading.Event) -> None:
        """Keep the console informed. The backup does not depend on that, and may outlive the contact node."""
        while not ended.wait(PROGRESS_EVERY_S):
            status = self._progress.status()
            try:
                self._cluster.record_progress(status["done"], status["total"] or 0)
            except BackupError as error:
                log.debug("the console was not told the progress: %s", error)

    def _round(self, ranges: Ranges) -> Ranges:
        """Save what can be saved of these ranges. Return those whose source failed."""
        sources, stale = self._choose(ranges)
        started = threading.Semaphore(0)
        with ThreadPoolExecutor(len(sources)) as pool:
            try:
                with self._paused() if self._options.pauses else contextlib.nullcontext():
                    saving = {m: pool.submit(self._save, m, part, m in stale, started) for m, part in sources.items()}
                    for _ in sources:
                        started.acquire()
                for member, future in saving.items():
                    error = future.exception()
                    if isinstance(error, BackupError) and not isinstance(error, LocationError | _Unsuitable):
                        self._failed[member] = str(error)
                        self._progress.note(f"reading {member.address} failed, so another rack is used: {error}")
                    else:
                        self._manifest.files.append(future.result())
            except BaseException:
                with self._progress.cancelling():
                    pool.shutdown()
                raise
        if self._options.pauses and self._failed.keys() & sources.keys():
            self._progress.note("a source failed, so the files of this backup are not of one moment")
        return [pair for member in sources if member in self._failed for pair in sources[member]]

    def _choose(self, ranges: Ranges) -> tuple[dict[Member, Ranges], dict[Member, str]]:
        """Return the sources, and the stale nodes. Wait a moment for a current replica if there is none."""
        end_s = time.monotonic() + CURRENT_S
        while True:
            try:
                return self._choose_now(ranges)
            except _OnlyStale:
                if time.monotonic() > end_s:
                    raise
                self._progress.wait(RETRY_S)

    def _choose_now(self, ranges: Ranges) -> tuple[dict[Member, Ranges], dict[Member, str]]:
        """Ask only the best nodes whether they are current, because each of them asks the whole cluster in turn."""
        reports = self._cluster.reports()
        own = self._cluster.settings["databases"]
        for member, report in reports.items():  # every replica has the keys of the databases that any node serves
            if isinstance(report, dict) and report["databases"] > own:
                raise BackupError(
                    f"{member.address}: databases is {report['databases']} there, and {own} at"
                    f" {self._cluster.contact.address}",
                    "make the backup through that node",
                )
        stale, asked = objections(reports), set[Member]()
        while unasked := (sources := self._best(ranges, reports, stale)).keys() - asked - stale.keys():
            stale |= doubts(self._cluster, unasked)
            stale |= self._proof.stale(unasked - stale.keys())
            asked |= unasked
        self._note_other_racks(sources, stale | self._unusable(reports))
        for member in sources.keys() & stale.keys():
            self._progress.note(f"the keys of {member.address} may be stale: {stale[member]}")
        is_split = len(self._members) > len({member.rack for member in self._members})
        if is_split and any(isinstance(one, dict) and one.get("has_stray_keys") for one in reports.values()):
            self._progress.note(
                "stray_script_keys is set: keys that a script has written at another node than their owner are not in"
                " the backup"
            )
        self.reports = {m: one for m, one in reports.items() if m in sources and isinstance(one, dict)} | self.reports
        return sources, stale

    def _note_other_racks(self, sources: Collection[Member], reasons: Mapping[Member, str]) -> None:
        if (rack := self._options.rack) and (others := sorted({one.rack for one in sources} - {rack})):
            why = (f"{one.address}: {reasons[one]}" for one in self._members if one.rack == rack and one in reasons)
            self._progress.note(f"reading {', '.join(others)} instead of the rack {rack} ({'; '.join(why)})")

    def _unusable(self, reports: Mapping[Member, Report | BackupError]) -> dict[Member, str]:
        found = {m: self._misfit(m, one) if isinstance(one, dict) else str(one) for m, one in reports.items()}
        return {member: why for member, why in found.items() if why} | self._failed

    def _best(
        self, ranges: Ranges, reports: Mapping[Member, Report | BackupError], stale: dict[Member, str]
    ) -> dict[Member, Ranges]:
        """Prefer the rack that was asked for, then whole healthy racks, then the contact node's."""
        unusable = self._unusable(reports) | ({} if self._options.allows_stale else stale)
        troubled = {member.rack for member in self._members if member in unusable or member in stale}
        ranks: dict[Member, tuple[object, ...]] = {
            m: (
                m in stale,
                m.rack != self._options.rack,
                m.rack in troubled,
                m.rack != self._cluster.contact.rack,
                m.rack,
            )
            for m in self._members
            if m not in unusable
        }
        chosen = plan(ranges, self._members, ranks)
        if None in chosen:
            reasons = "; ".join(
                f"{member.address}: {unusable[member]}" for member in self._members if member in unusable
            )
            has_stale = not self._options.allows_stale and any(member in stale for member in self._members)
            hint = (
                "wait until it has caught up, or give --allow-stale"
                if has_stale
                else "every stats_listen must be reachable"
            )
            kind = _OnlyStale if has_stale else BackupError
            raise kind(f"no usable replica has the tokens from {chosen[None][0][0]} on ({reasons})", hint)
        return {member: part for member, part in chosen.items() if member is not None}

    def _misfit(self, member: Member, report: Report) -> str:
        """Return the setting by which the backup would leave out keys of this node, or "".

        The contact node's settings select the keys of every file.
        """
        own = self._cluster.settings
        is_split = sum(other.rack == member.rack for other in self._members) > 1
        names = [name for name in ("hash", "hash_tag") if is_split and report[name] != own[name]]
        here = self._cluster.contact.address
        return next((f"{name} is {report[name]!r} there, and {own[name]!r} at {here}" for name in names), "")

    @contextlib.contextmanager
    def _paused(self) -> Iterator[None]:
        """Hold the writes of this datacenter's clients, and wait for those in flight."""
        if self._cluster.is_memcached:
            raise _Unsuitable("memcached has no snapshots", "leave out --pause")
        with contextlib.ExitStack() as stack:
            members = [member for member in self._members if member not in self._failed]
            links = [stack.enter_context(self._cluster.open_client(member)) for member in members]
            until_s = time.monotonic() + PAUSE_MS / 1000
            for link in links:
                link.call("CLIENT", "PAUSE", PAUSE_MS, "WRITE")
                stack.callback(link.call, "CLIENT", "UNPAUSE")
            followers = len({member.rack for member in self._members}) - 1
            if followers and links[0].call("WAIT", followers, STALE_MS) < followers:
                self._progress.note("a rack was still missing writes during the pause")
            yield
            if time.monotonic() > until_s:
                self._progress.note("the pause ended before all snapshots had begun")

    def _save(self, member: Member, ranges: Ranges, is_stale: bool, started: threading.Semaphore) -> BackupFile:
        manifest, follows = self._manifest, bool(self._options.follow_interval_s)
        name = f"{next(self._numbers)}-{secrets.token_hex(4)}.rdb.gz"
        has_local_keys = manifest.has_local_tags and all(file.node != member.id for file in manifest.files)
        with contextlib.ExitStack() as stack:
            try:
                connection = stack.enter_context(self._cluster.open_datastore(member))
                source = _Source(connection, manifest, self._progress, self._cluster.now_ms)
                source.start(needs_snapshot=self._options.pauses)
            finally:
                started.release()
            started_ms, digest, size_bytes = self._cluster.now_ms(), hashlib.sha256(), 0

            def pieces() -> Iterator[bytes]:
                nonlocal size_bytes
                for piece in compressed(source.rdb(ranges, has_local_keys)):
                    digest.update(piece)
                    size_bytes += len(piece)
                    yield piece
                if not is_stale:
                    self._check_source(member)

            self._location.write(f"{manifest.name}/{name}", pieces())
            if follows and source.replica:
                self.replicas[name] = member, source.replica
                stack.pop_all()
        return BackupFile(
            name, member.id, ranges, has_local_keys, "snapshot" if source.is_snapshot else "scan", source.label,
            {str(database): count for database, count in sorted(source.saved.items())}, size_bytes, digest.hexdigest(),
            started_ms, self._cluster.now_ms(), source.replica.offset if source.replica else 0, is_stale,
        )  # fmt: skip

    def _check_source(self, member: Member) -> None:
        """A datastore that was restarted or flushed meanwhile may have given only a part of its keys."""
        report = self._cluster.report(member)
        if report["state"] != "NORMAL":
            raise BackupError(f"{member.address} became {report['state']} while it was read")
        if has_begun_sync(self.reports[member], report):
            raise BackupError(f"{member.address} began a full sync while it was read")

    def _check_topology(self) -> None:
        for report in self._cluster.reports().values():
            if isinstance(report, dict) and has_other_tokens(self._manifest, report):
                raise BackupError("the topology changed during the backup, or the nodes disagree about it", "try again")


def has_other_tokens(manifest: Manifest, report: Report) -> bool:
    return {member.id: list(member.tokens) for member in members_of(report)} != manifest.topology


def record_time(cluster: Cluster, unix_ms: int, progress: Progress) -> None:
    """Tell every node the time of the newest backup, for its metric."""

    def tell(member: Member) -> None:
        try:
            cluster.record_backup(member, unix_ms)
        except BackupError as error:
            progress.note(f"the backup metric of {member.address} was not updated: {error}")

    with ThreadPoolExecutor() as pool:
        list(pool.map(tell, cluster.members))


class _OnlyStale(BackupError):
    """Some token range has no replica that is known to be current."""


class _Unsuitable(BackupError):
    """The options do not fit this kind of datastore."""


class _Source:
    """One datastore, as an RDB file of the keys that the backup wants from it."""

    def __init__(self, connection: Connection, manifest: Manifest, progress: Progress, clock: Clock) -> None:
        self._server = Memcached(connection) if manifest.data_store == "memcache" else RedisServer(connection)
        self._manifest, self._progress, self._clock = manifest, progress, clock
        self._sizes = self._server.sizes()
        self.label = self._server.label()
        self.replica: Replica | None = None
        self._from_disk: Iterator[Batch] | None = None
        self.saved = Counter[int]()

    @property
    def is_snapshot(self) -> bool:
        return self.replica is not None or self._from_disk is not None

    def start(self, *, needs_snapshot: bool) -> None:
        if isinstance(self._server, RedisServer):
            replica = Replica(self._server.connection)
            with contextlib.suppress(PsyncRefused):  # a disk engine, or a server that forbids it
                replica.start(wants_stream=bool(self._manifest.follow_interval_s))
                self.replica = replica
            if self.replica is None and disk_snapshot.begin(self._server, self._progress):
                self._from_disk = disk_snapshot.batches(self._server, self._progress.batch_keys)
        if (needs_snapshot and not self.is_snapshot) or (self._manifest.follow_interval_s and self.replica is None):
            raise _Unsuitable(
                f"{self._server.connection.name} gives no snapshot by PSYNC, which --follow or --pause needs",
                "choose a rack of Redis or Valkey with --rack, or leave out that option",
            )
        if isinstance(self._server, RedisServer) and not self.is_snapshot:
            self._progress.note(
                f"{self._server.connection.name} gives no snapshot, so data that moves to another key during the"
                " backup may be missing"
            )

    def rdb(self, ranges: Ranges, has_local_keys: bool) -> Iterator[bytes]:
        writer, select = RdbWriter(), self._manifest.selector(ranges, has_local_keys)
        reader, unread = RdbReader(), sum(self._sizes.values())
        self._progress.expect(unread)
        try:
            if self.replica:
                batches = read_batches(
                    f"the snapshot of {self._server.connection.name}", self.replica.snapshot(), reader
                )
                batches = itertools.chain([next(batches, [])], batches)  # header and libraries precede the first key
                yield writer.start(reader.header, reader.libraries)
            else:
                batches = self._from_disk or self._scan()
                yield writer.start(header_of(self._server.rdb_version()), self._server.libraries())
            for batch in batches:
                selected = select(batch)
                self.saved.update(entry.database for entry in selected)
                yield writer.add(selected)
                unread -= len(batch)
                self._progress.advance(len(batch))
        finally:
            self._progress.expect(-unread)
        if unserved := [str(number) for number in sorted(self._sizes) if number >= self._manifest.databases]:
            self._progress.note(
                f"`databases` is {self._manifest.databases}, so the keys that a datastore has in database"
                f" {', '.join(unserved)} are not in the backup"
            )
        if reader.has_module_data:
            self._progress.note("data that modules keep outside keys, such as search indexes, is not in the backup")
        yield writer.end()

    def _scan(self) -> Iterator[Batch]:
        """List the keys first: a listing may repeat a key, and a server refuses an RDB file that does."""
        for database in sorted(number for number in {0, *self._sizes} if number < self._manifest.databases):
            with KeySet() as keys:
                keys.update(self._server.keys(database))
                fetch = functools.partial(self._server.fetch, database, clock=self._clock)
                yield from fetched(fetch, keys, self._progress.batch_keys)
