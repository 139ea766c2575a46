"""Writes as fast as nodes take them, through connections that may be lost, and what every key must hold afterwards.

    with FullLoad(addresses, seed=7) as load:       a process of its own; pipelines of DEPTH writes, one a connection
        ...                                         nodes are hurt meanwhile
    load.tally.bounds()[b"full:count:5"]            (least, most) that INCR may have made of it

The pipelines are made before the load begins and chosen by chance. Of each is known how often all of it was
acknowledged, and how often an answer was an error or missing: so what may have been executed is known for every key,
without a ledger of single requests. Nothing is sent twice.
"""

from __future__ import annotations

import multiprocessing
import random
import select
import socket
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Self

import hiredis

Address = tuple[str, int]
PREFIX = b"full:"
KEYS = 20_000  # of each kind
DEPTH = 50
PIPELINES = 1200
CONNECTIONS = 12
READ_BYTES = 65536
AGAIN_S = 0.05
LAST_S = 15.0  # for answers after the load has ended
ERRORS_KEPT = 80  # characters

ADDS: dict[str, Callable[[bytes, int], tuple[Any, ...]]] = {
    "count": lambda key, _mark: ("INCR", key),
    "list": lambda key, mark: ("LPUSH", key, mark),
    "zset": lambda key, _mark: ("ZINCRBY", key, 1, "member"),
}
"""Kinds whose value counts the writes; `mark` is a number that no other write of the pipelines has."""
SETS: dict[str, Callable[[bytes, int], tuple[Any, ...]]] = {
    "text": lambda key, mark: ("SET", key, mark) if mark % 8 else ("DEL", key),
    "hash": lambda key, mark: ("HSET", key, f"field{mark % 5}", mark),
}
KINDS = {**ADDS, **SETS}


@dataclass
class Tally:
    """What was answered."""

    seed: int
    keys: int
    kinds: Sequence[str]
    done: Counter[int] = field(default_factory=Counter)  # by pipeline: all of it acknowledged
    unsure: Counter[int] = field(default_factory=Counter)  # something else
    errors: Counter[str] = field(default_factory=Counter)
    lost: int = 0  # connections
    began_s: float = 0.0
    ended_s: float = 0.0  # time.monotonic() of the last answer

    @property
    def acknowledged(self) -> int:
        return self.done.total() * DEPTH

    @property
    def rate(self) -> float:
        return self.acknowledged / max(0.001, self.ended_s - self.began_s)

    def bounds(self) -> dict[bytes, tuple[int, int]]:
        """How many writes each key that counts them has got, at least and at most."""
        least, most = Counter[bytes](), Counter[bytes]()
        for place, pipeline in enumerate(pipelines(self.seed, self.keys, tuple(self.kinds))):
            done, unsure = self.done[place], self.unsure[place]
            for kind, key, _ in pipeline if done or unsure else ():
                if kind in ADDS:
                    least[key] += done
                    most[key] += done + unsure
        return {key: (least[key], count) for key, count in most.items()}


@lru_cache(1)
def pipelines(seed: int, keys: int, kinds: Sequence[str]) -> list[list[tuple[str, bytes, int]]]:
    """(kind, key, mark) of every write of every pipeline."""
    rng = random.Random(seed)
    made = []
    for first in range(0, PIPELINES * DEPTH, DEPTH):
        chosen = rng.choices(kinds, k=DEPTH)
        made.append([
            (kind, b"%b%b:%d" % (PREFIX, kind.encode(), rng.randrange(keys)), first + place)
            for place, kind in enumerate(chosen)
        ])  # fmt: skip
    return made


