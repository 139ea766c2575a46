"""Grows three racks from two to three nodes and shrinks them again, under load.

One client sends GET and SET at half the rate that it reaches with eight requests in flight. Its latency counts from
the time at which each request was due. Other clients record a history at DC_QUORUM.
"""

import argparse
import contextlib
import select
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence

from tests.kit.nodes import Node, Resp
from tests.kit.one_node import Findings
from tests.kit.scenarios import moves

TOPIC = "moves"
TITLE = "a cluster grows and shrinks under load without an error, and at most doubles its p99 latency"
SHORT = "--keys 5000"
ALONE = True
DEPTH, MEASURE_S = 8, 5.0
BUSY_KEYS = 1000


def send(client: Resp, number: int) -> None:
    key = b"key:%d" % (number * 7 % BUSY_KEYS)
    client.send(*(("set", key, b"x" * 100) if number % 2 else ("get", key)))


def highest_rate(node: Node) -> float:
    with node.connect(30) as client:
        began_s, count = time.monotonic(), 0
        while time.monotonic() < began_s + MEASURE_S / 2:
            for number in range(count, count + DEPTH):
                send(client, number)
            count += len([client.reply() for _ in range(DEPTH)])
        return count / (time.monotonic() - began_s)


@contextlib.contextmanager
def paced(node: Node, rate: float, errors: list[object]) -> Iterator[list[float]]:
    """Gives the latencies in seconds, which are sorted after the block."""
    latencies, stop = list[float](), threading.Event()

    def run() -> None:
        with node.connect(30) as client:
            due, began_s, number = deque[float](), time.monotonic(), 0
            while due or not stop.is_set():
                while not stop.is_set() and (at_s := began_s + number / rate) <= time.monotonic():
                    send(client, number)
                    due.append(at_s)
                    number += 1
                if select.select([client.sock], [], [], max(began_s + number / rate - time.monotonic(), 0.0002))[0]:
                    client.reader.feed(client.sock.recv(1 << 16))
                    while (reply := client.reader.gets()) is not False:
                        latencies.append(time.monotonic() - due.popleft())
                        errors.extend([reply] * isinstance(reply, Exception))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield latencies
    finally:
        stop.set()
        thread.join()
        latencies.sort()


def p99_ms(latencies: Sequence[float]) -> float:
    return 1000 * latencies[len(latencies) * 99 // 100]


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="moves_load", description=TITLE)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--rate", type=int, default=2 << 20, help="of the copy, in bytes per second and node")
    options, findings = parser.parse_known_args(argv)[0], Findings()
    errors: list[object] = []
    with moves.own_nodes() as nodes:
        members = moves.started(nodes, {"dc1": {"r1": 2, "r2": 2, "r3": 2}})
        first, keys = members[0], [b"key:%d" % number for number in range(options.keys)]
        with first.connect(30) as client:
            moves.store_all(client, ((key, b"x" * 100) for key in keys))
        new = moves.start_waiting(nodes, first, [("dc1", rack) for rack in ("r1", "r2", "r3")])
        rate, deleted = highest_rate(first) / 2, keys[-2000:]
        with moves.checked_load(members[1:3], "DC_QUORUM"):
            with paced(first, rate, errors) as at_rest:
                time.sleep(MEASURE_S)
            for name, changes in (("grow", {"add": new}), ("shrink", {"remove": new})):
                with paced(first, rate, errors) as moving:
                    took_s = moves.change(first, **changes, rate=options.rate)
                first.call("del", *deleted)
                findings.goal(
                    p99_ms(moving) <= 2 * p99_ms(at_rest),
                    f"{name}: {took_s:.1f} s at {rate:.0f} requests/s; p99 {p99_ms(moving):.1f} ms, and "
                    f"{p99_ms(at_rest):.1f} ms at rest; the longest wait is {1000 * moving[-1]:.0f} ms",
                )
        findings.check(not errors, f"{len(errors)} errors {errors[:3] or ''}; the history keeps the contract")
        size, returned = first.call("dbsize"), first.call("exists", *deleted)
        findings.check(size == len(keys) - len(deleted), f"DBSIZE is {size}, of {len(keys) - len(deleted)}")
        findings.check(not returned, f"{returned} deleted keys have returned")
    return findings.code
