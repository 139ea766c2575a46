from typing import final

from dynomite_mp.membership.topology import Node, Topology

LEVEL_ONE: int
LEVEL_QUORUM: int
LEVEL_SAFE_QUORUM: int
LEVEL_EACH_SAFE_QUORUM: int
PLAN_LOCAL: int
PLAN_ONE_READ: int
PLAN_ONE_WRITE: int
PLAN_QUORUM: int
PLAN_SAFE_QUORUM: int
PLAN_EACH_SAFE_QUORUM: int
PLAN_TO_PRIMARY: int
PLAN_AT_PRIMARY: int
NO_OWNER: int

@final
class RouteTable:
    """A topology made ready for the data path. A node is its index in `node_list`."""

    def __init__(self, topology: Topology) -> None: ...
    @property
    def version(self) -> int: ...
    @property
    def racks(self) -> int:
        """The number of racks. Like my_rack, nodes and node_list, it covers only this datacenter."""
    @property
    def my_rack(self) -> int: ...
    @property
    def local_node(self) -> int: ...
    @property
    def nodes(self) -> int: ...
    @property
    def node_list(self) -> tuple[Node, ...]: ...
    @property
    def addresses(self) -> tuple[bytes, ...]:
        """Peer addresses of node_list, host:port."""
    @property
    def is_alone(self) -> bool:
        """One node in this datacenter and no other datacenter."""
    @property
    def has_remote(self) -> bool: ...
    @property
    def has_replicas(self) -> bool: ...
    @property
    def remote_dcs(self) -> int: ...
    @property
    def dc_mark(self) -> int: ...
    def owner_of(self, rack: int, token: int) -> int: ...
