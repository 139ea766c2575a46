"""Imports a running Redis, Valkey or Redis Cluster, and follows its writes until the cut-over.

    each primary --PSYNC--> spool --snapshot--> load --> cluster
                              '----stream-----> replay --^

A source that forbids PSYNC is compared with the cluster again and again, and what it has changed is copied.

Invariants:
- A source that has restarted never replaces keys of the cluster, which may then have their only copy.
- A source counts as idle only for a period whose writes the import has read.
"""

import contextlib
import functools
import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from dynomite_mp.backup.checkpoint import Checkpoint
from dynomite_mp.backup.compare import Comparison
from dynomite_mp.backup.connection import Connection, is_error
from dynomite_mp.backup.identity import Identity
from dynomite_mp.backup.libraries import library_name
from dynomite_mp.backup.load import Loader, Outcome, checked_file
from dynomite_mp.backup.rdb_file import Batch
from dynomite_mp.backup.replay import Replay, VolatileKeys
from dynomite_mp.backup.replica import HistoryLost, OtherHistory, PsyncRefused
from dynomite_mp.backup.servers import Activity, RedisServer, fetched
from dynomite_mp.backup.source import Endpoint, Source, find_sources
from dynomite_mp.backup.spool import Spool
from dynomite_mp.backup.target import RedisTarget
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis.snapshot import RdbEntry

IDLE_S: Final = 0.02
SAMPLE_S: Final = 0.25
PASS_PAUSE_S: Final = 1.0
FULL_SYNCS: Final = 3
SAMPLED_KEYS: Final = 1000
RELATIVE_EXPIRY_TOLERANCE_MS: Final = 1000
CLOCK_SKEW_MS: Final = 5000
NOT_COPIED: Final = -1  # in place of a digest; hash() never returns it
CHECK_THE_SOURCE: Final = "it may have restarted, so check that it has all its keys; then begin again with"


class _Sample(NamedTuple):
    """The sources' replication offsets at one time."""

    at_s: float
    offsets: list[int]


@dataclass(frozen=True, slots=True)
class CutOver:
    """When to finish. The import first applies everything that the source had at that moment."""

    requested: threading.Event = field(default_factory=threading.Event)
    idle_s: float | None = None
    """Finish when the source has had no write for this long. 0: finish as soon as the import has caught up."""
    on_following: Callable[[], None] = lambda: None

    @property
    def is_due(self) -> bool:
        """Whether to finish even if the source is busy."""
        return self.requested.is_set() or self.idle_s == 0


