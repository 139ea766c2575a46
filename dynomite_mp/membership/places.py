"""Translates node addresses in remote calls to places on the token ring (datacenter, rack, token), and back.

Nodes may know a peer by different addresses: a DNS name, an address of some network, or 0.0.0.0 for the node itself.

    "lead", "0.0.0.0:8101"  --named------>  "lead", "@dc1/r1/0 0.0.0.0:8101"
                                                            |
    "lead", "db1.example:8101"  <--addressed at another node+

If the receiver does not know the place, because its seeds differ, it uses the address, unless that is a wildcard.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.topology import Node

MARK: Final = "@"  # no address starts like that
DISAGREES: Final = "is at "  # how a contradiction begins


def place_of(node: Node) -> str:
    """Return the node's datacenter, rack and all its tokens as text."""
    return f"{node.dc}/{node.rack}/{','.join(map(str, sorted(node.tokens)))}"


def contradiction(node: Node, said: str) -> str:
    """Describe how the place that a node reports differs from the local seeds, or return "". It would misroute keys."""
    return "" if said == place_of(node) else f"{DISAGREES}{said}, not at {place_of(node)}"


class Places:
    """Translates between the addresses and the places of all known nodes."""

    def __init__(self, nodes: Iterable[Node] = ()) -> None:
        places = {node.address: f"{MARK}{node.dc}/{node.rack}/{min(node.tokens)}" for node in nodes}
        self._names = {address: f"{place} {address}" for address, place in places.items()}
        self._addresses = {place: address for address, place in places.items()}

    def named(self, question: Iterable[Any]) -> list[Any]:
        """Add the place to each node address in a call, including addresses in lists."""
        return [_replaced(part, self._name_of) for part in question]

    def addressed(self, question: Iterable[Any]) -> list[Any]:
        """Replace each place in a call with the address that this node uses for it."""
        return [_replaced(part, self._address_of) for part in question]

    def _name_of(self, text: str) -> str:
        return self._names.get(text, text)

    def _address_of(self, text: str) -> str:
        if not text.startswith(MARK):
            return text
        place, _, address = text.rpartition(" ")
        host = address.rpartition(":")[0].strip("[]")
        return self._addresses.get(place) or (text if is_wildcard(host) else address)


def _replaced(part: Any, by: Callable[[str], str]) -> Any:
    if isinstance(part, str):
        return by(part)
    if isinstance(part, list | tuple) and part and isinstance(part[0], str):
        return [by(one) if isinstance(one, str) else one for one in part]
    return part
