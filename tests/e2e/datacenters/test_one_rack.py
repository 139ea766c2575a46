"""Two datacenters of one rack each, of two nodes: while a node is away, only the other datacenter has its keys.

dc1  r1: west, east (the key space in halves)        dc2  r1: the same
"""

import signal
from collections.abc import Iterator

import hiredis
import pytest

from tests.e2e.log.stage import PATIENT
from tests.kit.cluster import Cluster, is_normal, is_user_key, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, Resp, wait_for

KEYS = 200


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}}, debug_dc_delay_ms=0, **PATIENT) as running:
        yield running


def held(node: Node) -> dict[bytes, bytes]:
    with node.store() as store:
        return {key: store.call("GET", key) for key in store.call("KEYS", "*") if is_user_key(key)}


def are_equal(cluster: Cluster) -> bool:
    west, east, *others = map(held, cluster.nodes)
    return west | east == others[0] | others[1]


def use_all(client: Resp, name: str, count: int) -> None:
    """Writes of every class for the `count`-th time, and each is read."""
    for number in range(KEYS):
        assert client.call("SET", f"{name}:{number}", count) == b"OK"
        assert client.call("INCR", f"{name}:count:{number}") == count
        assert client.call("SET", f"{name}:lock:{count}:{number}", "mine", "NX") == b"OK"
        assert client.call("GET", f"{name}:{number}") == b"%d" % count
    assert client.call("MGET", *(f"{name}:{number}" for number in range(KEYS))) == [b"%d" % count] * KEYS


def test_a_node_restarts_in_order(cluster: Cluster) -> None:
    west, east, *_ = cluster.nodes
    with west.connect(30) as client:
        use_all(client, "restart", 1)
        cluster.wait_quiet()
        east.stop()
        use_all(client, "restart", 2)
    east.start()
    with east.connect(30) as client:
        assert [client.call("GET", f"restart:{number}") for number in range(KEYS)] == [b"2"] * KEYS
    wait_for(lambda: are_equal(cluster), 30, "the datacenters to be equal")


def test_a_datastore_dies_and_comes_back_empty(cluster: Cluster) -> None:
    west, east, *_ = cluster.nodes
    with west.connect(30) as client, east.connect(30) as own:
        use_all(client, "lost", 1)
        cluster.wait_quiet()
        with east.store() as store:
            store.send("SHUTDOWN", "NOSAVE")
        assert client.call("SET", "lost:0", 2) == b"OK"
        wait_for(lambda: not isinstance(client.call("INCR", "probe"), hiredis.ReplyError), 30, "a known outcome")
        use_all(client, "found", 1)
        assert [own.call("GET", f"lost:{number}") for number in range(KEYS)] == [b"2"] + [b"1"] * (KEYS - 1)
    wait_for(lambda: are_equal(cluster), 30, "the datastore to be filled")


def test_a_killed_node_loses_nothing_that_it_has_answered(cluster: Cluster) -> None:
    """Its datastore keeps nothing, and the other datacenter had not got the last writes yet."""
    west, east, *_ = cluster.nodes
    names = [key for number in range(400) if cluster.owners(key := f"killed:{number}".encode())[0] is east]
    wait_for(lambda: is_normal(east), 30, "the node to have what it missed")
    paused = [process for node in cluster.nodes[2:] for process in node.processes()]
    signal_all(paused, signal.SIGSTOP)
    with east.connect(30) as client:
        for _ in range(3):
            for name in names:
                client.send("APPEND", name, "b")
            assert not any(isinstance(client.reply(), hiredis.ReplyError) for _ in names)
    signal_all(east.processes(), signal.SIGKILL)
    east.wait()
    signal_all(paused, signal.SIGCONT)
    with west.connect(30) as client:
        probe = cluster.key_of(east, "probe")
        wait_for(lambda: not isinstance(client.call("INCR", probe), hiredis.ReplyError), 30, "a known outcome")
        for name in names:
            assert isinstance(client.call("APPEND", name, "a"), int)
    east.start()
    wait_for(lambda: are_equal(cluster), 30, "the datastore to be filled")
    found = held(east)
    assert {(len(found[name]), found[name].count(b"b")) for name in names} == {(4, 3)}


def test_a_read_that_fails_over_sees_the_last_write_of_a_stopped_node(cluster: Cluster) -> None:
    west, east, far_west, _ = cluster.nodes
    key = cluster.key_of(east)
    assert west.call("SET", key, 1) == b"OK"
    wait_for(lambda: are_equal(cluster), 30, "the datacenters to be equal")
    far_west.stop()
    assert west.call("SET", cluster.key_of(west), 2) == west.call("SET", key, 2) == b"OK"
    east.stop()
    with west.connect(30) as client:
        assert client.call("GET", key) == b"2"
    far_west.start()
    east.start()
    wait_for(lambda: are_equal(cluster), 30, "the datacenters to be equal")


def test_the_other_datacenter_is_away_as_well(cluster: Cluster) -> None:
    """Then a node serves what it has. It counts from that when nobody has come who may have more."""
    west, east, *others = cluster.nodes
    for node in others:
        node.stop()
    east.restart()
    with west.connect(30) as client:
        wait_for(lambda: client.call("SET", "lonely", 1) == b"OK", 30, "the nodes to see each other")
        probe = cluster.key_of(east)
        wait_for(lambda: not isinstance(client.call("INCR", probe), hiredis.ReplyError), 30, "a count")
        use_all(client, "alone", 1)
    for node in others:
        node.start()
    wait_for(lambda: are_equal(cluster), 30, "the datacenters to be equal")


def test_a_write_that_the_datastore_drops_with_its_connection_is_not_lost(cluster: Cluster) -> None:
    """It runs on and keeps its identity, and the write counts as applied when the other datacenter sends it again."""
    remote = cluster.nodes[-1]
    key = cluster.key_of(remote)
    wait_for(lambda: all(map(is_normal, cluster.nodes)), 30, "all to be NORMAL")
    assert cluster.nodes[0].call("SET", key, 1) == b"OK"
    with remote.store() as store:
        wait_for(lambda: store.call("GET", key) == b"1", 30, "the first write to arrive")
        store.call("CLIENT", "PAUSE", 30_000, "WRITE")
        assert cluster.nodes[0].call("INCR", key) == 2
        wait_for(lambda: b"blocked_clients:1" in store.call("INFO", "clients"), 30, "the second one to wait")
        assert store.call("CLIENT", "KILL", "TYPE", "normal") > 0
        store.call("CLIENT", "UNPAUSE")
        wait_for(lambda: store.call("GET", key) == b"2", 30, "the second one to be there")
