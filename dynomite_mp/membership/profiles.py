"""What a node tells another one when they meet, and what the connecting node concludes from it.

The profile comes with the reply to DYNO HELLO, so it is judged before the link carries a request. Netflix Dynomite and
the releases before 0.4.0 send none.
"""

from collections import Counter
from collections.abc import Collection
from ipaddress import ip_address
from typing import Final, NamedTuple

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.instances import Verdict
from dynomite_mp.membership.places import contradiction
from dynomite_mp.membership.topology import Node

PLACEMENT: Final = ("data_store", "hash", "hash_tag")
"""The settings that decide where a key is. All but the first matter only if some rack has several nodes."""

Placement = tuple[str, ...]


class Databases(NamedTuple):
    served: int = 0
    leaves_others: bool = False
    """The other databases of the datastore have keys, which may belong to another application."""
    may_share: bool = False
    """Another application may begin to use the other databases at any time."""

    def conflicts_with(self, other: "Databases") -> bool:
        """Return whether one node would replicate into a database that the other one must not change."""
        return self.served != other.served and min(self, other).leaves_others


class Profile(NamedTuple):
    address: str
    place: str
    """Empty for a node that is not a member."""
    placement: Placement
    is_sharded: bool
    has_keys: bool
    """The node has stored keys by this placement."""
    datastore: str = ""
    """The id of its datastore under `servers`, if that has answered."""
    has_used_datastore: bool = False
    """The node has stored keys at the address that `servers` now has."""
    databases: Databases = Databases()
    instance: bytes = b""
    verdict: Verdict = Verdict.UNKNOWN
    """On the connecting node; see membership.instances."""
    member_address: str = ""
    """Where this node reaches the member that the connecting node claims to be."""
    member_takeover_ms: int = 0
    """The latest that this node knows for that member; see node.takeovers."""

    def packed(self) -> bytes:
        return bytes(msgpack.packb(self))


def profile_in(packed: bytes) -> Profile | None:
    """A later release may add fields."""
    try:
        address, place, placement, is_sharded, has_keys, *more = msgpack.unpackb(packed)
        datastore, has_used, *_ = more or ("", False)
        served, leaves_others, *later = more[2] if more[2:] else Databases()
        databases = Databases(int(served), bool(leaves_others), any(later[:1]))
        instance, verdict, member_address, *_ = more[3:] or (b"", Verdict.UNKNOWN, "")
        verdict, takeover_ms = Verdict(verdict), int(more[6]) if more[6:] else 0
        own = tuple(map(str, placement))[: len(PLACEMENT)]
    except (ValueError, TypeError):
        return None
    found = Profile(str(address), str(place), own, bool(is_sharded), bool(has_keys), str(datastore), bool(has_used))
    found = found._replace(instance=instance, verdict=verdict, member_address=str(member_address))
    return found._replace(databases=databases, member_takeover_ms=takeover_ms) if len(own) == len(PLACEMENT) else None


def is_name(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return True
    return False


def other_member(wanted: Node, found: Profile) -> str:
    """Return why the node that has answered is another member than the wanted one, or "".

    A node at the right address with other tokens is the right one: its tokens are changing, or a file is wrong.
    """
    has_no_address = is_wildcard(found.address.rpartition(":")[0].strip("[]"))
    if not found.place or found.address == wanted.address or (has_no_address and not is_name(wanted.host)):
        return ""
    why = contradiction(wanted, found.place)
    return why and f"another node answers at this address: it {why}"


def difference(own: Placement, other: Profile) -> str:
    """Return the setting by which two nodes would look for a key in different places, or ""."""
    rows = list(zip(PLACEMENT, own, other.placement, strict=True))[: len(PLACEMENT) if other.is_sharded else 1]
    return next((f"{name} is {theirs!r} there, and {ours!r} here" for name, ours, theirs in rows if ours != theirs), "")


def outvoted_by(own: Placement, has_keys: bool, peers: Collection[Profile]) -> Profile | None:
    """Return a peer whose placement prevails over this node's, or ties with it.

    The placement by which keys are stored prevails, so that new nodes cannot stop a working cluster. Otherwise the one
    of more nodes does.
    """
    groups = [(one.placement if difference(own, one) else own, one.has_keys) for one in peers] + [(own, has_keys)]
    sizes, with_keys = Counter(group for group, _ in groups), {group for group, has in groups if has}
    ranks = {group: (group in with_keys, size) for group, size in sizes.items()}
    return next((one for one in peers if difference(own, one) and ranks[one.placement] >= ranks[own]), None)


def database_conflict(own: Databases, other: Profile) -> str:
    theirs = other.databases
    return f"databases is {theirs.served} there, and {own.served} here" if own.conflicts_with(theirs) else ""


def first_foreign_database(own: Databases, peers: Collection[Profile]) -> int:
    """Return the first of this node's databases that a peer leaves to other applications, or 0."""
    counts = (one.databases.served for one in peers if one.databases.may_share)
    return min((count for count in counts if count < own.served), default=0)


def outvoted_on_databases(own: Databases, has_keys: bool, peers: Collection[Profile]) -> Profile | None:
    """The same as `outvoted_by`. But in a tie, fewer databases prevail, because the keys are where they belong."""
    nodes = [*((one.databases, one.has_keys) for one in peers), (own, has_keys)]

    def rank(side: Databases) -> tuple[bool, int, int]:
        with_keys = [has for databases, has in nodes if not side.conflicts_with(databases)]
        return any(with_keys), len(with_keys), -side.served

    return next((one for one in peers if own.conflicts_with(one.databases) and rank(one.databases) > rank(own)), None)


def datastore_owner(own_ids: Collection[str], has_used: bool, peers: Collection[Profile]) -> Profile | None:
    """Return a peer that has this node's datastore, unless only this node has stored keys in it."""
    return next((one for one in peers if one.datastore in own_ids and one.has_used_datastore >= has_used), None)
