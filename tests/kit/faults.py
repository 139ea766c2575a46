"""The catalogue of faults for real processes, and the cluster that they are injected into.

    with running_stage(LAYOUTS["3x2"]) as stage:
        strike = FAULTS["partition"](stage, victim, rng)      the fault is in effect; strike.text describes it
        strike.heal()                                         it has ended; strike.restarted may still be starting

Partitions are nftables rules between the loopback addresses of the cluster's nodes. A node connects to its peers from
its own address and clients use another one, so clients still reach every node. Partitions and full disks need root;
`stage.allows(name)` says whether a fault is possible here.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import itertools
import os
import random
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import psutil

from dynomite_mp.config.settings import SETTINGS
from tests.kit import damage, wall_clock
from tests.kit.cluster import Cluster, Layout, rack_of, running_cluster
from tests.kit.freezing import await_frozen
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import STORE_PORT, Node, Resp

WORKERS = ("io[0]", "replication", "gossip", "admin")
EVERYTHING = "*"
Words = tuple[str | int, ...]
OFFSET_KEY = "debug_clock_offset_ms"
OFFSET_MS_MOST = 2400  # two clocks are never max_clock_skew_ms apart
_TABLES = itertools.count()


@dataclass
class Strike:
    """One fault under way."""

    text: str
    heal: Callable[[], None]
    excused: set[tuple[str, str]] = field(default_factory=set)
    """The processes that it ends: (host, name of the process), or EVERYTHING as the name."""
    restarted: tuple[Node, ...] = ()
    alone: str = ""
    """Host of a node that reaches none of the others."""


@dataclass
class Stage:
    """A running cluster and the means to inject faults into it."""

    cluster: Cluster
    cuts: Cuts
    disks: HintDisks
    newer: dict[str, list[str]] = field(default_factory=dict)
    """By host: folders with newer servers of the kind that is its datastore, the next one first."""
    stores: dict[str, BareStore] = field(default_factory=dict)
    """By host: external datastores. They keep running when their node is killed or paused."""
    restart_offset_ms: int = 0
    """A node that is restarted gets a random clock offset of at most this size."""
    clock_jump_ms: int = OFFSET_MS_MOST

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.cluster.nodes if other is not node]

    def datacenter_of(self, node: Node) -> tuple[list[Node], list[Node]]:
        """The nodes of its datacenter, and all others."""
        here = [other for other in self.cluster.nodes if other.conf["datacenter"] == node.conf["datacenter"]]
        return here, [other for other in self.cluster.nodes if other not in here]

    def pid_of(self, node: Node, name: str) -> int:
        return self.stores[node.host].pid if name == "datastore" and node.host in self.stores else node.pid_of(name)

    def allows(self, name: str) -> bool:
        """Whether this machine and this layout allow the fault."""
        if name == "partition-datacenter" and len({datacenter for datacenter, _ in self.cluster.racks}) < 2:
            return False
        if name in ("partition-rack", "partition-partial") and len(self.cluster.racks) < 2:
            return False
        if name == "clock-step":
            return all(map(wall_clock.has_own_clock, self.cluster.nodes))
        return self.cuts.is_usable if name in PARTITIONS else self.disks.is_usable or name != "fill-disks"


@contextlib.contextmanager
def running_stage(
    layout: Layout,
    *,
    external_stores: bool = False,
    hint_disks: bool = False,
    prepare: Callable[[list[Node]], None] | None = None,
    restart_offset_ms: int = 0,
    **conf: Any,
) -> Iterator[Stage]:
    """Like running_cluster. `hint_disks` mounts the small file systems that the fault fill-disks needs."""
    cuts, disks = Cuts(), HintDisks()
    disks.is_usable &= hint_disks
    stores: dict[str, BareStore] = {}

    def prepare_all(nodes: list[Node]) -> None:
        for node in nodes:
            if external_stores:
                stores[node.host] = BareStore(node.host, STORE_PORT)
                node.conf["servers"] = [f"{node.host}:{STORE_PORT}:1"]
                node.store = functools.partial(Resp, node.host, STORE_PORT)  # type: ignore[method-assign]
            if hint_disks:
                disks.mount(node)
        if prepare:
            prepare(nodes)

    with contextlib.ExitStack() as stack:
        stack.callback(cuts.remove)
        stack.callback(lambda: [store.__exit__(None, None, None) for store in stores.values()])
        stack.callback(disks.unmount)  # if the cluster fails to start
        cluster = stack.enter_context(running_cluster(layout, prepare=prepare_all, **conf))
        stack.callback(disks.unmount)  # before the nodes' directories are removed
        yield Stage(cluster, cuts, disks, stores=stores, restart_offset_ms=restart_offset_ms)


class Cuts:
    """A table of nftables that is ours alone; gone at the end."""

    def __init__(self) -> None:
        self._table = f"inet dmp_chaos_{os.getpid()}_{next(_TABLES)}"
        self.is_usable = os.geteuid() == 0 and shutil.which("nft") is not None and self._make()

    def _make(self) -> bool:
        chain = f"add chain {self._table} out {{ type filter hook output priority 0; }}"
        return _nft(f"add table {self._table}\n{chain}\n")

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Nothing passes from the first address of a pair to the second."""
        rules = (f"add rule {self._table} out ip saddr {here} ip daddr {there} drop\n" for here, there in pairs)
        if not _nft("".join(rules)):
            raise RuntimeError("nftables refused a rule that it took before")

    def heal(self) -> None:
        _nft(f"flush chain {self._table} out\n")

    def remove(self) -> None:
        if self.is_usable:
            _nft(f"delete table {self._table}\n")


