"""Measures how two datacenters use a link with a round trip of 200 ms: lag, bytes per write, and a full sync.

Packets pass the relay of tests/kit/lossy_network.py, so TCP Reno sees the delay and the loss. A write is a SET of 110
bytes in RESP. Its value is random hexadecimal text, which compresses to half, or random bytes, which do not.
"""

import argparse
import contextlib
import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence

import hiredis

from tests.accept.active.paced import Words, paced
from tests.kit import lossy_network
from tests.kit.cluster import Cluster, is_normal, many, running_cluster
from tests.kit.lossy_network import Network, Shape
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "active"
TITLE = "a distant and lossy link carries 3,000 writes a second, and fills a new datacenter at 30,000 keys a second"
SHORT = "--parts text sync --link-seconds 3 --keys 100000"
ALONE = True
LAYOUT = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
RATE, LAG_S, BYTES_MOST, KEYS_PER_S = 3000, 2, 180, 30_000
WRITE_BYTES, VALUE_BYTES = 110, 70
VALUES: dict[str, Callable[[random.Random], bytes]] = {
    "text": lambda rng: rng.randbytes(VALUE_BYTES // 2).hex().encode(),
    "bytes": lambda rng: rng.randbytes(VALUE_BYTES),
}


def writes(kind: str) -> Iterator[Words]:
    rng = random.Random(0)
    for number in itertools.count():
        yield b"SET", b"key:%09d" % number, VALUES[kind](rng)


@contextlib.contextmanager
def linked(loss: float, settings: dict[str, str]) -> Iterator[tuple[Cluster, Network]]:
    with lossy_network.lossy_network() as network:
        shape = Shape(round_trip_ms=200, loss=loss)
        with running_cluster(
            LAYOUT, prepare=lambda nodes: network.connect(nodes, shape), replication="log", **settings
        ) as cluster:
            yield cluster, network


def size_of(node: Node) -> int:
    """Count the keys in the node's datastore, without the position of its one shard."""
    with node.store() as store:
        return int(store.call("DBSIZE")) - 1


def steady(cluster: Cluster, kind: str, seconds: float) -> tuple[int, list[float]]:
    """Write new keys in dc1. Return their number, and samples of the age of the oldest one that dc2 lacks."""
    near, far = cluster.nodes
    acknowledged_s: list[float] = []
    lags: list[float] = []
    has_ended = threading.Event()

    def watch() -> None:
        while True:
            is_last, arrived = has_ended.is_set(), max(size_of(far), 0)
            waiting = acknowledged_s[arrived : arrived + 1]
            lags.append(time.monotonic() - waiting[0] if waiting else 0)
            if is_last and (not waiting or lags[-1] > 60):
                return
            time.sleep(0.05)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        with near.connect(30) as client:
            for replies in paced([client], writes(kind).__next__, RATE, seconds):
                assert {reply for _, reply in replies} <= {b"OK"}, replies[:3]
                acknowledged_s += [time.monotonic()] * len(replies)
    finally:
        has_ended.set()
        watcher.join()
    return len(acknowledged_s), sorted(lags)


def check_steady(findings: Findings, kind: str, seconds: float, settings: dict[str, str]) -> None:
    with linked(0.01, settings) as (cluster, network):
        before = network.sent_bytes()
        count, lags = steady(cluster, kind, seconds)
        out, back = ((sent - before[name]) / count for name, sent in network.sent_bytes().items())
        lag = f"median lag {lags[len(lags) // 2]:.2f} s, highest {lags[-1]:.2f} s"
        is_good = lags[-1] < LAG_S and count > 0.98 * RATE * seconds
        findings.check(is_good, f"1 % loss, values of {kind}: {count / seconds:.0f} writes a second, {lag}")
        line = f"a write costs {out:.0f} bytes, and {back:.0f} in the other direction, with all headers"
        findings.check(out + back < BYTES_MOST, f"values of {kind}: {line}")


def check_full_sync(findings: Findings, keys: int, loss: float, settings: dict[str, str]) -> None:
    """dc2 stops, loses its files and its keys, and starts again. The rate counts from the first key that arrives."""
    with linked(loss, settings) as (cluster, _):
        near, far = cluster.nodes
        far.stop()
        with near.connect(60) as client:
            assert set(many(client, list(itertools.islice(writes("text"), keys)))) == {b"OK"}
        far.conf["data_dir"] = str(far.directory / "new")
        started_s = time.monotonic()
        far.start(wait=False)
        wait_for(lambda: size_of(far) > 0, 30, "the first keys")
        began_s = time.monotonic()
        wait_for(lambda: size_of(far) >= keys and is_normal(far), 30 + keys / 3000, "the full sync", poll_s=0.1)
        rate = keys / (time.monotonic() - began_s)
        line = f"{loss * 100:.0f} % loss: a new datacenter got {keys} keys at {rate:.0f} a second"
        line += f", the first {began_s - started_s:.1f} s after its start"
        if loss:  # Reno limits each connection to about 90 kB/s
            print("    ", line)
        else:
            findings.goal(rate >= KEYS_PER_S, line)
        with near.store() as one, far.store() as other:
            sample = [(b"GET", b"key:%09d" % number) for number in range(0, keys, 97)]
            findings.check(many(one, sample) == many(other, sample), f"{len(sample)} sampled keys are equal")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parts = (*VALUES, "sync", "lossy-sync")
    parser.add_argument("--parts", choices=parts, nargs="+", default=parts)
    parser.add_argument("--link-seconds", type=float, default=60)
    parser.add_argument("--keys", type=int, default=600_000)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of every node")
    options, findings = parser.parse_known_args(argv)[0], Findings()
    if not lossy_network.is_usable():
        print("packet loss needs root, ip and a tun device")
        return SKIPPED
    assert len(hiredis.pack_command(next(writes("text")))) == WRITE_BYTES
    settings = dict(one.split("=", 1) for one in options.set)
    for kind in (kind for kind in VALUES if kind in options.parts):
        check_steady(findings, kind, options.link_seconds, settings)
    if "sync" in options.parts:
        check_full_sync(findings, options.keys, 0, settings)
    if "lossy-sync" in options.parts:
        check_full_sync(findings, options.keys // 5, 0.01, settings)
    return findings.code
