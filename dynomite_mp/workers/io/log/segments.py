"""The segment files that hold a shard's entries and its outbox.

A record is its length and its CRC-32, four bytes each and little-endian, and then its bytes. Appending is one write to
the page cache, which outlives the process. The replication process syncs the segments (workers.replication.file_sync).
"""

import contextlib
import errno
import logging
import os
import shutil
import struct
import threading
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from dynomite_mp.checked_files import UNREADABLE
from dynomite_mp.replication.log.checksums import checksum_of, is_intact, sealed, unsealed

log = logging.getLogger("dynomite_mp.io")

SEGMENT_BYTES: Final = 4 << 20
SEGMENTS_LEAST: Final = 4  # that stay on a full disk
FREED_AT_ONCE: Final = 4  # segments; freeing one takes milliseconds
FREED_LATER_MOST: Final = 256  # each needs a file descriptor
SPARE_BYTES: Final = 8 << 20
NOTES: Final = {"entries": "newest", "outbox": "newest-outbox"}
HEAD: Final = struct.Struct("<II")
WRONG_BITS: Final = (0, *(0x8000_0000 >> bit for bit in range(32)))


class Segment:
    def __init__(self, first: int, path: Path, size_bytes: int, ends: "array[int] | None" = None) -> None:
        self.first, self.path, self.size_bytes = first, path, size_bytes
        self.ends = ends
        """Where each record ends; read when it is first needed."""
        self.damaged: list[int] = []
        """The places of the records that fail their checksums, and are followed by one that does not."""

    def index(self) -> "array[int]":
        """Up to the last intact record that can be found."""
        if self.ends is None:
            content, at, intact, self.ends = memoryview(_content_of(self.path)), 0, 0, array("Q")
            while at + HEAD.size <= len(content):
                size, checksum = HEAD.unpack_from(content, at)
                verified = _verified_size(content[at + HEAD.size :], size, checksum)
                size = verified or size
                if not size or at + HEAD.size + size > len(content) or len(self.ends) > intact + 1:
                    break  # behind a wrong length, the records cannot be numbered
                at += HEAD.size + size
                self.ends.append(at)
                if verified:
                    self.damaged += range(intact, len(self.ends) - 1)
                    intact = len(self.ends)
            del self.ends[intact:]
        return self.ends


def _verified_size(content: memoryview, size: int, checksum: int) -> int:
    """Return the size of an intact record, or 0. One wrong bit of it is corrected: it would hide all later records."""
    for wrong_bit in WRONG_BITS:
        if 0 < size ^ wrong_bit <= len(content) and is_intact(content[: size ^ wrong_bit], checksum):
            return size ^ wrong_bit
    return 0


def _content_of(path: Path, start: int = 0, size_bytes: int = -1) -> bytes:
    """A file that is gone or unreadable counts as damaged, so that the replica goes on without it."""
    try:
        with path.open("rb") as file:
            file.seek(start)
            return file.read(size_bytes)
    except OSError as failure:
        if failure.errno not in (errno.ENOENT, *UNREADABLE):
            raise
        return b""


def damaged_segments(directory: Path, name: str, *, has_crashed: bool) -> list[bytes]:
    """Return the contents of the segments that have lost a record, and an empty one for each gap. Zeros that a power
    failure has left do not count. Call this before SegmentFiles opens them, because that cuts off the damage."""
    paths, expected = sorted(directory.glob(f"{name}-*[0-9]")), 0
    noted = (unsealed(_content_of(directory / NOTES[name])) or (0,))[0]
    found = [b""] if noted > (_first_in(paths[-1]) if paths else 0) and not has_crashed else []
    for path in paths:
        segment, content = Segment(_first_in(path), path, path.stat().st_size), _content_of(path)
        tail = content[(segment.index() or [0])[-1] :]
        found += [b""] if 0 < expected < segment.first else []
        if segment.damaged or len(content) < segment.size_bytes or (any(tail) if has_crashed else tail):
            found.append(content)
        expected = segment.first + len(segment.index())
    return found


def _first_in(path: Path) -> int:
    return int(path.name.rpartition("-")[2])


def _set_size(fd: int, size_bytes: int) -> None:
    """Truncate only if the size differs. A truncation waits for the disk, and after one to zero, so does close."""
    if os.fstat(fd).st_size != size_bytes:
        os.ftruncate(fd, size_bytes)


def _overwrite(path: Path, content: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_CREAT, 0o600)
    try:
        os.pwrite(fd, content, 0)
        _set_size(fd, len(content))
    finally:
        os.close(fd)


