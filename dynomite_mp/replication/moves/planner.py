"""Turns an operator's request into the nodes and tokens of the next map, or refuses it with the reason.

Only the racks that gain or lose a node get new tokens. A rack takes the tokens of another rack with as many nodes,
because equal tokens make the fewest shards. Otherwise its nodes get equal shares, and only the surplus of each moves.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Self

from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.topology import LARGEST_TOKEN
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode, Nodes, layout_of
from dynomite_mp.replication.moves.ranges import FIRST, LAST, Range, Ranges, common, union, width, without

ALL: Final = "all"
DEFAULT_RATE: Final = 32 << 20
TOLERANCE: Final = 200  # a share may be off by one part in so many, which avoids tiny ranges

Rack = Sequence[MapNode]


class Changes(NamedTuple):
    add: tuple[str, ...] = ()
    """Addresses, or ALL."""
    remove: tuple[str, ...] = ()
    """Addresses, racks as DATACENTER/RACK, or datacenters."""
    lost: tuple[str, ...] = ()
    rebalance: bool = False
    rate: int = DEFAULT_RATE

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a text such as `add=10.0.0.7:8101,remove=dc1/rack2`. Raise TopologyError."""
        lists: dict[str, list[str]] = {"add": [], "remove": [], "lost": []}
        rebalance, rate = False, DEFAULT_RATE
        for part in text.split(","):
            word, _, value = part.partition("=")
            if word in lists and value:
                lists[word].append(value)
            elif word == "rate" and value.isascii() and value.isdigit() and len(value) <= 12:
                rate = int(value)
            elif part == "rebalance":
                rebalance = True
            else:
                raise TopologyError(
                    f"{part!r:.100} is no change",
                    "give add=ADDRESS, remove=NODES, lost=NODES, rebalance or rate=BYTES_PER_S, with commas between",
                )
        return cls(tuple(lists["add"]), tuple(lists["remove"]), tuple(lists["lost"]), rebalance, rate)


def selected(nodes: Nodes, names: Iterable[str]) -> list[MapNode]:
    """Return the named nodes. Raise TopologyError for a name that no node has."""
    found: dict[MapNode, None] = {}
    for name in names:
        named = [node for node in nodes if name in (node.address, f"{node.dc}/{node.rack}", node.dc)]
        if not named:
            known = ", ".join(node.address for node in nodes)
            raise TopologyError(f"the cluster has no node, rack or datacenter {name}", f"its nodes are {known}")
        found |= dict.fromkeys(named)
    return list(found)


def check_copies(current: ClusterMap, lost: Collection[MapNode], target: Nodes) -> None:
    """Raise TopologyError if some keys that the change needs are only on lost nodes, or if a shard could not exchange
    its last writes with another datacenter. That takes a majority."""
    layout, members = current.layout, {current.layout.members[node.id] for node in lost}
    living = {node.dc for node in current.nodes if node not in lost}
    for name, shards in layout.shards.items():
        if name in living or any(node.dc == name for node in target):
            for shard in (one for one in shards if members.issuperset(one.members)):
                owners = ", ".join(layout.nodes[layout.ids[member]].address for member in shard.members)
                advice = "start one of these nodes, if need be with an empty disk, or declare the whole datacenter lost"
                raise TopologyError(
                    f"in datacenter {name}, the keys of shard {shard.name} are only on {owners}",
                    advice if name in living or not living else "add its new nodes after this change, in a second one",
                )
        for shard in shards if name in living and len(living) > 1 else ():
            if len(set(shard.members) - members) < shard.majority:
                raise TopologyError(
                    f"in datacenter {name}, shard {shard.name} would have no majority to exchange its last writes",
                    "first start an empty node at a lost one's address, or stop that datacenter and declare it lost",
                )


def target_of(
    nodes: Nodes, added: Sequence[MapNode], removed: Collection[MapNode], space: int, *, rebalance: bool
) -> Nodes:
    """Return the nodes and their tokens after a change. `added` have no tokens yet. `space` is the number of results
    that the hash function has."""
    places = sorted({(node.dc, node.rack) for node in (*nodes, *added)})
    changed = [one for one in places if rebalance or any((node.dc, node.rack) == one for node in (*added, *removed))]
    done = [[node for node in nodes if (node.dc, node.rack) == one] for one in places if one not in changed]
    # Racks that have keys come first, so that new ones take their tokens.
    for place in sorted(changed, key=lambda one: all((node.dc, node.rack) != one for node in nodes)):
        before = sorted((node for node in nodes if (node.dc, node.rack) == place), key=lambda node: node.tokens)
        joining = [node for node in added if (node.dc, node.rack) == place]
        if after := [*(node for node in before if node not in removed), *joining]:
            done.append(_rack(before, after, done, space, rebalance=rebalance))
    return tuple(sorted(node for rack in done for node in rack))


