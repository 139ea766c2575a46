"""The journal: append-only files with every change that the engine may not have yet.

    journal.N    frame, frame, ...     frame: size (8) | CRC-32 of the notes (4) | of these 12 (4) | notes (layout.py)

A frame holds the changes of one turn of the server's loop, and is atomic. A segment begins with the state. It is sealed
by a state that has the number of the next segment. A segment is deleted once the engine has all of its changes.

Invariants:
- A frame is written to the kernel before the replies of its turn are sent, so a killed process loses nothing.
- Data after an incomplete frame, or after an unsealed segment, is never used.
"""

import ctypes
import errno
import logging
import os
import struct
import threading
import time
import zlib
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dynomite_mp.atomic_file import sync_directory
from dynomite_mp.checked_files import UntilUnreadable
from dynomite_mp.disk.free_space import FULL
from dynomite_mp.errors import StoreError

log = logging.getLogger("dynomite_mp.disk")

SIZE_AND_SUM: Final = struct.Struct("<QI")
HEAD_BYTES: Final = 16
PREFIX: Final = "journal."
KEEP_SIZE: Final = 1  # FALLOC_FL_KEEP_SIZE: blocks are allocated, and the file does not get longer

_fallocate = ctypes.CDLL(None, use_errno=True).fallocate
_fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


class Damaged(StoreError):
    """A journal segment is corrupt. `is_tail`: only zeros follow, as a power failure leaves them."""

    def __init__(self, path: Path, at: int, *, is_tail: bool) -> None:
        super().__init__(f"{path} is damaged behind byte {at}")
        self.is_tail = is_tail


def segments_in(directory: Path) -> list[int]:
    return sorted(int(path.suffix[1:]) for path in directory.glob(f"{PREFIX}*") if path.suffix[1:].isdigit())


def segment_path(directory: Path, number: int) -> Path:
    return directory / f"{PREFIX}{number}"


def head_of(size: int, checksum: int) -> bytes:
    head = SIZE_AND_SUM.pack(size, checksum)
    return head + zlib.crc32(head).to_bytes(4, "little")


def frames_of(path: Path) -> Iterator[tuple[bytes, int]]:
    """Yield each complete frame and its end offset. Raise Damaged at the first corrupt frame.

    A truncated last frame is ignored. The process was killed while writing it, so none of it was acknowledged.
    """
    end = 0
    with UntilUnreadable(), path.open("rb") as file:
        while len(head := file.read(HEAD_BYTES)) == HEAD_BYTES:
            at, (size, checksum) = file.tell() - HEAD_BYTES, SIZE_AND_SUM.unpack_from(head)
            is_sound = head == head_of(size, checksum)
            if is_sound and len(notes := file.read(size)) < size:
                return
            if not is_sound or zlib.crc32(notes) != checksum:
                file.seek(-1, os.SEEK_CUR)
                raise Damaged(path, at, is_tail=not file.read().strip(b"\0"))
            yield notes, (end := file.tell())
        return
    raise Damaged(path, end, is_tail=False)


def is_damaged(path: Path) -> bool:
    try:
        deque(frames_of(path), maxlen=0)
    except Damaged:
        return True
    return False


