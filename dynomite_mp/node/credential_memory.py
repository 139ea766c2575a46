"""How the supervisor hands new credentials to its workers: through a file in memory that they inherit.

A CA bundle does not fit a ring buffer's record, and a spill file would put private keys on disk. The supervisor writes
the file and then sends a message. A worker that reads during a write sees a wrong checksum, and waits for the message
that follows that write.
"""

import os
import pickle
import struct
import zlib
from typing import Final

from dynomite_mp.config.credentials import Credentials

_HEAD: Final = struct.Struct("II")  # length and checksum


def create() -> int:
    return os.memfd_create("credentials")


def write(fd: int, credentials: Credentials) -> None:
    body = pickle.dumps(credentials)
    size = os.pwrite(fd, _HEAD.pack(len(body), zlib.crc32(body)) + body, 0)
    os.ftruncate(fd, size)


def read(fd: int) -> Credentials | None:
    """Return None if a write is under way."""
    content = os.pread(fd, os.fstat(fd).st_size, 0)
    size, checksum = _HEAD.unpack_from(content)
    body = content[_HEAD.size : _HEAD.size + size]
    credentials: Credentials | None = pickle.loads(body) if zlib.crc32(body) == checksum else None
    return credentials
