"""Builds the requests with which nodes read, write and remove a whole memcached item. A key may contain any bytes."""

import base64
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.records import compile_constructors
from dynomite_mp.protocol.redis.requests import request

EXPIRY_MOST: Final = 2**31 - 1  # memcached takes a later time for one in the past
ITEM_FLAGS: Final = b"v f t"


class Item(NamedTuple):
    value: bytes
    flags: int
    expiry: int
    """Unix time in seconds, or 0 for never, as in a request."""


compile_constructors(Item)


def needs_base64(key: bytes) -> bool:
    return ord(" ") in key or ord("\n") in key or 0 in key


def line_of(name: bytes, key: bytes, *words: bytes, is_binary: bool = False) -> bytes:
    """Build a meta command line. The key is base64 only if necessary, because a text key may be too long for that."""
    if is_binary or needs_base64(key):
        return b" ".join((name, base64.b64encode(key), *words, b"b")) + b"\r\n"
    return b" ".join([name, key, *words]) + b"\r\n"


def peek(key: bytes, *, with_value: bool = True) -> bytes:
    """Build a request that reads an item without counting as a use of it."""
    return request(b"mc:peek", key, peek_line(key) if with_value else line_of(b"mg", key, b"u"))


def peek_line(key: bytes) -> bytes:
    """Build the text that memcached gets for a `peek`."""
    return line_of(b"mg", key, b"v f t u")


def item_in(reply: bytes, now_s: int) -> Item | None:
    """Parse the reply to `peek`.

    A stale item, or the empty placeholder for a recache, counts as missing. Copied to another datastore, it would look
    like an ordinary value.
    """
    line, _, data = reply.partition(b"\r\n")
    code, *words = line.split()
    told = {word[:1]: word[1:] for word in words}
    if code != b"VA" or b"X" in told or (b"Z" in told and data == b"\r\n"):
        return None
    left_s = int(told[b"t"])
    return Item(data[:-2], int(told[b"f"]), 0 if left_s < 0 else min(now_s + left_s, EXPIRY_MOST))


def copy_of(key: bytes, reply: bytes, now_s: int) -> list[bytes]:
    """Build the requests that create the peeked item where it is missing, also a stale item or a placeholder."""
    line, _, data = reply.partition(b"\r\n")
    words = line.split()
    item = item_in(b" ".join([word for word in words if word not in (b"X", b"Z")]) + b"\r\n" + data, now_s)
    if item is None:
        return []
    marks = [request(b"mc:md.led", key, line_of(b"md", key, b"I"))] if b"X" in words else []
    if b"Z" in words and not (marks or item.value or item.flags):
        return [request(b"mc:mg.led", key, line_of(b"mg", key, b"N%d" % item.expiry))]
    line = line_of(b"ms", key, b"%d F%d T%d ME" % (len(item.value), item.flags, item.expiry))
    return [request(b"mc:ms.led", key, line, data), *marks]


def flag_returned(key: bytes, reply: bytes) -> bytes:
    """If an mg with c has taken a stale item's recache flag, build the text that leaves it to a client again."""
    words = reply[: reply.find(b"\r\n")].split()
    if b"W" not in words:
        return b""
    return line_of(b"md", key, b"I", *[b"C" + word[1:] for word in words if word.startswith(b"c")])


def put(key: bytes, item: Item | None, *, is_binary: bool = False) -> bytes:
    """Build the request that replaces the key by this item, or deletes it for None."""
    if item is None:
        return request(b"mc:delete", key)
    line = line_of(b"ms", key, b"%d F%d T%d" % (len(item.value), item.flags, item.expiry), is_binary=is_binary)
    return request(b"mc:put", key, line, item.value + b"\r\n")
