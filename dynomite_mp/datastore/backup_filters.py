"""Lets a backup's connection send only the commands that read a datastore.

A filter takes the caller's bytes in any split, and returns the complete commands among them. Invariant: it returns no
byte of a command that it has not checked.
"""

import re
from typing import Final

from dynomite_mp.protocol.redis.framer import RequestFramer

REDIS_READS: Final = re.compile(
    rb"(psync|replconf|info|select|scan|dump|pexpiretime|pttl|dynomite\.snapshot) .*|function (list|dump)",
    re.IGNORECASE | re.DOTALL,
)
MEMCACHED_READS: Final = re.compile(rb"(stats|lru_crawler metadump hash|mg [^ \n\0]{1,250} v f t u( b)?)\r")
LINE_BYTES: Final = 512


class Forbidden(Exception):
    """The caller sent something that is not one of the read commands."""


class RedisFilter:
    def __init__(self) -> None:
        self._framer = RequestFramer()

    def __call__(self, data: bytes) -> bytes:
        frames = self._framer.feed(data)
        allowed = (not one.is_inline and REDIS_READS.fullmatch(b" ".join(one.args[:2])) for one in frames)
        if self._framer.error or not all(allowed):
            raise Forbidden
        return b"".join(frame.raw for frame in frames)


class MemcachedFilter:
    def __init__(self) -> None:
        self._rest = b""

    def __call__(self, data: bytes) -> bytes:
        *lines, self._rest = (self._rest + data).split(b"\n")
        if len(self._rest) > LINE_BYTES or not all(map(MEMCACHED_READS.fullmatch, lines)):
            raise Forbidden
        return b"".join(line + b"\n" for line in lines)
