"""The shards of a datacenter: the tokens that have the same owner in every rack form one shard.

A shard is named after its token ranges, so its name, and with it its stored position, stays when a rack is added or a
node is replaced. A member is a node, named by its rack, its lowest token and its datacenter.

Each generation of the cluster map (replication.moves) has logs of its own, so both names include the generation.
"""

import functools
import re
import zlib
from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from dynomite_mp.membership.continuum import continuum_of
from dynomite_mp.membership.topology import LARGEST_TOKEN, Datacenter, Node, Topology
from dynomite_mp.replication.moves.ranges import FIRST, LAST

TOKEN_PART: Final = re.compile(r"/([0-9]+)(?:\.[0-9]+)?@")  # of a member's name


class Shard(NamedTuple):
    name: str
    members: tuple[str, ...]
    """One for each rack, in the order in which they are preferred as the leader."""
    ranges: tuple[tuple[int, int], ...]
    """The first and the last token of each, sorted."""

    @property
    def majority(self) -> int:
        return len(self.members) // 2 + 1


def member_of(node: Node) -> str:
    rack = TOKEN_PART.sub(lambda part: part[0].replace("@", "$"), node.rack)  # no name has a $
    return f"{rack}/{min(node.tokens)}{_suffix(node)}@{node.dc}"


def _suffix(node: Node) -> str:
    return f".{node.generation}" if node.generation else ""


@functools.lru_cache(maxsize=4096)
def place_in(member: str) -> tuple[str, str, str]:
    """Return the datacenter, the rack and the lowest token. Both names may contain / and @."""
    found = TOKEN_PART.search(member)
    return (member[found.end() :], member[: found.start()].replace("$", "@"), found[1]) if found else ("", member, "")


def has_generation(member: str) -> bool:
    """Return whether a change of the topology has prepared the member's logs."""
    found = TOKEN_PART.search(member)
    return found is not None and "." in found[0]


def is_configured(shard: str) -> bool:
    """Return whether a shard of this name comes from the seeds, and not from a change of the topology."""
    return "." not in shard


def datacenter_of(member: str) -> str:
    datacenter, _, _ = place_in(member)
    return datacenter


def has_replicas(topology: Topology) -> bool:
    """Return whether the cluster needs the log: a key is kept by more than one node, or keys have been moved."""
    return len(topology.datacenters) > 1 or len(topology.local_dc.racks) > 1 or topology.local.generation > 0


def shards_of(datacenter: Datacenter) -> list[Shard]:
    circles = [(rack, continuum_of(rack)) for rack in datacenter.racks]
    ends = sorted(
        {token for rack in datacenter.racks for node in rack.nodes for token in node.tokens} | {LARGEST_TOKEN}
    )
    ranges: dict[tuple[str, ...], list[tuple[int, int]]] = {}
    for first, last in zip((0, *(end + 1 for end in ends)), ends, strict=False):
        own = ranges.setdefault(tuple(member_of(rack.nodes[circle.owner(last)]) for rack, circle in circles), [])
        own.append((own.pop()[FIRST] if own and own[-1][LAST] + 1 == first else first, last))
    shards = []
    for number, (members, own) in enumerate(ranges.items()):
        turn = number % len(members)  # the racks share the leaders
        name = f"{own[0][LAST]}-{zlib.crc32(repr(own).encode()):08x}{_suffix(datacenter.racks[0].nodes[0])}"
        shards.append(Shard(name, members[turn:] + members[:turn], tuple(own)))
    return shards


class ShardMap:
    """Finds the shard of a token."""

    def __init__(self, shards: Sequence[Shard]) -> None:
        ranges = sorted((last, index) for index, shard in enumerate(shards) for _, last in shard.ranges)
        self.ends = [last for last, _ in ranges]
        self.indexes = [index for _, index in ranges]

    def index_of(self, token: int) -> int:
        return self.indexes[bisect_left(self.ends, token)]


def shard_counts(topology: Topology) -> dict[Node, int]:
    """Return the number of shards of each node. A cluster without replicas has no log, and no shards."""
    if not has_replicas(topology):
        return {}
    counts = Counter(member for dc in topology.datacenters for shard in shards_of(dc) for member in shard.members)
    return {node: counts[member_of(node)] for node in topology.nodes()}
