"""The count that PFCOUNT caches in a HyperLogLog is the same at every replica, and the same as in one Redis."""

import pytest

from tests.e2e.log.stage import PATIENT, fault, leader_first, log_stage, stored
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for

COUNT, GET = ("PFCOUNT", "k"), ("GET", "k")
PIPELINES = {
    "alone": [COUNT],
    "before a read": [COUNT, GET],
    "before a write": [COUNT, ("PFADD", "k", "new")],
    "before an overwrite": [COUNT, ("SET", "k", "text"), COUNT],
    "before another database": [COUNT, ("SELECT", 1), COUNT, ("SELECT", 0)],
    "behind a write": [("PFADD", "k", "new"), COUNT],
    "corrupted": [COUNT, ("APPEND", "k", "junk")],
    "watching": [("WATCH", "other"), COUNT, ("UNWATCH",)],
    "transaction": [("MULTI",), COUNT, ("EXEC",)],
    "script": [("EVAL", "return redis.call('pfcount', 'k')", 0)],
}


@pytest.fixture(scope="module")
def servers():
    with log_stage(**PATIENT) as stage, BareStore() as bare:
        yield stage.cluster, bare


@pytest.mark.parametrize("size", [3, 5000], ids=["sparse", "dense"])
@pytest.mark.parametrize("name", PIPELINES)
def test_every_replica_has_the_bytes_of_one_redis(servers, name, size):
    cluster, bare = servers
    with leader_first(cluster)[1].connect(30) as ours, Resp(bare.host, bare.port) as theirs:
        for pipeline in ([("DEL", "k"), ("PFADD", "k", *range(size))], PIPELINES[name], [COUNT]):
            assert repr(many(ours, pipeline)) == repr(many(theirs, pipeline))
            wait_for(lambda: {stored(node, *GET) for node in cluster.nodes} == {theirs.call(*GET)}, 10)


@pytest.mark.parametrize("way", ["alone", "transaction", "call", "pcall"])
def test_a_write_that_fails_halfway_reaches_every_replica(servers, way):
    cluster, bare = servers
    adding, truncated = ("PFADD", "k", *range(200)), b"HYLL\1" + bytes(11) + b"\x7b\xff"
    script = [("EVAL", f"return redis.{way}(unpack(ARGV))", 0, *adding)]
    pipeline = {"alone": [adding], "transaction": [("MULTI",), adding, ("EXEC",)]}.get(way, script)
    with leader_first(cluster)[1].connect(30) as ours, Resp(bare.host, bare.port) as theirs:
        for client in (ours, theirs):
            assert "INVALIDOBJ" in repr(many(client, [("SET", "k", truncated), *pipeline]))
        assert theirs.call(*GET) != truncated
        wait_for(lambda: {stored(node, *GET) for node in cluster.nodes} == {theirs.call(*GET)}, 10)


def test_a_user_who_may_only_count_can(servers):
    with leader_first(servers[0])[1].connect(30) as client:
        assert client.call("PFADD", "visitors", "a", "b") == 1
        assert client.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+pfcount") == b"OK"
        assert client.call("AUTH", "reader", "secret") == b"OK"
        assert [client.call("PFCOUNT", "visitors") for _ in range(2)] == [2, 2]


def test_without_a_majority_the_count_is_not_cached():
    with log_stage() as stage:
        leader, other, last = leader_first(stage.cluster)
        assert last.call("PFADD", "k", "a", "b") == 1
        stage.cluster.wait_equal()
        before = stored(last, *GET)
        with fault(stage, "kill-node", other), fault(stage, "kill-node", leader), last.connect(30) as client:
            assert client.call(*COUNT) == 2
            assert stored(last, *GET) == before
            assert many(client, [("INCR", "n"), COUNT]) == [1, 2]  # now the node is an isolated leader
        wait_for(lambda: {stored(node, "GET", "n") for node in stage.cluster.nodes} == {b"1"}, 30)
        wait_for(lambda: len({stored(node, *GET) for node in stage.cluster.nodes}) == 1, 30)
