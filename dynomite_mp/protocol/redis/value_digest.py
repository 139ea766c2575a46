"""Computes 64-bit digests of values. Two values that look the same to clients have the same digest.

    TYPE, the complete value --value_digest--> 64 bits

A digest does not depend on the datastore's encoding. It ignores the order in sets and hashes, the cached count of a
HyperLogLog, and the key's expiry.

datastore.redis.dialect reads the values, and anti-entropy repair compares the digests.

Invariant: the work between two yields does not grow with the value, so the caller's event loop keeps running.
"""

import hashlib
import heapq
from collections.abc import Generator, Iterable, Iterator
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, Final, TypeVar

_HLL_HEAD: Final = b"HYLL"
_HLL_COUNT: Final = slice(8, 16)
_DUMP_TAIL_BYTES: Final = 10  # the version of the format and a checksum
_RUN_WORDS: Final = 10_000  # sorted in one step
_STEP_BYTES: Final = 1 << 19  # hashed in one step
_PART_BYTES: Final = 512  # hashing so many takes about as long as handling one part

T = TypeVar("T")
Steps = Generator[None, None, T]


def value_digest(kind: bytes, value: Any, beside: list[bytes] | None = None) -> Steps[int]:
    """Return the digest of a value, which is never 0. The lists are emptied, because freeing one at once takes long.

    `kind` is the key's TYPE, `value` is the complete value, and `beside` is any state that `value` does not show.

    string: bytes. list, set: elements. hash: field, value, field, ... zset: member, score, ... stream: [id, fields].
    Of any other kind: what DUMP gave.
    """
    parts: Iterable[bytes]
    if beside:
        parts = chain([b"%d" % (yield from value_digest(kind, value))], _drained(beside))
    elif kind == b"string":
        parts = (_without_count(value),)
    elif kind in (b"set", b"hash"):
        parts = chain.from_iterable((yield from sorted_rows(value, 1 if kind == b"set" else 2)))
    elif kind == b"zset":
        scored = yield from sorted_rows(value, 2)
        parts = (part for member, score in scored for part in (member, _score(score)))
    elif kind == b"stream":
        parts = (part for entry_id, fields in _drained(value) for part in (entry_id, b"%d" % len(fields), *fields))
    elif kind == b"list":
        parts = _drained(value)
    else:
        parts = (value[:-_DUMP_TAIL_BYTES],)
    return (yield from _digest(kind, parts))


def sorted_rows(words: list[bytes], width: int) -> Steps[Iterator[tuple[bytes, ...]]]:
    """Empty `words` into sorted rows of that width. Keep one row for each first word, because a scan may repeat it."""
    runs = []
    while words:
        runs.append(_drained(sorted(zip(*[iter(words[-_RUN_WORDS:])] * width, strict=True))))
        del words[-_RUN_WORDS:]
        if words:
            yield
    return (next(rows) for _, rows in groupby(heapq.merge(*runs), itemgetter(0)))


def _drained(items: list[T]) -> Iterator[T]:
    items.reverse()
    while items:
        yield items.pop()


def _digest(kind: bytes, parts: Iterable[bytes]) -> Steps[int]:
    """Hash the parts with their lengths, so that different values differ. Never return 0, which means no value."""
    state, step_bytes = hashlib.blake2b(kind, digest_size=8), 0
    for part in parts:
        state.update(b"%d:" % len(part))
        step_bytes += _PART_BYTES + len(part)
        if step_bytes < _STEP_BYTES:
            state.update(part)
            continue
        step_bytes = 0
        for start in range(0, len(part) + 1, _STEP_BYTES):
            state.update(part[start : start + _STEP_BYTES])
            yield
    return int.from_bytes(state.digest(), "little") or 1


def _without_count(value: bytes) -> bytes:
    """Remove a HyperLogLog's cached count, which can differ between datacenters, and with fan-out."""
    if not value.startswith(_HLL_HEAD) or len(value) <= _HLL_COUNT.stop:
        return value
    return value[: _HLL_COUNT.start] + value[_HLL_COUNT.stop :]


def _score(text: bytes) -> bytes:
    """Normalise a score, because datastores print numbers differently. Adding 0.0 turns -0 into 0."""
    return repr(float(text) + 0.0).encode()
