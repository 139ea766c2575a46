"""Receives a source's snapshot and replication stream into files, as fast as they come.

A source disconnects a replica that lets its output buffer fill. With the spool, the time that the cluster needs for the
snapshot does not matter. A restarted import continues at the end of the spool.

    snapshot.rdb    origin.json (replication id, offset of the snapshot)    stream-OFFSET ...
"""

import json
import threading
from pathlib import Path
from typing import Final

from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.location import write_file
from dynomite_mp.backup.replica import RECONNECT_S, Replica
from dynomite_mp.backup.source import RECONNECTS, Endpoint
from dynomite_mp.errors import BackupError

FILE_BYTES: Final = 64 << 20
WAIT_S: Final = 0.1


class Spool(threading.Thread):
    """`applied` is the offset that an earlier run has reached."""

    def __init__(self, endpoint: Endpoint, directory: Path, applied: int | None) -> None:
        super().__init__(daemon=True)
        directory.mkdir(exist_ok=True)
        self.snapshot = directory / "snapshot.rdb"
        self.snapshot_bytes = 0
        self.is_streaming = False
        self._endpoint, self._directory = endpoint, directory
        self._origin = directory / "origin.json"
        self._stopping = threading.Event()
        self._error: BaseException | None = None
        origin = json.loads(self._origin.read_text()) if self._origin.exists() else ("", 0)
        self.replication_id, self.snapshot_offset = str(origin[0]), int(origin[1])
        self._starts = sorted(int(path.name.removeprefix("stream-")) for path in directory.glob("stream-*"))
        self._end = applied or self.snapshot_offset
        self._drop_unusable_files()

    def _path(self, start: int) -> Path:
        return self._directory / f"stream-{start}"

    def _drop_unusable_files(self) -> None:
        """Keep the files that continue at `_end` without a gap. After a loss of power, their ends may be missing."""
        for start in list(self._starts):
            end = start + self._path(start).stat().st_size
            if start <= self._end < end:
                self._end = end
            else:
                self._starts.remove(start)
                self._path(start).unlink()

    def stop(self) -> None:
        self._stopping.set()
        self.join()

    def check(self) -> None:
        """Raise the error that has ended the thread."""
        if self._error is not None:
            raise self._error

    def has_received(self, offset: int) -> bool:
        self.check()
        return self._end >= offset

    def read(self, offset: int, most: int) -> bytes:
        """Return stored bytes from this offset on."""
        if offset >= (end := self._end):
            return b""
        start = max(one for one in self._starts if one <= offset)
        with self._path(start).open("rb") as file:
            file.seek(offset - start)
            return file.read(min(most, end - offset))

    def release(self, offset: int) -> None:
        """Delete the files that end before this offset."""
        while len(self._starts) > 1 and self._starts[1] <= offset:
            self._path(self._starts.pop(0)).unlink()

    def run(self) -> None:
        try:
            failures = 0
            while not self._stopping.is_set():
                try:
                    with self._endpoint.connect() as connection:
                        self._synchronise(replica := Replica(connection))
                        self.is_streaming, failures = True, 0
                        self._receive(replica)
                except Unavailable as error:
                    if (failures := failures + 1) > RECONNECTS:
                        raise BackupError(error.detail, "run the same command again when the source is back") from None
                    self._stopping.wait(RECONNECT_S if failures > 1 else 0)
        except BaseException as error:  # `check` raises it in the main thread
            self._error = error

    def _synchronise(self, replica: Replica) -> None:
        if self.replication_id:
            replica.resume(self.replication_id, self._end)
        else:
            replica.start(wants_stream=True)
            write_file(self.snapshot, map(self._counted, replica.snapshot()))
            self.snapshot_offset = self._end = replica.offset
        if replica.replication_id != self.replication_id:
            write_file(self._origin, [json.dumps([replica.replication_id, self.snapshot_offset]).encode()])
            self.replication_id = replica.replication_id

    def _counted(self, piece: bytes) -> bytes:
        if self._stopping.is_set():
            raise BackupError("the import was stopped")
        self.snapshot_bytes += len(piece)
        return piece

    def _receive(self, replica: Replica) -> None:
        while not self._stopping.is_set():
            start = self._end
            with self._path(start).open("wb") as file:
                if start not in self._starts:
                    self._starts.append(start)
                while self._end < start + FILE_BYTES and not self._stopping.is_set():
                    file.write(replica.receive(WAIT_S))
                    file.flush()
                    self._end = replica.offset
