"""Nodes that are forked from a process which has their imports behind it: these are nine tenths of a start's CPU.

    test --arguments, environment, log--> preloaded --fork--> go-between --fork--> the node's supervisor
         <--------------------- its pid -------------------------'   ends, and the test adopts the node

From there on it is the `dynomite-mp` command, in a session of its own. It has the limits and namespaces that the test
process had at first; a test that changes those, or is about the start itself, uses Node.spawn.
"""

import contextlib
import ctypes
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
REPO = Path(__file__).resolve().parents[2]


class Adopted:
    """As much of a Popen as tests use."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def wait(self, timeout: float = 60) -> int:
        until_s = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > until_s:
                raise subprocess.TimeoutExpired("dynomite-mp", timeout)
            time.sleep(0.005)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)


class Preloaded:
    """`current` is that of this test process, if it has one."""

    current: "Preloaded | None" = None

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    @classmethod
    @contextlib.contextmanager
    def for_all_nodes(cls) -> Iterator[None]:
        command, pipe = [sys.executable, "-m", __name__], subprocess.PIPE
        with subprocess.Popen(command, cwd=REPO, stdin=pipe, stdout=pipe, text=True, start_new_session=True) as process:
            cls.current = cls(process)
            try:
                yield
            finally:
                cls.current = None

    def run(self, arguments: Sequence[str], environ: Mapping[str, str], log_path: Path) -> Adopted:
        prctl, process = ctypes.CDLL(None).prctl, self._process
        assert process.stdin is not None and process.stdout is not None
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            print(json.dumps([arguments, environ, str(log_path)]), file=process.stdin, flush=True)
            return Adopted(int(process.stdout.readline() + process.stdout.readline()))
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def become_node(arguments: list[str], environ: dict[str, str], log_path: str) -> None:
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    log = os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
    for fd in (1, 2):
        os.dup2(log, fd)
    os.environ.clear()
    os.environ.update(environ)
    sys.argv[1:] = arguments


def serve() -> None:
    """Returns only in a node. The empty line behind a pid says that its go-between has ended."""
    for line in sys.stdin:
        if go_between := os.fork():
            os.waitpid(go_between, 0)
            os.write(1, b"\n")
        elif node := os.fork():
            os.write(1, b"%d\n" % node)
            os._exit(0)
        else:
            return become_node(*json.loads(line))
    sys.exit()


if __name__ == "__main__":
    import setproctitle

    from dynomite_mp import cli
    from dynomite_mp.supervisor import spawner, supervisor  # noqa: F401

    setproctitle.getproctitle()  # its first call finds argv by the environment, which has to be as the process got it
    for role in spawner.ROLES:
        spawner.load(role)
    serve()
    cli.main()
