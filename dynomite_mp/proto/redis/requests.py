"""Requests as bytes, for whoever asks a datastore or a node on its own account. Not for what passes through."""

import re
from typing import Final

from dynomite_mp.proto.redis.request_writer import request_of

INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


def request(*words: str | bytes | int) -> bytes:
    """One command in array form; text as UTF-8, numbers in decimal."""
    return request_of(words)


def integer_of(word: bytes) -> int | None:
    """An argument, by the strict rule of Redis; None: it is no integer."""
    return int(word) if INTEGER.fullmatch(word) and -(1 << 63) <= int(word) < 1 << 63 else None
