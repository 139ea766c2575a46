"""Large data sets of all types, and a comparison that reads them with ordinary commands."""

import argparse
import hashlib
import random
from collections.abc import Iterator, Sequence

import hiredis

from tests.kit import rdb_values as kit
from tests.kit.cluster import READ_WHOLE, RESERVED, canonical
from tests.kit.nodes import Node, Resp

PREFIX = b"many:"
STEP = 2000
TYPES = dict(enumerate((b"hash", b"list", b"set", b"zset", b"stream")))  # by the last digit of a key's number


def key_count(argv: Sequence[str], title: str, default: int) -> int:
    parser = argparse.ArgumentParser(description=title)
    parser.add_argument("--keys", type=int, default=default)
    return parser.parse_args(argv).keys


def commands_of(number: int) -> Iterator[tuple]:
    """Yield the commands for one key. Four of ten keys are strings of 100 bytes, and one of seven expires."""
    key, text = PREFIX + b"%d" % number, random.Random(number).randbytes(50).hex()
    yield {
        0: ("HSET", key, "name", text, "number", number),
        1: ("RPUSH", key, text, number, "last"),
        2: ("SADD", key, text, number),
        3: ("ZADD", key, number / 8, text, -1, "first"),
        4: ("XADD", key, f"{number}-1", "text", text),
        5: ("PFADD", key, text, number),
    }.get(number % 10, ("SET", key, text))
    if number % 7 == 0:
        yield "PEXPIREAT", key, kit.FAR_MS + number


def pipeline(link: Resp, commands: Sequence[tuple]) -> list:
    link.send_raw(b"".join(map(hiredis.pack_command, commands)))
    return [link.reply() for _ in commands]


def steps(first: int, end: int) -> Iterator[range]:
    return (range(start, min(start + STEP, end)) for start in range(first, end, STEP))


def fill(link: Resp, first: int, end: int) -> None:
    for numbers in steps(first, end):
        replies = pipeline(link, [words for number in numbers for words in commands_of(number)])
        assert not [reply for reply in replies if isinstance(reply, Exception)]


def copy(source: Resp, target: Resp, first: int, end: int) -> None:
    """Copy keys that `fill` has written. For a cluster this is faster, because RESTORE needs no leader."""
    for numbers in steps(first, end):
        keys = [PREFIX + b"%d" % number for number in numbers]
        found = pipeline(source, [(command, key) for key in keys for command in ("PEXPIRETIME", "DUMP")])
        rows = zip(keys, found[::2], found[1::2], strict=True)
        replies = pipeline(target, [("RESTORE", key, max(ms, 0), dump, "REPLACE", "ABSTTL") for key, ms, dump in rows])
        assert set(replies) == {b"OK"}


def digests(link: Resp, count: int) -> list[bytes]:
    """Return a digest of the value and expiry of each key. A key of another type gives an error, which differs."""
    found = []
    for numbers in steps(0, count):
        reads = [(PREFIX + b"%d" % number, READ_WHOLE[TYPES.get(number % 10, b"string")]) for number in numbers]
        values = pipeline(link, [(read[0], key, *read[1:]) for key, read in reads])
        expiries = pipeline(link, [("PEXPIRETIME", key) for key, _ in reads])
        for number, value, expiry in zip(numbers, values, expiries, strict=True):
            kind = TYPES.get(number % 10) if isinstance(value, list) else None
            found.append(hashlib.sha1(repr((canonical(kind, value), expiry)).encode()).digest())
    return found


def differing(link: Resp, expected: list[bytes]) -> int:
    return sum(one != other for one, other in zip(digests(link, len(expected)), expected, strict=True))


def keys_in(nodes: Sequence[Node]) -> int:
    """Return the number of clients' keys in the datastores of these nodes."""
    total = 0
    for node in nodes:
        with node.store() as store:
            total += store.call("DBSIZE") - len(store.call("KEYS", RESERVED + b"*"))
    return total
