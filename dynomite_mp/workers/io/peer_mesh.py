"""The connections from an io worker to every other node of its datacenter.

`PeerMesh.swap(topology)` keeps the links to nodes that stay, opens links to new nodes, and closes those to nodes that
left. It gives the data path its new route table in the same step.

The mesh handles no requests. log.remote_mesh connects to remote datacenters.
"""

import asyncio
from collections.abc import Callable

from dynomite_mp.cluster.route import RouteTable
from dynomite_mp.cluster.topology import Node, Topology
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_link import PeerLink, PeerOrders

SETTLE_POLL_S = 0.010


class PeerMesh:
    """All links of one io worker."""

    def __init__(
        self,
        path: RequestPath,
        loop: asyncio.AbstractEventLoop,
        *,
        connections: int,
        bind_host: str,
        key: NodeKey | None,
        is_secured: Callable[[Node, Node], bool],
        on_change: Callable[[PeerLink], None],
    ) -> None:
        self._path = path
        self._loop = loop
        self._connections = connections
        self._bind_host = bind_host
        self._key = key
        self._is_secured = is_secured
        self._on_change = on_change
        self._links: dict[tuple[str, int, int], PeerLink] = {}
        self._orders = PeerOrders()
        self.topology: Topology | None = None
        self._has_primary_links = False
        self.on_ended: Callable[[PeerLink], None] = lambda _link: None

    @property
    def links(self) -> list[PeerLink]:
        return list(self._links.values())

    def swap(self, topology: Topology) -> None:
        """Switch to a topology: give the data path its route table, and open and close links to match."""
        table = RouteTable(topology)
        kept: dict[tuple[str, int, int], PeerLink] = {}
        fresh: list[PeerLink] = []
        for place, node in enumerate(table.node_list):
            if node.is_local:
                continue
            for index in range(self._connections):
                identity = (node.host, node.port, index)
                link = self._links.pop(identity, None)
                if link is None:
                    link = self._new_link(topology.local, node, index, place)
                    fresh.append(link)
                link.node = node
                link.move(place)
                kept[identity] = link
        gone = list(self._links.values())
        self._links = kept
        self.topology = topology
        self._path.set_table(table, self._connections, [conn for link in kept.values() for conn in link.conns])
        for link in gone:
            link.close()
        self._orders.apply(fresh)
        for link in fresh:
            link.start()

    def _new_link(self, local: Node, node: Node, index: int, place: int) -> PeerLink:
        link = PeerLink(
            self._path,
            self._loop,
            node,
            index,
            place=place,
            same_dc=True,
            bind_host=self._bind_host,
            key=self._key if self._is_secured(local, node) else None,
            on_change=self._on_change,
        )
        link.on_ended = self.on_ended
        link.keep_second(self._has_primary_links)
        return link

    def set_primary_links(self, are_wanted: bool) -> None:
        """Set whether each link has a second connection, for requests to a primary."""
        if are_wanted != self._has_primary_links and self.topology is not None:
            self._has_primary_links = are_wanted
            for link in self.links:
                link.keep_second(are_wanted)
            self.swap(self.topology)

    def take_order(self, key: str, value: str) -> bool:
        """Apply a setting for a single peer. Return False if `key` is not such a setting."""
        return self._orders.take(self.links, key, value)

    async def settle(self, end: float) -> None:
        """Wait until the peers have answered, at most until `end`.

        Closing a connection with unread replies discards its undelivered data, including copies of acknowledged writes.
        """
        while self._loop.time() < end and any(
            conn.in_flight and not conn.is_silent for link in self.links for conn in link.conns
        ):
            await asyncio.sleep(SETTLE_POLL_S)

    def all_up(self) -> bool:
        return all(link.is_up and (link.second is None or link.second.is_up) for link in self._links.values())

    def close(self) -> None:
        for link in self._links.values():
            link.close()
        self._links.clear()
