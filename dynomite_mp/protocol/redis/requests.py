"""Builds the requests that a node itself sends to a datastore or another node. Client requests do not pass here."""

import re
from typing import Final

from dynomite_mp.protocol.redis.request_writer import request_of

INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


def request(*words: str | bytes | int) -> bytes:
    """One command in array form; text as UTF-8, numbers in decimal."""
    return request_of(words)


def integer_of(word: bytes) -> int | None:
    """Parse an integer argument by the strict rule of Redis. Return None if it is not one."""
    return int(word) if INTEGER.fullmatch(word) and -(1 << 63) <= int(word) < 1 << 63 else None
