"""Splits a read of several keys into one read for each key, for a failover to a datacenter with smaller shards."""

import operator
from collections.abc import Callable, Sequence
from functools import partial, reduce
from typing import Final

from dynomite_mp.datastore.client_commands import ReadParts
from dynomite_mp.protocol.redis.replies import array_of, elements_of, is_error
from dynomite_mp.protocol.redis.requests import request

Members = set[bytes]
SET_OPERATIONS: Final[dict[bytes, Callable[[Members, Members], Members]]] = {
    b"sunion": operator.or_, b"sinter": operator.and_, b"sdiff": operator.sub,
}  # fmt: skip


def split_by_key(words: Sequence[bytes], groups: Sequence[int]) -> ReadParts | None:
    """`groups` has a number for each key. Return None if the command's result cannot be put together."""
    name, count = words[0].lower(), len(groups)
    if name in SET_OPERATIONS:
        parts, merged = [request(b"SMEMBERS", key) for key in words[1:]], partial(_members, SET_OPERATIONS[name])
        return list(zip(groups, parts, strict=True)), merged
    if name == b"xread":
        options, keys, ids = words[: -2 * count], words[-2 * count : -count], words[-count:]
        return [(group, request(*options, key, at)) for group, key, at in zip(groups, keys, ids, strict=True)], _streams
    return None


def _members(combine: Callable[[Members, Members], Members], replies: Sequence[bytes]) -> bytes:
    if error := next(filter(is_error, replies), b""):
        return error
    return array_of(sorted(reduce(combine, (set(elements_of(one)) for one in replies))), replies[0][:1])


def _streams(replies: Sequence[bytes]) -> bytes:
    """Each reply is nil, or an array or a map with one stream."""
    found = [one for one in replies if one[1:4] == b"1\r\n"]
    if error := next(filter(is_error, replies), b""):
        return error
    return b"%b%d\r\n%b" % (found[0][:1], len(found), b"".join(one[4:] for one in found)) if found else replies[0]
