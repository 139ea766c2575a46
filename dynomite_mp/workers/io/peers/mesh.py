"""The connections from an io worker to every other node of its datacenter.

`PeerMesh.swap(topology)` keeps the links to nodes that stay, opens links to new nodes, and closes those to nodes that
left. It gives the data path its new route table in the same step.

Before a topology change switches, `expect` opens standby links to the future peers, and `swap` then takes them over.
A name lookup and a TLS handshake after the switch could last so long that the new replicas count as unreachable.

The mesh handles no requests. log.remote_mesh connects to remote datacenters.
"""

import asyncio
from collections.abc import Callable, Sequence

from dynomite_mp.membership.route import RouteTable
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.workers.io.log.remote_mesh import NO_PLACE
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.dialling import LIMITED_REPLIES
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
        self.key = key
        self._is_secured = is_secured
        self._on_change = on_change
        self._links: dict[tuple[str, int, int], PeerLink] = {}
        self._standby: dict[tuple[str, int, int], PeerLink] = {}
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
        adopted: list[PeerLink] = []
        for place, node in enumerate(table.node_list):
            if node.is_local:
                continue
            for index in range(self._connections):
                identity = (node.host, node.port, index)
                link = self._links.pop(identity, None)
                if link is None and (link := self._standby.pop(identity, None)):
                    adopted.append(link)
                elif link is None:
                    link = self._new_link(topology.local, node, index, place)
                    fresh.append(link)
                link.node, link.is_for_member = node, True
                link.move(place)
                kept[identity] = link
        gone = list(self._links.values())
        self._links = kept
        self.topology = topology
        self._path.set_table(table, self._connections, [conn for link in kept.values() for conn in link.conns])
        for link in gone:
            link.close()
        self._orders.apply([*fresh, *adopted])
        for link in fresh:
            link.start()
        for link in adopted:
            link.keep_second(self._has_primary_links)
            self._loop.call_soon(self._announce, link)

    def _announce(self, link: PeerLink) -> None:
        """Report a former standby link as connected, once the rest of the worker has the topology."""
        if link.is_up:
            self._on_change(link)

    def expect(self, nodes: Sequence[Node]) -> None:
        """Keep standby links to those of the nodes that are not peers yet, and close all other standby links."""
        assert self.topology is not None
        before, self._standby = self._standby, {}
        for node in nodes:
            for index in range(self._connections):
                identity = (node.host, node.port, index)
                if identity in before:
                    self._standby[identity] = before.pop(identity)
                elif identity not in self._links:
                    self._standby[identity] = self._new_link(self.topology.local, node, index, NO_PLACE)
                    self._standby[identity].start()
        for link in before.values():
            link.close()

    def unconnected(self) -> str:
        """Return the address of a future peer whose standby link is down, or an empty string."""
        return next((link.node.address for link in self._standby.values() if not link.is_up), "")

    def _new_link(self, local: Node, node: Node, index: int, place: int) -> PeerLink:
        link = PeerLink(
            self._path,
            self._loop,
            node,
            index,
            place=place,
            same_dc=True,
            bind_host=self._bind_host,
            key=self.key if self._is_secured(local, node) else None,
            on_change=lambda one: self._on_change(one) if one.place != NO_PLACE else None,
            buffers=LIMITED_REPLIES,  # the log limits its own frames
        )
        link.on_ended = lambda one: self.on_ended(one) if one.place != NO_PLACE else None
        link.is_for_member = place != NO_PLACE
        link.keep_second(self._has_primary_links and place != NO_PLACE)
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
        while self._standby:
            self._standby.popitem()[1].close()
