"""The listening sockets of an io worker: accepts clients and peers, and enforces `client_connections`.

`client_connections` is a limit for the whole node, and each io worker enforces its share of it. A client over the limit
gets an error and is closed; a TLS client is closed without a reply. If the process runs out of file descriptors, the
listeners pause and new connections wait in the backlog.

Invariant: the Sentinel port accepts connections only while this worker can name a master. Every library leaves a
Sentinel that refuses the connection. Lettuce and Predis take the reply "no master" as final.
"""

import asyncio
import logging
import math
import os
import socket
import time
from collections import Counter
from functools import partial
from typing import Any

from dynomite_mp.config.client_issuers import fingerprint
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import ClientUser
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.dnode.introduction import Refusal
from dynomite_mp.workers.io.commands.sessions import Sessions
from dynomite_mp.workers.io.gauges import IoGauges
from dynomite_mp.workers.io.path.client_conn import ClientConn
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.conn import Listener
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_gate import PeerGate
from dynomite_mp.workers.links.security import HANDSHAKE_S, SECURITY, certificate_field, verified_chain

log = logging.getLogger("dynomite_mp.io")

ACCEPT_PAUSE_S = 0.1
REPORT_S = 60.0
HANDSHAKES_MOST = 4096  # of clients at a time, about 40 KB each; further clients wait in the backlog
SERVER_NAMES_MOST = 8
USER_FIELDS = {ClientUser.CN: "commonName", ClientUser.URI: "URI"}


