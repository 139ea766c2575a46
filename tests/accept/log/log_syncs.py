"""Full syncs of very large values under writes, and the speed and memory of a full sync beside Redis' own.

make accept TOPIC=log_syncs ARGS="--only speed --keys 100000"
"""

import argparse
import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence

import psutil

from tests.kit.cluster import LAYOUTS, Cluster, counters_of, many, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.one_node import Findings

TOPIC = "log_syncs"
TITLE = "a full sync carries very large values without errors, and is nearly as fast as Redis' own"
SHORT = "--keys 50000 --string-megabytes 20 --fields 100000 --writes 10000"
ALONE = True
QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
VALUE = b"v" * 100
PARTS = ("large", "transaction", "speed")


def store_keys(store: Resp, count: int) -> None:
    for first in range(0, count, 1000):
        pairs = (word for number in range(first, min(first + 1000, count)) for word in (b"key:%d" % number, VALUE))
        assert store.call("MSET", *pairs) == b"OK"


@contextlib.contextmanager
def cluster_with(fill: Callable[[Resp], None]) -> Iterator[tuple[Cluster, Node, Node]]:
    """Two datastores are filled directly, which is quicker. Yields the leader and the replica that is left empty."""
    with running_cluster(LAYOUTS["1x3"], **QUORUM) as cluster:
        cluster.wait_leading()
        leader = cluster.leader_of(b"k")
        source, victim = (node for node in cluster.nodes if node is not leader)
        for node in (leader, source):
            with node.store() as store:
                fill(store)
        yield cluster, leader, victim


def sync_s(victim: Node, is_done: Callable[[], object]) -> float:
    """Return the time from the start of the sync until it is complete."""
    with victim.store() as store:
        assert store.call("FLUSHALL") == b"OK"
    wait_for(lambda: "a full sync begins" in victim.log(), 30, poll_s=0.01)
    began_s = time.monotonic()
    wait_for(lambda: is_done() or "the sync is complete" in victim.log(), 300, "the sync", poll_s=0.05)
    return time.monotonic() - began_s


def ours(count: int) -> tuple[float, int]:
    """Return the seconds, and the highest memory of any node's io worker."""
    with cluster_with(lambda store: store_keys(store, count)) as (cluster, _, victim):
        workers, sizes = [psutil.Process(node.pid_of("io[0]")) for node in cluster.nodes], []
        took_s = sync_s(victim, lambda: sizes.extend(one.memory_info().rss for one in workers))
        with victim.store() as store:
            assert store.call("DBSIZE") == count + 1
            version = store.call("INFO", "server")
        print(*(line for line in version.decode().split() if "_version:" in line and "gcc" not in line))
        return took_s, max(sizes)


def redis_s(count: int) -> float:
    options = ["--repl-diskless-sync-delay", "0"]
    with BareStore(options=options) as one, BareStore(options=options) as other:
        with Resp(one.host, one.port, 120) as primary, Resp(other.host, other.port, 120) as replica:
            store_keys(primary, count)
            began_s = time.monotonic()
            assert replica.call("REPLICAOF", one.host, one.port) == b"OK"
            wait_for(lambda: b"master_link_status:up" in replica.call("INFO", "replication"), 300, poll_s=0.05)
            assert replica.call("DBSIZE") == count
        return time.monotonic() - began_s


def check_speed(findings: Findings, count: int) -> None:
    (_, small_bytes), (took_s, large_bytes), theirs_s = ours(count // 10), ours(count), redis_s(count)
    line = f"{count} keys: {took_s:.2f} s, and {theirs_s:.2f} s with Redis; {took_s / theirs_s:.2f} times, at most 1.5"
    findings.goal(took_s <= 1.5 * theirs_s, line)
    line = f"an io worker needs {large_bytes >> 20} MiB, and {small_bytes >> 20} MiB for a tenth of the keys"
    findings.goal(large_bytes <= 1.2 * small_bytes, line)


def check_large(findings: Findings, megabytes: int, fields: int) -> None:
    part = os.urandom(10**6)

    def fill(store: Resp) -> None:
        for _ in range(megabytes):
            store.call("APPEND", "string", part)
        for first in range(0, fields, 10_000):
            store.call("HSET", "hash", *(word for one in range(first, first + 10_000) for word in (b"f%d" % one, one)))

    with cluster_with(fill) as (cluster, leader, victim):
        elections, stop = sum(counters_of(node)["log_elections"] for node in cluster.nodes), threading.Event()
        replies: dict[str, list[object]] = {"APPEND string x": [], "HINCRBY hash n 1": [], "INCR other": []}

        def write(command: str) -> None:
            with leader.connect(60) as client:
                while not stop.wait(0.01):
                    replies[command].append(client.call(*command.split()))

        writers = [threading.Thread(target=write, args=(command,)) for command in replies]
        for writer in writers:
            writer.start()
        try:
            took_s = sync_s(victim, lambda: None)
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        cluster.wait_leading()
        errors = [one for own in replies.values() for one in own if not isinstance(one, int)]
        findings.check(not errors, f"synced in {took_s:.1f} s; {sum(map(len, replies.values()))} writes, {errors[:3]=}")
        elections = sum(counters_of(node)["log_elections"] for node in cluster.nodes) - elections
        findings.check(not elections, f"{elections} elections")
        asked = [(b"STRLEN", b"string"), (b"BITCOUNT", b"string"), (b"HLEN", b"hash"), (b"HGET", b"hash", b"n")]
        with leader.store() as one, victim.store() as other:
            findings.check(many(one, asked) == (found := many(other, asked)), f"the copy equals the leader: {found}")


def check_transaction(findings: Findings, count: int) -> None:
    with running_cluster(LAYOUTS["1x3"], **QUORUM) as cluster:
        cluster.wait_leading()
        leader = cluster.leader_of(b"n")
        with next(node for node in cluster.nodes if node is not leader).connect(100) as client:
            client.call("MULTI")
            for _ in range(count // 1000):
                many(client, [(b"INCR", b"n")] * 1000)
            began_s, replies = time.monotonic(), client.call("EXEC")
        last = replies[-1] if isinstance(replies, list) else replies
        findings.check(last == count, f"a MULTI of {count} writes: {last} after {time.monotonic() - began_s:.1f} s")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--only", choices=PARTS, nargs="+", default=PARTS)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--string-megabytes", type=int, default=200)
    parser.add_argument("--writes", type=int, default=300_000)
    parser.add_argument("--fields", type=int, default=2_000_000)
    options, findings = parser.parse_args(list(argv)), Findings()
    if "large" in options.only:
        check_large(findings, options.string_megabytes, options.fields)
    if "transaction" in options.only:
        check_transaction(findings, options.writes)
    if "speed" in options.only:
        check_speed(findings, options.keys)
    return findings.code
