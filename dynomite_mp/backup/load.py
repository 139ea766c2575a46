"""Loads RDB files into a cluster. This is the common part of restore and import.

    check every file --> refuse the target, or rehearse, confirm and clear --> write, with checkpoints --> compare

Invariants: nothing is written before every file has been checked. Keys are deleted only with `--replace`. No key of the
cluster is deleted or overwritten before a rehearsal has shown that every key can be written.
"""

import functools
import glob
import itertools
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dynomite_mp.backup import values
from dynomite_mp.backup.checkpoint import Checkpoint, default_work_dir
from dynomite_mp.backup.compare import Comparison
from dynomite_mp.backup.key_set import KeySet
from dynomite_mp.backup.manifest import FILE_NAME, MANIFEST
from dynomite_mp.backup.progress import Problems, Progress
from dynomite_mp.backup.rdb_file import Batch, file_pieces, read_batches
from dynomite_mp.backup.rehearsal import Rehearsal, check_listing
from dynomite_mp.backup.sample import Sample, most_lasting
from dynomite_mp.backup.servers import fetched
from dynomite_mp.backup.target import Tally, Target, without_expired
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis import patterns
from dynomite_mp.protocol.redis.snapshot import RdbEntry, RdbReader

CHECKPOINT_S: Final = 0.5
AOF_BASE: Final = re.compile(r"(.+)\.\d+\.base\.rdb")


@dataclass(frozen=True)
class LoadOptions:
    database: int | None = None
    pattern: bytes | None = None
    replaces: bool = False
    merges: bool = False
    restarts: bool = False
    drops_field_expiries: bool = False
    writes: bool = True
    verifies: bool = False
    work_dir: Path = field(default_factory=default_work_dir)

    @functools.cached_property
    def _matches(self) -> Callable[[bytes], object]:
        return patterns.compiled(self.pattern or b"*").fullmatch

    @property
    def selects_all(self) -> bool:
        return self.database is None and self.pattern is None

    def selects(self, database: int, key: bytes) -> bool:
        return self.database in (None, database) and (self.pattern is None or bool(self._matches(key)))

    def databases(self, available: Iterable[int]) -> list[int]:
        return [number for number in sorted(available) if self.database in (None, number)]

    def selected(self, batch: Batch, now_ms: int) -> Batch:
        """Return the selected entries, as they are to be written."""
        if not self.selects_all:
            batch = [entry for entry in batch if self.selects(entry.database, entry.key)]
        if self.drops_field_expiries:
            dumps = ((e, e.dump and values.without_field_expiries(e.dump, now_ms)) for e in batch)
            batch = [RdbEntry(e.database, e.key, dump or b"", e.expires_ms, e.flags) for e, dump in dumps]
        return batch


@dataclass(frozen=True, slots=True)
class Part:
    """One RDB file that has been checked."""

    name: str
    pieces: Callable[[], Iterable[bytes]]
    keys: Counter[int]
    """By database."""
    adapt: Callable[[Batch], Batch] = lambda batch: batch
    is_repeatable: bool = True
    """Whether the next run gets the same keys in the same order."""
    before_writing: Callable[[Batch], None] = lambda _batch: None
    stream_database: int = 0
    """Of a snapshot: the database in which the source's writes continue."""


@dataclass(slots=True)
class Outcome:
    written: int = 0
    expired: int = 0
    failed: Problems = field(default_factory=Problems)
    is_resumed: bool = False
    compared: int | None = None
    differences: Problems = field(default_factory=Problems)


def checked_file(path: Path, progress: Progress, adapt: Callable[[Batch], Batch] = lambda batch: batch) -> Part:
    """Read a local file to its end, and count its keys."""

    def counted() -> Iterator[bytes]:
        for piece in file_pieces(path):
            progress.advance(len(piece))
            yield piece

    progress.begin("checking the RDB", path.stat().st_size, "bytes")
    keys, reader = Counter[int](), RdbReader()
    for batch in read_batches(str(path), counted(), reader):
        keys.update(entry.database for entry in batch)
    if reader.has_module_data:
        progress.note("data that modules keep outside keys, such as search indexes, is not copied")
    return Part(str(path), functools.partial(file_pieces, path), keys, adapt, stream_database=reader.stream_database)


