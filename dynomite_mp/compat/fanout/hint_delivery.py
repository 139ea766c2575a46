"""Bringing missed writes to the replicas of this datacenter: one queue a replica, each with a log and a sender.

    io[k] --HINT--> WanPath.drain --> log of the replica ~~read~~> HintQueue --REQ, timestamp, EXTENSION_RESENT-->
    replica
                                                                   HintQueue --DYNO CALL copy [keys]---------> replica
                                       ^----------- ack --------------/

This node's own datastore is a replica like any other, reached through this node's own peer port. What a queue does, see
hint_queue.

What it is not: it does not decide that a write was missed (the io workers do).

A node that has another address now gets there what was kept for it at the old one (moved_nodes).
"""

import asyncio
import logging
import math
import os
import shutil
from collections.abc import Callable, Container, Iterable, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from dynomite_mp.compat.fanout.hint_log import HintLog
from dynomite_mp.compat.fanout.hint_queue import HintQueue, now_ms
from dynomite_mp.compat.fanout.hints import DIRTY_TEXTS, Bounds, DirtyReason
from dynomite_mp.compat.fanout.moved_nodes import KnownAddresses
from dynomite_mp.enums import DataStore
from dynomite_mp.ipc.bulletin import HintRow
from dynomite_mp.membership.topology import Topology
from dynomite_mp.workers.calls.peer_calls import PeerCalls

log = logging.getLogger("dynomite_mp.hints")

NODE_PREFIX: Final = "node."
MOVING_PREFIX: Final = "moving."
DATACENTER_PREFIX: Final = "dc."


