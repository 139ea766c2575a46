"""FLUSHDB with the replication log: one entry for each shard where that is possible, and otherwise key by key."""

import pytest

from dynomite_mp.workers.io.commands.keyspace import PAGES_IN_FLIGHT, REMOVED_AT_ONCE
from tests.kit.cluster import contents, running_cluster
from tests.kit.nodes import wait_for

from .stage import PATIENT, stored

PAIRS = [word for number in range(5000) for word in (number, "value")]


@pytest.mark.parametrize(
    ("racks", "is_one_entry"),
    [({"r1": "oo", "r2": "oo", "r3": "oo"}, True), ({"r1": "oo", "r2": "o", "r3": "o"}, False)],
    ids=["equal-racks", "two-shards-on-a-node"],
)
def test_a_flush_empties_its_database_at_every_replica_and_keeps_later_writes(racks, is_one_entry):
    with running_cluster({"dc1": racks}, replication="log", **PATIENT) as cluster:
        first = cluster.nodes[0]
        cluster.wait_leading()
        with first.connect(30) as client:
            for database in (2, 1, 0):
                client.call("SELECT", database)
                client.call("MSET", *PAIRS)
            cluster.wait_quiet()
            assert [client.call("FLUSHDB"), client.call("DBSIZE"), client.call("SET", "later", 1)] == [b"OK", 0, b"OK"]
            assert (b"cmdstat_flushdb" in stored(first, "INFO", "commandstats")) is is_one_entry
            assert [client.call("SELECT", 1), client.call("FLUSHDB"), client.call("DBSIZE")] == [b"OK", b"OK", 0]
        cluster.wait_quiet()
        for database, keys in enumerate((1, 0, 5000)):
            assert sum(len(contents(node, database=database)) for node in cluster.nodes) == 3 * keys
        assert not [node for node in cluster.nodes if "needs a full sync" in node.log()]


def test_a_datastore_that_refuses_flushdb_is_emptied_key_by_key():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, replication="log", **PATIENT) as cluster:
        cluster.wait_leading()
        for node in cluster.nodes:
            assert stored(node, "ACL", "SETUSER", "default", "-flushdb") == b"OK"
        with cluster.nodes[0].connect(30) as client:
            assert [client.call("MSET", *PAIRS), client.call("FLUSHDB"), client.call("DBSIZE")] == [b"OK", b"OK", 0]


def test_a_key_by_key_flush_of_many_pages_leaves_only_later_writes():
    with running_cluster({"dc1": {"r1": "oo", "r2": "o"}}, replication="log", **PATIENT) as cluster:
        cluster.wait_leading()
        with cluster.nodes[0].connect(30) as client:
            keys = range(2 * (PAGES_IN_FLIGHT + 1) * int(REMOVED_AT_ONCE))
            assert client.call("MSET", *(word for key in keys for word in (key, "old"))) == b"OK"
            assert [client.call("FLUSHDB"), client.call("MSET", *PAIRS)] == [b"OK", b"OK"]
        cluster.wait_quiet()
        assert sum(stored(node, "EXISTS", *keys) for node in cluster.nodes) == 2 * len(PAIRS[::2])


def test_a_flush_in_a_script_reaches_the_other_datacenter():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}, **PATIENT) as cluster:

        def keys_everywhere():
            return [{tuple(sorted(contents(node, database=at))) for node in cluster.nodes} for at in range(3)]

        cluster.wait_leading()
        with cluster.nodes[0].connect(30) as client:
            for database in (0, 1, 2):
                assert [client.call("SELECT", database), client.call("MSET", "a", 1, "b", 2)] == [b"OK", b"OK"]
            assert client.call("EVAL", "return redis.call('flushdb')", 0) == b"OK"
            wait_for(lambda: keys_everywhere() == [{(b"a", b"b")}, {(b"a", b"b")}, {()}], 30)
            assert "would not reach the other" in str(client.call("EVAL", "return redis.call('swapdb', 0, 1)", 0))
            script = "redis.call(ARGV[1]) return redis.call('set', KEYS[1], 1)"
            assert client.call("EVAL", script, 1, "later", "FLUSHALL") == b"OK"
            wait_for(lambda: keys_everywhere() == [{()}, {()}, {(b"later",)}], 30)
        assert not [node for node in cluster.nodes if "needs a full sync" in node.log()]


def test_a_flush_fails_only_the_watches_of_keys_that_it_deletes():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, **PATIENT) as cluster:
        cluster.wait_leading()
        with cluster.nodes[0].connect(30) as client, cluster.nodes[1].connect(30) as other:
            for database, flushed, key, expected in (
                (0, 0, "absent", [b"PONG"]), (0, 0, "k", None), (1, 1, "k", None), (1, 0, "k", [b"PONG"]),
            ):  # fmt: skip
                for words in (("SELECT", database), ("SET", "k", 1), ("WATCH", key)):
                    assert client.call(*words) == b"OK"
                assert [other.call("SELECT", flushed), other.call("FLUSHDB"), client.call("MULTI")] == [b"OK"] * 3
                assert [client.call("PING"), client.call("EXEC")] == [b"QUEUED", expected]
