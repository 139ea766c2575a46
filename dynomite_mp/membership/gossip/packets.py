"""The format of gossip packets. Each is one self-contained datagram, and may arrive in any order and more than once.

    "DG" version flags [HMAC-SHA256] msgpack [kind, sender, fingerprint, timestamp, body, rumours, address, changes]

`sender` is a node id, `fingerprint` sums up its view of the cluster (view.py), `timestamp` is its hybrid
clock. The body depends on the kind; rumours ride on every kind: each is either Update as a list
(record.py) or a record of Netflix Dynomite's gossip text as a string. Later versions may append to every list.
`address` is a hash of the address that the sender announces, or 0 while it is not announced (admission.py).
`changes` counts how often its data_dir has been started at another address.

    PING      [seq, target]                answered by ACK; target 0: whoever listens there
    ACK       [seq, responder]             responder is the target also when a relay passes it on
    RELAY     [seq, target, host, port]    please PING it for me; answered by ACK or NACK
    NACK      [seq]                        the relay lives but got no answer
    RUMOURS   []
    EXCHANGE  [nonce, low, high, entries]  all that I know of ids low..high, as [id, boot, incarnation, liveness]
    RECORDS   [nonce, index, count, want]  the rumours are records that the receiver is missing; asks for `want`

Not here: what any of it means (membership.py).

Invariants: decode() returns a Packet with a well-formed header and body, or raises BadUpdate, whatever the bytes
are; rumours are only known to be a list. With a key, nothing without its HMAC is looked at.
"""

import contextlib
import hmac
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.membership.gossip.record import LARGEST_ID, LARGEST_NUMBER, NAME_LIMIT, Address, BadUpdate, is_id

MAGIC = b"DG"
VERSION = 1
SIGNED = 1
"""Flag: an HMAC follows."""
MAC_BYTES = 32
HEAD_BYTES = 4
PACKET_BYTES = 1300
"""Target size of a packet, to avoid fragmentation. A larger rumour is sent in a packet of its own."""
LARGEST_PACKET_BYTES = 65_507
ENTRIES_LIMIT = 64
"""Entries of one EXCHANGE: each is up to 28 bytes long."""

_PLAIN_HEAD = MAGIC + bytes([VERSION, 0])
_SIGNED_HEAD = MAGIC + bytes([VERSION, SIGNED])


class Kind(IntEnum):
    """What a packet is for. Append only."""

    PING = 1
    ACK = 2
    RELAY = 3
    NACK = 4
    RUMOURS = 5
    EXCHANGE = 6
    RECORDS = 7


@dataclass(slots=True)
class Packet:
    """One decoded packet."""

    kind: Kind
    sender: int
    fingerprint: int
    timestamp: int
    body: list[Any]
    rumours: list[Any]
    address_hash: int | None = None
    """None from a release before 0.4.0."""
    address_changes: int = 0


def address_hash(address: Address) -> int:
    return zlib.crc32(f"{address[0]}:{address[1]}".encode()) or 1


@dataclass(slots=True)
class Writer:
    """Makes the packets of one node."""

    sender: int
    key: bytes | None = None
    timestamp: int = 0

    def encode(
        self, kind: Kind, fingerprint: int, body: Sequence[Any], rumours: Sequence[bytes] = (), tail: Sequence[int] = ()
    ) -> bytes:
        """Return a packet. The rumours must be encoded already. `tail` has the fields after them."""
        front = msgpack.packb((kind, self.sender, fingerprint, self.timestamp, body))
        # The rumours become the sixth element of the array just packed, without being packed again.
        back = _array_head(len(rumours)), *rumours, *map(msgpack.packb, tail)
        content = b"".join((_array_head(6 + len(tail)), memoryview(front)[1:], *back))
        if self.key is None:
            return _PLAIN_HEAD + content
        return _SIGNED_HEAD + _mac(self.key, content) + content


def _array_head(count: int) -> bytes:
    return bytes((0x90 | count,)) if count < 16 else b"\xdc" + count.to_bytes(2, "big")


def _mac(key: bytes, content: bytes | memoryview) -> bytes:
    return hmac.digest(key, _SIGNED_HEAD + content, "sha256")


