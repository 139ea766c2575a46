"""The first io worker's connections to the nodes of other datacenters. They carry the log and DYNO MODE.

A lost packet halves the speed of one TCP connection, so there are several to each node.
"""

import asyncio
from collections.abc import Callable
from itertools import product
from typing import Final

from dynomite_mp.config.reading import Config
from dynomite_mp.membership.topology import Topology
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.peer_cipher import NodeKey, secured_by
from dynomite_mp.workers.links.peer_link import PeerLink, PeerOrders

NO_PLACE: Final = -1  # the route table has only the nodes of this datacenter
CONNECTIONS: Final = 8  # unless remote_peer_connections asks for more than one


class RemoteMesh:
    def __init__(
        self, path: RequestPath, config: Config, key: NodeKey | None, on_change: Callable[[PeerLink], None]
    ) -> None:
        self._path = path
        self._bind_host = config.dyn_listen.host
        self._key = key
        self._is_secured = secured_by(config.secure_server_option)
        self._on_change = on_change
        self._count = config.remote_peer_connections if config.remote_peer_connections > 1 else CONNECTIONS
        self._links: dict[tuple[str, int], PeerLink] = {}
        self._orders = PeerOrders()

    @property
    def links(self) -> list[PeerLink]:
        return list(self._links.values())

    @property
    def first_links(self) -> list[PeerLink]:
        """One link to each node. It stands for the node in `status` and in the metrics."""
        return [link for link in self._links.values() if link.index == 0]

    def swap(self, topology: Topology) -> None:
        before, self._links = self._links, {}
        remote = [node for node in topology.nodes() if node.dc != topology.local.dc]
        for node, index in product(remote, range(self._count)):
            link = before.pop((node.address, index), None)
            if link is None:
                key = self._key if self._is_secured(topology.local, node) else None
                link = PeerLink(
                    self._path, asyncio.get_running_loop(), node, index, place=NO_PLACE, same_dc=False,
                    bind_host=self._bind_host, key=key, on_change=self._on_change,
                )  # fmt: skip
                link.on_ended = self._on_change
                link.is_quiet = index > 0
                self._orders.apply([link])
                link.start()
            link.node, self._links[node.address, index] = node, link
        for link in before.values():
            link.close()

    def take_order(self, key: str, value: str) -> None:
        self._orders.take(self.links, key, value)

    def close(self) -> None:
        for link in self._links.values():
            link.close()
