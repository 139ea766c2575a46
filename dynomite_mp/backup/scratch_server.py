"""Loads an RDB file, with or without later writes, into a temporary Redis or Valkey."""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from dynomite_mp.backup.connection import Connection, Unavailable, is_error
from dynomite_mp.backup.progress import Progress
from dynomite_mp.config.values import Address
from dynomite_mp.datastore import managed
from dynomite_mp.errors import BackupError
from dynomite_mp.node.connections import Destination
from dynomite_mp.protocol.redis.request_writer import request_of

POLL_S: Final = 0.05
PR_SET_PDEATHSIG: Final = 1
LOG_LINES: Final = 3
OPTIONS: Final = {
    "port": "0", "save": "", "appendonly": "yes", "appendfsync": "no", "auto-aof-rewrite-percentage": "0",
    "aof-load-truncated": "no", "databases": "1024", "proto-max-bulk-len": "64gb", "loglevel": "warning",
}  # fmt: skip


def find_server(wanted: str, path: str | None) -> str:
    """Return the installed server that is most likely to load what `wanted`, such as `valkey 9.1.2`, has written."""
    if path is not None:
        return managed.identify(path).path
    name, _, version_text = wanted.partition(" ")
    version = tuple(map(int, re.findall(r"\d+", version_text)))
    found = [managed.identify(candidate) for candidate in managed.candidates(os.environ)]
    if not found:
        raise BackupError(f"this needs {wanted} on this machine", f"{managed.INSTALL_HINT}; or give --server")
    return max(found, key=lambda one: (one.name == name and one.version[:2] >= version[:2], one.version)).path


@contextlib.contextmanager
def loaded(binary: str, pieces: Iterable[bytes], work_dir: Path, progress: Progress) -> Iterator["ScratchServer"]:
    """Start a server on the data as its append-only file: no key expires while the writes are applied.

    The file ends by turning off active expiry, because this machine's clock must not decide what has expired.
    """
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=work_dir)))
        socket_path = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "socket"  # must be short
        with (directory / "appendonly.aof").open("wb") as file:
            file.writelines(pieces)
            file.write(request_of((b"DEBUG", b"SET-ACTIVE-EXPIRE", b"0")))
        options = {**OPTIONS, "unixsocket": str(socket_path), "dir": str(directory)}
        prctl = ctypes.CDLL(None).prctl
        with (directory / "log").open("wb") as log:
            process = subprocess.Popen(
                [binary, *(word for name, value in options.items() for word in (f"--{name}", value))],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0),
            )  # fmt: skip
        stack.callback(process.wait)
        stack.callback(process.kill)
        server = ScratchServer(Destination(Address("", 0, str(socket_path))), directory, progress)
        while not server.is_ready():
            if process.poll() is not None:
                said = " ".join((directory / "log").read_text(errors="replace").splitlines()[-LOG_LINES:])
                raise BackupError(f"{binary} cannot load the backup: {said}", "name a suitable server with --server")
            progress.wait(POLL_S)
        yield server


class ScratchServer:
    def __init__(self, destination: Destination, directory: Path, progress: Progress) -> None:
        self._destination, self._directory, self._progress = destination, directory, progress

    def _connect(self) -> Connection:
        return Connection.open("the temporary server", self._destination)

    def is_ready(self) -> bool:
        try:
            with self._connect() as connection:
                return not is_error(connection.pipeline([("DBSIZE",)])[0])
        except Unavailable:
            return False

    def save_as(self, path: Path) -> None:
        with self._connect() as connection:
            connection.call("BGSAVE")
            while b"rdb_bgsave_in_progress:1" in (info := connection.call("INFO", "persistence")):
                self._progress.wait(POLL_S)
        if b"rdb_last_bgsave_status:ok" not in info:
            raise BackupError(
                f"the temporary server cannot write to {self._directory}", "free space, or use --work-dir"
            )
        (self._directory / "dump.rdb").replace(path)