def _rack(before: Rack, after: Rack, done: Sequence[Rack], space: int, *, rebalance: bool) -> list[MapNode]:
    owned = _owned(before)
    alike = [rack for rack in done if len(rack) == len(after) and (rack[0].dc == after[0].dc or not before)]
    if len(before) == len(after) and not rebalance:  # each new node replaces one that leaves
        return _with_tokens_of(before, after, owned)
    if alike:
        return _with_tokens_of(max(alike, key=lambda rack: rack[0].dc == after[0].dc), after, owned)
    whole = ((0, space - 1),)
    shares = _balanced([common(owned.get(node.id, ()), whole) for node in after], space)
    if all(share == common(owned.get(node.id, ()), whole) for node, share in zip(after, shares, strict=True)):
        return list(after)
    return [node._replace(tokens=_tokens(share, space)) for node, share in zip(after, shares, strict=True)]


def _owned(rack: Sequence[MapNode]) -> dict[str, Ranges]:
    return {node.id: layout_of(tuple(rack), 0).ranges_of(node.id) for node in rack}


def _with_tokens_of(model: Sequence[MapNode], rack: Sequence[MapNode], owned: Mapping[str, Ranges]) -> list[MapNode]:
    """Give each node the tokens of the model's node with which it has the most in common."""
    theirs = _owned(model)
    pairs = [(node, other) for node in rack for other in sorted(model, key=lambda one: one.tokens)]

    def overlap(node: MapNode, other: MapNode) -> int:
        return width(common(owned.get(node.id, ()), theirs[other.id]))

    pairs.sort(key=lambda pair: -overlap(*pair))
    found: dict[str, MapNode] = {}
    for node, other in pairs:
        if node.id not in found and theirs.pop(other.id, None) is not None:
            found[node.id] = node._replace(tokens=other.tokens)
    return list(found.values())


def _balanced(shares: Sequence[Ranges], space: int) -> list[Ranges]:
    quota = space // len(shares)
    slack = quota // TOLERANCE
    kept = [_cut(share, quota) if width(share) > quota + slack else share for share in shares]
    free: list[Range] = list(without(((0, space - 1),), union(*kept)))
    while free:
        first, last = free.pop(0)
        needy = [at for at, share in enumerate(kept) if width(share) < quota - slack] or range(len(kept))
        touches = ((first - 1) % space,) * 2, ((last + 1) % space,) * 2
        at = min(needy, key=lambda one: (not common(kept[one], union(touches)), width(kept[one]) >= quota))
        wanted = quota - width(kept[at])
        if 0 < wanted < last + 1 - first - slack:
            is_behind = bool(common(kept[at], union(touches[1:]))) and not common(kept[at], union(touches[:1]))
            free.insert(0, (first, last - wanted) if is_behind else (first + wanted, last))
            first, last = (last - wanted + 1, last) if is_behind else (first, first + wanted - 1)
        kept[at] = union(kept[at], ((first, last),))
    return kept


def _cut(share: Ranges, quota: int) -> Ranges:
    """Return the part of a node's share that stays. The smallest ranges go first, so that the number of ranges grows
    slowly."""
    kept: list[Range] = []
    for first, last in sorted(share, key=lambda one: one[FIRST] - one[LAST]):
        if (room := quota - width(kept)) > 0:
            kept.append((max(first, last + 1 - room), last))
    return union(kept)


def _tokens(share: Ranges, space: int) -> tuple[int, ...]:
    """Return the tokens that give a node these ranges. The owner of the lowest token also owns all above the
    highest."""
    ends = [last for _, last in share]
    return tuple(ends[:-1] if len(ends) > 1 and share[0][FIRST] == 0 and ends[-1] == space - 1 else ends)


def share_of(ranges: Ranges, space: int) -> float:
    """Return the part of the keys of database 0 that these tokens have."""
    return width(common(ranges, ((0, min(space - 1, LARGEST_TOKEN)),))) / space
