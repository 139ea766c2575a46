"""One reading of a node: who it is, its processes with their counters, its rings, and what it sees of the cluster.

A reading is plain immutable data. Every document the admin process serves (`info`, `metrics`, `health`,
`describe`) is a function of a reading, so each can be tested without shared memory. `read_node` makes one from
the counter slab.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp import __version__
from dynomite_mp.config.reading import Config
from dynomite_mp.enums import ClusterMode, ProcessState, Role
from dynomite_mp.ipc.bulletin import Bulletin, decode, merged
from dynomite_mp.ipc.counter_table import COUNTERS, Merge
from dynomite_mp.ipc.slab import HistogramValues, ProcessValues, RingValues, Slab

MERGES: Final[Mapping[str, Merge]] = {row.name: row.merge for row in COUNTERS}
MANAGED_DATASTORE: Final = "managed"
NO_BULLETIN: Final = Bulletin()
NEGATIVE: Final = 1 << 63
"""A gauge that is read between a subtraction and its matching addition wraps to at least this value. It means 0."""


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """Who the node is."""

    dc: str = ""
    rack: str = ""
    tokens: tuple[int, ...] = ()
    client_port: int = 0
    stats_port: int = 0
    hash: str = ""
    hash_tag: str = ""
    pool: str = ""
    datastore: str = ""
    public_address: str = ""
    public_name: str = ""
    version: str = __version__
    started_at_s: float = 0.0
    has_slots: bool = False
    tls_port: int = 0


@dataclass(frozen=True, slots=True)
class ProcessMetrics:
    """One process. `cells` are its counters and gauges by the name of their row, connection groups added up."""

    role: Role
    index: int
    pid: int
    state: ProcessState
    boot_count: int = 1
    heartbeat_ns: int = 0
    cells: Mapping[str, int] = field(default_factory=dict)
    started_at_ns: int = 0
    last_exit: int = 0

    @property
    def name(self) -> str:
        """As the process title has it: `gossip`, `io[0]`."""
        return process_name(self.role, self.index)

    @property
    def restarts(self) -> int:
        return max(0, self.boot_count - 1)

    def cell(self, name: str) -> int:
        return self.cells.get(name, 0)


@dataclass(frozen=True, slots=True)
class RingMetrics:
    """One ring, with the names of the processes at its ends."""

    producer: str
    consumer: str
    values: RingValues


@dataclass(frozen=True, slots=True)
class NodeMetrics:
    """One reading of a node. `commands[i]` counts requests by command id; `cluster` is the merged bulletins."""

    identity: NodeIdentity
    processes: tuple[ProcessMetrics, ...] = ()
    rings: tuple[RingMetrics, ...] = ()
    commands: tuple[int, ...] = ()
    cluster: Bulletin = NO_BULLETIN

    def all(self, role: Role) -> tuple[ProcessMetrics, ...]:
        return tuple(process for process in self.processes if process.role is role)

    def one(self, role: Role) -> ProcessMetrics | None:
        return next(iter(self.all(role)), None)

    def total(self, name: str) -> int:
        """The node's value of a row of the counter table, merged from its processes as the row says."""
        values = [process.cell(name) for process in self.processes]
        return max(values, default=0) if MERGES[name] is Merge.MAX else sum(values)


def process_name(role: Role, index: int) -> str:
    return f"{role.label}[{index}]" if role is Role.IO else role.label


def identity_of(config: Config, started_at_s: float, environ: Mapping[str, str]) -> NodeIdentity:
    """Return the node's identity. As in Netflix Dynomite, `environ` may give its public address and name."""
    return NodeIdentity(
        dc=config.datacenter,
        rack=config.rack,
        tokens=config.tokens,
        client_port=config.listen.port,
        stats_port=config.stats_listen.port,
        hash=config.hash,
        hash_tag=config.hash_tag.decode(errors="replace"),
        pool=config.pool,
        datastore=config.datastore.name if config.datastore else MANAGED_DATASTORE,
        public_address=environ.get("EC2_PUBLIC_IPV4", ""),
        public_name=environ.get("EC2_PUBLIC_HOSTNAME", ""),
        started_at_s=started_at_s,
        has_slots=config.cluster_mode is ClusterMode.SLOTS,
        tls_port=config.tls_listen.port if config.tls_listen else 0,
    )


def read_node(slab: Slab, identity: NodeIdentity) -> NodeMetrics:
    """Everything but the histograms, which few documents need and which are most of the slab."""
    return NodeMetrics(
        identity,
        tuple(_process(values) for values in slab.processes() if values.pid),
        tuple(_ring(values) for values in slab.rings()),
        tuple(slab.commands()),
        read_cluster(slab),
    )


def read_cluster(slab: Slab) -> Bulletin:
    """What the processes see of the cluster, put together."""
    return merged([decode(slab.bulletin(place)) for place in range(slab.process_count)])


def read_histograms(slab: Slab) -> dict[str, HistogramValues]:
    return {name: slab.histogram(name) for name in slab.histogram_names()}


def _process(values: ProcessValues) -> ProcessMetrics:
    cells: dict[str, int] = {}
    for cell, value in values.counters.items():
        name = cell.partition(":")[0]
        cells[name] = cells.get(name, 0) + (value if value < NEGATIVE else 0)
    return ProcessMetrics(
        Role(values.role),
        values.index,
        values.pid,
        ProcessState(values.state),
        values.boot_count,
        values.heartbeat_ns,
        cells,
        values.started_at_ns,
        values.last_exit,
    )


def _ring(values: RingValues) -> RingMetrics:
    return RingMetrics(
        process_name(Role(values.producer_role), values.producer_index),
        process_name(Role(values.consumer_role), values.consumer_index),
        values,
    )