class Loader:
    """`confirm` gets each step that deletes or overwrites keys of the cluster, and may refuse it by an exception."""

    def __init__(
        self, target: Target, options: LoadOptions, progress: Progress, confirm: Callable[[str], None] = lambda _: None
    ) -> None:
        if options.replaces and options.database is None and target.most_databases > target.databases:
            raise BackupError(
                f"{target.cluster.contact.address} has {target.databases} of the cluster's {target.most_databases}"
                " databases, so --replace would leave the keys of the others",
                "name a node that has them all",
            )
        self._confirm = confirm
        self.target, self.options, self.progress = target, options, progress
        self._check_listing()
        self.check_source: Callable[[], None] = lambda: None
        self.now_ms = target.cluster.now_ms
        self.is_resumed = False
        self.has_begun = False
        """Whether this run has passed its checks, and may have changed keys."""
        self._sample = Sample()
        self._evictions = target.cluster.evictions() if options.writes else {}

    def _check_listing(self) -> None:
        lists = not self.options.merges and (self.options.writes or not self.options.verifies)
        self._doubt = check_listing(self.target, self.progress, replaces=self.options.replaces) if lists else None

    def _open_checkpoint(self, source: tuple[object, ...]) -> Checkpoint:
        options = self.options
        identity = (*source, options.pattern, options.merges)
        return Checkpoint(options.work_dir, self.target.cluster.identity, options.database, identity)

    def _resumes(self, checkpoint: Checkpoint) -> bool:
        """Return whether an interrupted run goes on. Refuse a cluster that has keys, unless that run wrote them."""
        found, name = self.first_key(), self.target.cluster.settings["cluster_name"]
        # Two clusters can have the same addresses, as in two installations of Kubernetes. 0.3.0 saved no name.
        is_ours = checkpoint.has_begun and checkpoint.get("cluster_name") in (None, name)
        if self.options.restarts or found is None or not is_ours or self._was_flushed(checkpoint):
            self.refuse_keys(found)
            return False
        return True

    def checkpoint(self, *source: object) -> Checkpoint:
        """Open the checkpoint of this transfer. It is empty unless the transfer resumes."""
        checkpoint = self._open_checkpoint(source)
        try:
            if not self._resumes(checkpoint):
                checkpoint.reset()
        except BaseException as error:
            checkpoint.__exit__(type(error))
            raise
        self.is_resumed = checkpoint.has_begun
        if self.is_resumed:
            self.progress.note("resuming where the same command was interrupted; --restart would begin again")
            written, expired, count, first = checkpoint.get("tally") or (0, 0, 0, [])
            self.target.tally = Tally(written, expired, Problems(count, first))
        return checkpoint

    def _was_flushed(self, checkpoint: Checkpoint) -> bool:
        """Return whether the first keys of the interrupted run are gone. Clients may have written others since."""
        sample = checkpoint.get("sample")
        return bool(sample) and not any(self.target.fetch(database, [key])[0].dump for database, key in sample)

    def save_tally(self, checkpoint: Checkpoint) -> None:
        tally = self.target.tally
        checkpoint.save("tally", (tally.written, tally.expired, tally.failed.count, tally.failed.first))

    def first_key(self) -> tuple[int, bytes] | None:
        """Return a selected key that the cluster has."""
        databases = self.options.databases(range(self.target.databases))
        return next(((one, key) for one in databases for key in self.target.keys(one, self.options.pattern)), None)

    def refuse_keys(self, found: tuple[int, bytes] | None) -> None:
        """Without --replace or --merge, refuse a cluster that has, or may have, a selected key."""
        if self.options.replaces or self.options.merges:
            return
        if found:
            raise BackupError(
                f"the cluster already has keys, such as {repr(found[1][:100])[1:]} in database {found[0]}",
                "give --replace to delete them first, or --merge to overwrite only those with the same names",
            )
        if self._doubt:
            raise self._doubt

    def check_databases(self, used: Iterable[int]) -> None:
        if missing := [number for number in self.options.databases(used) if number >= self.target.databases]:
            raise BackupError(
                f"the source has keys in database {missing[-1]}, but the cluster has {self.target.databases} databases",
                "raise `databases` in the configuration, or choose one database with --database",
            )

    def clear(self, databases: Iterable[int], is_doomed: Callable[[int, bytes], bool] = lambda *_name: True) -> None:
        """Delete selected keys."""
        for database in self.options.databases(databases):
            keys = filter(functools.partial(is_doomed, database), self.target.keys(database, self.options.pattern))
            for count in self.target.delete(database, keys):
                self.progress.advance(count)

    def follow_flush(self, databases: Sequence[int], is_doomed: Callable[[int, bytes], bool]) -> None:
        """Repeat a flush of the source."""
        selected, pattern = self.options.databases(databases), self.options.pattern
        names = ((database, key) for database in selected for key in self.target.keys(database, pattern))
        self.confirm_flush(sum(itertools.starmap(is_doomed, names)))
        self.clear(databases, is_doomed)

    def confirm_flush(self, count: int) -> None:
        """Clients may have moved to the cluster without anybody ending the import."""
        if count:
            step = f"delete {count:,} keys of {self.target.cluster}"
            if not self.options.replaces:
                raise BackupError(
                    f"the source was flushed, and the import would {step}",
                    "if no client uses the cluster yet, run the command with --replace",
                )
            self._confirm(f"{step}, because the source was flushed")

    def check_function_flush(self) -> None:
        if not self.options.replaces:
            raise BackupError(
                f"the source ran FUNCTION FLUSH, which would delete the libraries of {self.target.cluster}",
                "if no client uses the cluster yet, run the command with --replace",
            )

    def _rehearse(self, batches: Iterable[Batch], libraries: Iterable[bytes]) -> tuple[Tally, str]:
        """Return what would be written, and the step that would cost keys of the cluster, or ""."""
        rehearsal, options, existing = Rehearsal(self.target, verifies=self.options.verifies), self.options, 0
        for batch in batches:
            rehearsal.write(without_expired(batch, rehearsal.tally, self.now_ms()))
        rehearsal.load_libraries(libraries if options.selects_all else ())
        rehearsal.check_memory()
        self.progress.begin("counting the cluster's keys")
        for database in options.databases(range(self.target.databases)):
            keys = self.target.keys(database, options.pattern)
            while page := list(itertools.islice(keys, self.progress.batch_keys)):
                if options.replaces:
                    rehearsal.delete(database, page)
                existing += len(page)
                self.progress.advance(len(page))
        if rehearsal.tally.written and not (options.replaces and existing):
            rehearsal.check_room()
        there, new = f"{existing:,} keys of {self.target.cluster}".removeprefix("0 "), f"{rehearsal.tally.written:,}"
        is_empty = not (rehearsal.tally.written or rehearsal.tally.failed.count)
        if existing and is_empty and options.replaces:
            raise BackupError(
                f"the source has no keys that are still valid, so --replace would only delete the {there}",
                "check the source, or name an earlier backup; to empty the cluster, use FLUSHALL",
            )
        step = f"delete {there}, and write {new}" if options.replaces else f"write {new} keys over the {there}"
        return rehearsal.tally, step if existing or options.merges else ""

    def _contents(self, parts: Sequence[Part]) -> tuple[Iterator[Batch], Iterator[bytes]]:
        """Return the selected entries, and the libraries, which are known after the last entry."""
        self.check_databases(number for part in parts for number in part.keys)
        readers = [RdbReader() for _ in parts]

        def batches() -> Iterator[Batch]:
            self.progress.begin("checking", sum(part.keys.total() for part in parts))
            for size, batch in itertools.chain.from_iterable(map(self._batches, parts, readers)):
                yield batch
                self.progress.advance(size)

        return batches(), (code for reader in readers for code in reader.libraries)

    def _check_and_confirm(self, batches: Iterable[Batch], libraries: Iterable[bytes]) -> None:
        tally, step = self._rehearse(batches, libraries)
        if tally.failed.count:
            raise BackupError(
                f"nothing was changed, because {tally.failed.count:,} keys cannot be written, such as"
                f" {tally.failed.first[0]}",
                "--dry-run lists them, and --match or --database can leave them out",
            )
        if step:
            self._confirm(step)
            # The rehearsal and the question can take hours, so the state of both sides is checked again.
            self._check_listing()
            self.check_source()
            Rehearsal(self.target, verifies=False)  # tests the quorum of every shard

    def check_cluster(self, batches: Iterable[Batch], libraries: Iterable[bytes]) -> None:
        self._check_listing()
        self.refuse_keys(found := self.first_key())  # clients may have begun to write while the source was read
        if found or self.options.merges:  # a merge accepts a stale node, whose empty listing proves nothing
            self._check_and_confirm(batches, libraries)

    def prepare_cluster(self, checkpoint: Checkpoint) -> None:
        """Delete the keys that are to be replaced. An earlier transfer cannot resume once its keys are gone."""
        self.has_begun = True
        if self.options.replaces or not (self.options.merges or self.options.pattern):
            checkpoint.discard_others()
        if self.options.replaces:
            self.progress.begin("deleting the cluster's keys")
            self.clear(range(self.target.databases))

    def load(self, parts: Sequence[Part], checkpoint: Checkpoint) -> None:
        """Write the parts, or what an earlier run has left of them.

        With --replace or --merge, the result is that of an uninterrupted run, whatever clients have written since.
        Without them, only the keys that clients have deleted are written again.
        """
        self.check_databases(number for part in parts for number in part.keys)
        is_resumed = checkpoint.has_begun
        if not is_resumed:
            self.check_cluster(*self._contents(parts))
            self.prepare_cluster(checkpoint)
            checkpoint.save("cluster_name", self.target.cluster.settings["cluster_name"])
            checkpoint.save("has_begun", True)
        elif self.options.replaces or self.options.merges:
            self._check_and_confirm(*self._contents(parts))
        else:
            self._confirm(f"write the remaining keys over those of {self.target.cluster}")
        self.has_begun = True
        first, skipped = checkpoint.get("position") or (0, 0)
        if first < len(parts) and not parts[first].is_repeatable:
            skipped = 0
        done = sum(part.keys.total() for part in parts[:first]) + skipped
        self.progress.begin("writing", sum(part.keys.total() for part in parts), done=done)
        for number in range(first, len(parts)):
            self._write(parts[number], number, skipped if number == first else 0, checkpoint)
            self.save_tally(checkpoint)
            checkpoint.save("position", (number + 1, 0))
        if is_resumed and not self.target.tally.failed.count:
            self._undo_changes(parts)
        checkpoint.save("sample", None)  # the writes that an import follows may delete those keys

    def _write(self, part: Part, number: int, skipped: int, checkpoint: Checkpoint) -> None:
        reader, in_flight, position, saved_s = RdbReader(), deque[tuple[int, Batch]](), skipped, time.monotonic()

        def batches() -> Iterator[Batch]:
            for size, batch in self._batches(part, reader, skipped):
                in_flight.append((size, alive := without_expired(batch, self.target.tally, self.now_ms())))
                part.before_writing(alive)
                yield alive

        def on_written() -> None:
            nonlocal position, saved_s
            size, batch = in_flight.popleft()
            position += size
            self._sample.add(part.name, batch, self.now_ms())
            if batch and not checkpoint.get("sample"):
                checkpoint.save("sample", [(entry.database, entry.key) for entry in most_lasting(batch)])
            if time.monotonic() >= saved_s + CHECKPOINT_S:
                self.save_tally(checkpoint)  # first, so that no failure is forgotten
                checkpoint.save("position", (number, position))
                saved_s = time.monotonic()
            self.progress.advance(size)

        self.target.write(batches(), on_written)
        if self.options.selects_all:
            self.target.load_libraries(reader.libraries)

    def _batches(self, part: Part, reader: RdbReader, skipped: int = 0) -> Iterator[tuple[int, Batch]]:
        """Yield how many entries of the file each batch stands for, and the selected ones."""
        most = self.progress.batch_keys
        for whole in read_batches(part.name, part.pieces(), reader):
            for batch in (whole[at : at + most] for at in range(skipped, len(whole), most)):
                if not self.target.keeps_flags and any(entry.flags for entry in batch):
                    self.progress.note("the flags of memcached items are left out, because Redis has none")
                yield len(batch), self.options.selected(part.adapt(batch), self.now_ms())
            skipped = max(skipped - len(whole), 0)

    def _undo_changes(self, parts: Sequence[Part]) -> None:
        """Write deleted keys again, and changed ones if they may be overwritten. With --replace, delete added keys."""
        overwrites = self.options.replaces or self.options.merges
        comparison, written = Comparison(self.target, self.progress), self.target.tally.written
        self.progress.begin("looking for changed keys", sum(part.keys.total() for part in parts))
        with KeySet() as names:
            for size, batch in itertools.chain.from_iterable(self._batches(part, RdbReader()) for part in parts):
                alive = without_expired(batch, Tally(), self.now_ms())
                names.update(b"%d %b" % (entry.database, entry.key) for entry in alive)
                wrong = [one for one, _ in comparison.differing(alive)] if overwrites else comparison.missing(alive)
                self.target.write([wrong])
                self._sample.add("", alive, self.now_ms())
                self.progress.advance(size)
            self.target.tally.written = written
            if self.options.replaces:
                self.progress.begin("deleting the keys that the source does not have")
                self.clear(range(self.target.databases), lambda *name: b"%d %b" % name not in names)

    def needs_comparison(self) -> bool:
        """Return whether to compare at the end. A datastore that evicts acknowledges keys that it does not keep."""
        now = self.target.cluster.evictions() if self._evictions else {}
        if full := [member.address for member, count in now.items() if count > self._evictions.get(member, count)]:
            self.progress.note(f"the datastore of {full[0]} is full and has evicted keys, so the result is compared")
        return self.options.verifies or bool(full)

    def lost_keys(self) -> Iterator[tuple[int, list[bytes], list[bytes]]]:
        """Yield each sample of the written keys that is incomplete now: its database, its keys and the missing ones."""
        if self.target.tally.failed.count:
            return  # the command fails anyway
        for database, keys in self._sample.groups(self.now_ms() + self.target.expiry_tolerance_ms):
            try:
                batches = fetched(functools.partial(self.target.fetch, database), keys, len(keys))
                missing = [entry.key for batch in batches for entry in batch if not entry.dump]
            except BackupError as error:
                if "NOPERM" not in error.detail:
                    raise
                self.progress.note("the user may not read keys, so a flush during this run would not be noticed")
                return
            if missing:
                yield database, keys, missing

    def _has_lost_keys(self) -> bool:
        if is_lost := any(self.lost_keys()):
            self.progress.note("keys that were written are gone, as after a FLUSHALL, so all keys are compared")
        return is_lost

    def count(self, source: tuple[object, ...], batches: Iterable[Batch], libraries: Iterable[bytes]) -> Outcome:
        """Make the checks of a real run, and return what the cluster would have of the source."""
        checkpoint = self._open_checkpoint(source)
        try:
            self.is_resumed = self._resumes(checkpoint)
        finally:
            checkpoint.close(is_kept=checkpoint.has_begun)
        if self.is_resumed:
            self.progress.note("a real run would resume where the same command was interrupted")
        self.target.tally, step = self._rehearse(batches, libraries)
        if step:
            self.progress.note(f"a real run would {step}")
        return self.outcome()

    def compare(self, parts: Sequence[Part]) -> Comparison:
        """Look for every selected key and library of the parts in the cluster."""
        self.check_databases(number for part in parts for number in part.keys)
        comparison = Comparison(self.target, self.progress)
        self.progress.begin("verifying", sum(part.keys.total() for part in parts))
        readers = [RdbReader() for _ in parts]
        for size, batch in itertools.chain.from_iterable(map(self._batches, parts, readers)):
            comparison.check(without_expired(batch, Tally(), self.now_ms()))
            self.progress.advance(size)
        if self.options.selects_all:
            comparison.check_libraries(code for reader in readers for code in reader.libraries)
        return comparison

    def run(self, source: tuple[object, ...], make_parts: Callable[[], Sequence[Part]]) -> Outcome:
        """Do what the options ask for. `make_parts` checks the files, which is slow, so the target is checked first."""
        if self.options.writes:
            with self.checkpoint(*source) as checkpoint:
                parts = make_parts()
                self.load(parts, checkpoint)
        elif self.options.verifies:
            parts = make_parts()
        else:
            return self.count(source, *self._contents(make_parts()))
        return self.outcome(self.compare(parts) if self.needs_comparison() or self._has_lost_keys() else None)

    def outcome(self, comparison: Comparison | None = None) -> Outcome:
        tally = self.target.tally
        outcome = Outcome(tally.written, tally.expired, tally.failed, self.is_resumed)
        if comparison is not None:
            outcome.compared, outcome.differences = comparison.compared, comparison.differences
        return outcome


