"""memcached behind the replication log: a partition, eviction, a large full sync, and a change of `replication`."""

from __future__ import annotations

import argparse
import signal
import time
from collections.abc import Iterable, Sequence
from functools import partial

from tests.accept.memcached.memcached_faults import Stores, cluster_with_stores
from tests.kit.cluster import LAYOUTS, Cluster, counters_of, is_normal, running_cluster
from tests.kit.faults import Cuts, both_ways, signal_all
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.memcached_commands import leader_of, store_of

TOPIC = "memcached"
TITLE = "the replication log merges, evicts, syncs and migrates"
PIPELINE = 500


def fill(node: Node, keys: Sequence[bytes], value: bytes) -> None:
    with Text(node.host) as client:
        for at in range(0, len(keys), PIPELINE):
            some = keys[at : at + PIPELINE]
            client.sock.sendall(b"".join(b"set %b 0 0 %d\r\n%b\r\n" % (key, len(value), value) for key in some))
            replies = {client.reply() for _ in some}
            assert replies == {b"STORED\r\n"}, replies


def named(prefix: bytes, count: int) -> list[bytes]:
    return [b"%b:%d" % (prefix, number) for number in range(count)]


def wait_everywhere(stores: Stores, keys: Iterable[bytes], items: dict[bytes, bytes]) -> None:
    def differing() -> list[Node]:
        found = []
        for node, store in stores.items():
            with store.connect() as text:
                found += [node] if text.get(keys) != items else []
        return found

    wait_for(lambda: not differing(), 60, "equal replicas", poll_s=0.2)


def partition(cluster: Cluster, stores: Stores, cuts: Cuts) -> str:
    alone = leader_of(cluster, b"count")
    others = [node for node in cluster.nodes if node is not alone]
    keys = [b"count", b"early", b"late", b"deleted"]
    fill(alone, keys, b"0")
    wait_everywhere(stores, keys, dict.fromkeys(keys, b"0"))
    cuts.cut(both_ways([alone], others))
    with Text(alone.host) as minority, Text(others[0].host) as majority:
        wait_for(lambda: any(row["role"] == "isolated" for row in alone.status()["replicas"]), 30, "an isolated leader")
        for client in (minority, majority) * 50:
            assert client.call(b"incr count 1")[:-2].isdigit()
        minority.set(b"early", b"minority")
        majority.set(b"early", b"majority")
        majority.set(b"late", b"majority")
        time.sleep(0.1)
        minority.set(b"late", b"minority")
        minority.call(b"delete deleted")
    cuts.heal()
    wait_everywhere(stores, keys, {b"count": b"100", b"early": b"majority", b"late": b"minority"})
    return "both sides' increments are added, and the latest item wins"


def full_sync(cluster: Cluster, stores: Stores, count: int) -> str:
    keys, leader = named(b"synced", count), leader_of(cluster, b"")
    victim = next(node for node in cluster.nodes if node is not leader)
    fill(leader, keys, b"v" * 100)
    stores[victim].kill()
    stores[victim].start()
    began_s, longest_s = time.monotonic(), 0.0
    with Text(leader.host) as client:
        client.set(b"turns", b"0")
        while counters_of(victim).get("log_synced_keys", 0) < count or not is_normal(victim):
            asked_s = time.monotonic()
            assert client.call(b"incr turns 1")[:-2].isdigit() and asked_s < began_s + 120
            longest_s = max(longest_s, time.monotonic() - asked_s)
    took_s = time.monotonic() - began_s
    wait_everywhere(stores, keys, dict.fromkeys(keys, b"v" * 100))
    return f"full sync of {count} items in {took_s:.1f} s; the longest incr took {longest_s * 1000:.0f} ms"


def flush_without_majority(cluster: Cluster, stores: Stores) -> str:
    first, *others = cluster.nodes
    keys = named(b"flushed", 100)
    with Text(first.host) as client:
        assert client.call(b"flush_all") == b"OK\r\n"
        fill(first, keys, b"v")
        wait_everywhere(stores, keys, dict.fromkeys(keys, b"v"))
        for node in others:
            signal_all(node.processes(), signal.SIGKILL)
            node.wait()
        wait_for(lambda: client.call(b"incr absent 1") == b"NOT_FOUND\r\n", 30, "an isolated leader")
        assert client.call(b"flush_all") == b"OK\r\n" and client.get(keys) == {}
    for node in others:
        node.start(timeout_s=60)
    wait_everywhere(stores, keys, {})
    return "flush_all without a majority reaches the racks that return"


def migration() -> str:
    keys = named(b"kept", 3000)
    with cluster_with_stores(LAYOUTS["1x3"], replication="fanout") as (cluster, stores):
        for value, replication in ((b"1", "log"), (b"2", "fanout"), (b"3", "log")):
            fill(cluster.nodes[0], keys, value)
            wait_everywhere(stores, keys, dict.fromkeys(keys, value))
            for node in cluster.nodes:
                node.stop()
                node.conf["replication"] = replication
            cluster.start()
            wait_everywhere(stores, keys, dict.fromkeys(keys, value))
    return "the items survive a change from fanout to log and back"


def eviction(count: int) -> str:
    conf = {"data_store": "memcache", "replication": "log", "memcached_memory_bytes": 16 << 20}
    with running_cluster(LAYOUTS["1x3"], **conf) as cluster, Text(cluster.nodes[0].host) as client:
        hot, value = named(b"hot", 20), b"v" * 2000
        fill(cluster.nodes[0], hot, value)
        for turn in range(count // PIPELINE):
            fill(cluster.nodes[0], cold := named(b"cold:%d" % turn, PIPELINE), value)
            for node in cluster.nodes:  # touches are not in the log, and this cache holds only a second of writes
                with store_of(node) as store:
                    wait_for(partial(store.get, cold[-1:]), 30, "the writes at each replica")
            client.sock.sendall((b"get %b\r\n" % b" ".join(hot)) * 64)
            assert {client.reply().count(b"VALUE ") for _ in range(64)} == {len(hot)}
        for node in cluster.nodes:
            with store_of(node) as store:
                assert b"STAT evictions 0\r" not in store.call(b"stats") and len(store.get(hot)) == len(hot), node
            assert not counters_of(node).get("log_full_syncs") and "Traceback" not in node.log()
    return "items that are read through one rack are evicted in none, and eviction causes no full sync"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_log", description=TITLE)
    parser.add_argument("--short", action="store_true", help="a full sync of 5,000 items instead of 200,000")
    options, findings, cuts = parser.parse_args(argv), Findings(), Cuts()
    try:
        with cluster_with_stores(LAYOUTS["1x3"], replication="log") as (cluster, stores):
            findings.check(cuts.is_usable, partition(cluster, stores, cuts) if cuts.is_usable else "needs nftables")
            findings.check(True, full_sync(cluster, stores, 5000 if options.short else 200_000))
            findings.check(True, flush_without_majority(cluster, stores))
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    finally:
        cuts.remove()
    findings.check(True, migration())
    findings.check(True, eviction(15_000 if options.short else 30_000))
    return findings.code