class Journal:
    """Appends to segment `number` from offset `size_bytes`. Any thread may call `sync` and `drop_before`."""

    def __init__(self, directory: Path, number: int, size_bytes: int, sync_ms: int) -> None:
        self._directory = directory
        self._sync_ms = sync_ms
        self._lock = threading.Lock()
        self._sealed: list[int] = []  # files that are still to be synced
        self._fd = self._open(number)
        os.ftruncate(self._fd, size_bytes)
        self.number = number
        self.size_bytes = size_bytes
        self.synced = (0, 0)
        """The segment and the offset up to which the journal is on disk."""
        self.failure: OSError | None = None
        self.backlog: deque[bytes | None] = deque()
        """Frames that a full disk has not taken yet. None stands for the start of the next segment."""
        self.reserved_bytes = 0
        """The space after the end of the segment that no other program can take."""

    def _open(self, number: int) -> int:
        return os.open(segment_path(self._directory, number), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def reserve(self, size_bytes: int) -> None:
        """Allocate this much space after the last frame, if the file system can. Raise OSError if the disk is full."""
        at, more_bytes = self.size_bytes + self.reserved_bytes, size_bytes - self.reserved_bytes
        number = ctypes.get_errno() if more_bytes > 0 and _fallocate(self._fd, KEEP_SIZE, at, more_bytes) else 0
        if number in FULL:
            self._trim()
            raise OSError(number, os.strerror(number))
        if number != errno.EINTR:
            self.reserved_bytes = max(self.reserved_bytes, size_bytes)

    def _trim(self) -> None:
        """Release what lies after the last whole frame: reserved space, or a part of a frame."""
        os.ftruncate(self._fd, self.size_bytes)
        self.reserved_bytes = 0

    def write(self, notes: bytes) -> bool:
        """Append one frame. Return False if the disk is full: the frame then stays in `backlog` until `flush`."""
        self.backlog.append(notes)
        return len(self.backlog) == 1 and self.flush()

    def begin_next(self, notes: bytes) -> bool:
        """Like `write`, with this frame as the first one of a new segment."""
        self.backlog += (None, notes)
        return len(self.backlog) == 2 and self.flush()

    def flush(self) -> bool:
        """Write the backlog, and tell whether the disk took all of it. Other errors than a full disk are raised."""
        try:
            while self.backlog:
                if (notes := self.backlog[0]) is None:
                    self._open_next()
                else:
                    self._append(notes)
                self.backlog.popleft()
        except OSError as problem:
            if problem.errno not in FULL:
                raise
            self._trim()
        if not self._sync_ms:
            self.sync()
        return not self.backlog

    def _append(self, notes: bytes) -> None:
        head = head_of(len(notes), zlib.crc32(notes))
        written = os.writev(self._fd, (head, notes))
        while written < len(head) + len(notes):
            written += os.writev(self._fd, (head[written:], memoryview(notes)[max(0, written - len(head)) :]))
        self.size_bytes += written
        self.reserved_bytes = max(0, self.reserved_bytes - written)

    def _open_next(self) -> None:
        self._trim()
        fd = self._open(self.number + 1)
        # The order matters: a concurrent sync must never see the old size with the new segment's number.
        self._sealed.append(self._fd)
        self.size_bytes = 0
        self._fd = fd
        self.number += 1

    def sync(self) -> None:
        with self._lock:
            if self.failure is not None:
                raise self.failure
            place = (self.number, self.size_bytes)
            try:
                if place > self.synced:
                    self._sync_files(is_new=place[0] != self.synced[0])
                    self.synced = place
            except OSError as problem:  # the kernel has dropped these pages, so no later sync can save them
                self.failure = problem
                raise

    def _sync_files(self, *, is_new: bool) -> None:
        for fd in self._sealed[:]:
            os.fdatasync(fd)
            if fd != self._fd:
                self._sealed.remove(fd)
                os.close(fd)
        os.fdatasync(self._fd)
        if is_new:
            sync_directory(self._directory)

    def keep_syncing(self) -> None:
        """Sync in a loop, for a background thread. The interval is half of `sync_ms`, because a sync takes time too."""
        took_s, said_s, half_s = 0.0, 0.0, self._sync_ms / 2000
        while self._sync_ms:
            time.sleep(max(0.0, half_s - took_s))
            began_s = time.monotonic()
            try:
                self.sync()
            except OSError:
                return  # the server sees `failure`
            took_s = time.monotonic() - began_s
            if took_s > half_s and began_s > said_s + 60:
                said_s = began_s
                log.warning("a sync took %.0f ms: a loss of power may take more than datastore_sync_ms", took_s * 1e3)

    def drop_before(self, number: int) -> None:
        for old in segments_in(self._directory):
            if old < number:
                segment_path(self._directory, old).unlink()
