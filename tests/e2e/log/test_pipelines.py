"""Scans and the reads of a cluster with several datacenters travel with the writes of their pipeline."""

import pytest

from tests.e2e.log.stage import PATIENT, at_level, leader_first, log_stage
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios import pipelines

ON_DISK = {"datastore_engine": "lmdb", "datastore_persistence": None}


@pytest.mark.parametrize("conf", [{}, ON_DISK], ids=["memory", "disk"])
def test_a_scan_that_begins_behind_writes_returns_each_member_once(conf):
    members = sorted(b"m%d" % number for number in range(1000))
    with log_stage(**PATIENT, **conf) as stage, leader_first(stage.cluster)[1].connect(30) as client:
        for database in range(2):
            cursor, found = many(client, [("SELECT", database), ("SADD", "s", *members), ("SSCAN", "s", 0)])[-1]
            while cursor != b"0":
                cursor, page = client.call("SSCAN", "s", cursor, "COUNT", 200)
                found += page
            assert sorted(found) == members
            _, (_, page), wrong, _ = many(client, [("INCR", "n"), ("SSCAN", "s", 0), ("SSCAN", "n", 0), ("DEL", "s")])
            assert page and "WRONGTYPE" in str(wrong)


def test_a_mixed_pipeline_takes_few_entries_with_several_datacenters():
    with log_stage("2x2", **PATIENT) as stage, BareStore() as store, Resp(store.host, store.port) as bare:
        node, counts = stage.cluster.nodes[-1], {}
        with node.connect(30) as client:
            for name, mix in pipelines.MIXES.items():
                before, pipeline = pipelines.entries(node), pipelines.packed(mix)
                assert bare.call("DEL", "a", "b") == client.call("DEL", "a", "b")
                assert pipelines.replies_to(client, pipeline) == pipelines.replies_to(bare, pipeline), name
                counts[name] = pipelines.entries(node) - before
            at_home = [("INCR", "n"), ("XADD", "x", "*", "f", 1), ("TYPE", "x"), ("XLEN", "x")]
            assert many(client, at_home)[2:] == [b"stream", 1]
        assert [name for name, count in counts.items() if count >= 50 and name != "XREAD"] == []  # streams have a home
        stage.cluster.wait_equal()


def test_writes_of_a_stream_keep_their_order_outside_its_home():
    with log_stage("2x2", **PATIENT, io_workers=2) as stage:
        for number in range(8):
            key = f"x{number}"
            with stage.cluster.nodes[-1].connect(30) as client:
                adding = [("SELECT", number % 2), ("XADD", key, 1, "f", 1), ("INCR", "n"), ("XADD", key, 2, "f", 1)]
                assert many(client, [*adding, ("EXPIRE", key, 1000), ("PERSIST", key)])[-2:] == [1, 1]
                assert many(client, [("XADD", key, 3, "f", 1), ("DEL", key), ("EXISTS", key)]) == [b"3-0", 1, 0]


@pytest.mark.parametrize("level", ["DC_ONE", "DC_QUORUM"])
def test_a_forwarded_write_comes_after_the_local_writes_of_its_key(level):
    with log_stage("2x2", **PATIENT, debug_dc_delay_ms=20) as stage:
        node = stage.cluster.nodes[-1]
        with at_level(node, level) as client, at_level(node, "DC_EACH_SAFE_QUORUM") as everywhere:
            for number in range(10):
                client.call("INCR", "other")  # while that is on its way, later entries gather
                assert client.call(*(("DEL", "s") if number % 3 else ("FLUSHDB",))) in (1, b"OK")
                assert client.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == b"OK"
                assert many(client, [("XADD", "s", at, "f", 1) for at in range(1, 9)])[-2:] == [b"7-0", b"8-0"]
                client.call("INCR", "other")
                assert [client.call("SET", "n", 5), everywhere.call("INCR", "n")] == [b"OK", 6]
        stage.cluster.wait_equal()


def test_a_scan_behind_a_write_sees_the_pop_of_a_blocked_client():
    with log_stage(**PATIENT, io_workers=1) as stage:
        leader = leader_first(stage.cluster)[0]
        with leader.connect(30) as consumer, leader.connect(30) as producer:
            consumer.send("BZPOPMIN", "z", 0)
            wait_for(lambda: b"blocked_clients:1" in producer.call("INFO", "clients"), 30, "the blocked client")
            assert many(producer, [("ZADD", "z", 1, "a", 2, "b"), ("ZSCAN", "z", 0)]) == [2, [b"0", [b"b", b"2"]]]
