"""Keeps the writes that a node cannot order or that an election has lost, until an operator applies or deletes them.

Each file is a plain stream of the datastore's commands, so it can be sent to any node's client port. The exception
is DAMAGED_OUTBOX, which has the segments' bytes.
"""

import logging
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from dynomite_mp.atomic_file import sync_directory, sync_file
from dynomite_mp.ipc.bulletin import SET_ASIDE, RecoveryRow

log = logging.getLogger("dynomite_mp.io")

NAME: Final = "set-aside"
CONFLICTS: Final = "set-aside-conflicts"
DAMAGED_OUTBOX: Final = "set-aside-damaged"
LOST: Final = "lost-writes"


def append_writes(
    data_dir: Path, commands: Iterable[bytes], are_conflicts: bool = False, *, is_synced: bool = False
) -> None:
    """Raises OSError, so that the outbox keeps writes for which the disk has no room."""
    _append(data_dir / (CONFLICTS if are_conflicts else NAME), commands, is_synced=is_synced)


def keep_damaged_outbox(data_dir: Path, segments: Iterable[bytes]) -> None:
    """No peer can heal an outbox, so an operator must learn of the damage. A full disk must not stop the node."""
    path = data_dir / DAMAGED_OUTBOX
    log.error("an outbox is damaged, so acknowledged SETs may be lost; its bytes go to %s", path)
    try:
        _append(path, segments, is_synced=True)
    except OSError as failure:
        log.error("%s cannot be written: %s; check the disk of data_dir", path, failure.strerror)


def _append(path: Path, commands: Iterable[bytes], *, is_synced: bool = False) -> None:
    path.touch(0o600)
    size_bytes = path.stat().st_size
    try:
        with path.open("ab") as file:
            file.writelines(commands)
            if is_synced:
                file.flush()
                sync_file(file.fileno())
        if is_synced and not size_bytes:
            sync_directory(path.parent)
    except OSError:
        os.truncate(path, size_bytes)
        raise


def unfinished_path(data_dir: Path, name: str) -> Path:
    return data_dir / LOST / f"{name}.part"


def save_lost(data_dir: Path, name: str, commands: Iterable[bytes], *, is_first: bool) -> None:
    """Raise OSError, so that the log keeps entries for which the disk has no room."""
    path = unfinished_path(data_dir, name)
    if is_first:
        path.parent.mkdir(0o700, exist_ok=True)
        path.unlink(missing_ok=True)
    _append(path, commands, is_synced=True)


def finish_lost(data_dir: Path, name: str) -> None:
    unfinished_path(data_dir, name).replace(data_dir / LOST / name)
    sync_directory(data_dir / LOST)
    sync_directory(data_dir)


def set_aside_rows(data_dir: Path) -> tuple[RecoveryRow, ...]:
    """Name one file at a time."""
    paths = [data_dir / name for name in (NAME, CONFLICTS, DAMAGED_OUTBOX) if os.access(data_dir / name, os.F_OK)]
    return tuple(RecoveryRow("", SET_ASIDE, reason=str(path)) for path in paths[:1])
