"""One node in simulated time: the production classes of its io and replication processes on the node's real rings.

    SimNode.boot()    node.json, shared memory (make_memory), then per process: Port, WorkerContext, WorkerLoop.run()
    kill, start       one process at a time, as the supervisor does; or all of them, and the datastore

What it is not: the supervisor, which forks. Membership is as configured; gossip has a simulation of its own
(tests.sim.cluster).

Invariant: a killed process runs nothing any more, not even what it would do to end.
"""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, Final

from dynomite_mp.config import reading
from dynomite_mp.config.values import Address
from dynomite_mp.enums import Role
from dynomite_mp.ipc import segment
from dynomite_mp.ipc.segment import Fabric
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.node.identity import NodeIdentity
from dynomite_mp.node.paths import NodePaths
from dynomite_mp.supervisor.shared_memory import keep_for_next_start, make_memory
from dynomite_mp.supervisor.spawner import load
from dynomite_mp.workers.base import DatastoreAddress, WorkerContext, WorkerLoop
from dynomite_mp.workers.replication.worker import ReplicationWorker

from .doors import ListeningSocket
from .store import Store
from .wires import Wires
from .world import ProcessLoop, World

CLIENTS, PEERS = 8102, 8101
REPLICATION: Final = Endpoint(Role.REPLICATION, 0)
SIZES: Final = {"io_ring_bytes": "65536", "replication_ring_bytes": "1048576"}
POLL_S: Final = 0.01
RESTART_S: Final = 0.05
"""A killed process is started again after at most so long."""


@dataclass(frozen=True)
class Place:
    """Where a node stands."""

    dc: str
    rack: str
    token: int
    host: str

    @property
    def address(self) -> str:
        return f"{self.host}:{PEERS}"

    @property
    def name(self) -> str:
        return f"{self.dc}.{self.rack}.{self.host.rpartition('.')[2]}"


@dataclass
class Process:
    """One life of a worker."""

    loop: ProcessLoop
    worker_loop: WorkerLoop | None = None
    task: "asyncio.Task[Any] | None" = None


