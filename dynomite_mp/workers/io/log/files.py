"""The files of the replication log, in `data_dir/log`.

    running                    the page cache's identity while the node runs; another one at the start means lost writes
    members                    the nodes of the datacenter, so that a restart under gossip does not shrink a majority
    members.checked            the same with a checksum
    SHARD/ballot, SHARD/terms  see replication.log.local_copy and entry_log
    SHARD/identity             its own inode and birth time, which no copy of it has
    SHARD/datastore            the address of the datastore that the replica has last used
    SHARD/clock                empty; its modification time is a reading of the clock that no record may have
    SHARD/changes              see changed_keys
    SHARD/scratch              see scratch; it is unlinked at once
    SHARD/spare                disk space for the entries of the transaction during which the disk fills up
    SHARD/entries-N, outbox-N  see segments; N is the number of the first record
    SHARD/newest               the N of the newest segment of entries, so that its loss is noticed
    SHARD/newest-outbox        the same for the outbox, or a lower N
"""

import contextlib
import ctypes
import logging
import os
import re
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dynomite_mp import page_cache
from dynomite_mp.atomic_file import sync_file
from dynomite_mp.checked_files import content_of
from dynomite_mp.datastore.interface import DatastoreTrouble
from dynomite_mp.datastore.managed import directory_of
from dynomite_mp.node.paths import log_directory
from dynomite_mp.replication.log.checksums import sealed, unsealed
from dynomite_mp.replication.log.later_logs import map_version_of
from dynomite_mp.replication.log.stored_state import ballot_in
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log.changed_keys import ChangedKeysFile
from dynomite_mp.workers.io.log.scratch import ScratchFile
from dynomite_mp.workers.io.log.segments import SegmentFiles, SpareSpace, damaged_segments
from dynomite_mp.workers.io.log.set_aside import keep_damaged_outbox

log = logging.getLogger("dynomite_mp.io")

AT_FDCWD, STATX_BTIME = -100, 0x800
SHARD_NAME: Final = re.compile(r"[0-9]+-[0-9a-f]{8}(\.[0-9]+)?")
STATX: Final = struct.Struct("=I76xqI164x")  # which fields are valid, and the birth time


def mark_as_copies(data_dir: Path) -> int:
    """Have the node doubt its files when it next opens them. Return the number of marked folders. Raise OSError."""
    shards = [path.parent for path in log_directory(data_dir).glob("*/ballot")]
    shards += [folder for folder in (data_dir, directory_of(data_dir)) if (folder / "identity").exists()]
    for shard in shards:
        ShardFiles(shard).mark_as_copy()
    return len(shards)


def claim_folder(context: WorkerContext) -> Path:
    """Return the folder whose claim says that the datastore had no later position when the node last looked."""
    return context.data_dir if context.config.datastore else directory_of(context.data_dir)


def is_claimed(directory: Path) -> bool:
    """Return whether the folder has had a `claim`, and its files have not been copied since."""
    path = directory / "identity"
    return path.exists() and unsealed(content_of(path)) == identity_of(path)


def drop_claim(directory: Path) -> None:
    """A restore may skip unchanged files, so an old claim must not stay beside newer files. Raise OSError."""
    (directory / "identity").unlink(missing_ok=True)


def claim(directory: Path, first: Callable[[], None] = lambda: None) -> None:
    """A new file at every start tells apart even an earlier copy that was written over the old one."""
    fresh = directory / "identity.new"
    try:
        first()
        with fresh.open("wb") as file:
            file.write(sealed(identity_of(fresh)))
            file.flush()
            sync_file(file.fileno(), only_data=True)
        fresh.replace(directory / "identity")
    except OSError as failure:  # the old file stays, so a copy is still taken for one
        log.error("%s cannot be written: %s; check the disk of data_dir", fresh, failure.strerror)


def shards_in(directory: Path) -> list[str]:
    """The log's folder has a common name, so it may also hold other programs' files. Those are never deleted."""
    return [path.name for path in directory.glob("*") if path.is_dir() and SHARD_NAME.fullmatch(path.name)]


def map_version_in(directory: Path) -> int:
    """Return the version that the map has reached, as the logs show. A log gets its terms when it starts."""
    logs = ((name, (directory / name / "terms").exists()) for name in shards_in(directory))
    return max((map_version_of(name, has_started=has_started) for name, has_started in logs), default=0)


