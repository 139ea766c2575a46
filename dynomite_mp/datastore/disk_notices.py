"""The format of the disk store's notices of large values (disk/large_values.py)."""

from typing import Final

from dynomite_mp.protocol.redis.requests import request

SNAPSHOT: Final = b"DYNOMITE.SNAPSHOT"
"""With 0, it begins the connection's snapshot, and replies whether that is ready. With a higher count, it replies with
the next keys (disk/snapshot.py), and with nil at the end."""
CAPABILITY: Final = b"large-values"
LISTEN: Final = request(b"CLIENT", b"CAPA", CAPABILITY)


def notice(size_bytes: int) -> bytes:
    return b":%d\r\n" % size_bytes


def size_in(line: bytes) -> int:
    """Return 0 for the reply to LISTEN, which is an error from the disk store of an earlier release."""
    return int(line[1:]) if line.startswith(b":") else 0
