"""Turns a backup into checked RDB files, as it was taken or as of a later time, and loads them."""

import contextlib
import functools
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from dynomite_mp.backup import catalog, scratch_server, values
from dynomite_mp.backup.change_log import span_of
from dynomite_mp.backup.load import Loader, Outcome, Part, checked_file
from dynomite_mp.backup.location import Location
from dynomite_mp.backup.manifest import BackupFile, Manifest, checked_pieces
from dynomite_mp.backup.progress import Progress, time_text
from dynomite_mp.backup.rdb_file import Batch
from dynomite_mp.backup.restore_marker import Marker, Markers
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis.snapshot import RdbEntry

NOTED_GAP_MS: Final = 1000


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup to read. With `at_ms`, its change log is replayed up to that time by the program `server`."""

    location: Location
    manifest: Manifest
    at_ms: int | None = None
    server: str | None = None

    @contextlib.contextmanager
    def parts(self, work_dir: Path, progress: Progress) -> Iterator[list[Part]]:
        catalog.check_files(self.location, self.manifest, progress)
        if any(file.is_stale for file in self.manifest.files):
            progress.note("this backup was taken with --allow-stale, and may be missing writes")
        for text in self.manifest.notes:
            if text not in progress.notes:  # an export of the running cluster has just shown it
                progress.note(f"when the backup was taken: {text}")
        if self.at_ms is None:
            yield [self._stored(file) for file in self.manifest.files]
            return
        work_dir.mkdir(0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="replay-", dir=work_dir) as directory:
            yield [self._replayed(file, self.at_ms, Path(directory), progress) for file in self.manifest.files]

    def _stored(self, file: BackupFile) -> Part:
        return Part(
            f"{self.location.url}/{self.manifest.name}/{file.name}",
            functools.partial(checked_pieces, self.location, self.manifest, file),
            Counter({int(database): count for database, count in file.keys.items()}),
        )

    def _replayed(self, file: BackupFile, at_ms: int, directory: Path, progress: Progress) -> Part:
        progress.begin(f"replaying the changes of {file.node}")
        reached_ms, pieces = catalog.replayed(self.location, self.manifest, file, at_ms)
        if reached_ms < at_ms - NOTED_GAP_MS:
            progress.note(f"the keys of {file.node} are as of {time_text(reached_ms)}: recording was interrupted then")
        path = directory / file.name.removesuffix(".gz")
        with scratch_server.loaded(
            scratch_server.find_server(file.server, self.server), pieces, directory, progress
        ) as it:
            it.save_as(path)
        part = checked_file(path, progress, self.manifest.selector(file.ranges, file.has_local_keys))
        served = Counter(
            {database: count for database, count in part.keys.items() if database < self.manifest.databases}
        )
        return replace(part, keys=served, is_repeatable=False)


def _cluster_of(loader: Loader) -> tuple[str, str]:
    return loader.target.cluster.settings["cluster_name"], loader.target.cluster.identity


def refuse_newer_backup(location: Location, newest: Manifest, loader: Loader) -> None:
    """Refuse to choose the newest backup while the restore of another one into this cluster is unfinished."""
    markers = Markers(location, _cluster_of(loader))
    for one in catalog.list_backups(location) if markers.folders else ():
        if one.manifest and one.manifest.files != newest.files and markers.folder_of(one.manifest):
            raise BackupError(
                f"the restore of {one.name} into {loader.target.cluster} has not finished, so the newer backup"
                f" {newest.name} may have only a part of the keys",
                f"name the backup that you want after the location: {one.name} continues that restore",
            )


def restore(backup: Backup, loader: Loader, *, shifts_expiry: bool = False) -> Outcome:
    options = loader.options
    if not options.writes:
        return _load(backup, loader, shifts_expiry=shifts_expiry)
    selection = options.database, options.pattern
    marker = Marker(backup.location, backup.manifest, _cluster_of(loader), selection, loader.progress)
    try:
        outcome = _load(backup, loader, shifts_expiry=shifts_expiry)
    finally:
        if not loader.has_begun:
            marker.withdraw()
    if not (outcome.failed.count or outcome.differences.count):
        marker.finish(is_whole=options.selects_all)
    return outcome


def _load(backup: Backup, loader: Loader, *, shifts_expiry: bool = False) -> Outcome:
    manifest, settings = backup.manifest, loader.target.cluster.settings
    if manifest.hash_tag and manifest.hash_tag != settings["hash_tag"]:
        loader.progress.note(
            f"the backup's hash_tag is {manifest.hash_tag!r}; with another one, tagged keys are separated"
        )
    if manifest.cluster != settings["cluster_name"]:
        origin = f"the cluster {manifest.cluster!r}" if manifest.cluster else "a cluster without a name"
        loader.progress.note(f"the backup is of {origin}, and the target is {loader.target.cluster}")
    if backup.at_ms is None and (span := span_of(backup.location, manifest)):
        loader.progress.note(f"the change log is not used; --at {time_text(span[1])} would add the later writes")
    shift_ms = loader.target.cluster.now_ms() - manifest.started_ms

    def shifted_ms(expires_ms: int) -> int:
        """The shift must not make a valid expiry too late for the datastore."""
        return expires_ms and min(max(expires_ms + shift_ms, 1), max(expires_ms, loader.target.last_expiry_ms))

    def shifted(batch: Batch) -> Batch:
        dumps = ((e, values.with_shifted_fields(e.dump, shift_ms)) for e in batch)
        return [RdbEntry(e.database, e.key, dump, shifted_ms(e.expires_ms), e.flags) for e, dump in dumps]

    with contextlib.ExitStack() as stack:

        def make_parts() -> list[Part]:
            parts = stack.enter_context(backup.parts(loader.options.work_dir, loader.progress))
            return [replace(part, adapt=shifted) for part in parts] if shifts_expiry else parts

        # A run with --shift-expiry cannot resume one without it, which has left out the expired keys.
        source = *(file.sha256 for file in manifest.files), backup.at_ms, *["shifted"] * shifts_expiry
        return loader.run(source, make_parts)
