"""A client of memcached's binary protocol, and random packets for it."""

from __future__ import annotations

import random
import struct
from typing import NamedTuple

from tests.kit.load.memcache_client import Text

HEADER = struct.Struct(">BBHBBHIIQ")
GET, SET, NO_OP, STAT = 0x00, 0x01, 0x0A, 0x10
GETS, TOUCHES = (GET, 0x09, 0x0C, 0x0D), (0x1C, 0x1D, 0x1E, 0x23, 0x24)
STORES, JOINS = (SET, 0x02, 0x03, 0x11, 0x12, 0x13), (0x0E, 0x0F, 0x19, 0x1A)
DELETES, COUNTS, UNKNOWN = (0x04, 0x14), (0x05, 0x06, 0x15, 0x16), (0x20, 0x55)
KEYS = (*(b"b%d" % number for number in range(8)), b"with blank", b"line\r\nEND\r\n", b"\0\xff", b"k" * 250)
# No number reaches 2**63: of those memcached looks for a minus sign beyond the end of the value.
VALUES = (b"", b"1", b"41", b"99999999999", b"text", b"\r\nEND\r\n", b"v" * 3000)


class Packet(NamedTuple):
    opcode: int
    key: bytes = b""
    extras: bytes = b""
    value: bytes = b""
    cas: int = 0
    opaque: int = 0
    status: int = 0

    def __bytes__(self) -> bytes:
        body = self.extras + self.key + self.value
        head = HEADER.pack(0x80, self.opcode, len(self.key), len(self.extras), 0, 0, len(body), self.opaque, self.cas)
        return head + body


class Packets(Text):
    def packet(self) -> Packet:
        magic, opcode, key, extras, _, status, size, opaque, cas = HEADER.unpack(self.file.read(HEADER.size))
        assert magic == 0x81
        body = self.file.read(size)
        return Packet(opcode, body[extras : extras + key], body[:extras], body[extras + key :], cas, opaque, status)

    def ask(self, *packets: Packet) -> list[Packet]:
        self.sock.sendall(b"".join(map(bytes, (*packets, Packet(NO_OP)))))
        return list(iter(self.packet, Packet(NO_OP)))


def random_packet(rng: random.Random) -> Packet:
    """With cas 1 where it is to have an id."""
    if rng.random() < 0.01:  # without a key, which memcached would pass over twice
        return Packet(rng.choice(UNKNOWN), opaque=1)
    expiry = struct.pack(">I", rng.choice((0, 1000, 2_000_000_000)))
    step = struct.pack(">QQ", rng.choice((1, 7, 2**40)), rng.choice((0, 99)))
    opcodes, extras, value, may_compare = rng.choice(
        (
            *[(GETS, b"", b"", False)] * 2,
            (TOUCHES, expiry, b"", False),
            *[(STORES, struct.pack(">I", rng.choice((0, 5, 2**32 - 1))) + expiry, rng.choice(VALUES), True)] * 2,
            (JOINS, b"", rng.choice(VALUES[:5]), True),
            (DELETES, b"", b"", True),
            (COUNTS, step + rng.choice((expiry, b"\xff" * 4)), b"", True),
        )
    )
    cas = int(may_compare and rng.random() < 0.25)
    # Whether memcached pads a number that gets shorter depends on its replies under way: nothing is joined to one.
    keys = {COUNTS: KEYS[::2], JOINS: KEYS[1::2]}.get(opcodes, KEYS)
    return Packet(rng.choice(opcodes), rng.choice(keys), extras, value, cas, rng.randrange(1, 2**32))
