"""A node's small JSON files, and the folder in which it keeps the bytes of any damaged file.

    NAME            a JSON object with the field "crc32", the checksum of its other fields
    NAME.copy       the same again. It is written first, and is read only if NAME is damaged
    damaged/TIME.NAME

No peer can supply these files, because they describe this node. So each is stored twice. Earlier releases wrote neither
the checksum nor the copy, and ignore both.
"""

import errno
import json
import logging
import os
import shutil
import time
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from dynomite_mp.atomic_file import sync_directory, sync_file, write_atomically

log = logging.getLogger("dynomite_mp.supervisor")

CHECKSUM: Final = "crc32"
DAMAGED: Final = "damaged"
UNREADABLE: Final = errno.EIO, errno.EBADMSG, errno.EUCLEAN  # the last two come from a file system's own checks


def content_of(path: Path) -> bytes:
    """Return the bytes of a small file. An unreadable sector is damage like any other, so it gives zeros."""
    with UntilUnreadable():
        return path.read_bytes()
    log.error("%s has an unreadable sector, and counts as damaged; check the disk of data_dir", path)
    return bytes(8)


def is_readable(path: Path) -> bool:
    """Read a whole file. A process that maps an unreadable sector is killed."""
    with UntilUnreadable(), path.open("rb", buffering=0) as file:
        while file.read(1 << 20):
            pass
        return True
    return False


class UntilUnreadable:
    """Ends a `with` block at an unreadable sector."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, failure: BaseException | None, _trace: object) -> bool:
        return isinstance(failure, OSError) and failure.errno in UNREADABLE


def read(path: Path) -> dict[str, Any]:
    """Return the fields of the file, or of its copy. Raise ValueError if both are damaged, or OSError."""
    try:
        return _fields_in(content_of(path))
    except ValueError as problem:
        try:
            return _fields_in(content_of(_copy_of(path)))
        except (ValueError, FileNotFoundError):
            raise problem from None


def is_of_earlier_release(path: Path) -> bool:
    """Whether a release without checksums was the last to write the file. Ask before `heal`, which adds one."""
    try:
        fields = json.loads(content_of(path))
    except (ValueError, FileNotFoundError):
        return False
    return isinstance(fields, dict) and CHECKSUM not in fields


def write(path: Path, fields: Mapping[str, Any]) -> None:
    """Replace the copy and the file, one after the other and durably. Raise OSError."""
    content = json.dumps({**fields, CHECKSUM: _checksum(fields)}).encode()
    for target in (_copy_of(path), path):
        try:
            write_atomically(target, content)
        except OSError as failure:
            if failure.errno not in (errno.ENOSPC, errno.EDQUOT) or not target.exists():
                raise
            _overwrite(target, content)


def _overwrite(path: Path, content: bytes) -> None:
    """On a full disk, use the file's own blocks. If this is torn, the other copy is intact."""
    with path.open("r+b") as file:
        os.posix_fallocate(file.fileno(), 0, len(content))
        file.write(content)
        file.truncate()
        file.flush()
        sync_file(file.fileno())


def heal(path: Path, data_dir: Path) -> None:
    """Make the file and its copy equal, if one of them is intact. The caller must hold the data directory's lock."""
    try:
        fields = read(path)
    except (ValueError, FileNotFoundError, NotADirectoryError):
        return
    found = {one: content_of(one) for one in (path, _copy_of(path)) if one.exists()}
    if len(found) == 2 and len(set(found.values())) == 1:
        return
    try:
        for one, content in found.items():
            if not _is_intact(content):
                (kept := place_to_keep(data_dir, one.name)).write_bytes(content)
                log.error("%s is damaged, and is restored from its second copy. Its bytes are kept in %s", one, kept)
        write(path, fields)
    except OSError as failure:  # `read` still finds the intact one
        log.error("%s cannot be written: %s; check the disk of data_dir", path, failure.strerror)


def place_to_keep(data_dir: Path, name: str) -> Path:
    """Return an unused path for damaged bytes. The node never reads or deletes what is there."""
    (folder := data_dir / DAMAGED).mkdir(mode=0o700, exist_ok=True)
    seconds, nanoseconds = divmod(time.time_ns(), 10**9)
    return folder / f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{nanoseconds:09d}.{name}"


def move_away(path: Path, data_dir: Path) -> Path:
    """Move a file or a folder to the folder of damaged bytes, and return its new path."""
    return Path(shutil.move(path, place_to_keep(data_dir, path.name)))  # it may be on another file system


def keep_tail(path: Path, offset: int, data_dir: Path) -> Path:
    """Durably copy a file from `offset` on to the folder of damaged bytes, and return the copy's path."""
    kept = place_to_keep(data_dir, f"{path.name}.from-{offset}")
    try:
        with path.open("rb") as source, kept.open("wb") as target:
            source.seek(offset)
            with UntilUnreadable():
                while part := source.read(1 << 20):
                    target.write(part)
            target.flush()
            sync_file(target.fileno())
    except OSError:
        kept.unlink(missing_ok=True)
        raise
    sync_directory(kept.parent)
    return kept


def _copy_of(path: Path) -> Path:
    return path.with_name(f"{path.name}.copy")


def _checksum(fields: Mapping[str, Any]) -> int:
    return zlib.crc32(json.dumps(fields, sort_keys=True).encode())


def _fields_in(content: bytes) -> dict[str, Any]:
    fields = json.loads(content)
    if not isinstance(fields, dict):
        raise ValueError("it is no JSON object")
    if CHECKSUM in fields and fields.pop(CHECKSUM) != _checksum(fields):
        raise ValueError("its checksum is wrong")
    return fields


def _is_intact(content: bytes) -> bool:
    try:
        _fields_in(content)
    except ValueError:
        return False
    return True