@contextlib.contextmanager
def _freed_later(paths: Sequence[Path]) -> Iterator[None]:
    """Keep these files open while they are deleted, so that a thread frees their space and no client waits for that."""
    files = contextlib.ExitStack()
    with contextlib.suppress(OSError):  # the deletion frees the others itself
        for path in paths:
            files.enter_context(path.open("rb", buffering=0))
    try:
        yield
    finally:
        if paths:
            threading.Thread(target=files.close, name="free segments", daemon=True).start()


class SpareSpace:
    """An entry is logged after the datastore has executed it. If a full disk refused it then, the datastore would be
    ahead of its log, and could need a full sync. So that write gets this space, and the replica stops afterwards.

    `first` makes the other writes without which the replica must not go on."""

    def __init__(self, path: Path, first: Callable[[], None] = lambda: None) -> None:
        self._path = path
        self._first = first
        self.is_reserved = False

    def reserve(self) -> None:
        self._first()
        try:
            with self._path.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, SPARE_BYTES)
        except OSError:  # a part of the space may be allocated, and the table of changed keys needs it
            self._path.unlink(missing_ok=True)
            raise
        self.is_reserved = True

    def spend(self, failure: OSError) -> bool:
        """Frees the space if the disk is full. Returns whether the write that has failed should be repeated."""
        if failure.errno not in (errno.ENOSPC, errno.EDQUOT) or not self.is_reserved:
            return False
        self.is_reserved = False
        self._path.unlink(missing_ok=True)
        return True