def decode(data: bytes, key: bytes | None = None) -> Packet:
    """The packet in a datagram."""
    if len(data) < HEAD_BYTES + 1 or data[:2] != MAGIC or data[2] != VERSION:
        raise BadUpdate("not a gossip packet of this version")
    start = HEAD_BYTES
    if key is not None:
        start += MAC_BYTES
        if data[3] != SIGNED or not hmac.compare_digest(data[HEAD_BYTES:start], _mac(key, memoryview(data)[start:])):
            raise BadMac("the packet is not signed with this cluster's key")
    elif data[3] != 0:
        raise BadMac("the packet is signed, and this node has no key")
    try:
        plain = msgpack.unpackb(memoryview(data)[start:], strict_map_key=False)
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as problem:
        raise BadUpdate(f"not msgpack: {problem}") from problem
    return _check(plain)


def decode_any(data: bytes, keys: Sequence[bytes | None]) -> Packet:
    """Decode a datagram that is signed with any of these keys."""
    for key in keys[:-1]:
        with contextlib.suppress(BadMac):
            return decode(data, key)
    return decode(data, keys[-1])


class BadMac(BadUpdate):
    """A packet of another cluster, or a forged one."""


def _check(plain: Any) -> Packet:
    if not isinstance(plain, list) or len(plain) < 6:
        raise BadUpdate("a packet is a longer list")
    kind, sender, fingerprint, timestamp, body, rumours, *tail = plain
    if type(kind) is not int or kind not in _BODIES or not is_id(sender):
        raise BadUpdate("a packet has a wrong kind or sender")
    if not _is_number(fingerprint, LARGEST_ID) or not _is_number(timestamp, LARGEST_ID):
        raise BadUpdate("a packet has a wrong fingerprint or timestamp")
    if not isinstance(body, list) or not isinstance(rumours, list):
        raise BadUpdate("a packet lacks its body or rumours")
    shape = _BODIES[Kind(kind)]
    if len(body) < len(shape) or not all(fits(value) for fits, value in zip(shape, body, strict=False)):
        raise BadUpdate(f"a packet of kind {kind} has a wrong body")
    origin = tail[:2] if len(tail) >= 2 and all(map(_sequence, tail[:2])) else ()
    return Packet(Kind(kind), sender, fingerprint, timestamp, body, rumours, *origin)


def _is_number(value: Any, largest: int) -> bool:
    return type(value) is int and 0 <= value <= largest


def _sequence(value: Any) -> bool:
    return _is_number(value, 2**32 - 1)


def _id_or_0(value: Any) -> bool:
    return _is_number(value, LARGEST_ID)


def _host(value: Any) -> bool:
    return type(value) is str and 0 < len(value) <= NAME_LIMIT


def _port(value: Any) -> bool:
    return _is_number(value, 65535) and value > 0


def _entries(value: Any) -> bool:
    return isinstance(value, list) and len(value) <= 4 * ENTRIES_LIMIT and all(map(_entry, value))


def _entry(value: Any) -> bool:
    return (
        isinstance(value, list)
        and len(value) >= 4
        and is_id(value[0])
        and all(_is_number(number, LARGEST_NUMBER) for number in value[1:4])
    )


def _ids(value: Any) -> bool:
    return isinstance(value, list) and len(value) <= 4 * ENTRIES_LIMIT and all(map(is_id, value))


_BODIES = {
    Kind.PING: (_sequence, _id_or_0),
    Kind.ACK: (_sequence, is_id),
    Kind.RELAY: (_sequence, is_id, _host, _port),
    Kind.NACK: (_sequence,),
    Kind.RUMOURS: (),
    Kind.EXCHANGE: (_sequence, _id_or_0, _id_or_0, _entries),
    Kind.RECORDS: (_sequence, _sequence, _sequence, _ids),
}


def batches(encoded: Iterable[bytes], limit_bytes: int = PACKET_BYTES - 100) -> list[list[bytes]]:
    """Rumours in groups of which each fits a packet; at least one group, which may be empty."""
    groups: list[list[bytes]] = [[]]
    room = limit_bytes
    for rumour in encoded:
        if len(rumour) > room and groups[-1]:
            groups.append([])
            room = limit_bytes
        groups[-1].append(rumour)
        room -= len(rumour)
    return groups
