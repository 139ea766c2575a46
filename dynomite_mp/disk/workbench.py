"""The helper Valkey (workbench): a Valkey or Redis child process that executes all commands but string_commands.

It holds only the keys that are checked out to it, and never expires a key in the background. Its append-only file tells
the store what each command did, in a form that can be replayed. That file is in memory (memfd), so a full disk cannot
make the helper acknowledge a write that the store does not see.

If the helper exits, the store exits too, and the supervisor restarts both.
"""

import contextlib
import ctypes
import functools
import os
import secrets
import select
import shutil
import signal
import socket
import subprocess
import sysconfig
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from dynomite_mp.config.process_title import title_template
from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk import layout
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.framer import ReplyFramer
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import request

PR_SET_PDEATHSIG: Final = 1
LOG_KEPT_BYTES: Final = 1 << 20
LOG_NAME: Final = "appendonly.aof.1.incr.aof"
BEGINNING_NAME: Final = "appendonly.aof.1.base.aof"
MANIFEST: Final = f"file {BEGINNING_NAME} seq 1 type b\nfile {LOG_NAME} seq 1 type i\n"
PATIENCE_MS: Final = 100
LOOK_S: Final = 0.002
BULK_MOST: Final = 512 << 20  # proto-max-bulk-len, which is also the limit of APPEND, SETRANGE and SETBIT
MODULE: Final = Path(__file__).with_name("workbench_module" + sysconfig.get_config_var("EXT_SUFFIX"))
REPORTED: Final = (
    "keys", "scan", "randomkey", "dbsize", "move", "copy", "sort", "sort_ro",
    "flushdb", "flushall", "swapdb", "migrate", "msetex", "xclaim", "xautoclaim", "xreadgroup",
)  # fmt: skip
"""Commands that reach more keys than the server names to a module. The module reports each one that a script calls."""
# With `appendfsync always` the server exits when it cannot write its log. With any other policy it still replies.
SETTINGS: Final = {
    "port": "0", "unixsocketperm": "700", "save": "", "appendonly": "yes", "appendfsync": "always", "hz": "1",
    "auto-aof-rewrite-percentage": "0", "rdbcompression": "no", "enable-debug-command": "yes", "loglevel": "warning",
    "sanitize-dump-payload": "yes", "set-proc-title": "yes", "client-query-buffer-limit": "8gb",
}  # fmt: skip
SELECT: Final = tuple(request("SELECT", database) for database in range(layout.DATABASES))
MULTI, EXEC = request("MULTI"), request("EXEC")
CLOCK: Final = b"DYNOMITE.CLOCK"  # see workbench_module.c
UNLOGGED: Final = b"DYNOMITE.UNLOGGED"
RUN_CLOCK: Final = request(CLOCK, 0)

Name = tuple[int, bytes]
"""A database and a key."""
ScriptCall = Callable[[int, list[bytes], list[bytes]], bytes | None]
"""Takes the database, the keys to load and the words of a script's command. Returns a reply in its place, or None."""


class Line:
    """A connection to the helper Valkey. While `ask` waits, it serves the requests of a paused script."""

    def __init__(self, connected: socket.socket, bench: "Workbench | None") -> None:
        connected.setblocking(False)
        self._socket = connected
        self._bench = bench
        self._replies = ReplyFramer()
        self._poll = select.poll()
        self._poll.register(connected, select.POLLIN)
        if bench is not None:
            self._poll.register(bench.module_fd, select.POLLIN)

    def ask(self, requests: Sequence[bytes], meanwhile: Callable[[], None] | None = None) -> list[bytes]:
        """Send the requests and return their replies. `meanwhile` is called every PATIENCE_MS."""
        return self.exchange(b"".join(requests), len(requests), meanwhile)

    def exchange(self, data: bytes, count: int, meanwhile: Callable[[], None] | None = None) -> list[bytes]:
        """Send `data` and receive `count` replies. Sending never blocks, as the workbench may be waiting for us."""
        unsent, own_fd = self._send(memoryview(data)), self._socket.fileno()
        replies: list[bytes] = []
        due_s = time.monotonic() + PATIENCE_MS / 1000
        while unsent or len(replies) < count:
            self._poll.modify(own_fd, select.POLLIN | (select.POLLOUT if unsent else 0))
            for fd, events in self._poll.poll(PATIENCE_MS):
                if self._bench is not None and fd != own_fd:
                    self._bench.serve_script()
                elif events == select.POLLOUT:
                    unsent = self._send(unsent)
                elif received := self._socket.recv(1 << 17):
                    replies += [frame.raw for frame in self._replies.feed(received)]
                else:
                    raise ConnectionError("the workbench has ended")
            if meanwhile is not None and len(replies) < count and time.monotonic() > due_s:
                meanwhile()
                due_s = time.monotonic() + PATIENCE_MS / 1000
        return replies

    def _send(self, data: memoryview) -> memoryview:
        try:
            return data[self._socket.send(data) :] if data else data
        except BlockingIOError:
            return data

    def close(self) -> None:
        self._socket.close()