def _refuse_base_file(path: Path) -> None:
    """The first part of an append-only file is a valid RDB, but the later writes are in the files beside it."""
    if base := AOF_BASE.fullmatch(path.name):
        for other in sorted(path.parent.glob(f"{glob.escape(base[1])}.*.incr.aof")):
            if other.stat().st_size:
                raise BackupError(
                    f"{path} is only the base of an append-only file, and lacks the writes in {other.name}",
                    "start a server on a copy of that directory, and import the server, or an RDB from its SAVE",
                )


def _refuse_part_of_backup(path: Path) -> None:
    """A backup has a file for each node of a rack, so one of them cannot replace a cluster's keys."""
    files = [one for one in path.parent.glob("*.rdb.gz") if FILE_NAME.fullmatch(one.name)]
    if path in files and len(files) > 1 and path.with_name(MANIFEST).exists():
        raise BackupError(
            f"{path} is one of the {len(files)} files of a backup, and has only a part of its keys",
            f"run: dynomite-mp restore {path.parent.parent} {path.parent.name}",
        )


def import_file(path: Path, loader: Loader) -> Outcome:
    status = path.stat()
    if not path.is_file():
        raise BackupError(f"{path} is not a regular file", "an RDB file is read twice, so save it to disk first")
    _refuse_base_file(path.resolve())
    if loader.options.replaces:
        _refuse_part_of_backup(path.resolve())
    source = str(path.resolve()), status.st_size, status.st_mtime_ns
    return loader.run(source, lambda: [checked_file(path, loader.progress)])
