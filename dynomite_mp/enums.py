"""The words that several layers share, as enums. Values that travel on a wire or in shared memory are explicit."""

from enum import Enum, IntEnum


class Role(IntEnum):
    """A process of a node; the value is its place in the counter slab and in the wiring table."""

    SUPERVISOR = 0
    GOSSIP = 1
    REPLICATION = 2
    ADMIN = 3
    IO = 4
    DATASTORE = 5

    @property
    def label(self) -> str:
        return self.name.lower()


class ProcessState(IntEnum):
    """Life of a supervised process, as `status` shows it."""

    STOPPED = 0
    STARTING = 1
    RUNNING = 2
    DRAINING = 3
    BACKOFF = 4
    FAILED = 5


class NodeState(IntEnum):
    """State of a node; the values are those of Netflix Dynomite's gossip text."""

    INIT = 0
    STANDBY = 1
    WRITES_ONLY = 2
    RESUMING = 3
    NORMAL = 4
    JOINING = 7
    DOWN = 8
    RESET = 11
    UNKNOWN = 12


class Missing(IntEnum):
    """What a node that is catching up may be missing. Only programs written against 0.1.0 or 0.2.0 use it."""

    KEYS = -1
    """No writes, except for some known keys. For all other keys it can be the source of a copy."""
    NOTHING = 0
    MOMENT = 1
    """About a second of writes, from a pause."""
    WRITES = 2
    """Some recent writes. A stale answer is better than none."""
    EVERYTHING = 3
    """The datastore may be empty. An error is better than its answer."""


class Lead(IntEnum):
    """Whether a node is the leader of the keys for which it is the preferred leader. Only programs written against
    0.2.0 use it."""

    NO = 0
    YES = 1
    ASKS = 2
    """It will become leader if all replicas agree."""


class Consistency(IntEnum):
    """How many replicas must answer before the client gets its reply."""

    DC_ONE = 0
    DC_QUORUM = 1
    DC_SAFE_QUORUM = 2
    DC_EACH_SAFE_QUORUM = 3


class DataStore(IntEnum):
    """Protocol of the datastore (`data_store:`)."""

    REDIS = 0
    MEMCACHE = 1


class WarmUpMode(Enum):
    """When a node gets a full sync from the other racks (`warm_up:`)."""

    AUTO = "auto"
    OFF = "off"
    FORCE = "force"


class Replication(Enum):
    """How the racks of a datacenter are kept equal (`replication:`)."""

    FANOUT = "fanout"
    LOG = "log"


POPPED_TWICE = "popped twice"
"""The outcome of a conflict between datacenters for which `status` recommends a home."""


class Transactions(Enum):
    """What becomes of a transaction whose keys have several owners (`transactions:`)."""

    WHOLE = "whole"
    SPLIT = "split"


class ClusterMode(Enum):
    """What clients of Redis Cluster are told (`cluster_mode:`)."""

    NONE = "none"
    SLOTS = "slots"


class SecureServerOption(Enum):
    """Which peer links are encrypted (`secure_server_option:`)."""

    NONE = "none"
    RACK = "rack"
    DATACENTER = "datacenter"
    ALL = "all"


class ExitCode(IntEnum):
    """Exit codes of the commands and of the worker processes."""

    OK = 0
    FAILURE = 1
    USAGE = 2
    CONFIG_INVALID = 3
    BOOT_FAILED = 4
    NOT_RUNNING = 5
    ALREADY_RUNNING = 6
    STALE = 7
    DEGRADED = 8
    CRITICAL = 9
