"""Replaces a file so that a reader, or the next start after a crash, finds all of the old or the new content."""

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

_on_synced: dict[int, Callable[[], None]] = {}  # by thread


@contextlib.contextmanager
def reporting_syncs(on_synced: Callable[[], None]) -> Iterator[None]:
    """Call `on_synced` after each sync of this thread, so that the supervisor does not take slow ones for a hang."""
    _on_synced[threading.get_ident()] = on_synced
    try:
        yield
    finally:
        del _on_synced[threading.get_ident()]


def sync_file(fd: int, *, only_data: bool = False) -> None:
    (os.fdatasync if only_data else os.fsync)(fd)
    if on_synced := _on_synced.get(threading.get_ident()):
        on_synced()


def write_atomically(
    path: Path, content: bytes | str | Iterator[bytes], *, is_durable: bool = True, mode: int = 0o666
) -> None:
    """Raise OSError if that fails; the old content then stays.

    Without `is_durable` nothing is synced, so a loss of power may leave the file empty.
    """
    fresh = path.with_name(f"{path.name}.{os.getpid()}.new")
    try:
        with open(fresh, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            content = content.encode() if isinstance(content, str) else content
            file.writelines(content if isinstance(content, Iterator) else [content])
            file.flush()
            if is_durable:
                sync_file(file.fileno())
        fresh.replace(path)
    except OSError:
        fresh.unlink(missing_ok=True)
        raise
    if is_durable:
        sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(fd)
    finally:
        os.close(fd)
