"""Translates memcached's binary protocol: a request packet into the equivalent text line, and the reply into a packet.

    packet --line--> command_lines.read --> the array that travels;   reply + the packet's header and key --> packet

Every reply of this protocol has a cas id, and only the ids of the key's leader are valid. So every request with a key
goes to the leader. The exceptions are a delete without an id and a quiet set without an id, whose replies have none.
"""

import re
import struct
from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import Final, NamedTuple

from dynomite_mp.protocol.memcache import command_lines
from dynomite_mp.protocol.memcache.conditional_stores import HEADER, MARK, REPLY_MAGIC
from dynomite_mp.protocol.memcache.items import line_of
from dynomite_mp.protocol.redis.requests import request

NEVER_MADE: Final = 2**32 - 1  # as a counter's expiry: do not create a missing counter
FIT_FOR_TEXT: Final = re.compile(rb"[^ \r\n\0]+")
FLUSH_OFF: Final = b"CLIENT_ERROR flush_all not allowed"


class Status(IntEnum):
    DONE = 0
    NOT_FOUND = 1
    EXISTS = 2
    TOO_LARGE = 3
    INVALID = 4
    NOT_STORED = 5
    NO_NUMBER = 6
    FORBIDDEN = 0x20
    UNKNOWN_COMMAND = 0x81
    NO_MEMORY = 0x82
    FAILED_FOR_NOW = 0x86


TEXTS: Final = {
    Status.NOT_FOUND: b"Not found",
    Status.EXISTS: b"Data exists for key.",
    Status.TOO_LARGE: b"Too large.",
    Status.INVALID: b"Invalid arguments",
    Status.NOT_STORED: b"Not stored.",
    Status.NO_NUMBER: b"Non-numeric server-side value for incr or decr",
    Status.FORBIDDEN: b"Auth failure.",
    Status.UNKNOWN_COMMAND: b"Unknown command",
    Status.NO_MEMORY: b"Out of memory",
}
FAILURES: Final = (
    # prefixes of a reply; the first match wins
    ((b"EN", b"NF", b"ERROR"), Status.NOT_FOUND),
    ((b"EX",), Status.EXISTS),
    ((b"CLIENT_ERROR cannot increment",), Status.NO_NUMBER),
    ((FLUSH_OFF,), Status.FORBIDDEN),
    ((b"CLIENT_ERROR",), Status.INVALID),
    ((b"SERVER_ERROR object too large",), Status.TOO_LARGE),
    ((b"SERVER_ERROR out of memory", b"SERVER_ERROR Out of memory"), Status.NO_MEMORY),
    ((b"SERVER_ERROR", b"-"), Status.FAILED_FOR_NOW),
)


class Packet(NamedTuple):
    opcode: int
    opaque: bytes
    cas: int
    extras: bytes
    key: bytes
    value_bytes: int
    """Negative if the lengths in the packet's header are inconsistent."""

    def reply(self, value: bytes = b"", cas: int = 0, extras: bytes = b"", key: bytes = b"", status: int = 0) -> bytes:
        body = extras + key + value
        head = HEADER.pack(REPLY_MAGIC, self.opcode, len(key), len(extras), 0, status, len(body), self.opaque, cas)
        return head + body

    def refusal(self, status: Status, text: bytes = b"") -> bytes:
        return self.reply(TEXTS.get(status, text), status=status)


class Operation(NamedTuple):
    line: Callable[[Packet], bytes]
    answer: Callable[[Packet, bytes], bytes]
    """Builds the reply packet from a successful text reply."""
    extras: tuple[int, ...] = (0,)
    """The allowed lengths of the extras."""
    has_key: bool | None = True
    """None means that the key is optional."""
    has_value: bool = False
    not_stored: Status = Status.NOT_STORED
    hushed: Status | None = None
    """The status for which the quiet form sends no reply."""
    echoes_key: bool = False


