"""Computes 64-bit digests of values. Two values that look the same to clients have the same digest.

    TYPE, the complete value --value_digest--> 64 bits

A digest does not depend on the datastore's encoding. It ignores the order in sets and hashes, the cached count of a
HyperLogLog, and the key's expiry.

datastore.redis.dialect reads the values, and anti-entropy repair compares the digests.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

_HLL_HEAD: Final = b"HYLL"
_HLL_COUNT: Final = slice(8, 16)
_DUMP_TAIL_BYTES: Final = 10  # the version of the format and a checksum


def value_digest(kind: bytes, value: Any, beside: Sequence[bytes] = ()) -> int:
    """Return the digest of a value, which is never 0.

    `kind` is the key's TYPE, `value` is the complete value, and `beside` is any state that `value` does not show.

    string: bytes. list, set: elements. hash: field, value, field, ... zset: member, score, ... stream: [id, fields].
    Of any other kind: what DUMP gave.
    """
    if beside:
        return _digest(kind, (b"%d" % value_digest(kind, value), *beside))
    if kind == b"string":
        return _digest(kind, (_without_count(value),))
    if kind == b"set":
        return _digest(kind, sorted(value))
    if kind == b"hash":
        pairs = sorted(zip(value[::2], value[1::2], strict=True))
        return _digest(kind, (part for pair in pairs for part in pair))
    if kind == b"zset":
        scored = sorted(zip(value[::2], value[1::2], strict=True))
        return _digest(kind, (part for member, score in scored for part in (member, _score(score))))
    if kind == b"stream":
        return _digest(kind, (part for entry_id, fields in value for part in (entry_id, b"%d" % len(fields), *fields)))
    if kind == b"list":
        return _digest(kind, value)
    return _digest(kind, (value[:-_DUMP_TAIL_BYTES],))


def _digest(kind: bytes, parts: Iterable[bytes]) -> int:
    """Hash the parts with their lengths, so that different values differ. Never return 0, which means no value."""
    state = hashlib.blake2b(kind, digest_size=8)
    for part in parts:
        state.update(b"%d:" % len(part))
        state.update(part)
    return int.from_bytes(state.digest(), "little") or 1


def _without_count(value: bytes) -> bytes:
    """Remove a HyperLogLog's cached count, which can differ between datacenters, and with fan-out."""
    if not value.startswith(_HLL_HEAD) or len(value) <= _HLL_COUNT.stop:
        return value
    return value[: _HLL_COUNT.start] + value[_HLL_COUNT.stop :]


def _score(text: bytes) -> bytes:
    """Normalise a score, because datastores print numbers differently. Adding 0.0 turns -0 into 0."""
    return repr(float(text) + 0.0).encode()
