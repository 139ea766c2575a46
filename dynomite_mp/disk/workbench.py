"""The workbench: a Valkey or Redis, child of the store, that executes what is not in string_commands.

It keeps nothing: it has the keys that it is lent, does nothing by itself, and its append-only file is only the way to
learn what a command did, in a form that does the same again. When it ends the store ends, and both come back.
"""

import ctypes
import functools
import os
import select
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.errors import StoreError
from dynomite_mp.proto.redis.framer import ReplyFramer
from dynomite_mp.proto.redis.replies import is_error, text_of
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.store.engines import DiskOptions

PR_SET_PDEATHSIG: Final = 1
LOG_KEPT_BYTES: Final = 1 << 20
LOG_NAME: Final = "appendonly.aof.1.incr.aof"
BEGINNING_NAME: Final = "appendonly.aof.1.base.aof"
MANIFEST: Final = f"file {BEGINNING_NAME} seq 1 type b\nfile {LOG_NAME} seq 1 type i\n"
PATIENCE_MS: Final = 100
LOOK_S: Final = 0.002
SETTINGS: Final = {
    "port": "0", "unixsocketperm": "700", "save": "", "appendonly": "yes", "appendfsync": "no", "hz": "1",
    "auto-aof-rewrite-percentage": "0", "rdbcompression": "no", "enable-debug-command": "yes", "loglevel": "warning",
    "sanitize-dump-payload": "yes", "acllog-max-len": "0", "set-proc-title": "yes",
}  # fmt: skip


class Line:
    """A connection to it; `ask` waits."""

    def __init__(self, path: str, meanwhile: Callable[[], None]) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._meanwhile = meanwhile
        self._replies = ReplyFramer()
        try:
            self._socket.connect(path)
        except OSError:
            self._socket.close()
            raise
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)

    def ask(self, requests: Sequence[bytes]) -> list[bytes]:
        self._socket.sendall(b"".join(requests))
        replies: list[bytes] = []
        while len(replies) < len(requests):
            while not self._poll.poll(PATIENCE_MS):
                self._meanwhile()
            data = self._socket.recv(1 << 17)
            if not data:
                raise ConnectionError("the workbench has ended")
            replies += [frame.raw for frame in self._replies.feed(data)]
        return replies

    def must(self, requests: Sequence[bytes]) -> list[bytes]:
        replies = self.ask(requests)
        if refusal := next(filter(is_error, replies), None):
            raise StoreError(f"the workbench refuses: {refusal.decode(errors='replace').strip()}")
        return replies


class Workbench:
    """`beginning`: commands that it executes first, while no key expires. `meanwhile` is called while it is slow."""

    def __init__(self, options: DiskOptions, beginning: Sequence[bytes]) -> None:
        self.meanwhile: Callable[[], None] = lambda: None
        self._path = f"{options.socket_path.removesuffix('datastore.sock')}workbench.sock"
        directory = options.directory / "workbench"
        shutil.rmtree(directory, ignore_errors=True)  # what stays in the way is an error of the next line
        (logs := directory / "appendonlydir").mkdir(mode=0o700, parents=True)
        (logs / "appendonly.aof.manifest").write_text(MANIFEST)
        with (logs / BEGINNING_NAME).open("wb") as file:
            file.writelines(beginning)
        self._log_fd = os.open(logs / LOG_NAME, os.O_RDWR | os.O_CREAT, 0o600)
        self._log_at = 0
        settings = SETTINGS | {"unixsocket": self._path, "dir": str(directory)}
        settings["proc-title-template"] = f"{options.title} workbench"
        words = [word for name, value in settings.items() for word in (f"--{name}", value)]
        end_with_parent = functools.partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        self._process = subprocess.Popen([options.workbench, *words], preexec_fn=end_with_parent)
        first = self._first_line()
        first.must([request("DEBUG", "SET-ACTIVE-EXPIRE", 0)])
        os.truncate(logs / BEGINNING_NAME, 0)
        self.lines = {2: first, 3: self._line()}
        """By protocol."""
        self.lines[3].must([request("HELLO", 3)])

    def _line(self) -> Line:
        return Line(self._path, lambda: self.meanwhile())

    def _first_line(self) -> Line:
        line = None
        while not self.has_ended:
            try:
                line = line or self._line()
                if not is_error(line.ask([request("PING")])[0]):
                    return line
            except (FileNotFoundError, ConnectionError):
                line = None  # it does not listen yet, or is about to end
            time.sleep(LOOK_S)
        raise StoreError(f"the workbench has ended with {self._process.returncode} before it answered")

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def aside(self, asked: bytes) -> bytes:
        """While a line waits."""
        return Line(self._path, lambda: None).ask([asked])[0]

    def info(self, *sections: bytes) -> bytes:
        return text_of(self.lines[2].must([request("INFO", *sections)])[0])

    def written(self) -> bytes:
        """What it has logged since the last call; all is there when it has answered."""
        end = os.fstat(self._log_fd).st_size
        parts = []
        while self._log_at < end:
            parts.append(os.pread(self._log_fd, end - self._log_at, self._log_at))
            self._log_at += len(parts[-1])
        if end > LOG_KEPT_BYTES:
            os.ftruncate(self._log_fd, 0)
            self._log_at = 0
        return b"".join(parts)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