class Link:
    """One connection, which is made anew when it is lost."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.sock: socket.socket | None = None
        self.pipeline = -1
        self.left = 0  # answers
        self.has_error = False
        self.again_s = 0.0

    def open(self, now_s: float) -> bool:
        try:
            self.sock = socket.create_connection(self.address, timeout=1.0)
        except OSError:
            self.again_s = now_s + AGAIN_S
            return False
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock.settimeout(LAST_S)
        return True

    def send(self, pipeline: int, data: bytes) -> bool:
        assert self.sock is not None
        self.pipeline, self.left, self.has_error = pipeline, DEPTH, False
        try:
            self.sock.sendall(data)
        except OSError:
            return False
        return True

    def receive(self, tally: Tally) -> bool:
        """Whether the connection lives. An answer is one line, or two that begin with `$`."""
        assert self.sock is not None
        try:
            data = self.sock.recv(READ_BYTES)
        except OSError:
            data = b""
        if not data:  # it may be between two pipelines
            return False
        self.left -= data.count(b"\n") - data.count(b"$")
        if b"-" in data:
            for line in data.split(b"\r\n"):
                if line.startswith(b"-"):
                    self.has_error = True
                    tally.errors[line[:ERRORS_KEPT].decode(errors="replace")] += 1
        if self.left == 0:
            (tally.unsure if self.has_error else tally.done)[self.pipeline] += 1
        return True

    def close(self, tally: Tally) -> None:
        if self.left:
            tally.unsure[self.pipeline] += 1
            tally.lost += 1
            self.left = 0
        if self.sock is not None:
            self.sock.close()
            self.sock = None


def run(
    addresses: Sequence[Address],
    tally: Tally,
    connections: int,
    rest_s: float,
    is_over: Callable[[], bool],
    began: Callable[[], object],
) -> None:
    """Until told to end, and everything is answered; `began` is called when the first writes leave. A connection rests
    for `rest_s` between two pipelines."""
    pool = [
        b"".join(hiredis.pack_command(tuple(map(_word, KINDS[kind](key, mark)))) for kind, key, mark in pipeline)
        for pipeline in pipelines(tally.seed, tally.keys, tuple(tally.kinds))
    ]
    rng = random.Random()
    poll = select.epoll()
    links = [Link(addresses[place % len(addresses)]) for place in range(connections)]
    by_number: dict[int, Link] = {}
    end_s = 0.0

    def lose(link: Link) -> None:
        if link.sock is not None:
            by_number.pop(link.sock.fileno(), None)
        link.close(tally)

    tally.began_s = time.monotonic()
    began()
    while True:
        now_s = time.monotonic()
        if not end_s and is_over():
            end_s = now_s + LAST_S
        for link in links if not end_s else ():
            if link.sock is None and now_s >= link.again_s and link.open(now_s):
                assert link.sock is not None
                by_number[link.sock.fileno()] = link
                poll.register(link.sock, select.EPOLLIN)
            if link.sock is not None and not link.left and now_s >= link.again_s:
                pipeline = rng.randrange(len(pool))
                if not link.send(pipeline, pool[pipeline]):
                    lose(link)
        if end_s and (now_s > end_s or not any(link.left for link in links)):
            break
        for number, _ in poll.poll(0.02):
            link = by_number[number]
            if not link.receive(tally):
                lose(link)
            elif not link.left:
                link.again_s = now_s + rest_s
            tally.ended_s = time.monotonic()
    for link in links:
        lose(link)


def _word(word: object) -> bytes | str:
    return word if isinstance(word, bytes) else str(word)


class FullLoad:
    """A load in a process of its own, from `with` to its end."""

    def __init__(
        self,
        addresses: Sequence[Address],
        *,
        seed: int = 1,
        keys: int = KEYS,
        kinds: Sequence[str] = tuple(KINDS),
        connections: int = CONNECTIONS,
        rest_s: float = 0.0,
    ) -> None:
        self.tally = Tally(seed, keys, tuple(kinds))
        pipelines(seed, keys, tuple(kinds))  # before the fork, once for both processes
        self._connections, self._rest_s = connections, rest_s
        context = multiprocessing.get_context("fork")
        self._began, self._over = context.Event(), context.Event()
        self._ours, theirs = context.Pipe()
        self._process = context.Process(target=self._run, args=(addresses, theirs), daemon=True)

    def _run(self, addresses: Sequence[Address], results: Any) -> None:
        run(addresses, self.tally, self._connections, self._rest_s, self._over.is_set, self._began.set)
        results.send(self.tally)

    def __enter__(self) -> Self:
        self._process.start()
        if not self._began.wait(LAST_S):
            raise TimeoutError("the load has not begun")
        return self

    def __exit__(self, *_exc: object) -> None:
        self._over.set()
        if self._ours.poll(2 * LAST_S):
            self.tally = self._ours.recv()
        self._process.join(5.0)
        self._process.kill()
