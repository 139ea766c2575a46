"""Tries new credentials on the connected nodes and on the datastore, before they replace the old ones.

Whether a name, a key or a CA is right depends on what the others accept at this moment, so they are asked. The exchange
is that of workers/links/peer_link.py, on a blocking socket, because the supervisor has no event loop.

Invariant: a reload ends no working link. A node that is not connected is not asked, so a reload can correct a node that
the others refuse.
"""

import contextlib
import os
import socket
import ssl
import time
from collections.abc import Iterator
from typing import Final

from dynomite_mp.config.credentials import Credentials, TlsFiles
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address, PeerTls
from dynomite_mp.errors import ConfigError
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.metrics.node import read_cluster
from dynomite_mp.node.connections import Destination
from dynomite_mp.protocol.dnode import introduction
from dynomite_mp.protocol.dnode.frames import DnodeFrame, DnodeFramer, encode_frame
from dynomite_mp.protocol.dnode.header import DNODE_REQ, DNODE_VERSION_NEWEST, DNODE_VERSION_TRANSACTIONS
from dynomite_mp.protocol.dnode.introduction import Claim, ClusterIdentity, Greeting, Refusal
from dynomite_mp.workers.links import tls_failures
from dynomite_mp.workers.links.peer_gate import NEEDS_CIPHER

ANSWER_S: Final = 2.0
TRIALS_S: Final = 2.0  # no further node is asked after this, because the supervisor does nothing else meanwhile
IN_STEPS: Final = (
    "correct the setting, or change it in steps that all nodes take in turn; see Rotation in the manual. To part with"
    " that node, stop it or set it down with /peer/down first"
)


def try_credentials(old: Credentials, new: Credentials, config: Config, slab: Slab) -> None:
    """Raise ConfigError if a connected node or the datastore would no longer work with this node."""
    if old.datastore and new.datastore and old.datastore != new.datastore and config.datastore:
        address = config.datastore.address
        if (why := _datastore_error(address, new.datastore)) and not _datastore_error(address, old.datastore):
            raise ConfigError(f"TLS to the datastore {address} would fail: {why}", "keep its CA in the CA file")
    if _terms(old) == _terms(new):
        return
    if new.peer_tls is PeerTls.REQUIRE and old.peer_tls is not PeerTls.REQUIRE and slab.totals()["peer_plain_links"]:
        raise ConfigError(
            "peer_tls: require would end links that are still in plain text",
            "set peer_tls: prefer at all nodes, and wait until `status` shows no plain links",
        )
    _try_peers(new, config, slab)


def _terms(credentials: Credentials) -> object:
    """Return what links between nodes depend on. A certificate that the same CA has renewed changes nothing."""
    peers = credentials.peers
    return credentials.cluster_names, credentials.cluster_keys, credentials.peer_tls, peers and peers.trust


def _try_peers(new: Credentials, config: Config, slab: Slab) -> None:
    cluster, end_s = read_cluster(slab), time.monotonic() + TRIALS_S
    local = {(row.host, row.port) for row in cluster.members if row.dc == config.datacenter}
    peers = [row for row in cluster.peers if row.links_up]
    has_answer, failure = False, ""
    for row in sorted(peers, key=lambda row: (row.is_silent, (row.host, row.port) not in local)):
        address = Address(row.host, row.port)
        try:
            _Trial(address, new, config, is_same_dc=(row.host, row.port) in local).run()
            has_answer = True
        except Refusal as refusal:
            raise ConfigError(f"this node would lose its links to {address}: {refusal}", IN_STEPS) from None
        except OSError as error:
            failure = f"{address}: {error.strerror or error}"
        if time.monotonic() > end_s:
            break
    if peers and not has_answer:
        raise ConfigError(f"no node has answered a trial of the new settings ({failure})", "reload again")


class _Trial:
    """Meets one node. `run` raises Refusal, or OSError if the node does not answer."""

    def __init__(self, address: Address, credentials: Credentials, config: Config, *, is_same_dc: bool) -> None:
        self._address, self._credentials, self._is_same_dc = address, credentials, is_same_dc
        place = config.datacenter, config.rack
        self._identity = ClusterIdentity(credentials.cluster_names, credentials.cluster_keys, place)

    def run(self) -> None:
        """Try TLS whenever both nodes take it, because the other node may connect that way."""
        mode, uses_tls = self._credentials.peer_tls, True
        if mode is not PeerTls.REQUIRE:
            with self._connected(None) as sock:
                frame = self._ask(sock, introduction.PING)
                uses_tls = mode is not PeerTls.OFF and (introduction.greeting_in(frame.payload) or Greeting()).takes_tls
                if not (uses_tls and mode is PeerTls.PREFER):
                    self._introduce(sock, frame)
        if uses_tls:
            with self._connected(self._credentials.peers) as sock:
                self._introduce(sock, self._ask(sock, introduction.PING))

    @contextlib.contextmanager
    def _connected(self, files: TlsFiles | None) -> Iterator[socket.socket]:
        with contextlib.ExitStack() as stack:
            sock = stack.enter_context(Destination(self._address).connect(ANSWER_S))
            try:
                if files:
                    context = files.context(is_server=False)
                    sock = stack.enter_context(context.wrap_socket(sock, server_hostname=files.name))
                yield sock
            except (ConnectionError, ssl.SSLEOFError):
                raise Refusal("it closes the connection" + "; is peer_tls off there?" * bool(files)) from None
            except ssl.SSLError as error:
                raise Refusal(tls_failures.explain(error, is_derived=bool(files and not files.expiries))[1]) from None

    def _ask(self, sock: socket.socket, request: bytes) -> DnodeFrame:
        sock.sendall(encode_frame(1, DNODE_REQ, request, version=DNODE_VERSION_NEWEST, same_dc=self._is_same_dc))
        framer = DnodeFramer()
        while data := sock.recv(4096):
            if frames := framer.feed(data):
                return frames[0]
        raise ConnectionResetError

    def _introduce(self, sock: socket.socket, pong: DnodeFrame) -> None:
        greeting = introduction.greeting_in(pong.payload)
        if greeting is None and (self._identity.is_blank or pong.version < DNODE_VERSION_TRANSACTIONS):
            self._identity.check(Claim())
            return
        hello = (greeting or Greeting()).challenge, os.urandom(introduction.NONCE_BYTES)
        try:
            self._identity.welcomed(self._ask(sock, self._identity.hello(*hello)).payload, *hello)
        except Refusal as refusal:
            if str(refusal) != NEEDS_CIPHER:  # a real link would use the cipher; a node checks that last
                raise


def _datastore_error(address: Address, files: TlsFiles) -> str:
    """Return why a connection fails, or "". Under TLS 1.3, only a read shows that the server rejects a certificate."""
    try:
        with Destination(address, files.context(is_server=False), files.name).connect(ANSWER_S) as sock:
            sock.sendall(b"PING\r\n")
            return "" if sock.recv(1) else "it closes the connection"
    except ssl.SSLError as error:
        return tls_failures.explain(error)[1]
    except OSError as error:
        return str(error.strerror or error)
