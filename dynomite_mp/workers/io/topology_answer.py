"""The reply to `DYNO TOPOLOGY`: the document of `/cluster_describe`, built by the io worker.

Like the metrics, the data is read from shared memory without a message, so the reply needs neither the admin nor the
gossip process. The document is built at most once a second, so frequent requests are cheap.

A server also has `advertised` if its clients use another address than its peers. The other fields keep their meaning.
"""

import ipaddress
import json
import os
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from dynomite_mp.config.reading import Config
from dynomite_mp.enums import NodeState
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.gossip.snapshot import NodeRow
from dynomite_mp.membership.slots import Member
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.metrics import health
from dynomite_mp.metrics.describe import ClusterDocument
from dynomite_mp.metrics.node import identity_of, read_node
from dynomite_mp.workers.links.peer_link import PeerLink


class TopologyAnswer:
    """A callable that returns the cached reply. Call `forget` once a second to clear the cache."""

    def __init__(self, slab_name: str, config: Config, view: ClusterView) -> None:
        self._slab_name = slab_name
        self._identity = identity_of(config, 0.0, os.environ)
        self._view = view
        self._slab: Slab | None = None
        self._answer: bytes | None = None
        self.as_advertised: Callable[[Member], Member] = lambda member: member

    def take(self, view: ClusterView) -> None:
        self._view = view
        self.forget()

    def forget(self) -> None:
        self._answer = None

    def __call__(self) -> bytes:
        if self._answer is None:
            if self._slab is None:
                self._slab = Slab.open(self._slab_name)
            node = read_node(self._slab, self._identity)
            made = ClusterDocument(self._view, self._identity, health.node_state(node), node.cluster)
            self._answer = json.dumps(made.nested(self._advertised), separators=(",", ":")).encode()
        return self._answer

    def _advertised(self, row: NodeRow) -> dict[str, Any]:
        """Only the nodes of this datacenter tell this node where clients reach them."""
        known = self._member(row, True)
        told = self.as_advertised(known) if row.dc == self._identity.dc else known
        if _is_loopback(told.host) and not _is_loopback(known.host):  # other machines come through a proxy
            return {}
        if (told.host, told.client_port, told.tls_port) == (known.host, known.client_port, known.tls_port):
            return {}
        return {"advertised": {"host": told.host, "client_port": told.client_port, "secure_port": told.tls_port}}

    def members(self, links: Iterable[PeerLink]) -> list[Member]:
        """Return the nodes for CLUSTER SLOTS. Their state comes from this worker's links; gossip lags by seconds."""
        heard = {link.node.address for link in links if link.is_up and not any(conn.is_silent for conn in link.conns)}
        return [
            self._member(row, row.is_local or (row.node().address in heard and row.state is not NodeState.STANDBY))
            for row in self._view.rows
            if row.dc == self._identity.dc
        ]

    def successors(self) -> list[Member]:
        """Return the members to which a node that is no member sends its clients: those of one datacenter."""
        rows = self._view.for_clients.rows if self._view.for_clients is not None else ()
        datacenter = min((row.dc for row in rows), key=lambda name: (name != self._identity.dc, name), default="")
        return [self._member(row, True) for row in rows if row.dc == datacenter]

    def _member(self, row: NodeRow, is_there: bool) -> Member:
        tls_port = row.tls_port if row.client_port else self._identity.tls_port
        node = replace(row.node(), generation=self._view.topology.local.generation)  # part of its name in the log
        return Member(node, row.client_port or self._identity.client_port, is_there, tls_port)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