def request_of(whole: bytes) -> bytes:
    """Convert a packet to the array form that nodes use. For an oversized packet, `whole` is only the header."""
    packet = _packet(whole)
    operation = OPERATIONS.get(packet.opcode)
    if _is_misshapen(packet) or len(whole) != HEADER.size + HEADER.unpack_from(whole)[6]:
        return request(b"mc:quit")
    if operation is None:
        return request(command_lines.SAY, b"ERROR\r\n")
    reading = command_lines.read(operation.line(packet).removesuffix(b"\r\n"))
    has_data = reading.data_bytes and reading.words[0] != command_lines.SAY
    return request(*reading.words, *([whole[len(whole) - packet.value_bytes :] + b"\r\n"] if has_data else []))


def reply_to(head: bytes, reply: bytes, is_too_large: bool) -> bytes:
    """Return the reply packet, or b"" if the client gets none. `head` is the request packet up to its value."""
    packet = _packet(head)
    operation = OPERATIONS.get(packet.opcode)
    if is_too_large or _is_misshapen(packet):
        return packet.refusal(Status.TOO_LARGE if is_too_large else Status.INVALID)
    if operation is None:
        return packet.refusal(Status.UNKNOWN_COMMAND)
    status = next((status for begins, status in FAILURES if reply.startswith(begins)), Status.DONE)
    if reply.startswith(b"NS"):
        status = operation.not_stored
    elif operation.line is _getting and status is Status.FAILED_FOR_NOW:  # no replica answered: a miss
        status = Status.NOT_FOUND
    elif operation.line is _statistics and reply.startswith(b"END"):  # no statistics at all
        status = Status.DONE
    if status is operation.hushed:
        return b""
    if status is Status.DONE:
        return operation.answer(packet, reply)
    if status is Status.NOT_FOUND and operation.echoes_key:
        return packet.reply(key=packet.key, status=status)
    return packet.refusal(status, reply.partition(b" ")[2].rstrip())


def _packet(p: bytes) -> Packet:
    _, opcode, key_bytes, extras_bytes, _, _, body_bytes, opaque, cas = HEADER.unpack_from(p)
    key_at = HEADER.size + extras_bytes
    value_bytes = body_bytes - extras_bytes - key_bytes if key_bytes <= command_lines.KEY_MOST else -1
    return Packet(opcode, opaque, cas, p[HEADER.size : key_at], p[key_at : key_at + key_bytes], value_bytes)


def _is_misshapen(packet: Packet) -> bool:
    """Tell whether the packet is malformed in a way that makes memcached close the connection."""
    one = OPERATIONS.get(packet.opcode)
    if one is None or packet.value_bytes < 0:
        return packet.value_bytes < 0
    return (
        len(packet.extras) not in one.extras
        or one.has_key not in (None, bool(packet.key))
        or (packet.value_bytes > 0 and not one.has_value)
    )


# ---- as lines


def _meta(name: bytes, packet: Packet, *flags: bytes) -> bytes:
    return line_of(name, packet.key, *flags, is_binary=not FIT_FOR_TEXT.fullmatch(packet.key))


def _expiry(extras: bytes) -> int:
    return min(int.from_bytes(extras[-4:]), 2**31 - 1)


def _compared(packet: Packet) -> list[bytes]:
    return [b"C%d" % packet.cas] if packet.cas else []


def _getting(packet: Packet) -> bytes:
    """Build the line for a get. Prefer `gets`, because it can be retried if the leader fails."""
    return b"gets " + packet.key if FIT_FOR_TEXT.fullmatch(packet.key) else _meta(b"mg", packet, b"v f c")


def _touching(wanted: bytes, packet: Packet) -> bytes:
    return _meta(b"mg", packet, wanted, b"T%d" % _expiry(packet.extras))


def _storing(mode: bytes, packet: Packet) -> bytes:
    """Build the line for set, add or replace. With a cas id, each of them is a cas."""
    flags = [b"F%d T%d" % (int.from_bytes(packet.extras[:4]), _expiry(packet.extras))]
    flags += _compared(packet) + [b"c"] * (OPERATIONS[packet.opcode].hushed is None)
    if mode:
        flags += b"MR" if packet.cas else mode, MARK
    return _meta(b"ms", packet, b"%d" % packet.value_bytes, *flags)


