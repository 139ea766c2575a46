"""Measures the calls per second of clients that share queues and locks."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import hiredis

from tests.kit.load.crowd import Address, Client, Drive, drive, in_processes

PROCESSES = 3
CLIENTS = 4  # of a process
KEYS = 20
COUNT = "return redis.call('incr', KEYS[1])"

Words = tuple[str | int, ...]


def count_by_script(call: int, client: str) -> Words:
    return "EVAL", COUNT, 1, f"count:{call % KEYS}"


def set_new(call: int, client: str) -> Words:
    return "SET", f"new:{client}:{call}", client, "NX"


def push_and_pop(call: int, client: str) -> Words:
    key = f"list:{call // 2 % KEYS}"
    return ("RPOP", key) if call % 2 else ("LPUSH", key, client)


CALLS: Mapping[str, Callable[[int, str], Words]] = {
    "EVAL": count_by_script,
    "SET NX": set_new,
    "LPUSH, RPOP": push_and_pop,
}


@dataclass
class Turn:
    """What all clients have seen in one turn."""

    calls_s: float
    p50_ms: float
    p99_ms: float
    errors: Counter[str]


def take_turn(words_of: Callable[[int, str], Words], nodes: Sequence[Address], seconds: float, name: str) -> Turn:
    """All clients ask for so long, spread over these nodes."""
    end_s = time.monotonic() + seconds

    def run(process: int) -> tuple[Drive, Counter[str]]:
        errors: Counter[str] = Counter()
        numbers = range(process * CLIENTS, (process + 1) * CLIENTS)
        found = drive(
            (nodes[number % len(nodes)], caller(words_of, f"{name}{number}", end_s, errors)) for number in numbers
        )
        return found, errors + found.lost

    parts = in_processes(PROCESSES, run)
    waited_s = sorted(itertools.chain.from_iterable(found.waited_s for found, _ in parts))
    lasted_s = max(found.ended_s for found, _ in parts) - min(found.began_s for found, _ in parts)
    p50_ms, p99_ms = (1000 * waited_s[int(len(waited_s) * share)] for share in (0.5, 0.99))
    return Turn(len(waited_s) / lasted_s, p50_ms, p99_ms, sum((errors for _, errors in parts), Counter()))


def caller(words_of: Callable[[int, str], Words], name: str, end_s: float, errors: Counter[str]) -> Client:
    for call in itertools.count():
        (answer,) = yield hiredis.pack_command(words_of(call, name)), 1
        if isinstance(answer, Exception):
            errors[str(answer)] += 1
        if time.monotonic() > end_s:
            return