def log_ids_in(directory: Path) -> set[int]:
    """Return the ids of the logs whose ballots can be read."""
    found = set()
    for name in shards_in(directory):
        with contextlib.suppress(OSError, DatastoreTrouble):
            found |= {ballot.log_id} if (ballot := ballot_in(content_of(directory / name / "ballot"))) else set()
    return found


class ShardFiles:
    """See replication.log.ports.Disk."""

    def __init__(self, directory: Path, *, has_crashed: bool = False, first: Callable[[], None] = lambda: None) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = directory
        self._has_crashed = has_crashed
        self._spare = SpareSpace(directory / "spare", first)
        self._records: dict[str, SegmentFiles] = {}
        self._changes: ChangedKeysFile | None = None

    @property
    def is_copy(self) -> bool:
        return (self._directory / "identity").exists() and not is_claimed(self._directory)

    def claim(self) -> None:
        claim(self._directory, lambda: self.note_clock(self.noted_clock_ms))  # a full disk could not create that file

    @property
    def noted_clock_ms(self) -> int:
        path = self._directory / "clock"
        return max(path.stat().st_mtime_ns // 1_000_000, 0) if path.exists() else 0

    def note_clock(self, reading_ms: int) -> None:
        if not (path := self._directory / "clock").exists():
            path.touch(0o600)
        os.utime(path, ns=(0, reading_ms * 1_000_000))
        if reading_ms:
            sync_path(path)

    def mark_as_copy(self) -> None:
        """For files that were rolled back together with their disk, which keeps the inodes."""
        self.save("identity", sealed(()), sync=True)

    def changes(self) -> ChangedKeysFile:
        if self._changes is None:
            path, has_crashed = self._directory / "changes", self._has_crashed or self.is_copy
            self._changes = ChangedKeysFile(path, has_crashed=has_crashed, on_full=self._spare.spend)
        return self._changes

    def scratch(self) -> ScratchFile:
        return ScratchFile(self._directory / "scratch")

    def records(self, name: str) -> SegmentFiles:
        if name not in self._records:
            if name == "outbox" and (lost := damaged_segments(self._directory, name, has_crashed=self._has_crashed)):
                keep_damaged_outbox(self._directory.parent.parent, lost)
            spare = self._spare if name == "entries" else None
            self._records[name] = SegmentFiles(self._directory, name, spare=spare)
        return self._records[name]

    def load(self, name: str) -> bytes | None:
        try:
            return content_of(self._directory / name) or None
        except FileNotFoundError:
            return None

    def save(self, name: str, content: bytes, *, sync: bool) -> None:
        try:
            self._save(name, content, sync)
        except OSError as failure:
            if not self._spare.spend(failure):
                raise
            self._save(name, content, sync)

    def _save(self, name: str, content: bytes, sync: bool) -> None:
        fresh = self._directory / f"{name}.new"
        with fresh.open("wb") as file:  # unbuffered, a full disk could cut the content short without an error
            file.write(content)
            file.flush()
            if sync:
                sync_file(file.fileno(), only_data=True)
        fresh.replace(self._directory / name)
        if sync:
            sync_path(self._directory)

    def close(self) -> None:
        for records in self._records.values():
            records.close()
        if self._changes is not None:
            self._changes.close()


def identity_of(path: Path) -> tuple[int, ...]:
    """Return the inode, and the birth time if the file system keeps one. Python's `stat` has no birth time on Linux."""
    found, statx = ctypes.create_string_buffer(STATX.size), getattr(ctypes.CDLL(None), "statx", None)
    has_failed = statx is None or statx(AT_FDCWD, os.fsencode(path), 0, STATX_BTIME, found)
    valid, *birth = STATX.unpack(found.raw)
    return path.stat().st_ino, *(birth if valid & STATX_BTIME and not has_failed else ())


def sync_path(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


class RunningMark:
    """Tells a failure of the power or the disk, which loses the page cache, from a killed or stopped process."""

    def __init__(self, directory: Path) -> None:
        self._files = ShardFiles(directory)
        self._directory = directory
        is_marked = (directory / "running").exists()
        self.has_crashed = is_marked and page_cache.has_ended(self._files.load("running") or b"", directory)

    def begin(self) -> None:
        """To be called when the replicas have taken note of `has_crashed`."""
        if self._files.load("running") != (identity := page_cache.identity(self._directory)):
            self._files.save("running", identity, sync=True)
        self.has_crashed = False

    def end(self) -> None:
        for path in self._directory.glob("*/*"):
            sync_path(path)
        if not self.has_crashed:  # else the replicas could not store their doubts
            (self._directory / "running").unlink(missing_ok=True)
