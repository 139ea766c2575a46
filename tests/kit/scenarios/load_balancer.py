"""The shipped HAProxy configuration in front of three nodes, and clients that write through it."""

import contextlib
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import REPO, AddressBlock, Node, Resp, wait_for

PORT = 6379


@contextlib.contextmanager
def haproxy(nodes: Sequence[Node]) -> Iterator[str]:
    """Yield the host on which it listens. Only the addresses of conf/haproxy.cfg are changed."""
    with AddressBlock.acquire() as block, tempfile.TemporaryDirectory() as folder:
        host, text = block.take(), (REPO / "conf" / "haproxy.cfg").read_text()
        for number, node in enumerate(nodes, 1):
            text = text.replace(f" 10.0.0.{number}:", f" {node.host}:")
        assert "10.0.0." not in text
        path = Path(folder, "haproxy.cfg")
        path.write_text(text.replace("127.0.0.1:", f"{host}:"))
        command = ["prlimit", "--nofile=1024", "haproxy", "-q", "-db", "-f", str(path)]  # fewer than `maxconn` needs
        with subprocess.Popen(command, preexec_fn=die_with_parent) as process:
            try:
                wait_for(lambda: Resp(host, PORT).close() is None, 30, "HAProxy to listen")
                yield host
            finally:
                process.kill()


class Writer(threading.Thread):
    """Increments a counter on one connection. It reconnects only if that ends or times out, as libraries do."""

    def __init__(self, host: str, port: int, timeout_s: float) -> None:
        super().__init__()
        self.acknowledged_s: list[float] = []
        self.errors: list[str] = []
        self.is_stopped = threading.Event()
        self._connect = lambda: Resp(host, port, timeout_s)

    def run(self) -> None:
        while not self.is_stopped.wait(0.05):
            with contextlib.suppress(OSError), self._connect() as client:
                while not self.is_stopped.wait(0.05):
                    reply = client.call("INCR", "counter")
                    if isinstance(reply, int):
                        self.acknowledged_s.append(time.monotonic())
                    else:
                        self.errors.append(str(reply))

    def has_written_since(self, since_s: float) -> bool:
        return bool(self.acknowledged_s) and self.acknowledged_s[-1] > since_s


@contextlib.contextmanager
def writers(host: str, count: int, timeout_s: float) -> Iterator[list[Writer]]:
    made = [Writer(host, PORT, timeout_s) for _ in range(count)]
    try:
        for one in made:
            one.start()
            wait_for(lambda one=one: one.has_written_since(0), 60, "a first write")
        yield made
    finally:
        for one in made:
            one.is_stopped.set()
        for one in filter(threading.Thread.is_alive, made):
            one.join()
