"""Asks nodes as a Sentinel client does, from a chosen client address."""

from typing import Any

from tests.kit.admin_port import get
from tests.kit.nodes import Node, Resp

SENTINEL_PORT = 26379
SERVICE = "mymaster"


def open_sentinel_ports(nodes: list[Node]) -> None:
    """A `prepare` of running_cluster."""
    for node in nodes:
        node.conf["sentinel_listen"] = f"{node.host}:{SENTINEL_PORT}"


def ask(node: Node, *words: str, source: str = "", port: int = SENTINEL_PORT) -> Any:
    with Resp(node.host, port, 30, source) as client:
        return client.call(*words)


def named_master(node: Node, source: str = "") -> str | None:
    """Return the host that this node names as the master. Without one, the node refuses or closes the connection."""
    try:
        address = ask(node, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE, source=source)
    except ConnectionError:
        return None
    return address and address[0].decode()


def fields(reply: list[bytes]) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


def passes(node: Node, check: str) -> bool:
    """Return whether /health/CHECK answers 200."""
    return get(node, f"/health/{check}")[0] == 200