@dataclass
class SimNode:
    """One node in all its lives."""

    world: World
    wires: Wires
    place: Place
    others: Sequence[Place]
    folder: Path
    rng: Random
    complain: Callable[[str], Any]
    settings: Mapping[str, str] = field(default_factory=dict)
    sync_s: float = 0.0005
    """What a sync of its disk takes."""

    def __post_init__(self) -> None:
        self.folder.mkdir(parents=True)
        self.config = reading.build(self._settings())
        self.paths = NodePaths.of(self.config)
        self.paths.make()
        NodeIdentity(self.rng.getrandbits(63) | 1, 0).write(self.paths.data_dir)
        self.store = Store(self.wires, str(self.paths.runtime_dir / "store"), self.rng, self.complain)
        self.io = [Endpoint(Role.IO, index) for index in range(self.config.io_workers)]
        self.processes: dict[Endpoint, Process] = {}
        self.boots: dict[Endpoint, int] = {}
        self._is_leaving = False
        self.fabric: Fabric | None = None
        self._listeners: list[ListeningSocket] = []
        self._past: list[Any] = []  # what a killed process had: nothing of it is to run, not even its end
        self._lifeline_fd = os.eventfd(0, os.EFD_CLOEXEC)

    def _settings(self) -> dict[str, str | Sequence[str]]:
        own = self.place
        return {
            "listen": f"{own.host}:{CLIENTS}",
            "dyn_listen": own.address,
            "stats_listen": f"{own.host}:{CLIENTS + 1}",
            "datacenter": own.dc,
            "rack": own.rack,
            "tokens": str(own.token),
            "dyn_seeds": [f"{one.address}:{one.rack}:{one.dc}:{one.token}" for one in self.others],
            "data_dir": str(self.folder / "data"),
            "runtime_dir": str(self.folder / "run"),
            **SIZES,
            **self.settings,
        }

    # ---- life

    @property
    def is_running(self) -> bool:
        return self.fabric is not None

    def boot(self) -> None:
        """The node starts, unless it runs; its datastore too."""
        if self.is_running:
            return
        identity = NodeIdentity.next(self.paths.data_dir)
        self.parts: Any = SimpleNamespace(
            config=self.config, paths=self.paths, identity=identity, store=None, options=SimpleNamespace(conf=None)
        )
        self.fabric, _spill = make_memory(self.parts)
        self.boots = dict.fromkeys(self.workers, 0)
        if not self.store.is_up:
            self.store.start()
        for port in (CLIENTS, PEERS):
            door = ListeningSocket(self.place.host)
            self._listeners.append(door)
            self.wires.doors[f"{self.place.host}:{port}"] = door
        for worker in self.workers:
            self.start(worker)

    @property
    def workers(self) -> list[Endpoint]:
        return [*self.io, REPLICATION]

    def start(self, worker: Endpoint) -> None:
        """One process, as the spawner and `run` would."""
        if self.fabric is None or worker in self.processes:
            return
        self.boots[worker] += 1
        loop = self.world.new_loop()
        loop.host, loop.name = self.place.host, f"{self.place.name} {worker}"
        loop.disk_s = lambda: self.sync_s
        loop.dial = lambda address: self.wires.dial(loop, address)
        loop.on_exit = lambda how: self.complain(f"{worker} of {self.place.name} has ended: {how}")
        context = WorkerContext(
            role=worker.role,
            index=worker.index,
            boot=self.boots[worker],
            config=self.config,
            port=self.fabric.port(worker.role, worker.index),
            sockets=[one.inherited(loop) for one in self._listeners] if worker in self.io else [],  # type: ignore[misc]
            lifeline_fd=self._lifeline_fd,
            datastore=DatastoreAddress(Address("", 0, str(self.paths.runtime_dir / "store")), managed=True),
            data_dir=self.paths.data_dir,
            runtime_dir=self.paths.runtime_dir,
            slab_name=self.paths.slab_name,
            keep_fds=frozenset(),
            node_id=self.parts.identity.node_id,
            node_boot=self.parts.identity.boot,
        )
        process = self.processes[worker] = Process(loop)

        async def main() -> None:
            process.worker_loop = WorkerLoop(load(worker.role)(context))
            await process.worker_loop.run()

        process.task = loop.create_task(main())

    def kill(self, worker: Endpoint) -> None:
        """SIGKILL: the kernel closes its sockets."""
        process = self.processes.pop(worker, None)
        if process is None:
            return
        self.world.stop(process.loop)
        self.wires.leave(process.loop)
        self._past.append(process)
        assert self.fabric is not None
        self.fabric.process_slab(worker).reset_gauges()

    def restart(self, worker: Endpoint) -> None:
        """Killed, and started again by the supervisor."""
        self.kill(worker)
        self.world.after(self.rng.uniform(0.001, RESTART_S), lambda: self.start(worker))

    def crash(self, *, forgets: bool = False) -> None:
        """Every process at once, the supervisor and the datastore too."""
        if self.fabric is None:
            return
        self._is_leaving = False
        for worker in list(self.processes):
            self.kill(worker)
        for port, door in zip((CLIENTS, PEERS), self._listeners, strict=True):
            del self.wires.doors[f"{self.place.host}:{port}"]
            self._past.append(door)
        self._listeners.clear()
        self.store.crash(forgets=forgets)
        self._past.append(self.fabric)
        self.fabric = None

    def leave(self) -> None:
        """It stops in order: the io processes first, then replication, then the datastore."""
        if all(worker in self.processes for worker in self.workers):
            self._is_leaving = True
            self._drain(self.io, lambda: self._drain([REPLICATION], self._end))

    def _drain(self, workers: Sequence[Endpoint], then: Callable[[], None]) -> None:
        processes = [self.processes[worker] for worker in workers if worker in self.processes]
        for process in processes:
            if process.worker_loop is not None:
                process.worker_loop.ask_drain("the node stops", self.config.drain_timeout_ms / 1000)
                process.loop.wake()
        self._when_done(processes, then)

    def _when_done(self, processes: Sequence[Process], then: Callable[[], None]) -> None:
        if not self._is_leaving:
            return
        if all(process.task is not None and process.task.done() for process in processes):
            then()
        else:
            self.world.after(POLL_S, lambda: self._when_done(processes, then))

    def _end(self) -> None:
        assert self.fabric is not None
        keep_for_next_start(self.parts, self.fabric)
        fabric = self.fabric
        self.crash()
        fabric.close()

    def come_back(self) -> None:
        """After leave(), once it has left."""
        if self._is_leaving:
            self.world.after(POLL_S, self.come_back)
        else:
            self.boot()

    def revive_store(self) -> None:
        """The supervisor starts a datastore that has ended, unless the node has."""
        if self.is_running and not self.store.is_up:
            self.store.start()

    def stop(self, worker: Endpoint) -> None:
        """SIGSTOP."""
        if worker in self.processes:
            self.world.stop(self.processes[worker].loop)

    def go_on(self, worker: Endpoint) -> None:
        """SIGCONT."""
        if worker in self.processes and self.processes[worker].loop.is_stopped:
            self.world.go_on(self.processes[worker].loop)

    def close(self) -> None:
        """The end of the run: nothing is left of it in shared memory."""
        for door in (*self._listeners, *(one for one in self._past if isinstance(one, ListeningSocket))):
            door.close()
        for fabric in (self.fabric, *(one for one in self._past if isinstance(one, Fabric))):
            if fabric is not None:
                fabric.close()
        segment.forget(self.paths.slab_name)
        os.close(self._lifeline_fd)

    def close_logs(self) -> None:
        """Files that a killed process left open, as nothing of it may run."""
        for process in (*self.processes.values(), *(one for one in self._past if isinstance(one, Process))):
            worker = process.worker_loop and process.worker_loop.worker
            if isinstance(worker, ReplicationWorker):
                for log in worker.hints.logs().values():
                    log.close()

    # ---- what it says of itself

    @property
    def is_whole(self) -> bool:
        """Whether it knows that it lacks nothing, and keeps nothing for others."""
        if self.fabric is None or not self.store.is_up or len(self.processes) < len(self.workers):
            return False
        is_behind = any(self.fabric.process_slab(worker).get("catching_up") for worker in self.io)
        return not is_behind and not self.kept_writes()

    def kept_writes(self) -> int:
        """How many it keeps for other replicas and datacenters."""
        worker_loop = self.processes[REPLICATION].worker_loop
        if worker_loop is None:
            return 0
        assert isinstance(worker_loop.worker, ReplicationWorker)
        return sum(log.records for log in worker_loop.worker.hints.logs().values())
