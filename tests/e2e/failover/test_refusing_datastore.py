"""A datastore that takes no writes for now, in one of three racks, or in all of them."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager

import hiredis
import pytest

from tests.e2e.log.stage import PATIENT, leader_first
from tests.kit.cluster import Cluster, many, running_cluster
from tests.kit.faults import replica_of_nothing
from tests.kit.nodes import Node, wait_for

KEYS = 50
COUNT = "return redis.call('incr', KEYS[1])"
REFUSALS = {
    "OOM": (("CONFIG", "SET", "maxmemory", 1), ("CONFIG", "SET", "maxmemory", 0)),
    "NOREPLICAS": (("CONFIG", "SET", "min-replicas-to-write", 3), ("CONFIG", "SET", "min-replicas-to-write", 0)),
    "READONLY": (replica_of_nothing(), ("REPLICAOF", "NO", "ONE")),
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, **PATIENT) as running:
        yield running


@contextmanager
def refusing(nodes: list[Node], how: str) -> Iterator[None]:
    before, after = REFUSALS[how]
    try:
        for node in nodes:
            with node.store() as store:
                assert store.call(*before) == b"OK"
        yield
    finally:
        for node in nodes:
            with node.store() as store:
                store.call(*after)


@pytest.mark.parametrize("how", REFUSALS)
def test_others_take_over_for_it(cluster: Cluster, how: str) -> None:
    clients = [node.connect() for node in cluster.nodes]
    victim = leader_first(cluster)[how == "OOM"]  # a full leader stays one, and refuses writes as Redis does
    with refusing([victim], how):
        for place, client in enumerate(clients):
            assert client.call("SET", f"{how}:{place}:first", 1) == b"OK"
            for number in range(KEYS):
                key = f"{how}:{place}:{number}"
                assert client.call("SET", key, 1) == b"OK"
                assert client.call("INCR", key) == 2
                assert client.call("EVAL", COUNT, 1, key) == 3
                assert client.call("SET", key + ":lock", "mine", "NX") == b"OK"
        for place in range(len(clients)):  # also through the node whose datastore has none of that
            keys = [f"{how}:{place}:{number}" for number in range(KEYS)]
            wait_for(lambda keys=keys: clients[0].call("MGET", *keys) == [b"3"] * KEYS, 10, "reads to go elsewhere")
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def test_who_leads_gives_that_up_though_it_has_lost_sight_of_others_before(cluster: Cluster) -> None:
    """Even the first count is taken by another one."""
    clients = [node.connect() for node in cluster.nodes]
    cluster.nodes[2].stop()
    for number in range(KEYS):
        assert clients[0].call("INCR", f"lost:{number}") == 1
    cluster.nodes[2].start()
    clients[2] = cluster.nodes[2].connect()
    cluster.wait_quiet()
    for node in cluster.nodes[:2]:
        with refusing([node], "READONLY"):
            for place, client in enumerate(clients):
                for number in range(KEYS):
                    assert client.call("INCR", f"{node.host}:{place}:{number}") == 1
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


@pytest.mark.parametrize("command", ["SET", "MSET"])
def test_a_refused_overwrite_counts_though_a_newer_write_comes_before_it(cluster: Cluster, command: str) -> None:
    leader, full, _ = leader_first(cluster)
    keys = [f"{command}:{number}".encode() for number in range(KEYS)]
    pairs = [(key, b"10") for key in keys]
    writes = [(b"SET", *pair) for pair in pairs] * 2 if command == "SET" else [(b"MSET", *itertools.chain(*pairs))]
    client = leader.connect()
    many(client, [(b"INCR", key) for key in keys])
    with refusing([full], "OOM"):
        assert set(many(client, writes)) == {b"OK"}
        assert many(client, [(b"INCR", key) for key in keys]) == [11] * KEYS
    assert many(client, [(b"INCR", key) for key in keys]) == [12] * KEYS
    cluster.wait_quiet()
    cluster.wait_equal(timeout_s=10)
    assert client.call("MGET", *keys) == [b"12"] * KEYS


def test_what_nobody_takes_is_forgotten(cluster: Cluster) -> None:
    client = cluster.nodes[0].connect()
    assert client.call("dyno_config:conn_consistency", "DC_QUORUM") == b"OK"
    assert client.call("SET", "full:old", 1) == b"OK"
    with refusing(cluster.nodes, "OOM"):
        for words in (
            ("SET", "full:new", 1),
            ("SET", "full:old", 2),
            ("INCR", "full:count"),
            ("LPUSH", "full:list", 1),
        ):
            for node in cluster.nodes:
                with node.connect() as one:
                    assert one.call("dyno_config:conn_consistency", "DC_QUORUM") == b"OK"
                    assert isinstance(one.call(*words), hiredis.ReplyError), words
        assert client.call("GET", "full:old") == b"1"
    cluster.wait_quiet()
    assert client.call("EXISTS", "full:new", "full:count", "full:list") == 0
    assert client.call("GET", "full:old") == b"1"
