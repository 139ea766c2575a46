"""A sample of the newest append-only file, by which a start notices a gap that the running node has not seen.

The server appends behind a gap, so other bytes take the place of the lost ones. A file that is only shorter than its
sample may have lost just its end, which leaves the stored position true. It counts as having a gap only if the node has
been running since the sample, because the server was then writing to it.

Invariant: a sample has only bytes that the server has counted as written, and is deleted before the server starts.
So an outdated sample is still true, and needs no sync.
"""

import os
import struct
import zlib
from pathlib import Path
from typing import Final

from dynomite_mp.checked_files import content_of

SAMPLE: Final = "sample"
SAMPLE_BYTES: Final = 1024
FIELDS: Final = struct.Struct(f"<64pQQQ{SAMPLE_BYTES}s{SAMPLE_BYTES}s")  # name, inode, run id, size, both ends


def take_sample(path: Path, size: int, run_id: int) -> None:
    """Store both ends of the first `size` bytes. The sample is overwritten in place, for a full disk. Raise OSError."""
    head, tail = _ends(path, size, size)
    if (found := path.stat()).st_size >= size:
        fields = FIELDS.pack(path.name.encode(), found.st_ino, run_id, size, head, tail)
        with open(os.open(path.with_name(SAMPLE), os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(_with_checksum(fields))


def has_gap(path: Path, end: int, run_id: int) -> bool:
    """Whether the first `end` bytes contradict the sample."""
    sampled_run_id, size, ends = _sample_of(path)
    if sampled_run_id == run_id and path.stat().st_size < size:
        return True
    return not all(map(bytes.startswith, ends, _ends(path, size, end)))


def has_writes_after(path: Path, end: int) -> bool:
    """Whether the file still has a sampled write behind `end`. A damaged length otherwise looks like a torn tail."""
    _, size, ends = _sample_of(path)
    return end < size <= path.stat().st_size and ends[-1].startswith(_ends(path, size, size)[-1])


def _sample_of(path: Path) -> tuple[int, int, list[bytes]]:
    """Return the run id, the size and both ends. A damaged sample, or one of another file, counts as empty."""
    stored = content_of(sample) if (sample := path.with_name(SAMPLE)).exists() else b""
    if stored != _with_checksum(stored[: FIELDS.size]):
        return 0, 0, []
    name, inode, run_id, size, *ends = FIELDS.unpack_from(stored)
    return (run_id, size, ends) if (name, inode) == (path.name.encode(), path.stat().st_ino) else (0, 0, [])


def _ends(path: Path, size: int, end: int) -> list[bytes]:
    """Return both ends of the first `size` bytes, as far as they lie before `end`."""
    count = min(SAMPLE_BYTES, size)
    with path.open("rb", buffering=0) as file:
        return [os.pread(file.fileno(), max(min(count, end - at), 0), at) for at in (0, size - count)]


def _with_checksum(fields: bytes) -> bytes:
    return fields + zlib.crc32(fields).to_bytes(4, "little")
