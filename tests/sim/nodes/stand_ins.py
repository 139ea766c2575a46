"""What production code asks of the system, played by a simulated world: time, connections, the end of a process.

The whole list of what does not run as it is: everything else of an io and a replication process is production code.

    time.*, ipc.clock          the world's clock
    links.dialling             sockets of `wires`
    io.timer.Timer             a timer of the kernel: here of the event loop
    io.worker.RequestPath.linger  waits in epoll for real: left out
    base._exit                 the end of one simulated process, not of this one

Around them the supervisor is played by `node`, the datastore by `store`. There is no gossip and no admin process, so
the topology is that of the configuration.
"""

import asyncio
import contextlib
import fcntl
import struct
import termios
from collections.abc import Callable, Iterator
from typing import Any, NoReturn
from unittest import mock

from dynomite_mp.cluster.replicas.write_table import memory_bytes
from dynomite_mp.config.values import Address
from dynomite_mp.supervisor import shared_memory
from dynomite_mp.workers import base
from dynomite_mp.workers.io import timer
from dynomite_mp.workers.io import worker as io_worker
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links import dialling

from .world import ProcessLoop, World


class LoopTimer:
    """For conn.Timer."""

    def __init__(self, _path: RequestPath, on_expiry: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_expiry = on_expiry
        self._period_s = 0.0
        self._handle: asyncio.TimerHandle | None = None

    def every(self, period_ms: int) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._period_s = period_ms / 1000
        self._handle = self._loop.call_later(self._period_s, self._expire) if period_ms else None

    def _expire(self) -> None:
        """The kernel counts what expired while nobody looked as one."""
        self._handle = self._loop.call_later(self._period_s, self._expire)
        self._on_expiry()


class HastyPath(RequestPath):
    """A RequestPath that goes back to its event loop at once."""

    def linger(self, doorbell_fd: int) -> None:
        """Time stands still while it would wait."""


async def dial(loop: ProcessLoop, address: Address, _bind_host: str = "") -> Any:
    return await loop.dial(str(address))


def is_stuck(fd: int) -> bool:
    """What a cut holds back stays in the socket."""
    return bool(struct.unpack("i", fcntl.ioctl(fd, termios.TIOCOUTQ, b"\0" * 4))[0])


def exit_process(code: int) -> NoReturn:
    raise SystemExit(code)


def remembering(writes: int) -> contextlib.AbstractContextManager[Any]:
    """Nodes that start in here have room for so few: they forget in a second what real ones do in a minute of load."""
    return mock.patch.object(shared_memory, "memory_bytes", lambda: memory_bytes(writes))


@contextlib.contextmanager
def played_by(world: World) -> Iterator[None]:
    """Production code that runs in here runs in this world."""
    places = (
        (dialling, "dial", dial),
        (dialling, "is_stuck", is_stuck),
        (timer, "Timer", LoopTimer),
        (io_worker, "RequestPath", HastyPath),
        (base, "_exit", exit_process),
    )
    real = [(module, name, getattr(module, name)) for module, name, _ in places]
    try:
        for module, name, played in places:
            setattr(module, name, played)
        with world.held():
            yield
    finally:
        for module, name, right in real:
            setattr(module, name, right)
