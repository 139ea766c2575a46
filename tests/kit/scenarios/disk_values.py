"""Moves random values between a disk store and Redis with DUMP and RESTORE, in both directions."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence

from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import Resp

Words = tuple[bytes, ...]
READS: dict[bytes, list[Words]] = {
    b"string": [(b"GET", b"")],
    b"list": [(b"LRANGE", b"", b"0", b"-1")],
    b"set": [(b"SORT", b"", b"ALPHA")],
    b"zset": [(b"ZRANGE", b"", b"0", b"-1", b"WITHSCORES")],
    b"hash": [(b"HGETALL", b"")],
    b"stream": [(b"XRANGE", b"", b"-", b"+"), (b"XPENDING", b"", b"readers")],
}


def text(rng: random.Random, longest: int = 20_000) -> bytes:
    """In each form that a datastore has for one."""
    size = rng.choice((0, 1, 10, 63, 64, 100, min(longest, 16_383), longest))
    number = b"%d" % (rng.choice((1, -1)) * rng.getrandbits(rng.choice((6, 8, 13, 16, 24, 32, 63))))
    return rng.choice((number, number, rng.randbytes(size), b"ab" * (size // 2)))


def making(rng: random.Random, key: bytes) -> Iterator[Words]:
    kind, size = rng.randrange(10), rng.choice((1, 3, 20, 129, 600))
    longest = rng.choice((8, 60, 300))
    texts = [text(rng, longest)[:longest] for _ in range(size)]
    numbers = [b"%d" % rng.getrandbits(rng.choice((7, 15, 31, 62))) for _ in range(size)]
    scores = [rng.choice((b"1", b"-2.5", b"inf", b"1e100", b"%r" % rng.random())) for _ in range(size)]
    if kind < 7:
        yield (
            (b"SET", key, text(rng)),
            (b"RPUSH", key, *texts, text(rng)),
            (b"SADD", key, *rng.choice((texts, numbers))),
            (b"ZADD", key, *(word for pair in zip(scores, texts, strict=True) for word in pair)),
            (b"HSET", key, *(word for pair in zip(numbers, texts, strict=True) for word in pair)),
            (b"PFADD", key, *texts),
            (b"SETBIT", key, b"%d" % rng.randrange(1 << 20), b"1"),
        )[kind]
    elif kind == 7:
        yield (b"GEOADD", key, b"13.4", b"52.5", texts[0])
    else:
        yield from ((b"XADD", key, b"%d-1" % (at + 1), b"field", one) for at, one in enumerate(texts[:150]))
        yield (b"XGROUP", b"CREATE", key, b"readers", b"0")
        yield (b"XREADGROUP", b"GROUP", b"readers", b"one", b"COUNT", b"2", b"STREAMS", key, b">")
    if rng.random() < 0.3:
        yield (b"PEXPIREAT", key, b"%d" % rng.randrange(1 << 42, 1 << 43))


def held(store: Resp, keys: Sequence[bytes]) -> list[object]:
    found = []
    for key, kind in zip(keys, many(store, [(b"TYPE", key) for key in keys]), strict=True):
        reads = [tuple(word or key for word in words) for words in READS.get(kind, [])]
        expiry, *values = many(store, [(b"PEXPIRETIME", key), *reads])
        if kind == b"hash":
            values = sorted(zip(values[0][::2], values[0][1::2], strict=True))
        elif kind == b"set":
            values = sorted(values[0])
        elif kind == b"zset":
            values = list(zip(values[0][::2], map(float, values[0][1::2]), strict=True))
        found.append((kind, expiry, values))
    return found


def carry(source: Resp, target: Resp, keys: Sequence[bytes]) -> int:
    """Refusals."""
    dumps, expiries = (many(source, [(name, key) for key in keys]) for name in (b"DUMP", b"PEXPIRETIME"))
    rows = zip(keys, expiries, dumps, strict=True)
    said = many(target, [(b"RESTORE", key, b"%d" % max(at, 0), dump, b"REPLACE", b"ABSTTL") for key, at, dump in rows])
    return sum(reply != b"OK" for reply in said)


def both_ways(store: DiskStore, other: Resp, count: int, seed: int) -> int:
    """Values that are refused, or are others afterwards: from the store to the server, and back from there."""
    rng, keys = random.Random(seed), [b"value:%d" % number for number in range(count)]
    commands = [words for key in keys for words in making(rng, key)]
    other.call("FLUSHALL")
    assert not any(isinstance(reply, Exception) for reply in many(other, commands))
    wanted, wrong = held(other, keys), 0
    for is_from_store in (True, False):
        with store.connect() as ours:
            ours.call("FLUSHALL")
            if is_from_store:
                many(ours, commands)
            else:
                many(other, [(b"FLUSHALL",), *commands])
                wrong += carry(other, ours, keys)
        store.checkpoint()
        with store.crash().connect() as ours:
            if is_from_store:
                other.call("FLUSHALL")
                wrong += carry(ours, other, keys)
            wrong += sum(
                one != two for one, two in zip(held(other if is_from_store else ours, keys), wanted, strict=True)
            )
    return wrong
