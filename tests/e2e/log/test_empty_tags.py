"""Requests that name both an ordinary key and a key that its empty hash tag keeps at one node."""

import pytest

from tests.e2e.log.stage import PATIENT, at_level, leader_first, log_stage
from tests.kit.cluster import many
from tests.kit.nodes import wait_for

LOCAL, MULTI, EXEC = "f({})", ("MULTI",), ("EXEC",)
CALL = "return redis.call(unpack(ARGV))"


@pytest.fixture(scope="module")
def cluster():
    with log_stage(hash_tag='"{}"', **PATIENT) as stage:
        yield stage.cluster


@pytest.fixture(params=[0, 1], ids=["leader", "follower"])
def client(request, cluster):
    with at_level(leader_first(cluster)[request.param], "DC_QUORUM") as client:
        assert many(client, [("SET", "k", "old"), ("SET", LOCAL, "mine")]) == [b"OK"] * 2
        yield client


def await_everywhere(cluster, value):
    def stored(node):
        with node.store() as store:
            return store.call("GET", "k")

    wait_for(lambda: set(map(stored, cluster.nodes)) == {value}, 10, f"{value} at all replicas")


def test_commands_that_can_be_split_replicate_the_ordinary_key(cluster, client):
    replies = many(client, [("MSET", LOCAL, 1, "k", "new"), ("MGET", "k", LOCAL), ("MGET", LOCAL, "k")])
    assert replies == [b"OK", [b"new", b"1"], [b"1", b"new"]]
    await_everywhere(cluster, b"new")
    assert client.call("DEL", LOCAL, "k") == 2
    await_everywhere(cluster, None)
    assert many(client, [("RPUSH", "k", 1), ("BLPOP", LOCAL, "k", 1)]) == [1, [b"k", b"1"]]
    await_everywhere(cluster, None)


@pytest.mark.parametrize(
    "requests",
    [
        [("RENAME", LOCAL, "k")],
        [("BITOP", "OR", "k", LOCAL)],
        [MULTI, ("SET", LOCAL, 1), ("SET", "k", 1), EXEC],
        [MULTI, ("BITOP", "OR", "k", LOCAL), EXEC],
        [("WATCH", LOCAL), MULTI, ("SET", "k", 1), EXEC],
        [("EVAL", CALL, 2, LOCAL, "k", "SET", "k", 1)],
        [("EVAL", CALL, 1, LOCAL, "SET", "k", 1)],
        [("EVAL", CALL, 1, LOCAL, "RENAME", LOCAL, "k")],
        [("EVAL", CALL, 1, LOCAL, "FLUSHALL")],
        [("EVAL", CALL, 1, LOCAL, "MOVE", LOCAL, 1)],
        [MULTI, ("EVAL", CALL, 1, LOCAL, "DEL", LOCAL, "k"), EXEC],
    ],
)
def test_a_write_that_no_other_replica_could_repeat_is_refused(cluster, client, requests):
    replies = repr(many(client, requests))
    assert "different nodes" in replies or "empty hash tag" in replies
    await_everywhere(cluster, b"old")
    assert client.call("GET", LOCAL) == b"mine"


def test_a_script_still_uses_local_keys_and_sees_no_position(client):
    assert client.call("EVAL", CALL, 1, LOCAL, "APPEND", LOCAL, "!") == 5
    assert sorted(client.call("EVAL", CALL, 1, LOCAL, "KEYS", "*")) == [LOCAL.encode(), b"k"]
    assert many(client, [MULTI, ("EVAL", CALL, 1, LOCAL, "GETDEL", LOCAL), EXEC])[-1] == [b"mine!"]


def test_a_transaction_that_starts_with_an_ordinary_key_runs_at_its_leader(cluster, client):
    assert many(client, [MULTI, ("SET", "k", "new"), ("SET", LOCAL, 1), EXEC])[-1] == [b"OK"] * 2
    await_everywhere(cluster, b"new")


@pytest.mark.parametrize("call", [("RENAME", LOCAL, "k"), ("BITOP", "OR", "k", LOCAL), ("COPY", LOCAL, "k", "REPLACE")])
def test_followers_get_what_a_script_has_computed_from_a_local_key(cluster, call):
    for number, node in enumerate(nodes := leader_first(cluster)):
        assert node.call("SET", LOCAL, number) == b"OK"
    assert nodes[0].call("EVAL", CALL, 2, "k", LOCAL, "SET", "k", "old") == b"OK"
    nodes[0].call("EVAL", CALL, 2, "k", LOCAL, *call)
    await_everywhere(cluster, b"0")
