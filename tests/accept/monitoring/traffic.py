"""A light, steady mix of requests, so that every plot and list of the monitoring has something to show."""

import contextlib
import itertools
import random
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.kit.nodes import Node

HOT_KEY = "<script>alert(1)</script>"
BIG_KEY = "<img src=x onerror=alert(2)>"
SLOW_SCRIPT = "local n = 0 for i = 1, 5000000 do n = n + i end return redis.call('ZCARD', KEYS[1])"
SESSIONS = 3000
REST_S = 0.02


def fill(node: Node) -> None:
    with node.connect(30) as client:
        client.call("MSET", *(word for number in range(SESSIONS) for word in (f"session:{number}", "x" * 200)))
        client.call("ZADD", "leaderboard", *(word for number in range(20_000) for word in (number, f"player:{number}")))
        client.call("RPUSH", "jobs:mail", *(f"job {number:060}" for number in range(5000)))
        client.call("SET", BIG_KEY, "x" * 100_000)
        client.call("EVAL", SLOW_SCRIPT, 1, "leaderboard")


@contextlib.contextmanager
def traffic(nodes: Sequence[Node]) -> Iterator[None]:
    stop = threading.Event()

    def run(node: Node) -> None:
        rng = random.Random(node.host)
        with node.connect(30) as client:
            for turn in itertools.takewhile(lambda _: not stop.wait(REST_S), itertools.count()):
                commands = [("GET", f"session:{rng.randrange(SESSIONS)}") for _ in range(10)]
                commands += [("GET", "config:flags")] * 4 + [("GET", HOT_KEY)] * 2
                commands += [("INCR", "page:views"), ("SET", commands[0][1], "y" * 200)] if turn % 4 == 0 else []
                for words in commands:
                    client.send(*words)
                for _ in commands:
                    client.reply()

    with ThreadPoolExecutor(len(nodes)) as pool:
        clients = [pool.submit(run, node) for node in nodes]
        try:
            yield
        finally:
            stop.set()
        for client in clients:
            client.result()
