"""The backups of a location: list, choose, verify and prune."""

import functools
import itertools
import re
import secrets
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dynomite_mp.backup import scratch_server, values
from dynomite_mp.backup.change_log import CURRENT_UNTIL, MOST_KEYS, SEGMENT, ChangeLog, span_of
from dynomite_mp.backup.identity import Identity
from dynomite_mp.backup.location import UNFINISHED, Location, LocationError, Missing, Stored
from dynomite_mp.backup.manifest import (
    BACKUP_NAME,
    FILE_NAME,
    MANIFEST,
    BackupFile,
    Manifest,
    checked_pieces,
    read_manifest,
)
from dynomite_mp.backup.progress import Progress, now_ms, time_text
from dynomite_mp.backup.rdb_file import decompressed, read_batches
from dynomite_mp.backup.restore_marker import Markers
from dynomite_mp.errors import BackupError, StoreError

ABANDONED_MS: Final = 86_400_000
CLOCK_SKEW_MS: Final = 300_000
OWN_FILE: Final = re.compile(
    f"({FILE_NAME.pattern}|{SEGMENT.pattern}|{CURRENT_UNTIL.pattern}|{MOST_KEYS.pattern})"
    f"(\\.[0-9a-f]+{re.escape(UNFINISHED)})?"
)
RECORDING_INTERVALS: Final = 6  # a change log that grew within this many intervals is still being recorded
SHRINK_FACTOR: Final = 10  # a cluster that has lost this much may have been flushed by mistake


@dataclass(frozen=True, slots=True)
class Listed:
    name: str
    state: str
    """complete, incomplete or damaged."""
    manifest: Manifest | None = None
    problem: str = ""


def _own_objects(location: Location, name: str) -> list[Stored]:
    """Return what a backup has written to its folder, but for the manifest. Nothing else there is ever deleted."""
    inner = ((one, one.path.partition("/")[2]) for one in location.objects(name))
    return [one for one, path in inner if OWN_FILE.fullmatch(path)]


def is_part_of_backup(path: Path) -> bool:
    path = path.parent.resolve() / path.name
    inner = (path.relative_to(folder).as_posix() for folder in path.parents if (folder / MANIFEST).exists())
    return any(one == MANIFEST or OWN_FILE.fullmatch(one) for one in inner)


def _is_from_future(manifest: Manifest) -> bool:
    """Whether a clock was wrong, so that its place among the other backups is unknown."""
    return manifest.started_ms > now_ms() + CLOCK_SKEW_MS


def list_backups(location: Location) -> list[Listed]:
    """Return the complete backups from the oldest to the newest, then the others."""
    found = []
    for name in filter(BACKUP_NAME.fullmatch, location.folders()):
        try:
            found.append(Listed(name, "complete", read_manifest(location, name)))
        except Missing:
            found += [Listed(name, "incomplete")] if _own_objects(location, name) else []
        except LocationError:
            raise
        except BackupError as error:
            found.append(Listed(name, "damaged", problem=str(error)))
    return sorted(found, key=lambda one: (one.manifest is None, one.manifest.started_ms if one.manifest else 0))


def _clusters(manifests: Sequence[Manifest]) -> dict[str, tuple[str, int]]:
    """Return the cluster of each backup, as its name and a number. Pass the backups from the oldest to the newest.

    Two backups are of different clusters if their nodes share no address. A name alone does not show that they are of
    one cluster, because `init` gives every cluster the same name by default.
    """
    found = {}
    by_name: dict[str, list[Identity]] = {}
    for manifest in manifests:
        own, latest = Identity.of((), manifest.addresses), by_name.setdefault(manifest.cluster, [])
        number = next((at for at, other in enumerate(latest) if not own.differs_from(other)), len(latest))
        found[manifest.name] = manifest.cluster, number
        latest[number : number + 1] = [own if own.addresses or number == len(latest) else latest[number]]
    return found


