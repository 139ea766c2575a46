"""The requests of clients whose history is checked. The same seed and the same outcomes give the same requests.

    workloads = Workloads(seed=1)
    request = workloads.next_request(client)      send it, from a simulator or over a socket
    workloads.record(Operation(...))              with its outcome; workloads.history collects them
    workloads.final_reads()                       after the faults have ended: one read of every key that was used

All clients share a few keys of each kind. A key is replaced after some replies or a few unknown writes, which keeps the
check fast. Every written value is unique. The keys of a transaction share a hash tag, so nodes need `hash_tag: "{}"`.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from tests.kit.operations import RELEASE, Operation, Outcome, Request, Transaction, Words, key_of
from tests.kit.redis_model import READS

REPLIES_PER_KEY = 150
UNKNOWN_PER_KEY = 4
TTLS_MS = (30, 100, 400, 1500, 3000)
LONGEST_TTL_S = max(TTLS_MS) / 1000

Choices = list[tuple[int, Request]]  # (weight, request)


def _registers(key: bytes, value: bytes, _ttl: bytes) -> Choices:
    return [(8, (b"GET", key)), (6, (b"SET", key, value)), (2, (b"GETSET", key, value)), (1, (b"DEL", key))]


def _counters(key: bytes, _value: bytes, _ttl: bytes) -> Choices:
    return [(3, (b"GET", key)), (5, (b"INCR", key)), (2, (b"INCRBY", key, b"5"))]


def _locks(key: bytes, value: bytes, _ttl: bytes) -> Choices:
    """Workloads.next_request adds the releases."""
    acquire = (b"SET", key, value, b"NX")
    return [(2, (b"GET", key)), (3, acquire), (2, (*acquire, b"PX", b"%d" % max(TTLS_MS)))]


def _queues(key: bytes, value: bytes, _ttl: bytes) -> Choices:
    return [(5, (b"LPUSH", key, value)), (5, (b"RPOP", key)), (1, (b"LRANGE", key, b"0", b"-1"))]


def _hashes(key: bytes, value: bytes, _ttl: bytes) -> Choices:
    return [(3, (b"HGETALL", key))] + [
        choice
        for field in (b"a", b"b", b"c")
        for choice in ((3, (b"HSET", key, field, value)), (1, (b"HGET", key, field)), (1, (b"HDEL", key, field)))
    ]


def _transactions(key: bytes, value: bytes, _ttl: bytes) -> Choices:
    """Two counters and two registers that change together."""
    a, b, x, y = (key + suffix for suffix in (b"a", b"b", b"x", b"y"))
    return [
        (3, Transaction(((b"INCR", a), (b"INCR", b)))),
        (3, Transaction(((b"SET", x, value), (b"INCR", a), (b"SET", y, value)))),
        (2, Transaction(tuple((b"GET", one) for one in (a, b, x, y)))),
        *((1, (b"GET", one)) for one in (a, b, x, y)),
    ]


def _expiring(key: bytes, value: bytes, ttl: bytes) -> Choices:
    """A session and a rate limiter. Most requests are reads, so that keys do reach their deadlines."""
    session, limiter = key + b"s", key + b"n"
    return [
        (8, (b"GET", session)),
        (3, (b"SET", session, value, b"NX", b"PX", ttl)),
        (1, (b"SET", session, value, b"PX", ttl)),
        (1, (b"PEXPIRE", session, ttl)),
        (6, (b"GET", limiter)),
        (2, Transaction(((b"INCR", limiter), (b"PEXPIRE", limiter, ttl)))),
    ]


class Kind(NamedTuple):
    choices: Callable[[bytes, bytes, bytes], Choices]
    keys: int = 3  # in use at a time
    read: Words = (b"GET",)  # the command that reads a whole key, without the key


KINDS = {
    "registers": Kind(_registers),
    "counters": Kind(_counters),
    "locks": Kind(_locks),
    "queues": Kind(_queues, read=(b"LRANGE", b"0", b"-1")),
    "hashes": Kind(_hashes, read=(b"HGETALL",)),
    "transactions": Kind(_transactions),
    "expiring": Kind(_expiring, keys=8),
}


class Workloads:
    """Not thread-safe. `prefix` keeps the keys of several runs on one cluster apart."""

    def __init__(self, seed: int, kinds: Iterable[str] = KINDS, prefix: str = "") -> None:
        self.history: list[Operation] = []
        self._kinds = {name: KINDS[name] for name in kinds}
        self._names = list(self._kinds)
        self._seed = seed
        self._prefix = prefix
        self._numbers = itertools.count(1)
        self._rngs: dict[int, random.Random] = {}
        self._in_use: dict[tuple[str, int], bytes] = {}  # (kind, slot) -> hash tag
        self._kind_of: dict[bytes, str] = {}  # by hash tag
        self._replies: Counter[bytes] = Counter()
        self._unknown: Counter[bytes] = Counter()
        self._releases: dict[int, Words] = {}  # by client, for the lock that it may hold

    def next_request(self, client: int) -> Request:
        if client not in self._rngs:
            self._rngs[client] = random.Random(f"{self._seed} {client}")
        rng = self._rngs[client]
        name = rng.choice(self._names)
        if name == "locks" and client in self._releases:
            return self._releases[client]
        kind = self._kinds[name]
        key = self._key(name, rng.randrange(kind.keys))
        choices = kind.choices(key, b"v%d" % next(self._numbers), b"%d" % rng.choice(TTLS_MS))
        weights, requests = zip(*choices, strict=True)
        return rng.choices(requests, weights)[0]

    def _key(self, name: str, slot: int) -> bytes:
        tag = self._in_use.get((name, slot))
        if tag is None or self._replies[tag] >= REPLIES_PER_KEY or self._unknown[tag] >= UNKNOWN_PER_KEY:
            tag = self._in_use[name, slot] = f"{{{self._prefix}{name}:{len(self._kind_of)}}}".encode()
            self._kind_of[tag] = name
        return tag

    def record(self, op: Operation) -> None:
        self.history.append(op)
        words = op.commands[0]
        tag = _tag_of(key_of(words))
        self._replies[tag] += op.outcome is Outcome.REPLY
        self._unknown[tag] += op.outcome is Outcome.UNKNOWN and words[0] not in READS
        if self._kind_of[tag] != "locks" or op.outcome is Outcome.REFUSED:
            return
        if words[0] == b"SET" and (op.outcome is Outcome.UNKNOWN or op.reply is not None):
            self._releases[op.client] = (b"EVAL", RELEASE, b"1", words[1], words[2])
        elif words[0] == b"EVAL":
            del self._releases[op.client]

    def final_reads(self) -> list[Words]:
        """They reveal lost writes, and refused writes that took effect after the clients had left the key."""
        keys = dict.fromkeys(key_of(words) for op in self.history for words in op.commands)
        reads = (self._kinds[self._kind_of[_tag_of(key)]].read for key in keys)
        return [(name, key, *rest) for key, (name, *rest) in zip(keys, reads, strict=True)]


def _tag_of(key: bytes) -> bytes:
    return key[: key.index(b"}") + 1]
