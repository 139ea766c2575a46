"""Where hosts come from, other than from the nodes themselves. A supplier is any function that returns hosts.

Hosts with tokens are the topology. Others are asked for it, and a node that is not among them, or not up, is drained.
"""

import base64
import json
import os
import socket
import ssl
import urllib.request
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes, urlsplit

from dynomite_mp.client.hosts import CLIENT_PORT, Host

HTTP_S: Final = 2.0
DOCUMENT_BYTES: Final = 64 << 20


def fetch(url: str, credentials: Mapping[str, str] | None = None, context: ssl.SSLContext | None = None) -> bytes:
    """GET a JSON document. A login in the URL becomes basic authentication, and `credentials` are further headers.

    Neither is sent again after a redirect. A proxy from the environment is not used, because such a proxy is for
    traffic that leaves the datacenter.
    """
    parts = urlsplit(url)
    login, _, address = parts.netloc.rpartition("@")
    headers = {"Accept": "application/json", "Accept-Encoding": "gzip"}  # Eureka answers 406 without gzip
    request = urllib.request.Request(parts._replace(netloc=address).geturl(), headers=headers)
    if login:
        pair = unquote_to_bytes(login if ":" in login else f"{login}:")
        request.add_unredirected_header("Authorization", f"Basic {base64.b64encode(pair).decode()}")
    for name, value in (credentials or {}).items():
        request.add_unredirected_header(name, value)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(request, timeout=HTTP_S) as answer:
        body = bytes(answer.read(DOCUMENT_BYTES))
        return _unzipped(body) if answer.headers.get("Content-Encoding", "").lower() == "gzip" else body


def _unzipped(body: bytes) -> bytes:
    inflater = zlib.decompressobj(zlib.MAX_WBITS | 16)
    try:
        document = inflater.decompress(body, DOCUMENT_BYTES)
    except zlib.error as problem:
        raise ValueError(f"the reply is not valid gzip: {problem}") from None
    if not inflater.eof:
        raise ValueError(f"the reply is truncated, or larger than {DOCUMENT_BYTES >> 20} MiB")
    return document


def _below(url: str, path: str, name: str) -> str:
    """Append a path and a name to the path of a URL, and keep its query."""
    parts = urlsplit(url)
    return parts._replace(path=f"{parts.path.rstrip('/')}/{path}/{quote(name, safe='')}").geturl()


def addresses_of(name: str) -> list[str]:
    return sorted({str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)})


@dataclass(frozen=True)
class StaticHosts:
    hosts: Sequence[Host]

    def __call__(self) -> Sequence[Host]:
        return self.hosts


@dataclass(frozen=True)
class DnsHosts:
    """All addresses of a name."""

    name: str
    port: int = CLIENT_PORT

    def __call__(self) -> Sequence[Host]:
        return [Host(address, self.port) for address in addresses_of(self.name)]


@dataclass(frozen=True)
class FileHosts:
    """A line a host, read at each refresh: `host[:port] [rack datacenter token,token] [down]`; `#` begins a remark."""

    path: str | Path

    def __call__(self) -> Sequence[Host]:
        lines = Path(self.path).read_text(encoding="utf-8-sig").splitlines()
        found = [(number, line.partition("#")[0].split()) for number, line in enumerate(lines, 1)]
        return [self._host(number, words) for number, words in found if words]

    def _host(self, number: int, words: list[str]) -> Host:
        is_up = len(words) == 1 or words[-1].lower() != "down"
        address, *place = words if is_up else words[:-1]
        try:
            at = Host.at(address)
            rack, datacenter, tokens = place or ("", "", "")
            return Host(at.host, at.port, rack, datacenter, tuple(map(int, filter(None, tokens.split(",")))), is_up)
        except ValueError:
            form = "host[:port] [rack datacenter token,token] [down]"
            raise ValueError(f"{self.path}, line {number}: write {form}") from None


@dataclass(frozen=True)
class ConsulHosts:
    """The instances of a Consul service. An instance with a critical check is down.

    `token` is an ACL token that may read the service and its nodes. The default is CONSUL_HTTP_TOKEN.
    """

    url: str = field(repr=False)  # it may contain a password
    service: str
    token: str = field(default_factory=lambda: os.environ.get("CONSUL_HTTP_TOKEN", ""), repr=False)

    def __call__(self) -> Sequence[Host]:
        token = self.token.strip()
        document = fetch(
            _below(self.url, "v1/health/service", self.service), {"X-Consul-Token": token} if token else {}
        )
        return [
            Host(
                one["Service"].get("Address") or one["Node"]["Address"], one["Service"].get("Port") or CLIENT_PORT,
                is_up=all(check["Status"] != "critical" for check in one["Checks"]),
            )
            for one in json.loads(document)
        ]  # fmt: skip


@dataclass(frozen=True)
class EurekaHosts:
    """The instances of an application. They register the port of their manager, so that of the node is given here."""

    url: str = field(repr=False)  # it may contain a password
    application: str
    port: int = CLIENT_PORT

    def __call__(self) -> Sequence[Host]:
        document = fetch(_below(self.url, "apps", self.application.upper()))
        found: Any = json.loads(document)["application"]["instance"]
        return [
            Host(one.get("ipAddr") or one["hostName"], self.port, is_up=one["status"] == "UP")
            for one in (found if isinstance(found, list) else [found])
        ]