def choose(location: Location, name: str | None, at_ms: int | None = None, *, allows_stale: bool = False) -> Manifest:
    """Return the named backup, or else the newest. With a time, its change log must cover that time."""
    if name is not None:
        manifests = [read_manifest(location, name)]
    else:
        listed = list_backups(location)
        manifests = [one.manifest for one in listed if one.manifest]
        if problem := next((one.problem for one in listed if one.problem), ""):  # it may be the newest
            raise BackupError(problem, "name the backup that you want")
        if len(manifests) > 1 and at_ms is None and _is_from_future(manifests[-1]):
            raise BackupError(f"{manifests[-1].name} is dated in the future", "name the backup that you want")
    if not manifests:
        raise BackupError(f"{location.url} has no complete backup")
    if len(set(_clusters(manifests).values())) > 1:
        raise BackupError(f"{location.url} has backups of several clusters", "name the backup that you want")
    if at_ms is None:
        return manifests[-1]
    spans = []
    for manifest in reversed(manifests):
        if span := span_of(location, manifest):
            if span[0] <= at_ms <= span[1]:
                return manifest
            spans.append(f"{time_text(span[0])} to {time_text(span[1])}")
    hint = f"choose a time from {', or '.join(spans[:3])}" if spans else "only `backup create --follow` records one"
    for manifest in reversed(manifests):
        if (span := span_of(location, manifest, allows_stale=True)) and span[0] <= at_ms <= span[1]:
            if allows_stale:
                return manifest
            raise BackupError(
                f"at {time_text(at_ms)}, the nodes that {manifest.name} recorded may have been missing keys",
                f"{hint}, or give --allow-stale" if spans else "name an earlier time, or give --allow-stale",
            )
    raise BackupError(f"no change log covers {time_text(at_ms)}", hint)


def check_files(location: Location, manifest: Manifest, progress: Progress) -> None:
    """Check the size and SHA-256 of every file."""
    progress.begin("checking files", sum(file.size_bytes for file in manifest.files), "bytes")
    for file in manifest.files:
        for piece in checked_pieces(location, manifest, file):
            progress.advance(len(piece))


def verify(location: Location, manifest: Manifest, progress: Progress, *, is_deep: bool) -> None:
    """Check that every file and segment is intact and has its keys. With `is_deep`, decode every value too."""
    progress.begin("verifying", manifest.keys)
    for file in manifest.files:
        name, counts = f"{location.url}/{manifest.name}/{file.name}", Counter[str]()
        for batch in read_batches(name, checked_pieces(location, manifest, file)):
            counts.update(str(entry.database) for entry in batch)
            for entry in batch if is_deep else ():
                try:
                    values.decoded(entry.dump)
                except StoreError as error:
                    raise BackupError(f"{name}, key {entry.key[:200]!r}: {error}") from None
            progress.advance(len(batch))
        if counts != Counter(file.keys):
            raise BackupError(f"{name} has other keys than the manifest says: {dict(counts)} instead of {file.keys}")
        ChangeLog(location, manifest, file).check()


def replayed(
    location: Location, manifest: Manifest, file: BackupFile, at_ms: int | None
) -> tuple[int, Iterator[bytes]]:
    """Return the time that is reached, and an append-only file: the RDB, then the writes until `at_ms`."""
    rdb = decompressed(f"{location.url}/{manifest.name}/{file.name}", checked_pieces(location, manifest, file))
    if at_ms is None:
        return file.started_ms, rdb
    log = ChangeLog(location, manifest, file)
    reached_ms, offset = log.mark_at(at_ms)
    return reached_ms, itertools.chain(rdb, log.stream_until(offset))


def try_loading(location: Location, manifest: Manifest, server: str | None, work_dir: Path, progress: Progress) -> None:
    """Load each file, with its whole change log, into a temporary server."""
    span = span_of(location, manifest)
    progress.begin("loading into a temporary server", manifest.keys)
    work_dir.mkdir(0o700, parents=True, exist_ok=True)
    for file in manifest.files:
        _, pieces = replayed(location, manifest, file, span[1] if span else None)
        binary = scratch_server.find_server(file.server, server)
        with scratch_server.loaded(binary, pieces, work_dir, progress):
            progress.advance(sum(file.keys.values()))


def _most_keys(location: Location, manifest: Manifest) -> int:
    """Return about how many keys can be restored from the backup, at the best time of its change log."""
    if not manifest.follow_interval_s:
        return manifest.keys
    return sum(ChangeLog(location, manifest, file).most_keys for file in manifest.files)


def _time_at(location: Location) -> int:
    """Return the time by the clock that dates the location's files, or by this machine's if no file can be written."""
    folder = f".clock-{secrets.token_hex(4)}"
    try:
        location.write(f"{folder}/now", [b""])
        (stored,) = location.objects(folder)
        location.delete([stored.path])
    except LocationError:
        return now_ms()  # a full disk must not stop a prune, and a dry run needs no right to write
    return stored.modified_ms


