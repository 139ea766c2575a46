"""Clients at every node at once, on the same keys, as fast as the nodes take it; then again while parts are killed.

Within a datacenter no number of incr is given twice, none that was given is lost, of all who add a key one is told
STORED, and a count by gets and cas is exact. Whatever set, delete, append and touch do to each other, the replicas of
all datacenters end equal. Of a datacenter with one rack only that is asked after faults: another one stands in for it.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, wait

from tests.accept.memcached.memcached_faults import Stores, cluster_with_stores, kill_memcached, kill_node
from tests.kit.cluster import Cluster, is_normal
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.memcached_commands import add_replication_option

TOPIC = "memcached"
TITLE = "counts, locks and races through all nodes at once"
SHORT = "--short --layout 2x2x1"
LAYOUTS = {
    "3x2": {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}},
    "2x1x2": {"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}},
    "2x2x1": {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o", "r2": "o"}},
}
COUNTERS = [b"count:%d" % number for number in range(8)]
RACED = [b"raced:%d" % number for number in range(300)]
SWAPPED = b"swapped"
RACES = (
    b"set %b 0 0 4\r\n%04d", b"set %b 1 9000 4\r\n%04d", b"append %b 0 0 4\r\n%04d", b"replace %b 2 0 4\r\n%04d",
    b"add %b 3 0 4\r\n%04d", b"incr %b %d", b"touch %b 9%04d", b"md %b O%d", b"ms %b 4 T9000\r\n%04d", b"mg %b c O%d",
)  # fmt: skip
PIPELINE, EQUAL_S = 40, 30.0


def work(host: str, counts: bool, seconds: float, seed: int) -> Counter[tuple[bytes, ...]]:
    """What it was told: (key, reply), and for what has an unknown outcome (key, "?")."""
    rng, told, end_s, lock = random.Random(seed), Counter[tuple[bytes, ...]](), time.monotonic() + seconds, 0
    while time.monotonic() < end_s:
        asked: list[tuple[bytes, bytes]] = []
        try:
            with Text(host) as client:
                while time.monotonic() < end_s:
                    races = rng.choices(RACES, k=PIPELINE)
                    asked = [(b"", text % (rng.choice(RACED), rng.randrange(9999))) for text in races]
                    if counts:
                        lock, words = lock + 1, client.call(b"gets " + SWAPPED).split()
                        asked += [(key, b"incr %b 1" % key) for key in COUNTERS]
                        asked.append((b"lock:%d" % lock, b"add lock:%d 0 0 1\r\nx" % lock))
                        if len(words) > 1:
                            asked.append((SWAPPED, b"cas %b 0 0 9 %b\r\n%09d" % (SWAPPED, words[4], int(words[5]) + 1)))
                    client.sock.sendall(b"".join(text + b"\r\n" for _, text in asked))
                    while asked:
                        reply = client.reply()
                        key = asked.pop(0)[0]
                        told[key, b"?" if reply.startswith(b"SERVER_ERROR") else reply[:-2] * bool(key)] += 1
        except OSError:
            told.update((key, b"?") for key, _ in asked)
            time.sleep(0.05)
    return told


def unequal(cluster: Cluster, stores: Stores) -> list[str]:
    keys, held = [*COUNTERS, SWAPPED, *RACED], {}
    for node, store in stores.items():
        with store.connect() as text:
            held[node] = text.get(keys)
    values = {key: [held[node].get(key) for node in cluster.owners(key)] for key in keys}
    return [f"{key!r}: {found!r:.200}" for key, found in values.items() if len(set(found)) > 1]


def inexact(told: Counter[tuple[bytes, ...]], found: dict[bytes, bytes]) -> list[str]:
    problems = [
        f"{key!r}: {reply!r} {times} times"
        for (key, reply), times in told.items()
        if times > 1 and (reply.isdigit() or (reply == b"STORED" and key != SWAPPED))
    ]
    for key in (*COUNTERS, SWAPPED):
        given = told[key, b"STORED"] + sum(one == key and reply.isdigit() for one, reply in told)
        if not given <= int(found.get(key, -1)) <= given + told[key, b"?"]:
            problems.append(f"{key!r} is {found.get(key)!r} after {given} and {told[key, b'?']} unknown")
    return problems


def strike(cluster: Cluster, stores: Stores, rng: random.Random) -> None:
    node, how = rng.choice(cluster.nodes), rng.choice(("io[0]", "replication", kill_node, kill_memcached))
    if isinstance(how, str):
        os.kill(node.pid_of(how), signal.SIGKILL)
    else:
        for _ in how(node, stores[node]):
            time.sleep(1)
    time.sleep(2)
    wait_for(lambda: all(one.states() == {"running"} and is_normal(one) for one in cluster.nodes), 90, "NORMAL nodes")


def run(cluster: Cluster, stores: Stores, seconds: float, rng: random.Random | None) -> tuple[bool, str]:
    with Text(cluster.nodes[0].host) as client:
        assert client.call(b"flush_all") == b"OK\r\n"
        assert {client.set(key, b"0") for key in (*COUNTERS, SWAPPED)} == {b"STORED\r\n"}
    wait_for(lambda: not unequal(cluster, stores), EQUAL_S, "equal replicas")
    faults = 0
    with ProcessPoolExecutor(len(cluster.nodes)) as pool:
        loads = [
            pool.submit(work, node.host, node.conf["datacenter"] == "dc1", seconds, number)
            for number, node in enumerate(cluster.nodes)
        ]
        while rng and wait(loads, 1).not_done:
            strike(cluster, stores, rng)
            faults += 1
        told = sum((load.result() for load in loads), Counter[tuple[bytes, ...]]())
    began_s = time.monotonic()
    with contextlib.suppress(AssertionError):
        wait_for(lambda: not unequal(cluster, stores), EQUAL_S, poll_s=0.1)
    with Text(cluster.nodes[0].host) as client:
        problems, found = unequal(cluster, stores), client.get([*COUNTERS, SWAPPED])
    if not faults or len(cluster.owners(b"", "dc1")) > 1:
        problems += inexact(told, found)
    errors = sum(times for (_, reply), times in told.items() if reply == b"?")
    line = f"{told.total()} requests, {faults} faults, {errors} errors, {told[SWAPPED, b'STORED']} swaps, "
    line += f"{len(problems)} problems after {time.monotonic() - began_s:.1f} s"
    return not problems and bool(faults or not errors), line + "".join(f"\n    {one}" for one in problems[:8])


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_together", description=TITLE)
    parser.add_argument("--short", action="store_true", help="3 s, and no faults")
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=list(LAYOUTS))
    parser.add_argument("--seconds", type=float, default=60.0, help="with faults")
    parser.add_argument("--seed", type=int, default=1)
    add_replication_option(parser)
    options, findings = parser.parse_args(argv), Findings()
    for replication, name in itertools.product(options.replication, options.layout):
        with cluster_with_stores(LAYOUTS[name], replication=replication) as (cluster, stores):
            for seconds, rng in [(3 if options.short else 10, None), (options.seconds, random.Random(options.seed))]:
                if not (rng and options.short):
                    is_good, line = run(cluster, stores, seconds, rng)
                    findings.check(is_good, f"{replication}, {name}: {line}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