class Importer:
    def __init__(self, endpoint: Endpoint, loader: Loader, cut_over: CutOver) -> None:
        if not isinstance(loader.target, RedisTarget):
            raise BackupError("a memcached cluster cannot follow a Redis", "import an RDB file of strings instead")
        self._target = loader.target
        self._endpoint, self._loader, self._cut_over = endpoint, loader, cut_over
        self._options, self._progress = loader.options, loader.progress
        self._datastores = self._target.cluster.datastores()
        # The cluster writes nothing to a datastore with foreign keys, and an import is the way to keep those keys.
        used = (one.ids for one in self._datastores.values() if not one.has_foreign_keys)
        self._own_ids = self._target.datastore_ids.union(*used)
        self._sources = find_sources(replace(endpoint, check=self._refuse_the_target), self._progress)
        self._write_counts: list[dict[bytes, bytes] | None] = []
        self._counts_changed_s = 0.0
        loader.check_source = self._check_sources

    def _check_sources(self) -> None:
        self._compare_clocks()
        self._refuse_stale_sources()
        for source in self._sources:
            source.check_slots()

    def _refuse_the_target(self, connection: Connection) -> None:
        """Refuse a node of the cluster, one of its datastores, and a replica of those."""
        cluster = self._target.cluster
        shared = cluster.known_as.addresses & Identity.of_client_port(connection).addresses
        # Two single nodes may both have the default address, but each has its own datastore.
        if (shared and len(cluster.members) > 1) or self._own_ids & RedisServer(connection).run_ids():
            raise BackupError(
                f"{connection.name} is a part of {cluster}, which cannot be imported into itself",
                "name the old server by its own address",
            )

    def _refuse_unknown_datastores(self) -> None:
        """A node that is down cannot name its datastore, whose stale keys must not overwrite the cluster's."""
        unknown = [member.address for member, one in self._datastores.items() if not one.ids]
        if not (unknown and (self._options.merges or (self._options.replaces and self._loader.first_key()))):
            return
        known_ids = {name for one in self._datastores.values() for name in one.ids}
        for source in self._sources:
            is_unknown = known_ids.isdisjoint(source.ask(RedisServer.run_ids))
            if is_unknown and (not self._target.cluster.runs_log() or source.ask(RedisServer.has_position)):
                raise BackupError(
                    f"{source.server.connection.name} may be the datastore of {unknown[0]}, which does not report one",
                    "start that node; if you do want these keys, import an RDB file of the source",
                )

    def run(self) -> Outcome:
        try:
            sizes = [self._sizes(source) for source in self._sources]
            self._loader.check_databases(database for one in sizes for database in one)
            identity = str(self._endpoint.destination.address), *(source.name for source in self._sources)
            self._compare_clocks()
            if self._options.writes or not self._options.verifies:
                self._refuse_stale_sources()
                self._refuse_unknown_datastores()
            if self._options.writes:
                self._import(identity)
            elif not self._options.verifies:
                by_scans = any(source.ask(RedisServer.may_forbid_psync) for source in self._sources)
                return self._loader.count(identity, self._scanned(compares=by_scans), self._libraries())
            # Clients may have moved to the cluster during an interruption, so their keys are reported, not deleted.
            compares = self._loader.needs_comparison() or (
                self._loader.is_resumed and (self._options.replaces or self._misses_keys())
            )
            return self._loader.outcome(self._verify() if compares or self._was_flushed() else None)
        finally:
            for source in self._sources:
                source.server.connection.close()

    def _sizes(self, source: Source) -> dict[int, int]:
        return source.sizes(self._options.database)

    def _compare_clocks(self) -> None:
        """Expiries are copied as times, so a source whose clock is behind would have its keys expire early."""
        for source in self._sources:
            before_ms, source_ms = self._loader.now_ms(), source.ask(RedisServer.time_ms)
            if source_ms is not None and (behind_ms := before_ms - source_ms) > CLOCK_SKEW_MS:
                raise BackupError(
                    f"the clock of {source.server.connection.name} is {behind_ms / 1000:,.0f} s behind the cluster's,"
                    " so its keys would expire early",
                    "set the clocks, and run NTP on every machine",
                )

    def _import(self, identity: tuple[str, ...]) -> None:
        with self._loader.checkpoint(*identity) as checkpoint:
            for attempt in range(1, FULL_SYNCS + 1):
                try:
                    return self._replicate(checkpoint)
                except PsyncRefused as error:
                    if checkpoint.has_begun:
                        raise
                    self._progress.note(f"{error}; keys are copied by repeated scans instead")
                    return self._copy_by_scans(checkpoint)
                except HistoryLost as error:
                    if isinstance(error, OtherHistory) and (checkpoint.has_begun or self._options.replaces):
                        again = "--restart" if self._options.merges else "--restart --replace"
                        raise BackupError(error.detail, f"{CHECK_THE_SOURCE} {again}") from None
                    if attempt == FULL_SYNCS or (checkpoint.has_begun and not self._options.replaces):
                        again = "--restart" if self._options.merges else "--replace"
                        hint = f"raise repl-backlog-size at the source, and begin again with {again}"
                        raise BackupError(error.detail, hint) from None
                    self._progress.note(f"{error}; beginning again")
                    checkpoint.reset()
        return None

    def _is_idle(self, changed_s: float, read_s: float) -> bool:
        """The import has applied all that the sources had at `read_s`, and found the last change at `changed_s`."""
        if self._cut_over.idle_s is None:
            return False
        if self._options.drops_field_expiries:  # the cluster has no expiry that tells an expired field from an HDEL
            counts = [source.write_counts() for source in self._sources]
            if None in counts or counts != self._write_counts:
                self._write_counts, self._counts_changed_s = counts, time.monotonic()
            changed_s = min(changed_s, self._counts_changed_s)
        return read_s - changed_s >= self._cut_over.idle_s

    # ---- with PSYNC

    def _replicate(self, checkpoint: Checkpoint) -> None:
        with contextlib.ExitStack() as stack:
            spools = []
            for number, source in enumerate(self._sources):
                applied = (checkpoint.get(source.name) or [None])[0]
                spools.append(Spool(source.endpoint, checkpoint.directory / f"source-{number}", applied))
                spools[-1].start()
                stack.callback(spools[-1].stop)
            self._wait_for_snapshots(spools)
            pairs = list(zip(self._sources, spools, strict=True))
            volatile = VolatileKeys(is_complete=not checkpoint.has_begun)

            def adapted(source: Source, batch: Batch) -> Batch:
                return volatile.noted(source.owned(batch))

            def note_imported(batch: Batch) -> None:
                checkpoint.add_imported((entry.database, entry.key) for entry in batch)

            if not checkpoint.get("is_loaded"):
                parts = [
                    checked_file(spool.snapshot, self._progress, functools.partial(adapted, source))
                    for source, spool in pairs
                ]
                if self._options.merges:
                    parts = [replace(part, before_writing=note_imported) for part in parts]
                may_have_keys = self._options.merges or self._loader.first_key()
                if may_have_keys and (self._options.replaces or not checkpoint.has_begun):
                    self._check_source_rights()
                self._loader.load(parts, checkpoint)
                for (source, spool), part in zip(pairs, parts, strict=True):
                    checkpoint.save(source.name, (spool.snapshot_offset, part.stream_database, []))
                checkpoint.save("is_loaded", True)
            for spool in spools:
                spool.snapshot.unlink(missing_ok=True)
            self._follow([Replay(*pair, self._loader, checkpoint, volatile) for pair in pairs], spools)

    def _check_source_rights(self) -> None:
        """Read a key of each source as Replay does when it copies by value, and as --verify does."""
        for source in self._sources:
            databases = sorted(self._sizes(source))[:1]
            groups = [(one, list(itertools.islice(self._keys_of(source, one), 1))) for one in databases]
            clock = self._loader.now_ms
            source.ask(functools.partial(RedisServer.fetch_at_offsets, groups=groups or [(0, [])], clock=clock))
            for database, keys in groups if self._options.verifies and not self._options.merges else ():
                self._absent(source, database, keys)

    def _wait_for_snapshots(self, spools: list[Spool]) -> None:
        self._progress.begin("receiving the snapshot", unit="bytes")
        counted = 0
        while not all(spool.is_streaming for spool in spools):
            for spool in spools:
                spool.check()
            received = sum(spool.snapshot_bytes for spool in spools)
            self._progress.advance(received - counted)
            counted = received
            self._progress.wait(IDLE_S)

    def _follow(self, replays: list[Replay], spools: list[Spool]) -> None:
        self._progress.begin("following", unit="writes")
        self._cut_over.on_following()
        unreached = deque[_Sample]()
        sampled_s, is_last = 0.0, False
        while True:
            for spool in spools:
                spool.check()
            if not is_last and time.monotonic() >= sampled_s + SAMPLE_S:
                sampled_s, is_last = time.monotonic(), self._cut_over.is_due
                unreached.append(_Sample(sampled_s, self._offsets()))
            has_worked = [replay.step() for replay in replays]
            written_s = max(replay.written_s for replay in replays)
            while unreached and all(one.offset >= end for one, end in zip(replays, unreached[0].offsets, strict=True)):
                unreached.popleft()
                is_last = is_last or (not unreached and self._is_idle(written_s, sampled_s))
            if is_last and not unreached and not any(replay.awaits_flush for replay in replays):
                return self._refuse_stale_sources()
            behind = zip(replays, unreached[-1].offsets, strict=True) if unreached else ()
            self._progress.details = {
                "lag_bytes": sum(max(offset - replay.offset, 0) for replay, offset in behind),
                "lag_s": round(time.monotonic() - unreached[0].at_s, 1) if unreached else 0,
                "idle_s": round(time.monotonic() - written_s, 1),
            }
            self._progress.wait(0 if any(has_worked) and unreached else IDLE_S)  # waiting makes batches larger

    def _refuse_stale_sources(self) -> None:
        """A replica that has lost its primary looks idle, but is missing the primary's last writes."""
        for source in self._sources:
            if source.ask(lambda server: server.info("replication").get("master_link_status", "up")) != "up":
                raise BackupError(
                    f"{source.server.connection.name} is a replica that is not connected to its primary",
                    "reconnect it, or run REPLICAOF NO ONE if the primary is lost; then run the command again",
                )

    def _offsets(self) -> list[int]:
        for source in self._sources:
            source.check_slots()
        return [source.ask(RedisServer.offset) for source in self._sources]

    # ---- by comparing

    def _comparison(self) -> Comparison:
        is_exact = all(source.server.has_exact_expiry for source in self._sources)
        return Comparison(self._target, self._progress, 0 if is_exact else RELATIVE_EXPIRY_TOLERANCE_MS)

    def _fetch(self, source: Source, database: int, keys: Sequence[bytes]) -> Batch:
        return self._options.selected(source.fetch(database, keys, self._loader.now_ms), self._loader.now_ms())

    def _keys_of(self, source: Source, database: int) -> Iterator[bytes]:
        cursor = b""
        while cursor != b"0":
            page = functools.partial(
                RedisServer.page, database=database, cursor=cursor or b"0", pattern=self._options.pattern
            )
            cursor, keys = source.ask(page)
            yield from filter(source.owns, keys)

    def _scanned(self, *, compares: bool) -> Iterator[Batch]:
        """With `compares`, make every read that a copy by scans makes, at the source and in the cluster."""
        comparison = self._comparison()
        for source, batch in self._expected("checking", None):
            if compares and batch:
                comparison.differing(batch)
                self._absent(source, batch[0].database, [batch[0].key])
            yield batch
        for source in self._sources if compares else ():
            source.ask(RedisServer.activity)

    def _libraries(self) -> list[bytes]:
        sources = self._sources if self._options.selects_all else []
        return [code for source in sources for code in source.ask(RedisServer.libraries)]

    def _expected(self, phase: str, present: Callable[[int], Iterator[bytes]] | None) -> Iterator[tuple[Source, Batch]]:
        """Yield the source's keys. Then yield an empty entry for each other key that `present` lists in a database."""
        sizes = [self._sizes(source) for source in self._sources]
        self._loader.check_databases(database for one in sizes for database in one)
        total, most = sum(sum(one.values()) for one in sizes), self._progress.batch_keys
        self._progress.begin(phase, total)
        for source, databases in zip(self._sources, sizes, strict=True):
            for database in sorted(databases):
                for batch in fetched(
                    functools.partial(self._fetch, source, database), self._keys_of(source, database), most
                ):
                    yield source, batch
                    self._progress.advance(len(batch))
        if present is not None:
            self._progress.begin(f"{phase}: looking for extra keys", total)
            yield from self._extra(present)

    def _extra(self, present: Callable[[int], Iterator[bytes]]) -> Iterator[tuple[Source, Batch]]:
        for database in self._options.databases(range(self._target.databases)):
            keys = present(database)
            while page := list(itertools.islice(keys, self._progress.batch_keys)):
                yield from (
                    (source, batch) for source in self._sources if (batch := self._absent(source, database, page))
                )
                self._progress.advance(len(page))

    def _cluster_keys(self, database: int) -> Iterator[bytes]:
        return self._target.keys(database, self._options.pattern)

    def _absent(self, source: Source, database: int, keys: list[bytes]) -> Batch:
        owned = list(filter(source.owns, keys))
        return source.ask(lambda server: server.absent(database, owned)) if owned else []

    def _misses_keys(self) -> bool:
        """Look for a sample of the source's keys. The cluster may have been flushed during an interruption."""
        comparison = self._comparison()
        for source in self._sources:
            for database in sorted(self._sizes(source)):
                keys = itertools.islice(self._keys_of(source, database), SAMPLED_KEYS)
                fetch = functools.partial(self._fetch, source, database)
                if any(map(comparison.missing, fetched(fetch, keys, self._progress.batch_keys))):
                    self._progress.note("the cluster lacks keys of the source, so all keys are compared")
                    return True
        return False

    def _was_flushed(self) -> bool:
        """Return whether the cluster has lost half of a sample of the snapshot's keys that the source still has.

        A single key shows nothing: a busy source may have deleted it, and created it again after the cut-over.
        """
        for database, keys, missing in self._loader.lost_keys():
            gone = {entry.key for source in self._sources for entry in self._absent(source, database, keys)}
            if (lost := set(missing) - gone) and 2 * len(lost) >= len(keys) - len(gone):
                self._progress.note("keys that were written are gone, as after a FLUSHALL, so all keys are compared")
                return True
        return False

    def _verify(self) -> Comparison:
        comparison = self._comparison()
        for source, batch in self._expected("verifying", None if self._options.merges else self._cluster_keys):
            comparison.check(batch, functools.partial(self._fetch, source))
        comparison.check_libraries(self._libraries())
        return comparison

    def _run_ids(self, source: Source) -> tuple[str | None, str | None]:
        """A replica loses its keys when its primary restarts."""
        told = source.ask(lambda server: server.info("server") | server.info("replication"))
        return told.get("run_id"), told.get("master_replid") if told.get("role") == "slave" else None

    def _refuse_restart(self, source: Source, run_ids: tuple[str | None, str | None]) -> None:
        if self._run_ids(source) != run_ids:
            name, again = source.server.connection.name, "--merge" if self._options.merges else "--replace"
            raise BackupError(f"{name} or its primary has a new run_id", f"{CHECK_THE_SOURCE} {again}")

    def _refuse_early_flush(self, source: Source, size: int, flushes: object) -> None:
        """The checks, and the user's consent, hold only for the keys that the source had then."""
        left = sum(self._sizes(source).values())
        if left < size and (not left if flushes is None else flushes != source.ask(RedisServer.flush_counts)):
            raise BackupError(
                f"nothing was changed, because {source.server.connection.name} was flushed during the checks",
                "check that it has all its keys; then run the command again",
            )

    def _is_flushed(self, source: Source, database: int, flushes: dict[Source, object]) -> bool:
        """Compare with the counts in `flushes`, and update them. Without counts, only an empty database tells."""
        before, flushes[source] = flushes[source], source.ask(RedisServer.flush_counts)
        return not source.sizes(database) if before is None else before != flushes[source]

    def _copy_changes(self, batch: Batch, differing: Batch, checkpoint: Checkpoint) -> None:
        """Write only what the source has changed. Any other difference may be the write of a client that has moved."""
        failed, changed = self._target.tally.failed, []
        for entry in differing:
            if checkpoint.digest_of((entry.database, entry.key)) != _digest(entry):
                changed.append(entry)
            elif entry.dump:
                failed.add_key(entry.database, entry.key, "it has changed in the cluster, and not at the source")
        before = failed.count
        self._target.write([changed])
        doubtful = {entry.key for entry in changed if failed.count > before}
        for entry in batch:
            checkpoint.set_digest((entry.database, entry.key), NOT_COPIED if entry.key in doubtful else _digest(entry))

    def _function_flushes(self) -> list[dict[bytes, bytes] | None]:
        return [source.ask(RedisServer.function_flush_counts) for source in self._sources]

    def _copy_libraries(self, codes: list[bytes], copied: dict[bytes, bytes], flushes: Sequence[object]) -> None:
        """Write only what the source has changed since `copied`, and update that."""
        current, failed = {library_name(code): code for code in codes}, self._target.tally.failed
        gone, before = copied.keys() - current.keys(), failed.count
        if gone and (not current if None in flushes else flushes != self._function_flushes()):
            self._loader.check_function_flush()
        for name in gone:
            if is_error(reply := self._target.call("FUNCTION", "DELETE", name)) and "not found" not in str(reply):
                failed.add(f"function library {name[:100]!r}: {reply}")
            else:
                del copied[name]
        changed = {name: code for name, code in current.items() if copied.get(name) != code}
        self._target.load_libraries(changed.values())
        copied.update(changed if failed.count == before else dict.fromkeys(changed, b""))

    def _copy_by_scans(self, checkpoint: Checkpoint) -> None:
        """This saves no checkpoint: a restarted importer must not overwrite a cluster whose clients have moved."""
        run_ids = {source: self._run_ids(source) for source in self._sources}
        flushes: dict[Source, object] = {source: source.ask(RedisServer.flush_counts) for source in self._sources}
        sizes = {source: sum(self._sizes(source).values()) for source in self._sources}
        self._loader.check_cluster(self._scanned(compares=True), self._libraries())
        for source in self._sources:
            self._refuse_restart(source, run_ids[source])
            self._refuse_early_flush(source, sizes[source], flushes[source])
        self._loader.prepare_cluster(checkpoint)
        libraries, function_flushes = dict[bytes, bytes](), self._function_flushes()
        activity = [source.ask(RedisServer.activity) for source in self._sources]
        comparison, changed_s, is_last = self._comparison(), time.monotonic(), False
        while not is_last:
            began_s, is_last = time.monotonic(), self._cut_over.is_due
            self._target.tally.failed.count, self._target.tally.failed.first = 0, []  # each pass tries them again
            differing, is_confirmed = 0, False
            for source, batch in self._expected("copying", checkpoint.scanned):
                entries = [entry for entry, _ in comparison.differing(batch)]
                if entries:
                    self._refuse_restart(source, run_ids[source])
                    # An expiry is no write, and the source's clock may be ahead of the cluster's.
                    differing += len(comparison.differing(entries, source.ask(RedisServer.time_ms) or 0))
                deletes = not all(entry.dump for entry in entries)
                if deletes and self._is_flushed(source, batch[0].database, flushes) and not is_confirmed:
                    self._loader.confirm_flush(sum(len(gone) for _, gone in self._extra(checkpoint.scanned)))
                    is_confirmed = True
                self._copy_changes(batch, entries, checkpoint)
            codes = self._libraries()
            before, activity = activity, [source.ask(RedisServer.activity) for source in self._sources]
            if differing > self._target.tally.failed.count or any(map(Activity.has_writes_since, activity, before)):
                changed_s = time.monotonic()
            for source in self._sources:
                source.check_slots()
                self._refuse_restart(source, run_ids[source])  # it may have lost keys that no scan has seen
            self._copy_libraries(codes, libraries, function_flushes)
            is_last = is_last or self._is_idle(changed_s, began_s)
            self._progress.begin("following", unit="writes")
            self._progress.details = {
                "lag_s": round(time.monotonic() - began_s, 1), "idle_s": round(time.monotonic() - changed_s, 1)
            }  # fmt: skip
            self._cut_over.on_following()
            self._cut_over.requested.wait(0 if is_last else PASS_PAUSE_S)
        self._refuse_stale_sources()


def _digest(entry: RdbEntry) -> int | None:
    return hash((entry.dump, entry.expires_ms)) if entry.dump else None
