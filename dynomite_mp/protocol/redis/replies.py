"""Replies that the node makes itself, from Python values to RESP2 or RESP3 bytes, or from parts of others.

Not for the data path: replies of datastores pass through as the bytes they came in.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.redis.framer import replies_from

OK_LINE: Final = b"+OK\r\n"
NULLS: Final = (b"$-1\r\n", b"*-1\r\n", b"_\r\n")
NAME_SHOWN: Final = 200  # bytes


class Status(str):
    """A simple string: `+OK`."""


class Error(str):
    """An error line; the text starts with its code word: `ERR ...`."""


Reply = Status | Error | str | bytes | int | None | Sequence["Reply"] | Mapping[str, "Reply"] | frozenset[str]


def encode_reply(value: Reply, protocol: int) -> bytes:
    """The bytes of a reply for protocol 2 or 3; maps and sets become arrays in RESP2."""
    if isinstance(value, Status):
        return b"+%s\r\n" % one_line(value.encode())
    if isinstance(value, Error):
        return b"-%s\r\n" % one_line(value.encode(errors="replace"))
    if isinstance(value, str):
        value = value.encode(errors="surrogateescape")
    if isinstance(value, bytes):
        return b"$%d\r\n%s\r\n" % (len(value), value)
    if value is None:
        return b"_\r\n" if protocol == 3 else b"$-1\r\n"
    if isinstance(value, int):
        return b":%d\r\n" % value
    if isinstance(value, Mapping):
        head = b"%%%d\r\n" % len(value) if protocol == 3 else b"*%d\r\n" % (2 * len(value))
        return head + b"".join(encode_reply(k, protocol) + encode_reply(v, protocol) for k, v in value.items())
    if isinstance(value, frozenset):
        head = b"~%d\r\n" % len(value) if protocol == 3 else b"*%d\r\n" % len(value)
        return head + b"".join(encode_reply(Status(item), protocol) for item in sorted(value))
    # Long arrays are lists of keys, so bytes are encoded without a call.
    items = [b"$%d\r\n%b\r\n" % (len(one), one) if type(one) is bytes else encode_reply(one, protocol) for one in value]
    return b"*%d\r\n" % len(value) + b"".join(items)


def one_line(text: bytes) -> bytes:
    """Replace line ends by spaces, as Redis does, so that a user's text cannot end a status or an error early."""
    return text.replace(b"\r", b" ").replace(b"\n", b" ")


def error_line(row: str, name: bytes = b"") -> bytes:
    """Return the reply for a row of errors.WIRE_ERRORS. `name` is escaped, so that it cannot end the line."""
    return WIRE_ERRORS[row].line.replace(b"{name}", repr(name[:NAME_SHOWN])[1:].encode())


def array_of(replies: Sequence[bytes], kind: bytes = b"*") -> bytes:
    return b"%b%d\r\n%b" % (kind, len(replies), b"".join(replies))


def elements_of(reply: bytes) -> list[bytes]:
    """Return the raw elements of an array or map reply."""
    return replies_from(reply, reply.index(b"\n") + 1)


def text_of(reply: bytes) -> bytes:
    """Return the contents of a bulk string reply."""
    return reply[reply.index(b"\n") + 1 : -2]


def plain_text(text: bytes, protocol: int) -> bytes:
    """Encode human-readable text such as INFO: a verbatim string in RESP3, and a bulk string in RESP2."""
    return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text) if protocol == 3 else encode_reply(text, protocol)


def pushed(protocol: int, *parts: Reply) -> bytes:
    """Encode a push message, which is an array in RESP2."""
    array = encode_reply(parts, protocol)
    return b">" + array[1:] if protocol == 3 else array


def no_array(protocol: int) -> bytes:
    return b"_\r\n" if protocol == 3 else b"*-1\r\n"


def is_error(reply: bytes) -> bool:
    return reply[:1] == b"-"
