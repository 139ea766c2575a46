"""Nodes with their data on disk, in one cluster with a Valkey: the short form of `make accept TOPIC=disk`."""

import contextlib
import os
import signal

import pytest

from tests.kit.cluster import counters_of, many, running_cluster
from tests.kit.freezing import freeze
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios import disk_engines, disk_kills
from tests.kit.scenarios.damaged_keys import compare, damage_of, run_all


@contextlib.contextmanager
def racks(*names, layout=disk_engines.ONE_EACH, **settings):
    with (
        contextlib.closing(Engines()) as engines,
        running_cluster(layout, prepare=engines.giving(names), **settings) as cluster,
    ):
        yield cluster, engines
        assert not any("Traceback" in node.log() for node in cluster.nodes)


@pytest.mark.parametrize("layout", [disk_engines.ONE_EACH, {"dc1": {"a": "o"}, "dc2": {"a": "o"}}], ids=["3", "2x1"])
def test_writes_that_a_killed_store_had_not_answered_are_there_once(layout):
    with racks("lmdb", layout=layout, peer_silence_ms=5000) as (cluster, _):  # an unresponsive one is sent nothing
        first, *_, victim = cluster.nodes
        cluster.wait_leading()
        assert first.call("INCR", "before") == 1
        cluster.wait_equal()  # the start is over: writes come to the victim
        pid = victim.pid_of("datastore")
        freeze(pid)
        with first.connect() as client:
            client.send_raw(b"".join(b"INCR %d\r\n" % number for number in range(20)))
            wait_for(lambda: counters_of(first)["client_write_requests"] > 1)
            os.kill(pid, signal.SIGKILL)
            assert [client.reply() for _ in range(20)] == [1] * 20
        wait_for(lambda: victim.pid_of("datastore") not in (0, pid) and disk_kills.identity_of(victim))
        cluster.wait_equal()
        assert [first.call("GET", number) for number in range(20)] == [b"1"] * 20


def test_a_leader_stays_while_its_store_is_slow_with_a_large_value():
    slow = "local began = os.clock() repeat until os.clock() > began + 3.5 return redis.call('strlen', KEYS[1])"
    with racks("lmdb", peer_silence_ms=5000, write_consistency="DC_QUORUM") as (cluster, _):
        cluster.wait_leading()
        with cluster.leader_of(b"large").connect(60) as client:
            client.call("SET", "large", bytes(30_000_000))
            assert client.call("EVAL", slow, 1, "large") == 30_000_000


def test_a_store_that_is_killed_under_load_loses_nothing_and_needs_no_filling():
    with racks("lmdb", "rocksdb") as (cluster, engines):
        is_good, line = disk_kills.run(cluster, engines, 2, 1500, 0.3)
        assert is_good, line


def test_racks_with_different_engines_serve_alike_are_repaired_and_fill_each_other():
    findings = Findings()
    with racks("lmdb", "valkey", "rocksdb") as (cluster, engines):
        on_disk, in_memory, _ = cluster.nodes
        disk_engines.fill(cluster, 600)
        with on_disk.store() as store:
            run_all(store, (words for number in range(36) for words in damage_of(number)))
        compare(findings, cluster, in_memory, 600, 36)
        with on_disk.connect() as client, in_memory.connect() as waiter:
            many(waiter, [(b"HELLO", b"3"), (b"CLIENT", b"TRACKING", b"ON"), (b"SELECT", b"1")])
            waiter.send("BLPOP", "jobs", 0)
            unit = [(b"SELECT", b"1"), (b"WATCH", b"n"), (b"MULTI",), (b"INCR", b"n"), (b"RPUSH", b"jobs", b"a", b"b")]
            assert many(client, [*unit, (b"EXEC",)])[-1] == [1, 2]
            wait_for(lambda: waiter.reply() == [b"jobs", b"a"])
            assert client.call("EVAL", "return redis.call('incr', KEYS[1])", 1, "n") == 2
        disk_engines.change(in_memory, engines, "lmdb")
        disk_engines.change(on_disk, engines, "valkey")
        for database in (0, 1):
            cluster.wait_equal(database)
        assert cluster.keys_held(b"key:") == 1800 and not findings.failed
