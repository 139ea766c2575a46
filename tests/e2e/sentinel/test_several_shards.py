"""Partitions that leave a node with only some of its shards."""

import contextlib

import pytest

from tests.kit.cluster import LAYOUTS, many
from tests.kit.faults import both_ways, running_stage
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.sentinel import named_master, open_sentinel_ports, passes

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


@pytest.fixture(scope="module")
def stage():
    with running_stage(LAYOUTS["3x2"], prepare=open_sentinel_ports, replication="log", **QUORUM) as made:
        if not made.allows("partition"):
            pytest.skip("a partition needs root and nftables")
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@contextlib.contextmanager
def cut(stage, some, others):
    wait_for(lambda: all(passes(node, "settled") for node in stage.cluster.nodes), 60, "all nodes to be settled")
    wait_for(lambda: some[0].call("FLUSHALL") == b"OK", 60, "a flush")
    stage.cuts.cut(both_ways(some, others))
    try:
        yield
    finally:
        stage.cuts.heal()


@pytest.mark.parametrize("shard", [0, 1])
def test_a_node_without_the_majority_of_one_shard_lists_and_flushes_nothing(stage, block, shard):
    served, lost = stage.cluster.nodes[shard::2], stage.cluster.nodes[1 - shard :: 2]
    key, seeker = stage.cluster.key_of(lost[0]), block.take()
    wait_for(lambda: named_master(served[0], seeker), 60, "a master")
    with (
        cut(stage, [served[0], lost[0], served[1]], [lost[1], served[2], lost[2]]),
        Resp(served[0].host, CLIENT_PORT, 60, block.take()) as plain,
        lost[2].connect(60) as other,
    ):
        wait_for(lambda: other.call("SET", key, 1) == b"OK", 60, "a write on the other side")
        wait_for(lambda: plain.call("SET", stage.cluster.key_of(served[0]), 1) == b"OK", 60, "a write on this side")
        for command in ("KEYS *", "SCAN 0", "DBSIZE", "FLUSHDB", "FLUSHALL"):
            assert str(plain.call(*command.split())).startswith("ERR dynomite-mp: ")
        assert "nothing was executed" in str(plain.call("WATCH", key))
        assert many(plain, [("MULTI",), ("GET", stage.cluster.key_of(served[0])), ("EXEC",)])[-1] == [b"1"]
        with Resp(served[0].host, CLIENT_PORT, 60, seeker) as client:
            assert str(client.call("INCR", key)).startswith("ERR dynomite-mp: ")
            assert client.call("GET", stage.cluster.key_of(served[0])) == b"1"
            pops = [one for number in (1, 2, 3) for one in (("SELECT", number), ("LPOP", "jobs"))]
            replies = many(client, [*pops, ("PING",)])  # after a close, a library would repeat the successful pops
            assert None in replies and "ERR dynomite-mp: " in str(replies) and replies[-1] == b"PONG"


def test_a_node_lists_a_shard_that_it_reaches_only_through_other_nodes(stage):
    node, unreachable = stage.cluster.nodes[0], stage.cluster.nodes[1::2]
    key = stage.cluster.key_of(unreachable[0])
    with cut(stage, [node], unreachable), node.connect(60) as client:
        wait_for(lambda: client.call("SET", key, 1) == b"OK", 60, "a write through another node")
        wait_for(lambda: client.call("KEYS", "*") == [key], 60, "the key")
        assert client.call("DBSIZE") == 1


def test_a_node_does_not_list_the_keys_of_a_replica_that_has_lost_its_leader(stage):
    a1, a2, b1, b2, c1, c2 = stage.cluster.nodes
    key = stage.cluster.key_of(a2)
    with cut(stage, [a2], [b1, b2, c1, c2]), a1.connect(60) as client:
        stage.cuts.cut(both_ways([a1], [b2, c2]))
        wait_for(lambda: b1.call("SET", key, 1) == b"OK", 60, "a write")
        wait_for(lambda: client.call("KEYS", "*") == [key], 60, "the key")
        with a2.store() as store:
            assert store.call("EXISTS", key) == 0
