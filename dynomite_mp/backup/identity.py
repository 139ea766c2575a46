"""Tells clusters apart, so that a command changes only the cluster that it was given.

A cluster need not have a name, and nodes may know each other by different addresses. So two identities differ only if
there is evidence: both have names or both have peer addresses, and they share none. A configuration file with a name
is also not for a node without one.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Self

from dynomite_mp.backup.connection import Connection, is_error
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.gossip.record import is_wildcard


@dataclass(frozen=True, slots=True)
class Identity:
    names: frozenset[str] = frozenset()
    addresses: frozenset[str] = frozenset()
    needs_name: bool = False

    @classmethod
    def of(cls, names: Iterable[str], addresses: Iterable[str]) -> Self:
        usable = (one for one in addresses if not is_wildcard(one.rpartition(":")[0].strip("[]")))
        return cls(frozenset(filter(None, names)), frozenset(usable))

    @classmethod
    def of_config(cls, config: Config) -> Self:
        """A file without seeds may have only credentials, so its default address does not count."""
        return replace(cls.of(config.cluster_names, config.seed_addresses), needs_name="" not in config.cluster_names)

    @classmethod
    def of_report(cls, report: Mapping[str, Any], reached_at: str = "") -> Self:
        """Read /backup/node. A node that listens on all addresses is known to the others as `reached_at`."""
        addresses = [*(row["address"] for row in report["members"]), *report.get("seeds", ())]
        own = next(row for row in report["members"] if row["id"] == report["id"])
        if reached_at and is_wildcard(own["host"]):
            addresses.append(str(Address(reached_at, int(own["address"].rpartition(":")[2]))))
        return cls.of(report.get("cluster_names") or [report["cluster_name"]], addresses)

    @classmethod
    def of_client_port(cls, connection: Connection) -> Self:
        """Ask a server that speaks the Redis protocol. One that is not a node has an empty identity."""
        (reply,) = connection.pipeline([("DYNO", "TOPOLOGY")])
        if is_error(reply):
            return cls()
        racks = (rack for dc in json.loads(reply)["dcs"] for rack in dc["racks"])
        return cls.of((), (str(Address(one["host"], one["port"])) for rack in racks for one in rack["servers"]))

    def differs_from(self, other: "Identity") -> bool:
        pairs = (self.names, other.names), (self.addresses, other.addresses)
        has_no_name = (self.needs_name and not other.names) or (other.needs_name and not self.names)
        return has_no_name or any(own and theirs and own.isdisjoint(theirs) for own, theirs in pairs)

    def __str__(self) -> str:
        name = f"the cluster {min(self.names)!r}" if self.names else "the cluster"
        return f"{name} of {min(self.addresses)}" if self.addresses else name


def check_configured(expected: Identity, found: Identity, admin: Address) -> None:
    """Refuse a node that only happens to listen where a configuration file says, such as on this machine."""
    if expected.differs_from(found):
        unnamed = ", which has no name" * (expected.needs_name and not found.names)
        raise BackupError(
            f"--conf is for {expected}, but the admin port {admin} belongs to {found}{unnamed}",
            "run the command on a machine of that cluster, or give the file of this node",
        )