def _nft(text: str) -> bool:
    return subprocess.run(["nft", "-f", "-"], input=text.encode(), capture_output=True, check=False).returncode == 0


class HintDisks:
    """A small file system for the log of missed writes of each node, which can be filled up. Only for root."""

    SIZE = "256m"  # what a node misses under full load must fit: full is a fault of its own

    def __init__(self) -> None:
        self._mounted: list[Path] = []
        self.is_usable = os.geteuid() == 0 and shutil.which("mount") is not None

    def mount(self, node: Node) -> None:
        """Before the node starts."""
        folder = hint_folder(node)
        folder.mkdir(parents=True, exist_ok=True)
        command = ["mount", "-t", "tmpfs", "-o", f"size={self.SIZE}", "dmp-chaos", str(folder)]
        if self.is_usable and not subprocess.run(command, capture_output=True, check=False).returncode:
            self._mounted.append(folder)
        else:
            self.is_usable = False

    def fill(self, nodes: Iterable[Node]) -> None:
        for node in nodes:
            with contextlib.suppress(OSError), open(hint_folder(node) / "filler", "wb", buffering=0) as filler:
                room = os.fstatvfs(filler.fileno())
                with contextlib.suppress(OSError):  # the quick way, if the node has left as much
                    os.posix_fallocate(filler.fileno(), 0, room.f_bavail * room.f_frsize - (4 << 20))
                filler.seek(0, os.SEEK_END)
                while True:
                    filler.write(bytes(1 << 20))

    def empty(self, nodes: Iterable[Node]) -> None:
        for node in nodes:
            (hint_folder(node) / "filler").unlink(missing_ok=True)

    def unmount(self) -> None:
        mounted, self._mounted = self._mounted, []
        for folder in mounted:
            subprocess.run(["umount", "-l", str(folder)], capture_output=True, check=False)


def hint_folder(node: Node) -> Path:
    """Return where the node keeps the writes that other nodes have missed."""
    return Path(str(node.conf["data_dir"])) / ("log" if node.has_log else "hints")


Fault = Callable[[Stage, Node, random.Random], Strike]


def nothing() -> None:
    """Do nothing, because the node recovers from this fault by itself."""


def no_fault(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    return Strike("no fault", nothing)


# ---- processes -------------------------------------------------------------------------------------------------------


def signal_all(processes: Iterable[psutil.Process], number: int) -> None:
    pids = []
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)
            pids.append(process.pid)
    if number == signal.SIGSTOP:
        await_frozen(*pids)


def start_again(stage: Stage, node: Node, rng: random.Random) -> None:
    if stage.restart_offset_ms:
        node.conf[OFFSET_KEY] = rng.randint(-stage.restart_offset_ms, stage.restart_offset_ms)
    node.start(wait=False)


