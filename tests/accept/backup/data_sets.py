"""Large data sets of all types, and a comparison that reads them with ordinary commands."""

import argparse
import hashlib
import random
from collections.abc import Iterator, Sequence

from tests.kit import rdb_values as kit
from tests.kit.nodes import Node, Resp

PREFIX = b"many:"
STEP = 2000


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


def fill(link: Resp, first: int, end: int) -> None:
    for start in range(first, end, STEP):
        kit.run(link, [words for number in range(start, min(start + STEP, end)) for words in commands_of(number)])


def digests(link: Resp, count: int) -> list[bytes]:
    """Return a digest of the type, value and expiry of each key."""
    found = []
    for start in range(0, count, STEP):
        values = kit.values_of(link, [PREFIX + b"%d" % number for number in range(start, min(start + STEP, count))])
        found += [hashlib.sha1(repr(value).encode()).digest() for value in values.values()]
    return found


def differing(link: Resp, expected: list[bytes]) -> int:
    return sum(one != other for one, other in zip(digests(link, len(expected)), expected, strict=True))


def keys_in(nodes: Sequence[Node]) -> int:
    """Return the number of keys in the datastores of these nodes."""
    total = 0
    for node in nodes:
        with node.store() as store:
            total += store.call("DBSIZE")
    return total
