"""The listening sockets of an io worker: who is let in, and what happens when there is no room."""

import asyncio
import logging
import math
import os
import socket
from typing import Any

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.workers.io.gauges import IoGauges
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.conn import Listener
from dynomite_mp.workers.links.peer_cipher import NodeKey

log = logging.getLogger("dynomite_mp.io")

ACCEPT_PAUSE_S = 0.1
REPORT_S = 60.0


class Doors:
    """Of the io worker with this index; `config` is replaced when a setting changes."""

    def __init__(self, path: RequestPath, gauges: IoGauges, key: NodeKey | None, index: int, config: Config) -> None:
        self._path = path
        self._gauges = gauges
        self._key = key
        self._index = index
        self._listeners: list[Listener] = []
        self._reported_s = -math.inf
        self.config = config

    def open_to_clients(self, sock: socket.socket) -> None:
        self._listeners.append(Listener(self._path, sock, self._on_client, self._on_exhausted))

    def open_to_peers(self, sock: socket.socket) -> None:
        self._listeners.append(Listener(self._path, sock, self._on_peer, self._on_exhausted))

    def close(self) -> None:
        for listener in self._listeners:
            listener.close()

    def _on_client(self, fd: int, address: Any) -> None:
        if self._path.clients >= _share(self.config.client_connections, self._index, self.config.io_workers):
            _refuse(fd)
            return
        client = self._path.accept(fd, _text(address) or str(self.config.listen))
        self._path.conversations.receive(client)
        self._gauges.count("client_connections_total")

    def _on_peer(self, fd: int, address: Any) -> None:
        self._path.accept_peer(fd, _text(address), self._key)
        self._gauges.count("dnode_client_connections_total")

    def _on_exhausted(self) -> None:
        """No file descriptor left: the listener rests, the clients that are there are served."""
        self._gauges.count("accept_pauses")
        loop = asyncio.get_running_loop()
        if loop.time() > self._reported_s + REPORT_S:
            self._reported_s = loop.time()
            log.error("no file descriptor is left, so new connections wait; raise `ulimit -n` or LimitNOFILE=")
        for listener in self._listeners:
            loop.call_later(ACCEPT_PAUSE_S, listener.restart)


def _share(limit: int, index: int, workers: int) -> float:
    """This worker's part of a limit on the whole node; 0 means none."""
    return limit // workers + (index < limit % workers) if limit else math.inf


def _text(address: Any) -> str:
    """host:port of a peer name; a unix socket has none."""
    if not isinstance(address, tuple):
        return ""
    return f"{address[0]}:{address[1]}" if ":" not in address[0] else f"[{address[0]}]:{address[1]}"


def _refuse(fd: int) -> None:
    """One client too many: say so and close."""
    try:
        os.write(fd, WIRE_ERRORS["max_clients"].line)
    except OSError as failure:
        log.debug("refused client had gone: %s", failure)
    finally:
        os.close(fd)
