"""Describes the members of the cluster in the formats that other programs read.

    /cluster_describe, DYNO TOPOLOGY         as Netflix Dynomite: datacenters, racks, servers; then our own fields
    /REST/v1/admin/cluster_describe          as dynomite-manager: a flat list, every value a string (Dyno reads it)
    /REST/v1/admin/get_seeds                 as dynomite-manager: a seed list (a node's florida_provider reads it)

The members come from gossip. The client port of a Netflix Dynomite node is not known, so this node's own is given: such
a cluster uses one port on all nodes. The same holds for hash and hash tag, which have to be equal everywhere.
"""

from collections.abc import Callable
from typing import Any

from dynomite_mp.enums import NodeState
from dynomite_mp.ipc.bulletin import Bulletin, seen_state
from dynomite_mp.membership.gossip.snapshot import NodeRow
from dynomite_mp.membership.topology import Node
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.metrics.node import NodeIdentity

NO_PORT = "0"


class ClusterDocument:
    """Formats one view of the cluster. `who` and `state` describe this node, and `seen` the others."""

    def __init__(self, view: ClusterView, who: NodeIdentity, state: NodeState, seen: Bulletin) -> None:
        self._view = view = view.for_clients or view
        self._who = who
        self._state = state
        self._seen = seen
        self._rows = {row.address: row for row in view.rows}

    # ---- Netflix Dynomite's format -----------------------------------------------------------------------------------

    def nested(self, more: Callable[[NodeRow], dict[str, Any]] = lambda _: {}) -> dict[str, Any]:
        """`more` returns further fields of a server."""

        def server(node: Node) -> dict[str, Any]:
            return self._server(node) | more(self._rows[node.host, node.port])

        return {
            "dcs": [
                {
                    "name": dc.name,
                    "racks": [{"name": rack.name, "servers": list(map(server, rack.nodes))} for rack in dc.racks],
                }
                for dc in self._view.topology.datacenters
            ],
            **({"cluster_mode": "slots"} if self._who.has_slots else {}),
            **({} if any(node.is_local for node in self._view.topology.nodes()) else {"is_member": False}),
        }

    def _server(self, node: Node) -> dict[str, Any]:
        row = self._rows[node.host, node.port]
        return {
            "name": (node.is_local and self._who.public_address) or node.name,
            "host": self._host(node),
            "port": node.port,
            "token": node.tokens[0],
            "tokens": list(node.tokens),
            "client_port": self._client_port(row),
            "stats_port": row.stats_port or self._who.stats_port,
            "state": self._state_of(row).name,
            "hash": row.hash or self._who.hash,
            "hash_tag": row.hash_tag.decode(errors="replace") if row.hash else self._who.hash_tag,
            **({"secure_port": self._tls_port(row)} if self._tls_port(row) else {}),
        }

    def _host(self, node: Node) -> str:
        """Return a node's host. For the local node, a public name from the environment has priority."""
        return (node.is_local and self._who.public_name) or node.host

    def _client_port(self, row: NodeRow) -> int:
        return row.client_port or self._who.client_port

    def _tls_port(self, row: NodeRow) -> int:
        return row.tls_port if row.client_port else self._who.tls_port

    def _state_of(self, row: NodeRow) -> NodeState:
        return self._state if row.is_local else seen_state(row.state, self._seen.peer(row.host, row.port))

    # ---- dynomite-manager's

    def flat(self) -> list[dict[str, str]]:
        """One item a token, all datacenters. `zone` is what Dyno takes for the rack."""
        items = []
        for node in self._view.topology.nodes():
            row = self._rows[node.host, node.port]
            port = str(self._client_port(row))
            item = {
                "hostname": self._host(node),
                "ip": (node.is_local and self._who.public_address) or node.host,
                "port": port,
                "secure_port": str(self._tls_port(row) or port),
                "secure_storage_port": NO_PORT,
                "peer_port": str(node.port),
                "rack": node.rack,
                "zone": node.rack,
                "dc": node.dc,
            }
            hash_tag = row.hash_tag.decode(errors="replace") if row.hash else self._who.hash_tag
            if hash_tag:
                item["hashtag"] = hash_tag
            items += [{"token": str(token), **item} for token in node.tokens]
        return items

    def seeds(self) -> str:
        """host:port:rack:dc:tokens of every node, joined by `|`."""
        return "|".join(
            f"{node.host}:{node.port}:{node.rack}:{node.dc}:{','.join(map(str, node.tokens))}"
            for node in self._view.topology.nodes()
        )
