"""Transactions and scripts of database 1 through all nodes at full speed, while its owners are killed in turn.

Each unit moves an amount between two accounts and adds its number to a list; a script does so with keys that it has not
declared. A unit whose outcome was said to be unknown may be there or not.
"""

from __future__ import annotations

import argparse
import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import NamedTuple

import hiredis

from tests.kit.cluster import LAYOUTS, Cluster, is_normal, many, running_cluster
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings

TOPIC = "units"
TITLE = "transactions and scripts are whole and happen once while nodes are killed"
ACCOUNTS, LISTS = 50, 200
SCRIPT = b"redis.call('decr', ARGV[1]) redis.call('incr', ARGV[2]) return redis.call('rpush', ARGV[3], ARGV[4])"
SHOWN = 10


class Outcome(NamedTuple):
    is_acknowledged: bool
    story: str = ""


def clock() -> str:
    return datetime.now().time().isoformat("milliseconds")


def transfer(nodes: Sequence[Node], seed: int, numbers: Iterator[int], is_over: threading.Event) -> dict[int, Outcome]:
    rng, outcomes = random.Random(seed), {}
    for node in itertools.islice(itertools.cycle(nodes), seed, None):
        if is_over.is_set():
            break
        try:
            with node.connect(30) as client:
                client.call("SELECT", 1)
                while not is_over.is_set():
                    number = next(numbers)
                    source, target = (b"account:%d" % rng.randrange(ACCOUNTS) for _ in range(2))
                    entry = b"list:%d" % (number % LISTS), b"%d" % number
                    unit = [(b"MULTI",), (b"DECR", source), (b"INCR", target), (b"RPUSH", *entry), (b"EXEC",)]
                    script = [(b"EVAL", SCRIPT, b"1", b"bank", source, target, *entry)]
                    outcomes[number], began = Outcome(False), clock()
                    reply = many(client, rng.choice((unit, script)))[-1]
                    story = f"{began} to {clock()} at {node.host}: {entry[0].decode()}, {reply!r}"
                    outcomes[number] = Outcome(not isinstance(reply, hiredis.ReplyError), story)
        except OSError:
            continue  # its node was killed: on at the next one
    return outcomes


def judge(cluster: Cluster, outcomes: dict[int, Outcome], findings: Findings) -> None:
    cluster.wait_equal(database=1, timeout_s=60)
    with cluster.nodes[0].connect(30) as client:
        client.call("SELECT", 1)
        lists = many(client, [(b"LRANGE", b"list:%d" % place, b"0", b"-1") for place in range(LISTS)])
        total = sum(int(one or 0) for one in client.call("MGET", *(f"account:{place}" for place in range(ACCOUNTS))))
    times = Counter(int(number) for one in lists for number in one)
    lost = [number for number, outcome in sorted(outcomes.items()) if outcome.is_acknowledged and not times[number]]
    doubled = [number for number, count in times.items() if count > 1]
    for number in lost[:SHOWN] + doubled[:SHOWN]:
        print(f"     unit {number} is there {times[number]} times: {outcomes[number].story}")
    unknown = sum(not outcome.is_acknowledged for outcome in outcomes.values())
    line = f"{len(outcomes)} units, {unknown} of unknown outcome: {len(lost)} lost, {len(doubled)} doubled"
    line += ", replicas equal"
    findings.check(not (lost or doubled), line)
    findings.check(total == 0, f"the accounts add up to {total}")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="units", description=TITLE)
    parser.add_argument("--layout", choices=list(LAYOUTS), default="3x2")
    parser.add_argument("--kills", type=int, default=9)
    parser.add_argument("--persistence", default="aof_everysec", choices=("none", "aof_everysec"))
    options = parser.parse_args(argv)
    findings, numbers, is_over = Findings(), itertools.count(), threading.Event()
    with running_cluster(LAYOUTS[options.layout], datastore_persistence=options.persistence) as cluster:
        near = [node for node in cluster.nodes if node.conf["datacenter"] == "dc1"]
        with ThreadPoolExecutor(12) as pool:
            clients = [pool.submit(transfer, near, seed, numbers, is_over) for seed in range(12)]
            try:
                for victim in itertools.islice(itertools.cycle(cluster.owners(b"", database=1)), options.kills):
                    time.sleep(3)  # of load with all nodes
                    victim.kill()
                    print(f"     {clock()} {victim.host} is killed", flush=True)
                    time.sleep(2)  # and without this one
                    victim.start()
                    wait_for(lambda victim=victim: is_normal(victim), 60, "a node that has what it missed")
            finally:
                is_over.set()
        judge(cluster, dict(pair for one in clients for pair in one.result().items()), findings)
    return findings.code
