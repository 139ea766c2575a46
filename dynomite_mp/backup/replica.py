"""Follows a Redis or Valkey as a replica does: PSYNC gives a snapshot, and then the stream of all later writes.

An offset counts the bytes of that stream. Together with the replication id it identifies one state of the data.
"""

import time
from collections.abc import Iterator
from typing import Final

from dynomite_mp.backup.connection import TIMEOUT_S, Connection, Unavailable
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis.requests import request

ACK_S: Final = 0.2
RECONNECT_S: Final = 1.0
VALKEY_VERSION: Final = "9.0.0"
"""The newest RDB format that we read. Without it, Valkey sends an older one, and fails at an expiring hash field."""
TEMPORARY: Final = (b"-LOADING", b"-NOMASTERLINK", b"-BUSY", b"-ERR BGSAVE failed")


class PsyncRefused(BackupError):
    """The server has no PSYNC, or this user may not use it."""


class HistoryLost(BackupError):
    """The server can no longer send the writes after our offset."""


class OtherHistory(HistoryLost):
    """The server has another replication id, as after a restart. So it may have lost keys that it has sent us."""


class Replica:
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.replication_id = "?"
        self.offset = -2  # PSYNC names the first byte that is missing, and -1 for none
        self._acked_s = 0.0
        self._heard_s = 0.0

    def start(self, *, wants_stream: bool) -> None:
        """Ask for a snapshot, and return when the server has begun it."""
        reply = self._psync([] if wants_stream else [("REPLCONF", "rdb-only", 1)])
        if len(reply) != 3 or reply[0] != b"+FULLRESYNC":
            raise BackupError(f"{self.connection.name} answers PSYNC with {b' '.join(reply)[:200]!r}")
        self.replication_id, self.offset = reply[1].decode(), int(reply[2])

    def resume(self, replication_id: str, offset: int) -> None:
        self.replication_id, self.offset = replication_id, offset
        reply = self._psync([])
        if reply[0] != b"+CONTINUE":
            kind = HistoryLost if reply[1:2] == [replication_id.encode()] else OtherHistory
            raise kind(f"{self.connection.name} no longer has the writes since the connection was lost")
        self.replication_id = reply[1].decode() if len(reply) > 1 else replication_id  # it changes at a failover
        self._heard_s = time.monotonic()

    def _psync(self, options: list[tuple[str, str, int]]) -> list[bytes]:
        # With `eof` the server writes no file. Older servers refuse options that they do not know, which does no harm.
        capabilities = "REPLCONF", "capa", "eof", "capa", "psync2"
        self.connection.pipeline([capabilities, ("REPLCONF", "version", VALKEY_VERSION), *options])
        self.connection.send(request("PSYNC", self.replication_id, self.offset + 1))
        line = self._line()
        if line.startswith(b"-"):
            kind = Unavailable if line.startswith(TEMPORARY) else PsyncRefused
            raise kind(f"{self.connection.name} refuses PSYNC: {line[1:200].decode(errors='replace')}")
        return line.split()

    def _line(self) -> bytes:
        while not (line := self.connection.line()):  # empty lines keep the connection alive
            pass
        return line

    def snapshot(self) -> Iterator[bytes]:
        """Yield the RDB. It is sent either with its length, or followed by a random mark."""
        head = self._line()
        if head.startswith(b"$EOF:"):
            mark, data = head[5:], b""
            while (end := (data := data + self.connection.some()).find(mark)) < 0:
                yield data[: -len(mark)]
                data = data[-len(mark) :]
            self.connection.put_back(data[end + len(mark) :])
            yield data[:end]
        elif head.startswith(b"$") and head[1:].isdigit():
            left = int(head[1:])
            while left > 0:
                data = self.connection.some()
                self.connection.put_back(data[left:])
                yield data[:left]
                left -= len(data)
        else:
            raise Unavailable(f"{self.connection.name} sends no snapshot: {head[:200]!r}")
        self._heard_s = time.monotonic()

    def receive(self, wait_s: float) -> bytes:
        """Return the next bytes of the stream, or b"" if none arrive in time."""
        if time.monotonic() >= self._acked_s + ACK_S:
            self.connection.send(request("REPLCONF", "ACK", self.offset))
            self._acked_s = time.monotonic()
        if data := self.connection.some(wait_s):
            self.offset += len(data)
            self._heard_s = time.monotonic()
        elif time.monotonic() > self._heard_s + TIMEOUT_S:  # a server sends PING every 10 s
            raise Unavailable(f"{self.connection.name} has sent nothing for {TIMEOUT_S:.0f} s")
        return data