class Workbench:
    """Runs the helper Valkey. It first executes the commands of `beginning`, during which no key expires."""

    def __init__(self, options: DiskOptions, beginning: Sequence[bytes]) -> None:
        self.meanwhile: Callable[[], None] | None = None
        """Called repeatedly while the workbench is slow to answer."""
        self.on_script_call: ScriptCall | None = None
        self.is_paused = False
        """A script waits for `on_script_call`. Until that returns, `ask` runs commands inside the script."""
        directory = Path(options.socket_path).with_name("workbench")
        self._path = f"{directory}.sock"
        self._log_fd, self._log_at = os.memfd_create("workbench log"), 0
        self.scripts_fd = os.memfd_create("workbench scripts")
        """Holds the `counters` of workbench_module.c."""
        os.ftruncate(self.scripts_fd, 16)
        markers = secrets.token_hex(8), secrets.token_hex(8)  # random, so that no value contains them
        self._markers = [request("PING", marker) for marker in markers]
        own_end, module_end = socket.socketpair()
        self.module_fd = own_end.fileno()
        self._module = Line(own_end, None)
        with module_end, open(os.memfd_create("workbench beginning"), "wb") as first_file, MODULE.open("rb") as module:
            first_file.writelines(beginning)
            first_file.flush()
            _make_directory(directory, {BEGINNING_NAME: first_file.fileno(), LOG_NAME: self._log_fd})
            settings = SETTINGS | {"unixsocket": self._path, "dir": str(directory)}
            settings["proc-title-template"] = title_template(f"{options.title} workbench")
            words = [word for name, value in settings.items() for word in (f"--{name}", value)]
            words += ["--loadmodule", str(MODULE), str(module_end.fileno()), str(self.scripts_fd), *markers, *REPORTED]
            end_with_parent = functools.partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            inherited = (first_file.fileno(), self._log_fd, self.scripts_fd, module_end.fileno(), module.fileno())
            preloaded = f"/proc/self/fd/{module.fileno()} {os.environ.get('LD_PRELOAD', '')}"  # a path may have spaces
            self._process = subprocess.Popen(
                [options.workbench, *words], preexec_fn=end_with_parent, pass_fds=inherited,
                env=os.environ | {"LD_PRELOAD": preloaded},
            )  # fmt: skip
            self._lines = {2: self._first_line(), 3: self._line()}  # by protocol
            first_file.truncate(0)
        self.must([request("DEBUG", "SET-ACTIVE-EXPIRE", 0), request(CLOCK, int(time.time() * 1000)), RUN_CLOCK])
        self.must([request("HELLO", 3)], 3)

    def _line(self) -> Line:
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(self._path)
        except OSError:
            connection.close()
            raise
        return Line(connection, self)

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
        raise StoreError(
            f"the workbench exited with {self._process.returncode} before it answered",
            f"the lines above give the reason; the server must be able to load {MODULE}",
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def ask(self, requests: Sequence[bytes], protocol: int = 2) -> list[bytes]:
        """Execute the requests and return their replies."""
        return self._module.ask(requests) if self.is_paused else self._lines[protocol].ask(requests, self.meanwhile)

    def must(self, requests: Sequence[bytes], protocol: int = 2) -> list[bytes]:
        """Like `ask`, but raise StoreError if a reply is an error."""
        replies = self.ask(requests, protocol)
        if refusal := next(filter(is_error, replies), None):
            raise StoreError(f"the workbench refuses: {refusal.decode(errors='replace').strip()}")
        return replies

    def execute(self, database: int, requests: Sequence[bytes], protocol: int, *, at_ms: int | None) -> list[bytes]:
        """Execute the requests of clients in this database.

        With `at_ms` they run inside MULTI, where none of them blocks, and the keys are as they are at that time. The
        server keeps the time at which EXEC began, so its clock may run again from then on.
        """
        if at_ms is None:
            return self.ask([SELECT[database], *requests], protocol)[1:]
        head = [SELECT[database], request(CLOCK, at_ms), MULTI, RUN_CLOCK]
        *queued, result = self.ask([*head, *requests, EXEC], protocol)[len(head) :]
        if not is_error(result):
            return elements_of(result)[1:]
        # The requests may be of different clients, so a command that the server is missing must not abort the others.
        accepted = [one for one, reply in zip(requests, queued, strict=True) if not is_error(reply)]
        assert len(accepted) < len(requests), result
        replies = iter(self.execute(database, accepted, protocol, at_ms=at_ms))
        return [reply if is_error(reply) else next(replies) for reply in queued]

    def aside(self, asked: bytes) -> bytes:
        """Execute one request on a new connection, while the usual one waits for a script."""
        with contextlib.closing(self._line()) as line:
            return line.ask([asked])[0]

    def info(self, *sections: bytes) -> bytes:
        return text_of(self.must([request("INFO", *sections)])[0])

    @contextlib.contextmanager
    def accepting(self, size_bytes: int) -> Iterator[None]:
        """Let the workbench accept an argument of this size, which may be the dump of a large collection."""
        is_large = size_bytes > BULK_MOST and not self.is_paused  # the module has no limit
        if is_large:
            self.must([request("CONFIG", "SET", "proto-max-bulk-len", size_bytes)])
        yield
        if is_large:
            self.must([request("CONFIG", "SET", "proto-max-bulk-len", BULK_MOST)])

    def serve_script(self) -> None:
        """Answer the request with which the module has paused a script (see workbench_module.c)."""
        database, key_count, *rest = elements_of(self._module.exchange(b"", 1)[0])
        words, first_word = list(map(text_of, rest)), int(key_count[1:])
        assert self.on_script_call is not None
        self.is_paused = True
        reply = self.on_script_call(int(database[1:]), words[:first_word], words[first_word:])
        self.is_paused = False
        self._module.exchange(request(b"RESUME", reply) if reply else request(b"RESUME"), 0)

    def written(self) -> bytes:
        """Return what the workbench has logged since the last call. It logs a command before it replies."""
        end = os.fstat(self._log_fd).st_size
        parts = []
        while self._log_at < end:
            parts.append(os.pread(self._log_fd, end - self._log_at, self._log_at))
            self._log_at += len(parts[-1])
        if end > LOG_KEPT_BYTES:
            os.ftruncate(self._log_fd, 0)
            self._log_at = 0
        return b"".join(parts)

    def without_markers(self, commands: bytes) -> tuple[bytes, bool]:
        """Remove the markers around the writes of scripts from a part of the log. Also tell whether one is unlogged."""
        before, after = self._markers
        if before not in commands:
            return commands, False
        has_unlogged = before + after in commands or before + EXEC in commands
        return commands.replace(before, b"").replace(after, b""), has_unlogged

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        for line in (self._module, *self._lines.values()):
            line.close()
        os.close(self._log_fd)
        os.close(self.scripts_fd)


def _make_directory(directory: Path, files: dict[str, int]) -> None:
    """Create the server's working directory. Its append-only files are links to descriptors that it inherits."""
    shutil.rmtree(directory, ignore_errors=True)  # if something is left, mkdir reports it
    (logs := directory / "appendonlydir").mkdir(mode=0o700, parents=True)
    (logs / "appendonly.aof.manifest").write_text(MANIFEST)
    for name, fd in files.items():
        (logs / name).symlink_to(f"/proc/self/fd/{fd}")