def _surplus(location: Location, manifests: Sequence[Manifest], keep: int, progress: Progress) -> Iterator[str]:
    """Yield the backups of one cluster that have `keep` intact successors. A stale one succeeds only stale ones.

    A backup that has far more keys than each successor stays, because it may be the last one from before a loss.
    Copies of a backup count once, and stay as long as that backup does.
    """
    intact: dict[object, bool] = {}  # whether each is stale
    most_keys = 0
    for manifest in reversed(manifests) if len(manifests) > keep else ():
        is_stale = any(file.is_stale for file in manifest.files)
        taken = manifest.started_ms, *(file.name for file in manifest.files)  # a copy has only another folder
        has_successors = taken not in intact and sum(is_stale or not other for other in intact.values()) >= keep
        keys = _most_keys(location, manifest)
        if has_successors and keys <= most_keys * SHRINK_FACTOR:
            yield manifest.name
            continue
        try:
            check_files(location, manifest, progress)
            for file in manifest.files if manifest.follow_interval_s else ():
                ChangeLog(location, manifest, file).check()
            if has_successors:
                progress.note(
                    f"{manifest.name} is kept, because it has {keys:,} keys and the newer backups have at most"
                    f" {most_keys:,}; if those keys were deleted on purpose, delete its folder"
                )
            intact[taken] = is_stale
            most_keys = max(most_keys, keys)
        except BackupError as error:
            if isinstance(error, LocationError) and not isinstance(error, Missing):
                raise
            progress.note(f"{manifest.name} cannot be restored completely, and does not count as kept: {error.detail}")


def _is_being_restored(location: Location, listed: Listed, progress: Progress) -> bool:
    if folder := listed.manifest and Markers(location).folder_of(listed.manifest):
        progress.note(
            f"{listed.name} is kept, because a restore of it has not finished; if that restore was given up, delete"
            f" {location.url}/{folder}"
        )
    return bool(folder)


def prune(
    location: Location, keep: int, progress: Progress, *, is_dry_run: bool,
    confirm: Callable[[str], None] = lambda _step: None,
) -> list[str]:  # fmt: skip
    """Delete all but the newest intact backups of each cluster, and abandoned ones. Return their names."""
    assert keep >= 1
    listed, surplus, doomed = list_backups(location), set[str](), []
    for link in [one for one in listed if location.is_link(one.name)]:  # its owner may need it, or delete it
        progress.note(f"{link.name} is kept but not counted, because it is a link to a folder elsewhere")
        listed.remove(link)
    manifests = [one.manifest for one in listed if one.manifest]
    for manifest in filter(_is_from_future, manifests):
        progress.note(f"{manifest.name} is kept but not counted, because it is dated in the future; check the clocks")
    manifests = list(itertools.filterfalse(_is_from_future, manifests))
    clusters = _clusters(manifests)
    for cluster in set(clusters.values()):
        surplus.update(_surplus(location, [one for one in manifests if clusters[one.name] == cluster], keep, progress))
    location_ms = functools.cache(lambda: _time_at(location))
    for one in reversed(listed):
        if one.state == "damaged":
            progress.note(f"{one.name} is kept: {one.problem}")
        elif one.manifest is None or one.name in surplus:
            objects = _own_objects(location, one.name)
            idle_ms = max(location_ms() - max((stored.modified_ms for stored in objects), default=0), 0)
            if one.manifest and idle_ms < one.manifest.follow_interval_s * RECORDING_INTERVALS * 1000:
                progress.note(f"{one.name} is kept, because its change log is still being recorded")
            elif (one.manifest or idle_ms > ABANDONED_MS) and not _is_being_restored(location, one, progress):
                doomed.append((one, [stored.path for stored in objects]))
    if doomed and not is_dry_run:
        confirm(f"delete {len(doomed)} of the {len(listed)} backups in {location.url}")
        doomed = [pair for pair in doomed if not _is_being_restored(location, pair[0], progress)]  # begun meanwhile
    progress.begin("deleting", sum(len(paths) for _, paths in doomed), "files")
    for one, paths in [] if is_dry_run else reversed(doomed):
        if one.manifest:
            location.delete([f"{one.name}/{MANIFEST}"])  # first, so that no manifest describes missing files
        for at in range(0, len(paths), progress.batch_keys):
            location.delete(part := paths[at : at + progress.batch_keys])
            progress.advance(len(part))
    return sorted(one.name for one, _ in doomed)
