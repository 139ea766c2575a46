"""Builds the requests with which nodes read, write and remove a whole memcached item. A key may contain any bytes."""

import base64
import re
from typing import Final, NamedTuple

from dynomite_mp.proto.redis.requests import request

NOT_IN_A_LINE: Final = re.compile(rb"[ \n\0]")


class Item(NamedTuple):
    value: bytes
    flags: int
    expiry: int
    """As in a request: 0 is never, else seconds since 1970."""


def line_of(name: bytes, key: bytes, *words: bytes, is_binary: bool = False) -> bytes:
    """Of a meta command. A key that a client has given as text may be too long for base64, and needs none."""
    if is_binary or NOT_IN_A_LINE.search(key):
        return b" ".join((name, base64.b64encode(key), *words, b"b")) + b"\r\n"
    return b" ".join((name, key, *words)) + b"\r\n"


def peek(key: bytes, *, with_value: bool = True) -> bytes:
    """It does not count as a use of the item."""
    return request(b"mc:peek", key, line_of(b"mg", key, b"v f t u" if with_value else b"u"))


def item_in(reply: bytes, now_s: int) -> Item | None:
    """Of a reply to that. A stale one, or the empty one that holds a place for a winner, would look like a value at a
    datastore that is given it: it counts as none."""
    line, _, data = reply.partition(b"\r\n")
    code, *words = line.split()
    told = {word[:1]: word[1:] for word in words}
    if code != b"VA" or b"X" in told or (b"Z" in told and data == b"\r\n"):
        return None
    left_s = int(told[b"t"])
    return Item(data[:-2], int(told[b"f"]), 0 if left_s < 0 else now_s + left_s)


def put(key: bytes, item: Item | None, *, is_binary: bool = False) -> bytes:
    """The request after which a datastore holds just this."""
    if item is None:
        return request(b"mc:delete", key)
    line = line_of(b"ms", key, b"%d F%d T%d" % (len(item.value), item.flags, item.expiry), is_binary=is_binary)
    return request(b"mc:put", key, line, item.value + b"\r\n")
