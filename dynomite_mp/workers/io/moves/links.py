"""The connections that carry frames about the cluster map.

A node of the topology is reached by the io worker's ordinary link. Any other node, such as one that waits to be added,
gets a link of its own for as long as frames are sent to it.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import read_listen
from dynomite_mp.membership.topology import Node
from dynomite_mp.protocol.dnode.questions import move_request
from dynomite_mp.workers.io.log.remote_mesh import NO_PLACE
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_link import PeerLink

UNUSED_S: Final = 10.0
WAITING_FRAMES: Final = 4


@dataclass(slots=True)
class Extra:
    link: PeerLink
    used_s: float = 0.0
    waiting: deque[bytes] = field(default_factory=lambda: deque(maxlen=WAITING_FRAMES))


class MoveLinks:
    def __init__(self, path: RequestPath, config: Config, key: NodeKey | None) -> None:
        self._path = path
        self._config = config
        self._loop = asyncio.get_running_loop()
        self._key = key
        self._extras: dict[str, Extra] = {}
        self.ordinary: dict[str, PeerLink] = {}

    def swap(self, links: Iterable[PeerLink]) -> None:
        self.ordinary = {link.node.address: link for link in links if link.index == 0}

    def send(self, address: str, frame: bytes, may_connect: Callable[[str], bool]) -> None:
        link = self.ordinary.get(address)
        if (link is None or not link.times_up) and address in self._extras:
            link = None  # after a switch, until the ordinary link is up
        if link is None and (address in self._extras or may_connect(address)):
            extra = self._extras.get(address) or self._open(address)
            extra.used_s, link = self._loop.time(), extra.link
            if not link.is_up:
                extra.waiting.append(frame)
        if link is not None and link.is_up and link.is_ours:
            self._path.answers.want_turn()
            self._path.log.send_request(link.conn, move_request(frame, self._config.max_value_bytes))

    def _open(self, address: str) -> Extra:
        where = read_listen(address)
        link = PeerLink(
            self._path, self._loop, Node("", "", where.host, where.port, ()), 0, place=NO_PLACE, same_dc=False,
            bind_host=self._config.dyn_listen.host, key=self._key, on_change=lambda _link: self._flush(address),
        )  # fmt: skip
        link.is_for_member = False
        link.start()
        self._extras[address] = Extra(link)
        return self._extras[address]

    def _flush(self, address: str) -> None:
        extra = self._extras[address]
        while extra.link.is_up and extra.waiting:
            self.send(address, extra.waiting.popleft(), lambda _address: False)

    def problem_with(self, address: str) -> str:
        """Why that node may not answer."""
        link = self._extras[address].link if address in self._extras else self.ordinary.get(address)
        if link is not None and link.is_up:
            ours = "its link is busy, so try again; or it runs an earlier release, or `replication: fanout`"
            return ours if link.is_ours else "it is Netflix Dynomite"
        return link.last_error if link is not None and link.last_error else "it is not connected"

    def tick(self) -> None:
        for address, extra in list(self._extras.items()):
            if self._loop.time() > extra.used_s + UNUSED_S:
                extra.link.close()
                del self._extras[address]
            else:
                extra.link.hurry()

    def close(self) -> None:
        while self._extras:
            self._extras.popitem()[1].link.close()