def _joining(mode: bytes, packet: Packet) -> bytes:
    return _meta(b"ms", packet, b"%d" % packet.value_bytes, *_compared(packet), b"c", mode, MARK)


def _deleting(packet: Packet) -> bytes:
    return _meta(b"md", packet, *_compared(packet))


def _counting(mode: bytes, packet: Packet) -> bytes:
    step, first, expiry = struct.unpack(">QQI", packet.extras)
    made = [] if expiry == NEVER_MADE else [b"J%d N%d" % (first, _expiry(packet.extras))]
    return _meta(b"ma", packet, mode, b"v c D%d" % step, *made, *_compared(packet))


def _statistics(packet: Packet) -> bytes:
    return b" ".join((b"stats", *FIT_FOR_TEXT.findall(packet.key)))


# ---- their replies


def _told(reply: bytes) -> tuple[int, int, bytes]:
    """Return the flags, cas id and value of a text reply."""
    line, _, data = reply.partition(b"\r\n")
    code, *words = line.split(b" ")
    if code == b"VALUE":
        return int(words[1]), int(words[3]), data[: int(words[2])]
    told = {word[:1]: word[1:] for word in words}
    return int(told.get(b"f", 0)), int(told.get(b"c", 0)), data[:-2]


def _item(packet: Packet, reply: bytes) -> bytes:
    flags, cas, value = _told(reply)
    return packet.reply(value, cas, flags.to_bytes(4), packet.key if OPERATIONS[packet.opcode].echoes_key else b"")


def _done(packet: Packet, reply: bytes) -> bytes:
    return packet.reply(cas=_told(reply)[1])


def _number(packet: Packet, reply: bytes) -> bytes:
    _, cas, value = _told(reply)
    return packet.reply(int(value).to_bytes(8), cas)


def _figures(packet: Packet, reply: bytes) -> bytes:
    found = re.findall(rb"(?m)^STAT (\S+) (.*)\r$", reply)
    return b"".join(packet.reply(value, key=name) for name, value in found) + packet.reply()


def _operations() -> dict[int, Operation]:
    get = Operation(_getting, _item)
    gat = Operation(partial(_touching, b"v f c"), _item, (4,))
    rows = (
        # opcode, that of its quiet form, what it is
        (0x00, 0x09, get),
        (0x0C, 0x0D, get._replace(echoes_key=True)),
        (0x1D, 0x1E, gat),
        (0x23, 0x24, gat._replace(echoes_key=True)),
        (0x1C, None, Operation(partial(_touching, b"f c"), _item, (4,))),
        (0x01, 0x11, Operation(partial(_storing, b""), _done, (8,), has_value=True)),
        (0x02, 0x12, Operation(partial(_storing, b"ME"), _done, (8,), has_value=True, not_stored=Status.EXISTS)),
        (0x03, 0x13, Operation(partial(_storing, b"MR"), _done, (8,), has_value=True, not_stored=Status.NOT_FOUND)),
        (0x0E, 0x19, Operation(partial(_joining, b"MA"), _done, has_value=True)),
        (0x0F, 0x1A, Operation(partial(_joining, b"MP"), _done, has_value=True)),
        (0x04, 0x14, Operation(_deleting, _done)),
        (0x05, 0x15, Operation(partial(_counting, b"MI"), _number, (20,))),
        (0x06, 0x16, Operation(partial(_counting, b"MD"), _number, (20,))),
        (0x07, 0x17, Operation(lambda _: b"quit", _done, has_key=False)),
        (0x08, 0x18, Operation(lambda one: b"flush_all %d" % _expiry(one.extras), _done, (0, 4), False)),
        (0x0A, None, Operation(lambda _: b"mn", _done, has_key=False)),
        (0x0B, None, Operation(lambda _: b"version", lambda one, said: one.reply(said.split()[1]), has_key=False)),
        (0x10, None, Operation(_statistics, _figures, has_key=None)),
    )
    found = {opcode: one for opcode, _, one in rows}
    for _, quiet, one in rows:
        if quiet is not None:
            found[quiet] = one._replace(hushed=Status.NOT_FOUND if one.answer is _item else Status.DONE)
    return found


OPERATIONS: Final = _operations()
