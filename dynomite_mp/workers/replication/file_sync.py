"""What the managed datastore has written to its append-only file reaches the disk within `datastore_sync_ms`.

    datastore --write(), before each reply--> the system's memory --sync(), twice as often--> disk

The datastore could do that itself. But while one of its syncs is under way it writes nothing, for up to two seconds,
and answers nevertheless: killed at that moment it lacks what it had acknowledged.

Invariant: killed processes lose nothing. A machine that fails loses what came after the last sync: MARK, which has its
boot id while the node runs, says so at the next start.
"""

import asyncio
import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.workers.base import WorkerContext

log = logging.getLogger("dynomite_mp.replication")

PAUSE_S: Final = 0.5
MARK: Final = "synced_since_boot"
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def file_sync_of(context: WorkerContext) -> "FileSync | None":
    """None: the datastore is somebody else's, keeps no log, or sees to that itself."""
    is_ours = context.datastore is not None and context.datastore.managed and not context.config.is_on_disk
    has_log = is_ours and context.config.datastore_persistence is not DatastorePersistence.NONE
    files = context.dialect.log_files
    pause_s = context.config.datastore_sync_ms / 2000 or PAUSE_S
    return FileSync(context.data_dir, files, pause_s) if has_log and files else None


class FileSync:
    """One a node. `files`: patterns, in that `folder` of the data directory."""

    def __init__(
        self, data_dir: Path, files: Sequence[str], pause_s: float = PAUSE_S, folder: str = "datastore"
    ) -> None:
        self._pause_s = pause_s
        self._directory = data_dir / folder
        self._files = files
        self._trouble = ""
        self._synced: dict[Path, tuple[int, int]] = {}  # size and time of each file at its last sync
        self._mark = data_dir / MARK

    def begin(self) -> bool:
        """Whether the machine has failed since the node ran last."""
        now = BOOT_ID.read_text()
        before = self._mark.read_text() if self._mark.exists() else now
        try:
            self._mark.write_text(now)
        except OSError as problem:  # a full disk; then it is compared once too often, or not after the next failure
            log.error("%s cannot be written: %s", self._mark, problem.strerror)
        return before != now

    def end(self) -> None:
        """The datastore ends in order, and syncs its log itself."""
        self._mark.unlink(missing_ok=True)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self._pause_s)
            trouble = await asyncio.to_thread(self.sync)
            if trouble and trouble != self._trouble:
                log.error("what the datastore writes may not be on the disk: %s", trouble)
            self._trouble = trouble

    def sync(self) -> str:
        """What went wrong, or nothing."""
        trouble, before, self._synced = "", self._synced, {}
        for path in (path for pattern in self._files for path in self._directory.glob(pattern)):
            try:
                with path.open("rb") as file:
                    found = os.fstat(file.fileno())
                    if before.get(path) != (found.st_size, found.st_mtime_ns):
                        os.fdatasync(file.fileno())
                    self._synced[path] = found.st_size, found.st_mtime_ns
            except FileNotFoundError:  # the datastore has just written its log anew
                pass
            except OSError as problem:
                trouble = f"{path}: {problem.strerror}"
        return trouble