class Listeners:
    """The listeners of the io worker with this index. The worker replaces `config` when a setting changes."""

    def __init__(
        self, path: RequestPath, gauges: IoGauges, key: NodeKey | None, index: int, config: Config, sessions: Sessions
    ) -> None:
        self._sessions = sessions
        self._gates: list[PeerGate] = []
        self._handshakes: dict[ClientConn, float] = {}  # TLS clients, and when they were accepted
        self._tls_listeners: list[Listener] = []
        self._named: dict[ClientConn, str] = {}  # TLS clients, and the host name that each has asked for
        self.server_names: tuple[str, ...] = ()
        """The most frequent of those names, at the last tick."""
        self._issuers: dict[ClientConn, str] = {}  # TLS clients, and the CA of each one's certificate
        self.client_issuers: tuple[str, ...] = ()
        self._path = path
        self._gauges = gauges
        self._key = key
        self._index = index
        self._listeners: list[Listener] = []
        self._sentinel_socket: socket.socket | None = None
        self._sentinel_listener: Listener | None = None
        self._has_master = False
        self._reported_s = -math.inf
        self.config = config

    def open_to_clients(self, *sockets: socket.socket) -> None:
        """Listen on the sockets of `listen`, `tls_listen` and `sentinel_listen`, which come in this order."""
        config = self.config
        ports = [(False, False)] * config.has_plain_listener + [(True, False)] * (config.tls_listen is not None)
        ports += [(config.has_sentinel_tls, True)] * (config.sentinel_listen is not None)
        for sock, (uses_tls, is_sentinel) in zip(sockets, ports, strict=True):
            if is_sentinel and sock.family != socket.AF_UNIX:  # a unix socket cannot listen again after a shutdown
                self._sentinel_socket = sock
                self.set_has_master(self._has_master)
            else:
                self._accept_clients(sock, uses_tls, is_sentinel)

    def _accept_clients(self, sock: socket.socket, uses_tls: bool, is_sentinel: bool) -> Listener:
        listener = Listener(self._path, sock, partial(self._on_client, uses_tls, is_sentinel), self._on_exhausted)
        self._listeners.append(listener)
        self._tls_listeners += [listener] * uses_tls
        return listener

    def set_has_master(self, has_master: bool) -> None:
        """Open or shut the Sentinel port. A socket that is shut down keeps its address, also for the next worker."""
        self._has_master, sock, listener = has_master, self._sentinel_socket, self._sentinel_listener
        if sock is None:
            return
        if has_master and listener is None:
            try:
                sock.listen(self.config.backlog)
                self._sentinel_listener = self._accept_clients(sock.dup(), self.config.has_sentinel_tls, True)
            except OSError as failure:
                log.error("cannot open `sentinel_listen:` (%s); trying again in a second", failure.strerror)
        if not has_master and listener is not None:
            listener.close()
            self._sentinel_listener = None
            self._listeners.remove(listener)
            self._tls_listeners = [one for one in self._tls_listeners if one is not listener]
        if not has_master and sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            sock.shutdown(socket.SHUT_RD)

    def open_to_peers(self, sock: socket.socket) -> None:
        self._listeners.append(Listener(self._path, sock, self._on_peer, self._on_exhausted))

    def close(self) -> None:
        for listener in self._listeners:
            listener.close()
        if self._sentinel_socket is not None:
            self._sentinel_socket.close()
            self._sentinel_socket = None

    def tick(self) -> None:
        """Forget closed connections, and end TLS handshakes that take too long. Time in the queue does not count."""
        self.set_has_master(self._has_master)
        self._gates = [gate for gate in self._gates if gate.conn.fd >= 0]
        self.server_names = tuple(name for name, _ in Counter(self._named.values()).most_common(SERVER_NAMES_MOST))
        self.client_issuers = tuple(set(self._issuers.values()))
        self._issuers = {client: issuer for client, issuer in self._issuers.items() if client.fd >= 0}
        self._named = {client: name for client, name in self._named.items() if client.fd >= 0}
        for client, accepted_s in list(self._handshakes.items()):
            tls = client.tls
            if client.fd < 0 or tls is None:
                del self._handshakes[client]
            elif not tls.is_queued and time.monotonic() > accepted_s + tls.waited_ns / 1e9 + HANDSHAKE_S:
                _report(client, Refusal(f"it did not finish the TLS handshake within {HANDSHAKE_S:.0f} s", "timeout"))
                client.close()
        for listener in self._tls_listeners if len(self._handshakes) < HANDSHAKES_MOST else ():
            listener.restart()

    def _on_client(self, uses_tls: bool, is_sentinel: bool, fd: int, address: Any) -> None:
        if self._path.clients >= _share(self.config.client_connections, self._index, self.config.io_workers):
            (_refuse_tls if uses_tls else _refuse)(fd)
            return
        client = self._path.accept(fd, _text(address) or str(self.config.listen))
        self._path.command_path.receive(client)
        if is_sentinel:
            self._sessions.confine_to_sentinel(self._path.command_path.session_of(client))
            self._path.command_path.follow(client)
        self._gauges.count("client_connections_total")
        if uses_tls:
            client.accept_tls(SECURITY.from_client(self._on_handshake))
            self._handshakes[client] = time.monotonic()
            for listener in self._tls_listeners if len(self._handshakes) >= HANDSHAKES_MOST else ():
                listener.stop()

    def _on_handshake(self, client: ClientConn) -> None:
        self._handshakes.pop(client, None)
        tls = client.tls
        assert tls is not None
        if tls.failure is not None:
            _report(client, SECURITY.refusal_of(tls.failure, is_peer=False))
            return
        if name := SECURITY.admit_client(tls):
            self._named[client] = name
        if chain := verified_chain(tls):
            self._issuers[client] = fingerprint(chain[-1])
        field = USER_FIELDS.get(SECURITY.credentials.client_user)
        if field and (names := certificate_field(tls, field)):
            self._sessions.log_in_by_certificate(self._path.command_path.session_of(client), names)
            self._path.command_path.follow(client)

    def _on_peer(self, fd: int, address: Any) -> None:
        conn = self._path.accept_peer(fd, _text(address), self._key)
        self._gates.append(PeerGate(conn, self.config.secure_server_option))
        self._gauges.count("dnode_client_connections_total")

    def _on_exhausted(self) -> None:
        """Pause the listeners because no file descriptor is left. Connected clients are still served."""
        self._gauges.count("accept_pauses")
        loop = asyncio.get_running_loop()
        if loop.time() > self._reported_s + REPORT_S:
            self._reported_s = loop.time()
            log.error("no file descriptor is left, so new connections wait; raise `ulimit -n` or LimitNOFILE=")
        for listener in self._listeners:
            loop.call_later(ACCEPT_PAUSE_S, listener.restart)


def _share(limit: int, index: int, workers: int) -> float:
    """Return this worker's share of a limit for the whole node. A limit of 0 means unlimited."""
    return limit // workers + (index < limit % workers) if limit else math.inf


def _text(address: Any) -> str:
    """Return a socket address as host:port, or an empty string for a unix socket."""
    if not isinstance(address, tuple):
        return ""
    return f"{address[0]}:{address[1]}" if ":" not in address[0] else f"[{address[0]}]:{address[1]}"


def _report(client: ClientConn, refusal: Refusal) -> None:
    SECURITY.refuse_client(client.address.rpartition(":")[0] or "this host", refusal)


def _refuse_tls(fd: int) -> None:
    """Close without a reply: plain text would mean nothing to the client, and a handshake costs too much."""
    os.close(fd)
    SECURITY.report("a TLS client", Refusal("client_connections is reached", "other"), is_peer=False)


def _refuse(fd: int) -> None:
    """Send the max_clients error to a client over the limit, and close its socket."""
    try:
        os.write(fd, WIRE_ERRORS["max_clients"].line)
    except OSError as failure:
        log.debug("refused client had gone: %s", failure)
    finally:
        os.close(fd)
