"""A key's token: by the server's own compiled code where that is installed, else by Python for the usual two hashes."""

import binascii
import struct
from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.client.errors import DynoUnsupportedError

WORD: Final = 0xFFFFFFFF
MIXER: Final = 0x5BD1E995
DATABASE_MARK: Final = 0xDB5A17  # as in protocol/key_names.pxd

Hash = Callable[[bytes], int]


def murmur(key: bytes) -> int:
    size = len(key)
    state = (0xDEADBEEF * size & WORD) ^ size
    for word in struct.unpack_from(f"<{size // 4}I", key):
        word = word * MIXER & WORD
        state = (state * MIXER ^ (word ^ word >> 24) * MIXER) & WORD
    if size % 4:
        state = (state ^ int.from_bytes(key[size & ~3 :], "little")) * MIXER & WORD
    state = (state ^ state >> 13) * MIXER & WORD
    return state ^ state >> 15


IN_PYTHON: Final[dict[str, Hash]] = {"murmur": murmur, "redis_slot": lambda key: binascii.crc_hqx(key, 0) & 0x3FFF}


def tokens_by(name: str, hash_tag: str) -> Hash:
    """A key with an empty tag stays at the node that is asked, so it is hashed whole, for the same one each time."""
    whole = _hash_of(name)
    if not hash_tag:
        return whole
    opening, closing = hash_tag[:1].encode(), hash_tag[1:].encode()

    def token_of(key: bytes) -> int:
        first = key.find(opening) + 1
        last = key.find(closing, first) if first else -1
        return whole(key[first:last] if last > first else key)

    return token_of


def database_token(database: int) -> int:
    """Of all keys of a database from 1 up."""
    return int(f"{database & 15:04b}"[::-1], 2) << 28 | DATABASE_MARK


def _hash_of(name: str) -> Hash:
    try:
        from dynomite_mp.membership.token import hash_key, hash_kind
    except ImportError:
        if name not in IN_PYTHON:
            raise DynoUnsupportedError(f"hash {name} needs the server's code: pip install dynomite-mp") from None
        return IN_PYTHON[name]
    hash_kind(name)
    return partial(hash_key, name)