class SegmentFiles:
    """See replication.log.ports.Records. The newest segment may be empty; its name keeps the numbering."""

    def __init__(self, directory: Path, name: str, *, spare: SpareSpace | None = None) -> None:
        self._directory = directory
        self._note = directory / NOTES[name] if name in NOTES else None
        self._has_noted = False
        self._spare = spare
        self._name = name
        self._fd = -1
        self._readable_from = 0
        self.before_read: Callable[[int], None] = lambda _: None
        paths = sorted(directory.glob(f"{name}-*[0-9]"))
        self._segments = [Segment(_first_in(path), path, path.stat().st_size) for path in paths]
        self._segments = self._segments or [self._new_segment(1)]
        newest = self._segments[-1]
        self.was_damaged = bool(newest.size_bytes != (newest.index() or [0])[-1] or newest.damaged)
        if self.was_damaged:
            log.warning("%s is torn or damaged; its intact records are kept", newest.path)
        noted = unsealed(_content_of(self._note)) if self._note else None
        if noted and (not paths or noted[0] > newest.first):
            log.warning("%s lacks its newest segment of %s", directory, name)
            self.was_damaged = True
        self._reopen()

    @property
    def first(self) -> int:
        return max(self._segments[0].first, self._readable_from)

    def _new_segment(self, first: int) -> Segment:
        path = self._directory / f"{self._name}-{first:020d}"
        path.touch(0o600)
        return Segment(first, path, 0, array("Q"))

    def _ends_of(self, segment: Segment) -> "array[int]":
        if segment.ends is None:
            self.before_read(segment.size_bytes)
        return segment.index()

    def _reopen(self, records: int | None = None) -> None:
        """Appends go to the newest segment from now on, behind so many of its records."""
        newest = self._segments[-1]
        ends = self._ends_of(newest)
        del ends[len(ends) if records is None else records :]
        newest.size_bytes, self.last = ends[-1] if ends else 0, newest.first + len(ends) - 1
        self.close()
        self._fd = os.open(newest.path, os.O_RDWR | os.O_CLOEXEC | os.O_CREAT, 0o600)
        _set_size(self._fd, newest.size_bytes)
        self._note_newest()

    def _note_newest(self) -> None:
        """An outbox is reset with every heartbeat. Its note may stay lower then, because it has only one segment."""
        is_due = self._name == "entries" or not self._has_noted or len(self._segments) > 1
        if self._note is not None and is_due:
            self._has_noted = True
            with contextlib.suppress(OSError):  # a full disk is reported when an entry is appended
                _overwrite(self._note, sealed((self._segments[-1].first,)))

    def _drop(self, start: int, end: int) -> None:
        """Old segments go oldest first and new ones newest first, so that a kill leaves no gap."""
        doomed = self._segments[start:end]
        later = [segment.path for segment in doomed[FREED_AT_ONCE:][:FREED_LATER_MOST]]
        if later and shutil.disk_usage(self._directory).free < sum(one.size_bytes for one in self._segments):
            later = []  # `first_within` and the next append need that space now
        with _freed_later(later):
            for segment in doomed if end < len(self._segments) else reversed(doomed):
                segment.path.unlink(missing_ok=True)
        del self._segments[start:end]

    def append(self, records: Sequence[bytes]) -> None:
        if not records:
            if self._spare is not None and not self._spare.is_reserved:
                self._spare.reserve()
            return
        try:
            self._append(records)
        except OSError as failure:
            if self._spare is None or not self._spare.spend(failure):
                raise
            self._append(records)

    def _append(self, records: Sequence[bytes]) -> None:
        newest = self._segments[-1]
        if newest.size_bytes >= SEGMENT_BYTES:
            newest = self._new_segment(self.last + 1)
            self._segments.append(newest)
            self._reopen()
        parts, ends, end = [], [], newest.size_bytes
        for record in records:
            parts += [HEAD.pack(len(record), checksum_of(record)), record]
            end += HEAD.size + len(record)
            ends.append(end)
        content = b"".join(parts)
        try:
            written = os.pwrite(self._fd, content, newest.size_bytes)
            while written < len(content):
                written += os.pwrite(self._fd, memoryview(content)[written:], newest.size_bytes + written)
        except OSError:
            os.ftruncate(self._fd, newest.size_bytes)
            raise
        newest.index().extend(ends)
        newest.size_bytes = end
        self.last += len(records)

    def _place_of(self, number: int) -> int:
        return bisect_right(self._segments, number, key=lambda segment: segment.first) - 1

    def peek(self, number: int, size_bytes: int) -> list[bytes]:
        segment = self._segments[self._place_of(number)]
        ends, at = self._ends_of(segment), number - segment.first
        if at >= len(ends):
            return []
        start = ends[at - 1] if at else 0
        stop = max(at + 1, bisect_right(ends, start + size_bytes))
        self.before_read(ends[stop - 1] - start)
        content, found = _content_of(segment.path, start, ends[stop - 1] - start), []
        for begin, end in pairwise([start, *ends[at:stop]]):
            record = content[begin - start + HEAD.size : end - start]
            if not record or not is_intact(record, HEAD.unpack_from(content, begin - start)[1]):
                break
            found.append(record)
        return found

    def read(self, number: int, size_bytes: int) -> list[bytes]:
        if found := self.peek(number, size_bytes):
            return found
        place = self._place_of(number)
        segment = self._segments[place]
        following = number + 1 if number - segment.first < len(segment.index()) else self._segments[place + 1].first
        log.error("%s is damaged before its record %d; only the later records are used", segment.path, following)
        self._readable_from = following
        return []

    def truncate(self, last: int) -> None:
        self._readable_from = min(self._readable_from, last + 1)
        place = max(bisect_right(self._segments, last + 1, key=lambda segment: segment.first), 1)
        self._drop(place, len(self._segments))
        self._reopen(last + 1 - self._segments[-1].first)
        if self.last != last:  # the segment is damaged before that record
            self.reset(last)

    def reset(self, last: int) -> None:
        self._drop(0, len(self._segments) - 1)
        self._reopen(0)
        self._readable_from = 0
        old, path = self._segments[0].path, self._directory / f"{self._name}-{last + 1:020d}"
        old.rename(path)
        self._segments, self.last = [Segment(last + 1, path, 0, array("Q"))], last
        self._note_newest()

    def trim(self, keep_from: int, least_bytes: int, most_bytes: int) -> None:
        size_bytes, count = sum(segment.size_bytes for segment in self._segments), 0
        for segment, following in zip(self._segments, self._segments[1:], strict=False):
            is_spare = following.first <= keep_from and size_bytes - segment.size_bytes >= least_bytes
            if not (is_spare or size_bytes > most_bytes):
                break
            size_bytes, count = size_bytes - segment.size_bytes, count + 1
        self._drop(0, count)

    def first_within(self, most_bytes: int) -> int:
        """The records also leave as much of the disk free as they take, because the datastore may be on it."""
        size_bytes = sum(segment.size_bytes for segment in self._segments)
        if size_bytes > SEGMENTS_LEAST * SEGMENT_BYTES:
            share_bytes = (size_bytes + shutil.disk_usage(self._directory).free) // 2
            most_bytes = min(most_bytes, max(share_bytes, SEGMENTS_LEAST * SEGMENT_BYTES))
        for segment in self._segments:
            if size_bytes <= most_bytes:
                break
            size_bytes -= segment.size_bytes
        return segment.first

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