class HintQueues:
    """All queues of the process. Logs of earlier lives are taken up when they start."""

    def __init__(
        self,
        folder: Path,
        calls: PeerCalls,
        bounds: Bounds,
        rate: int = 0,
        data_store: DataStore = DataStore.REDIS,
    ) -> None:
        self._folder = folder
        self._addresses = KnownAddresses(folder / "addresses")
        self._calls = calls
        self._bounds = bounds
        self._rate = rate
        self._data_store = data_store
        self._queues: dict[str, HintQueue] = {}
        self._queue_logs: dict[str, HintLog] = {}
        self._watchers: dict[str, tuple[int, int]] = {}  # by replica: the io worker's number, and the log's end then
        self.tell_empty: Callable[[str, int], object] = lambda _address, _number: None
        self._syncing: asyncio.Future[None] | None = None
        calls.handlers["hints"] = self.on_hints
        calls.handlers["queued"] = self._on_queued

    def start(self) -> None:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._folder.glob(MOVING_PREFIX + "*"):
            self._arrive(path)
        for path in sorted(self._folder.glob(NODE_PREFIX + "*")):
            self.queue(unquote(path.name.removeprefix(NODE_PREFIX)))

    def close(self) -> None:
        for queue in self._queues.values():
            queue.close()
        self._queues.clear()

    def queue(self, address: str) -> HintQueue:
        found = self._queues.get(address)
        if found is None:
            made = HintLog(self._path_of(address), self._bounds.bytes_max)
            found = self._queues[address] = HintQueue(
                address, made, self._calls, self._bounds, self._rate, self._data_store
            )
            found.on_progress = self._on_progress
        return found

    def swap(self, topology: Topology) -> None:
        """Before anything is kept for a node at its new address."""
        moved, unsure = self._addresses.take(topology)
        leaving = []
        for before, now in moved.items():  # all leave before one arrives: two may have changed places
            if before in self._queues:
                self._queues.pop(before).close()
            if self._path_of(before).exists():
                log.warning("%s is at %s now, and gets there what was kept for it", before, now)
                leaving.append(self._path_of(before).rename(self._folder / f"{MOVING_PREFIX}{quote(now, safe='')}"))
        for path in leaving:
            self._arrive(path)
        for address in unsure:
            if self.queue(address).log.mark_dirty(DirtyReason.MOVED, now_ms()):
                log.warning("%s: %s", address, DIRTY_TEXTS[DirtyReason.MOVED])

    def _arrive(self, path: Path) -> None:
        """A log that has left its old address; there may be another at the new one, of an earlier stay."""
        address = unquote(path.name.removeprefix(MOVING_PREFIX))
        if not self._path_of(address).exists():
            path.rename(self._path_of(address))
            self.queue(address)
            return
        moving, queue = HintLog(path, self._bounds.bytes_max), self.queue(address)
        records, position = moving.read(moving.acked)
        while records:
            for _, _, at_ms, payload in records:
                queue.log.append(payload, at_ms)
            records, position = moving.read(position)
        if moving.dirty_reason:
            queue.log.mark_dirty(moving.dirty_reason, now_ms())
        queue.log.write()
        moving.close()
        shutil.rmtree(path)
        queue.wake()

    def _path_of(self, address: str) -> Path:
        return self._folder / (NODE_PREFIX + quote(address, safe=""))

    def queue_log(self, datacenter: str) -> HintLog:
        """The log of all writes for another datacenter; datacenters.path sends from it."""
        path = self._folder / (DATACENTER_PREFIX + quote(datacenter, safe=""))
        made = self._queue_logs[datacenter] = HintLog(path, self._bounds.bytes_max)
        return made

    def logs(self) -> dict[str, HintLog]:
        """By the address of the replica, or the name of the datacenter."""
        return {address: queue.log for address, queue in self._queues.items()} | self._queue_logs

    def log_of(self, node: bytes) -> HintLog:
        return self.queue(node.decode()).log

    def wrote(self, nodes: Iterable[bytes]) -> None:
        """The logs of these nodes have new records."""
        for node in nodes:
            self.queue(node.decode()).wake()

    def watch(self, address: str, number: int) -> None:
        """The io worker wants to know when the replica has the hints that are in its log now."""
        queue = self._queues.get(address)
        if self._watchers.get(address, (None,))[0] != number:
            self._watchers[address] = number, queue.log.end if queue is not None else 0
        self._on_progress(address)

    def _on_progress(self, address: str) -> None:
        """A replica whose log is DIRTY is behind until a repair has ended."""
        queue, watch = self._queues.get(address), self._watchers.get(address)
        if watch is not None and (queue is None or (queue.log.acked >= watch[1] and not queue.log.dirty_reason)):
            self.tell_empty(address, self._watchers.pop(address)[0])

    def backlog_ms(self, names: Container[str]) -> float:
        """The age of the oldest record for these replicas and datacenters; 0 if there is none."""
        logs = [one for name, one in self.logs().items() if name in names]
        if any(one.dirty_reason for one in logs):
            return math.inf
        return max((max(1, now_ms() - one.oldest_ms()) for one in logs if one.records), default=0)

    def set_aside(self) -> None:
        """Fan-out has ended. Hints that remain cannot be delivered any more, but their files are kept."""
        for queue in self._queues.values():
            records = queue.log.records
            queue.close()
            if records:
                kept = queue.log.path.rename(self._folder / f"undelivered.{now_ms()}.{queue.log.path.name}")
                log.error("%d hints for %s were not delivered before the switch: see %s", records, queue.address, kept)
            else:
                shutil.rmtree(queue.log.path, ignore_errors=True)
        self._queues.clear()

    def overflowed(self, addresses: Iterable[str]) -> None:
        """An io worker had to drop records, and nobody knows whose: any replica may have missed some."""
        for address in addresses:
            self.queue(address)
        for one in (*(queue.log for queue in self._queues.values()), *self._queue_logs.values()):
            if one.mark_dirty(DirtyReason.OVERFLOW, now_ms()):
                log.error("%s may have missed writes: %s", one.path.name, DIRTY_TEXTS[DirtyReason.OVERFLOW])

    def tick(self) -> None:
        """Once a second."""
        for queue in self._queues.values():
            queue.expire()
        for one in self.logs().values():
            one.settle(now_ms())
            one.save()
        for address in list(self._watchers):
            self._on_progress(address)

    async def sync(self) -> None:
        """All that is written is on the disk; of what the disk has lost nobody knows how much."""
        logs = [*(queue.log for queue in self._queues.values()), *self._queue_logs.values()]
        written = [(one, fds) for one in logs if (fds := one.unsynced_fds())]
        if not written:
            return
        failures = await asyncio.to_thread(_sync_all, [fds for _, fds in written])
        for (one, _), failure in zip(written, failures, strict=True):
            if failure and one.mark_dirty(DirtyReason.DISK, now_ms()):
                log.error("%s cannot be synced: %s; a comparison will mend what is lost", one.path, failure)

    def rows(self) -> tuple[HintRow, ...]:
        """Return the queues of all replicas and datacenters, for the bulletin."""
        queues = [(address, queue.log) for address, queue in sorted(self._queues.items())]
        queues += [(f"datacenter {name}", one) for name, one in sorted(self._queue_logs.items())]
        return tuple(_row(name, one, now_ms()) for name, one in queues)

    def is_bringing(self) -> bool:
        """Whether a replica is getting what it missed."""
        return any(queue.log.records and not queue.is_away for queue in self._queues.values())

    async def on_hints(self, address: str) -> list[Any]:
        """What another node asks of its own writes: how many wait for it here, and whether some were given up."""
        queue = self._queues.get(address)
        if queue is None:
            return [0, False]
        if queue.log.records:
            queue.hurry()
        return [queue.log.records, bool(queue.log.dirty_reason)]

    async def _on_queued(self, datacenter: str) -> int:
        """A node there asks for how long the oldest write for it has waited here, in ms; 0: none waits."""
        queue = self._queue_logs.get(datacenter)
        oldest_ms = queue.oldest_ms() if queue is not None and queue.records else 0
        return max(1, now_ms() - oldest_ms) if oldest_ms else 0


def _row(name: str, hints: HintLog, now: int) -> HintRow:
    oldest_ms = hints.oldest_ms()
    age_ms = max(0, now - oldest_ms) if oldest_ms else 0
    dirty = DIRTY_TEXTS[DirtyReason(hints.dirty_reason)]
    return HintRow(name, hints.records, hints.pending_bytes, age_ms, dirty, hints.lost)


def _sync_all(files: Sequence[Sequence[int]]) -> list[str]:
    """Of each log what the system has said against it."""
    return [" ".join(filter(None, map(_sync, fds))) for fds in files]


def _sync(fd: int) -> str:
    try:
        os.fdatasync(fd)
    except OSError as failure:
        return str(failure)
    finally:
        os.close(fd)
    return ""
