"""Syncs the managed datastore's append-only file to disk within `datastore_sync_ms`.

    datastore --write(), before each reply--> page cache --sync(), twice per datastore_sync_ms--> disk

The datastore could sync the file itself. But while its own sync runs, it delays writes to the file for up to two
seconds and still replies. If it were killed then, it would lose acknowledged writes.

Invariant: killing a process loses nothing. A failure of the machine or the disk loses the writes since the last sync.
The file MARK holds the page cache's identity while the node runs, so the next start can detect such a failure.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dynomite_mp import page_cache
from dynomite_mp.checked_files import content_of
from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.datastore import append_only
from dynomite_mp.datastore.gap_watch import GapWatch
from dynomite_mp.ipc.bulletin import UNSYNCED
from dynomite_mp.workers.base import WorkerContext

log = logging.getLogger("dynomite_mp.replication")

PAUSE_S: Final = 0.5
MARK: Final = "synced_since_boot"


def file_sync_of(context: WorkerContext) -> "FileSync | None":
    """Return the FileSync of the datastore, or None if it is external, has no append-only file or syncs itself."""
    is_ours = context.datastore is not None and context.datastore.managed and not context.config.is_on_disk
    has_log = is_ours and context.config.datastore_persistence is not DatastorePersistence.NONE
    files = context.dialect.log_files
    pause_s = context.config.datastore_sync_ms / 2000 or PAUSE_S
    socket_path = context.datastore.address.path if context.datastore else None
    if not (has_log and files):
        return None
    return FileSync(context.data_dir, files, pause_s, socket_path=socket_path, run_id=context.run_id)


class FileSync:
    """Periodically syncs the files that match the patterns `files` in `folder` of the data directory."""

    def __init__(
        self, data_dir: Path, files: Sequence[str], pause_s: float = PAUSE_S, folder: str = "datastore",
        socket_path: str | None = None, run_id: int = 1,
    ) -> None:  # fmt: skip
        self._pause_s = pause_s
        self._directory = data_dir / folder
        self._files = files
        self._gaps = GapWatch(self._directory, socket_path, run_id) if socket_path else None
        self._trouble = self._ends_trouble = self._gaps_trouble = self.alert = ""
        self._synced: dict[Path, tuple[int, int, int]] = {}  # inode, size and mtime of each file at its last sync
        self._is_whole = False
        self._mark = data_dir / MARK
        self._noting = threading.Lock()  # `end` may run beside the last `sync`

    def begin(self) -> bool:
        """Write the mark. Return whether the machine or the disk has failed since the node last ran."""
        has_failed = self._mark.exists() and page_cache.has_ended(content_of(self._mark), self._mark.parent)
        try:
            self._mark.write_bytes(page_cache.identity(self._mark.parent))
        except OSError as problem:  # a full disk: one repair too many runs, or none after the next failure
            log.error("%s cannot be written: %s", self._mark, problem.strerror)
        return has_failed

    def end(self) -> None:
        """Remove the mark at a clean shutdown, when the datastore syncs its file itself."""
        self._note_ends()
        self._look_for_gap()
        self._mark.unlink(missing_ok=True)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self._pause_s)
            trouble = await asyncio.to_thread(self.sync)
            if trouble and trouble != self._trouble:
                log.error("what the datastore writes may not be on the disk: %s", trouble)
            self._trouble = trouble
            if trouble:  # a later success proves nothing, because Linux drops the pages of a failed sync
                self.alert = f"{UNSYNCED}: {trouble}; check it, and restart the node"

    def sync(self) -> str:
        """Sync every file that has changed. Return a description of the last error, or ""."""
        self._note_ends()
        trouble, before, self._synced = "", self._synced, {}
        for path in (path for pattern in self._files for path in self._directory.glob(pattern)):
            try:
                with path.open("rb") as file:
                    found = os.fstat(file.fileno())
                    if before.get(path) != (found.st_ino, found.st_size, found.st_mtime_ns):
                        os.fdatasync(file.fileno())
                    self._synced[path] = found.st_ino, found.st_size, found.st_mtime_ns
            except FileNotFoundError:  # the datastore has just rewritten its append-only file
                pass
            except OSError as problem:
                trouble = f"{path}: {problem.strerror}"
        if self._synced != before or not self._is_whole:
            self._look_for_gap()
        return trouble

    def _look_for_gap(self) -> None:
        """Lost bytes stay missing, so the next call makes up for one that fails."""
        before, self._gaps_trouble, self._is_whole = self._gaps_trouble, "", False
        try:
            if self._gaps is not None:
                self._is_whole = self._gaps.compare()
        except (FileNotFoundError, ConnectionError, TimeoutError, BlockingIOError) as problem:
            log.debug("the datastore is down, busy or replacing its append-only files: %s", problem)
        except (OSError, append_only.Damaged) as problem:
            self._gaps_trouble = str(problem)
            if self._gaps_trouble != before:
                log.error("the append-only files cannot be checked for lost bytes: %s", problem)

    def _note_ends(self) -> None:
        """A failure raises no alert, because the next call tries again."""
        before, self._ends_trouble = self._ends_trouble, ""
        try:
            with self._noting:
                append_only.note_ends(self._directory)
        except FileNotFoundError:  # the datastore has just rewritten its append-only file
            pass
        except (OSError, append_only.Damaged) as problem:
            self._ends_trouble = str(problem)
            if self._ends_trouble != before:
                log.error("the sizes of the append-only files cannot be stored: %s", problem)