def kill_node(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """SIGKILL to all its processes at once, a managed datastore included."""
    processes = victim.processes()
    for process in processes:  # otherwise an io worker can outlive its datastore, and report that failure
        with contextlib.suppress(psutil.NoSuchProcess):
            process.suspend()
    signal_all(processes, signal.SIGKILL)
    victim.wait()
    return Strike("killed", functools.partial(start_again, stage, victim, rng), {(victim.host, EVERYTHING)}, (victim,))


def kill_supervisor(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    def heal() -> None:
        psutil.wait_procs(victim.processes(), timeout=15)
        start_again(stage, victim, rng)

    victim.kill()
    return Strike("supervisor killed", heal, {(victim.host, EVERYTHING)}, (victim,))


def terminate_node(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """SIGTERM: the node drains and exits."""
    victim.stop()
    heal = functools.partial(start_again, stage, victim, rng)
    return Strike("stopped by SIGTERM", heal, {(victim.host, EVERYTHING)}, (victim,))


def kill_worker(stage: Stage, victim: Node, rng: random.Random, names: Sequence[str] = WORKERS) -> Strike:
    """One of these processes; the supervisor starts it again."""
    name = rng.choice(names)
    os.kill(victim.pid_of(name), signal.SIGKILL)
    return Strike(f"{name} killed", nothing, {(victim.host, name)})


def kill_io(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    return kill_worker(stage, victim, rng, _io_workers(victim))


def _io_workers(node: Node) -> list[str]:
    return [row["name"] for row in node.status()["processes"] if row["name"].startswith("io[")]


def pause_node(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    processes = victim.processes()
    signal_all(processes, signal.SIGSTOP)
    return Strike("SIGSTOP to all processes", functools.partial(signal_all, processes, signal.SIGCONT))


def pause_process(
    stage: Stage, victim: Node, rng: random.Random, names: Sequence[str] = ("io[0]", "replication", "datastore")
) -> Strike:
    name = rng.choice(names)
    processes = [psutil.Process(stage.pid_of(victim, name))]
    signal_all(processes, signal.SIGSTOP)
    return Strike(f"SIGSTOP to {name}", functools.partial(signal_all, processes, signal.SIGCONT))


def pause_io(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    return pause_process(stage, victim, rng, _io_workers(victim))


def jump_clock(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """The clock jumps ahead or back, and returns at the end. Each jump restarts the node unless the setting is live."""

    def set_offset(offset_ms: object) -> None:
        victim.conf[OFFSET_KEY] = offset_ms
        if SETTINGS[OFFSET_KEY].live:
            victim.write_conf()
            victim.signal(signal.SIGHUP)
        else:
            victim.restart()

    before, offset_ms = victim.conf.get(OFFSET_KEY, 0), rng.choice((-1, 1)) * stage.clock_jump_ms
    set_offset(offset_ms)
    excused = set() if SETTINGS[OFFSET_KEY].live else {(victim.host, EVERYTHING)}
    return Strike(f"clock offset {offset_ms:+d} ms", functools.partial(set_offset, before), excused)


# ---- datastores and disks --------------------------------------------------------------------------------------------


def kill_datastore(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """The supervisor restarts a managed datastore at once. An external one returns empty when the fault ends."""
    os.kill(stage.pid_of(victim, "datastore"), signal.SIGKILL)
    if victim.host not in stage.stores:
        kept = victim.conf.get("datastore_persistence", "aof_everysec")
        return Strike(f"datastore killed (persistence {kept})", nothing, {(victim.host, "datastore")})

    def heal() -> None:
        stage.stores[victim.host].__exit__(None, None, None)
        stage.stores[victim.host] = BareStore(victim.host, STORE_PORT)

    stage.stores[victim.host].process.wait()
    return Strike("external datastore killed", heal)


def damaged(change: Callable[[Node, random.Random], None], text: str) -> Fault:
    """Return the fault that kills a node, and changes its files before it starts again."""

    def fault(stage: Stage, victim: Node, rng: random.Random) -> Strike:
        strike = kill_node(stage, victim, rng)
        change(victim, rng)
        return replace(strike, text=text)

    return fault


def step_clock(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """Its machine's clock, so its datastore expires keys early."""
    wall_clock.set_clock(victim, 120)
    return Strike("clock two minutes ahead", functools.partial(wall_clock.set_clock, victim, 0))


def fill_disks(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """What the victim misses can be kept on no disk: it waits in memory."""
    others = stage.others(victim)
    stage.disks.fill(others)
    strike = kill_node(stage, victim, rng)
    start = strike.heal

    def heal() -> None:
        stage.disks.empty(others)
        start()

    return Strike("killed while the disks of all others are full", heal, strike.excused, strike.restarted)


def refuse_writes(
    stage: Stage, victim: Node, rng: random.Random, *, text: str, begin: Words, end: Words
) -> Strike:  # fmt: skip
    """Its datastore answers, and takes nothing new."""

    def tell(words: Words) -> None:
        with victim.store() as store:
            reply = store.call(*words)
            assert reply == b"OK", f"{victim}: {words}: {reply!r}"

    tell(begin)
    return Strike(text, functools.partial(tell, end))


@functools.cache
def _reserved_socket() -> socket.socket:
    reserved = socket.socket()
    atexit.register(reserved.close)
    reserved.bind(("127.0.0.1", 0))
    return reserved


def replica_of_nothing() -> Words:
    """Returns a REPLICAOF that makes a datastore read-only and leaves its keys. This process holds the port and does
    not listen, so the datastore cannot reach a server that it would sync from."""
    return ("REPLICAOF", *_reserved_socket().getsockname())


def make_read_only(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    end = ("REPLICAOF", "NO", "ONE")
    return refuse_writes(stage, victim, rng, text="datastore is read-only", begin=replica_of_nothing(), end=end)


def upgrade(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """A restart in order, with the next newer datastore if there is one."""
    strike = terminate_node(stage, victim, rng)
    newer = stage.newer.get(victim.host)
    if newer:
        victim.environ["PATH"] = f"{newer.pop(0)}:{os.environ['PATH']}"
        strike.text += ", and started with a newer datastore"
    return strike


# ---- the network -----------------------------------------------------------------------------------------------------


def one_way(senders: Sequence[Node], receivers: Sequence[Node]) -> list[tuple[str, str]]:
    return [(sender.host, receiver.host) for sender in senders for receiver in receivers]


def both_ways(left: Sequence[Node], right: Sequence[Node]) -> list[tuple[str, str]]:
    return one_way(left, right) + one_way(right, left)


def partition_node(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    stage.cuts.cut(both_ways([victim], stage.others(victim)))
    return Strike("partitioned from all other nodes", stage.cuts.heal, alone=victim.host)


def partition_rack(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    rack = stage.cluster.racks[rack_of(victim)]
    stage.cuts.cut(both_ways(rack, [node for node in stage.cluster.nodes if node not in rack]))
    return Strike("its rack partitioned from all others", stage.cuts.heal)


def partition_one_way(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """Packets are dropped in one direction. TCP then delivers what is in flight, and datagrams still pass one way."""
    sides, text = rng.choice([
        (([victim], stage.others(victim)), "its packets to other nodes are dropped"),
        ((stage.others(victim), [victim]), "packets from other nodes to it are dropped"),
    ])  # fmt: skip
    stage.cuts.cut(one_way(*sides))
    return Strike(text, stage.cuts.heal)


def partition_partial(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """Two racks cannot reach each other, and both still reach the remaining racks."""
    racks = stage.cluster.racks
    other = rng.choice([rack for rack in racks if rack != rack_of(victim)])
    stage.cuts.cut(both_ways(racks[rack_of(victim)], racks[other]))
    return Strike(f"its rack partitioned from {'/'.join(other)} only", stage.cuts.heal)


def partition_link(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    """One other node, both ways or one way only."""
    other = rng.choice(stage.others(victim))
    pairs = both_ways([victim], [other])
    if rng.random() < 0.5:
        pairs = [rng.choice(pairs)]
    stage.cuts.cut(pairs)
    return Strike(f"partitioned from {other.host}, {len(pairs)} way(s)", stage.cuts.heal)


def partition_datacenter(stage: Stage, victim: Node, rng: random.Random) -> Strike:
    stage.cuts.cut(both_ways(*stage.datacenter_of(victim)))
    return Strike("its datacenter partitioned from all others", stage.cuts.heal)


MAXMEMORY = ("CONFIG", "SET", "maxmemory")
FAULTS: dict[str, Fault] = {
    "none": no_fault,
    "kill-node": kill_node,
    "term-node": terminate_node,
    "kill-supervisor": kill_supervisor,
    "kill-worker": kill_worker,
    "kill-io": kill_io,
    "kill-replication": functools.partial(kill_worker, names=["replication"]),
    "kill-datastore": kill_datastore,
    "pause-node": pause_node,
    "pause-process": pause_process,
    "pause-io": pause_io,
    "pause-datastore": functools.partial(pause_process, names=["datastore"]),
    "partition": partition_node,
    "partition-rack": partition_rack,
    "partition-one-way": partition_one_way,
    "partition-partial": partition_partial,
    "partition-link": partition_link,
    "partition-datacenter": partition_datacenter,
    "clock-jump": jump_clock,
    "clock-step": step_clock,
    "power": damaged(damage.lose_power, "power failure"),
    "bit-flip": damaged(damage.flip_in_log, "killed, and a bit of its log flipped"),
    "new-disk": damaged(damage.lose_disk, "killed, and its disk replaced"),
    "lost-datastore": damaged(damage.lose_datastore, "killed, and its datastore's files deleted"),
    "older-copy": damaged(damage.return_to_last_copy, "killed, and older files restored"),
    "fill-disks": fill_disks,
    "full": functools.partial(refuse_writes, text="datastore is full", begin=(*MAXMEMORY, 1), end=(*MAXMEMORY, 0)),
    "read-only": make_read_only,
    "upgrade": upgrade,
}
RECOVERY_FAULTS = ("clock-step", "power", "bit-flip", "new-disk", "lost-datastore", "older-copy")
"""They need a managed datastore with an append-only file."""
PARTITIONS = frozenset(name for name in FAULTS if name.startswith("partition"))
HALTS = frozenset({
    "kill-node", "kill-supervisor", "kill-worker", "kill-io", "pause-node", "pause-process", "pause-io", "fill-disks",
})  # fmt: skip
"""Faults that leave the last requests of the victim's own clients unanswered."""
