"""A datacenter as clients of Redis Cluster want to see it: ranges of slots, each with a primary and replicas.

With `hash: redis_slot` a key's token is its slot. A range's primary is its owner in the caller's rack, the replicas are
those of the other racks. An unreachable node is left out, and the next rack's owner becomes the primary. So is a node
that cannot serve from its own datastore, unless no owner of the range can.

Clients replace their list of nodes with the reply. So a client that needs a quorum is never given only the minority of
a partition: while a range has no reachable majority, its unreachable owners stay as replicas, as in Redis Cluster.

CLUSTER NODES uses the first rack by default, because tools compare its replies between nodes.

No member refuses a key. But clients stay with the primaries, and ask them for SCAN, KEYS and DBSIZE.
"""

import hashlib
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynomite_mp.membership.topology import Node
from dynomite_mp.protocol.redis.replies import Reply

SLOTS: Final = 16384


class _SlotRange(NamedTuple):
    first: int
    last: int
    owners: tuple["Member", ...]


@dataclass(frozen=True, slots=True)
class Member:
    """A node of this datacenter."""

    node: Node
    client_port: int
    is_there: bool
    tls_port: int = 0
    is_reader: bool = True
    """It can serve reads from its own datastore."""
    client_host: str = ""
    """Empty if clients reach it at the same host as the other nodes do."""
    is_reachable: bool = True
    """As the replication log sees it. The log may notice a partition before the links do."""

    @property
    def host(self) -> str:
        return self.client_host or self.node.host

    @property
    def id(self) -> str:
        return hashlib.sha1(f"{self.node.dc}/{self.node.rack}/{self.node.address}".encode()).hexdigest()


class SlotMap:
    """The slot ranges for a client in `rack`. If there is no such rack, the local node's rack is used.

    At a node that has been removed, the first member stands for the local one.
    """

    def __init__(self, members: Sequence[Member], rack: str, *, needs_quorum: bool = False) -> None:
        self.local = next((member for member in members if member.node.is_local), members[0])
        racks = sorted({member.node.rack for member in members})
        first = racks.index(rack if rack in racks else self.local.node.rack)
        circles = [
            {token: member for member in members if member.node.rack == name for token in member.node.tokens}
            for name in racks[first:] + racks[:first]
        ]
        tokens = [sorted(circle) for circle in circles]
        self._ranges: list[_SlotRange] = []
        for last in sorted({SLOTS - 1, *(token for circle in circles for token in circle if token < SLOTS)}):
            ends = (own[bisect_left(own, last) % len(own)] for own in tokens)
            replicas = [circle[end] for circle, end in zip(circles, ends, strict=True)]
            found = [one for one in replicas if one.is_there]
            owners = tuple(owner for owner in found if owner.is_reader) or tuple(found) or (self.local,)
            if needs_quorum and 2 * sum(one.is_reachable for one in found) <= len(replicas):
                owners += tuple(one for one in replicas if one not in owners and one.client_port)
            begin = self._ranges[-1].last + 1 if self._ranges else 0
            if self._ranges and self._ranges[-1].owners == owners:
                begin = self._ranges.pop().first
            self._ranges.append(_SlotRange(begin, last, owners))
        named = {one for _, _, owners in self._ranges for one in owners}
        self._members = [one for one in members if one.is_there or one in named]

    def primary_of(self, slot: int) -> Member:
        return next(owners[0] for _, last, owners in self._ranges if slot <= last)

    def slots(self) -> Reply:
        return [
            [first, last, *([one.host, one.client_port, one.id, {}] for one in owners)]
            for first, last, owners in self._ranges
        ]

    def shards(self) -> Reply:
        bounds: dict[tuple[Member, ...], list[Reply]] = {}
        for first, last, owners in self._ranges:
            bounds.setdefault(owners, []).extend((first, last))
        return [
            {"slots": own, "nodes": [_described(one, one is owners[0]) for one in owners]}
            for owners, own in bounds.items()
        ]

    def nodes(self) -> str:
        lines = []
        for member in self._members:
            own = [f" {first}-{last}" for first, last, owners in self._ranges if owners[0] == member]
            follows = [] if own else [owners[0].id for _, _, owners in self._ranges if member in owners]
            flags = "myself," * member.node.is_local + (f"slave {follows[0]}" if follows else "master -")
            address = f"{member.host}:{member.client_port}@{member.node.port}"
            lines.append(f"{member.id} {address} {flags} 0 0 1 connected{''.join(own)}\n")
        return "".join(lines)

    def info(self, *, is_down: bool = False) -> str:
        failed = SLOTS if is_down else 0
        fields = {
            "state": "fail" if is_down else "ok",
            "slots_assigned": SLOTS, "slots_ok": SLOTS - failed, "slots_pfail": 0, "slots_fail": failed,
            "known_nodes": len(self._members), "size": len({owners[0] for _, _, owners in self._ranges}),
            "current_epoch": 1, "my_epoch": 1,
        }  # fmt: skip
        return "".join(f"cluster_{name}:{value}\r\n" for name, value in fields.items())


def _described(member: Member, is_primary: bool) -> Reply:
    return {
        "id": member.id, "port": member.client_port, "ip": member.host, "endpoint": member.host,
        "role": "master" if is_primary else "replica", "replication-offset": 0, "health": "online",
        **({"tls-port": member.tls_port} if member.tls_port else {}),
    }  # fmt: skip
