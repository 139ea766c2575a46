"""Replaces a small file so that a reader, or the next start after a crash, finds all of the old or the new content."""

import os
from pathlib import Path


def write_atomically(path: Path, content: bytes | str, *, is_durable: bool = True, mode: int = 0o666) -> None:
    """Raise OSError if that fails; the old content then stays.

    Without `is_durable` nothing is synced, so a loss of power may leave the file empty.
    """
    fresh = path.with_name(f"{path.name}.{os.getpid()}.new")
    try:
        with open(fresh, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            if is_durable:
                os.fsync(file)
        fresh.replace(path)
    except OSError:
        fresh.unlink(missing_ok=True)
        raise
    if is_durable:
        sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
