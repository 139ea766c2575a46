"""Where hosts come from, other than from the nodes themselves. A supplier is any function that returns hosts.

Hosts with tokens are the topology. Others are asked for it, and a node that is not among them, or not up, is drained.
"""

import json
import socket
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from dynomite_mp.client.hosts import CLIENT_PORT, Host

HTTP_S: Final = 2.0
DOCUMENT_BYTES: Final = 64 << 20


def fetch(url: str) -> bytes:
    """Never by a proxy of the environment: that is for the way out of the datacenter."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers={"Accept": "application/json"}), timeout=HTTP_S) as answer:
        return bytes(answer.read(DOCUMENT_BYTES))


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
    """The instances of a service; one with a critical check is down."""

    url: str
    service: str

    def __call__(self) -> Sequence[Host]:
        return [
            Host(
                one["Service"].get("Address") or one["Node"]["Address"], one["Service"].get("Port") or CLIENT_PORT,
                is_up=all(check["Status"] != "critical" for check in one["Checks"]),
            )
            for one in json.loads(fetch(f"{self.url.rstrip('/')}/v1/health/service/{quote(self.service, safe='')}"))
        ]  # fmt: skip


@dataclass(frozen=True)
class EurekaHosts:
    """The instances of an application. They register the port of their manager, so that of the node is given here."""

    url: str
    application: str
    port: int = CLIENT_PORT

    def __call__(self) -> Sequence[Host]:
        document = fetch(f"{self.url.rstrip('/')}/apps/{quote(self.application.upper(), safe='')}")
        found: Any = json.loads(document)["application"]["instance"]
        return [
            Host(one.get("ipAddr") or one["hostName"], self.port, is_up=one["status"] == "UP")
            for one in (found if isinstance(found, list) else [found])
        ]
