"""Who is in a cluster, and the three documents that say so: a node's, Netflix Dynomite's and dynomite-manager's."""

import json
from dataclasses import dataclass, replace
from typing import Any, Final

CLIENT_PORT: Final = 8102
RESTING: Final = frozenset({"STANDBY", "WRITES_ONLY", "RESUMING"})


@dataclass(frozen=True, slots=True)
class Host:
    """A node; without tokens only a place to ask for the topology."""

    host: str
    port: int = CLIENT_PORT
    rack: str = ""
    datacenter: str = ""
    tokens: tuple[int, ...] = ()
    is_up: bool = True
    """False: it is to get no traffic."""
    is_suspect: bool = False
    """Other nodes do not reach it."""
    datastore_port: int = 0
    """0: that of the configuration."""
    secure_port: int = 0
    """For TLS; 0: the same."""

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def at(cls, address: str, port: int = CLIENT_PORT) -> "Host":
        """`host`, `host:port` or `[v6]:port`."""
        name, colon, number = address.strip().rpartition(":")
        if not colon or address.endswith("]") or (":" in name and not name.endswith("]")):
            return cls(address.strip().strip("[]"), port)
        if not number.isdigit():
            raise ValueError(f"{address!r} is no address; write host or host:port")
        return cls(name.strip("[]"), int(number))


@dataclass(frozen=True, slots=True)
class Topology:
    hosts: tuple[Host, ...]
    hash: str = "murmur"
    hash_tag: str = ""
    scans_each_node: bool = False
    """SCAN, KEYS and DBSIZE are of the node that is asked."""


def described(document: bytes | str, asked: Host) -> Topology:
    """ValueError, if it is none of them."""
    try:
        found = json.loads(document)
        topology = _flat(found) if isinstance(found, list) else _nested(found, asked)
    except (KeyError, TypeError, IndexError, AttributeError) as problem:
        raise ValueError(f"{asked.address} describes no cluster: {problem!r}") from problem
    is_member = isinstance(found, list) or found.get("is_member", True)  # a removed node describes only the others
    if len(topology.hosts) == 1 and is_member:  # a lone node has no address for others, and may be behind a mapped port
        lone = replace(topology.hosts[0], host=asked.host, port=asked.port, secure_port=asked.secure_port)
        return replace(topology, hosts=(lone,))
    return topology


def _nested(found: dict[str, Any], asked: Host) -> Topology:
    """A Netflix Dynomite node names neither its client port nor its hash."""
    racks = [(dc["name"], rack) for dc in found["dcs"] for rack in dc["racks"]]
    servers = [(datacenter, rack["name"], one) for datacenter, rack in racks for one in rack["servers"]]
    servers = [(datacenter, rack, one | one.get("advertised", {})) for datacenter, rack, one in servers]
    hosts = tuple(
        Host(
            one["host"], int(one.get("client_port", asked.port)), rack, datacenter,
            tuple(map(int, one.get("tokens") or [one["token"]])), one.get("state") not in RESTING,
            one.get("state") == "DOWN", secure_port=int(one.get("secure_port") or 0),
        )
        for datacenter, rack, one in servers
    )  # fmt: skip
    _, _, first = servers[0]
    scans_each_node = "client_port" not in first or found.get("cluster_mode") == "slots"
    return Topology(hosts, first.get("hash", "murmur"), first.get("hash_tag", ""), scans_each_node)


def _flat(found: list[Any]) -> Topology:
    """An item a token; what it calls a zone is the rack."""
    items = [item for item in found if isinstance(item, dict)]
    tokens: dict[Host, list[int]] = {}
    for item in items:
        host = Host(item.get("ip") or item["hostname"], int(item.get("port") or CLIENT_PORT), item["zone"], item["dc"])
        host = replace(host, secure_port=int(item.get("secure_port") or 0))
        tokens.setdefault(host, []).append(int(item["token"]))
    hosts = tuple(replace(host, tokens=tuple(own)) for host, own in tokens.items())
    return Topology(hosts, hash_tag=items[0].get("hashtag", ""), scans_each_node=True)
