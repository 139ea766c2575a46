"""Connections from a command to a node or its datastore, with TLS where the node's configuration has it.

    sock = client_port(config).connect(timeout_s=5)
    reader, writer = await datastore(config).open()
    status, body = admin_port(config).http("GET", "/repair", {}, timeout_s=5)

All raise OSError, which includes ssl.SSLError. None logs in: the caller sends AUTH.
"""

import asyncio
import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from dynomite_mp.config.credentials import datastore_files, node_files
from dynomite_mp.config.reading import Address, Config
from dynomite_mp.config.values import ClientAuth


@dataclass(frozen=True, slots=True)
class Destination:
    """An address, and how to verify the server there."""

    address: Address
    context: ssl.SSLContext | None = None
    server_name: str = ""

    def connect(self, timeout_s: float | None = None) -> socket.socket:
        """Open a blocking socket."""
        if self.address.path is None:
            sock = socket.create_connection((self.address.host, self.address.port), timeout_s)
        else:
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            if self.address.path is not None:
                sock.settimeout(timeout_s)
                sock.connect(self.address.path)
            return self.context.wrap_socket(sock, server_hostname=self.server_name or None) if self.context else sock
        except OSError:
            sock.close()
            raise

    def http(
        self, method: str, path: str, headers: Mapping[str, str], timeout_s: float, body: str | None = None
    ) -> tuple[int, bytes]:
        """Make one HTTP request, and return the status and the body of its response."""
        return http_exchange(self.connect(timeout_s), method, path, headers, body)

    async def open(self, limit_bytes: int = 65536) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open asyncio streams."""
        tls: dict[str, Any] = {"ssl": self.context, "server_hostname": self.server_name} if self.context else {}
        if self.address.path is not None:
            return await asyncio.open_unix_connection(self.address.path, limit=limit_bytes, **tls)
        return await asyncio.open_connection(self.address.host, self.address.port, limit=limit_bytes, **tls)


def http_exchange(
    sock: socket.socket, method: str, path: str, headers: Mapping[str, str], body: str | None = None
) -> tuple[int, bytes]:
    """Make one HTTP request on a connected socket, and close it. Raise OSError, also if the answer is not HTTP."""
    import http.client  # the workers import this module too, and make no such request

    connection = http.client.HTTPConnection("localhost")
    connection.sock = sock
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    except http.client.HTTPException as error:
        raise OSError(f"no HTTP answer ({type(error).__name__})") from None
    finally:
        connection.close()


def client_port(config: Config, other: Address | None = None) -> Destination:
    """Return this node's client port, or `other`: a client port of another node. Raise ConfigError.

    If the node has `tls_listen`, TLS is used. `other` must then be a TLS port, and its certificate must name its host.
    """
    if config.tls_listen is None:
        return Destination(other or config.listen.from_here)
    with_key = config.tls_client_auth is ClientAuth.REQUIRED
    return _secured(config, other or config.tls_listen.from_here, is_own=other is None, with_key=with_key)


def admin_port(config: Config) -> Destination:
    """Return this node's HTTP port. Raise ConfigError."""
    address = config.stats_listen.from_here
    return _secured(config, address, is_own=True, with_key=False) if config.stats_tls else Destination(address)


def datastore(config: Config, managed_socket: str = "") -> Destination:
    """Return the datastore of `servers`, or else the managed datastore at that unix socket. Raise ConfigError."""
    if config.datastore is None:
        return Destination(Address("", 0, managed_socket))
    if not config.datastore_tls:
        return Destination(config.datastore.address)
    files = datastore_files(config)
    return Destination(config.datastore.address, files.context(is_server=False), files.name)


def _secured(config: Config, address: Address, *, is_own: bool, with_key: bool) -> Destination:
    """Trust the node's own certificate in place of a name: a certificate rarely names the local address."""
    files = node_files(config, with_key=with_key)
    trusted = files.ca + files.chain if is_own else files.ca
    context = replace(files, ca=trusted, chain=files.chain if with_key else b"").context(is_server=False)
    context.check_hostname = not is_own
    return Destination(address, context, "" if is_own else address.host)
