"""What the datastores of all racks do at once, as at an upgrade; and what a replica that was away has afterwards."""

import os
import signal
from collections.abc import Iterator
from typing import Any

import hiredis
import pytest

from tests.kit.cluster import Cluster, is_normal, running_cluster
from tests.kit.nodes import Node, wait_for

COUNT = "return redis.call('incr', KEYS[1])"
AT_ONCE_S = 5.0


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, datastore_persistence="aof_everysec") as running:
        yield running


def stored(node: Node, *words: str) -> Any:
    with node.store() as store:
        return store.call(*words)


def test_they_come_back_with_their_data_and_everything_works(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes
    with first.connect() as client:
        for number in range(500):
            client.call("SET", f"kept:{number}", number)
    cluster.wait_quiet()
    pids = [node.pid_of("datastore") for node in cluster.nodes]
    for pid in pids:
        os.kill(pid, signal.SIGTERM)
    wait_for(lambda: not set(pids) & {node.pid_of("datastore") for node in cluster.nodes}, 10, "new datastores")
    commands = {
        "get": ("GET", "kept:499"),
        "set": ("SET", "new", 1),
        "lock": ("SET", "lock", 1, "NX"),
        "count": ("EVAL", COUNT, 1, "count"),
        "pop": ("LPOP", "none"),
    }
    expected = {"get": b"499", "set": b"OK", "lock": b"OK", "count": 1, "pop": None}
    with second.connect() as client:
        for name, words in commands.items():

            def is_served(name: str = name, words: tuple[object, ...] = words) -> bool:
                reply = client.call(*words)
                assert isinstance(reply, hiredis.ReplyError) or reply == expected[name], (name, reply)
                return not isinstance(reply, hiredis.ReplyError)

            wait_for(is_served, AT_ONCE_S, name)
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def test_a_node_that_missed_changes_of_libraries_gets_them_after_all_nodes_restart(cluster: Cluster) -> None:
    def code(name: str, version: int) -> bytes:
        return f"#!lua name={name}\nredis.register_function('{name}', function() return {version} end)".encode()

    def codes(node: Node) -> set[bytes]:
        with node.store() as store:
            return {library[-1] for library in store.call("FUNCTION", "LIST", "WITHCODE")}

    first, second, last = cluster.nodes
    for name in ("kept", "gone"):
        wait_for(lambda name=name: first.call("FUNCTION", "LOAD", "REPLACE", code(name, 9)) == name.encode(), 30)
    wait_for(lambda: len(codes(last)) == 2, 30, "both libraries")
    last.stop()
    assert first.call("FUNCTION", "LOAD", "REPLACE", code("kept", 10)) == b"kept"
    assert first.call("FUNCTION", "DELETE", "gone") == b"OK"
    for node in (first, second):
        node.stop()
    cluster.start()
    wait_for(lambda: all(codes(node) == {code("kept", 10)} for node in cluster.nodes), 30, "the last changes")
    cluster.wait_leading()


def test_a_node_that_was_away_gets_a_function_that_has_moved_to_another_library(cluster: Cluster) -> None:
    def load(library: str) -> None:
        code = f"#!lua name={library}\nredis.register_function('moved', function() return '{library}' end)"
        wait_for(lambda: first.call("FUNCTION", "LOAD", "REPLACE", code) == library.encode(), 30, library)

    first, _, last = cluster.nodes
    load("old")
    wait_for(lambda: stored(last, "FCALL", "moved", "0") == b"old", 30, "the old library")
    last.stop()
    assert first.call("FUNCTION", "DELETE", "old") == b"OK"
    load("new")
    last.start()
    wait_for(lambda: stored(last, "FCALL", "moved", "0") == b"new", 30, "the new library")
    assert first.call("FUNCTION", "DELETE", "new") == b"OK"
    wait_for(lambda: not any(b"new" in one for node in cluster.nodes for one in stored(node, "FUNCTION", "LIST")), 30)
    cluster.wait_leading()


def test_a_replica_that_was_away_has_the_same_expiries(cluster: Cluster) -> None:
    first, *_, last = cluster.nodes
    commands = {
        "expire": ("EXPIRE", "expire", 100),
        "set": ("SET", "set", 1, "EX", 100),
        "setex": ("SETEX", "setex", 100, 1),
        "getex": ("GETEX", "getex", "PX", 100_000),
        "kept": ("SET", "kept", 2, "KEEPTTL"),
    }
    wait_for(lambda: all(is_normal(node) for node in cluster.nodes), 20, "nodes that are missing nothing")
    with first.connect(timeout_s=20.0) as client:
        for name in commands:
            client.call("SET", name, 1, "EX", 1000)
        cluster.wait_quiet()
        last.stop()
        for name, words in commands.items():
            wait_for(lambda words=words: not isinstance(client.call(*words), hiredis.ReplyError), 20, name)
    last.start()
    cluster.wait_quiet()
    for name in commands:
        wait_for(
            lambda name=name: len({stored(node, "PEXPIRETIME", name) for node in cluster.nodes}) == 1, 10, name
        )  # to the millisecond
        assert stored(first, "PEXPIRETIME", name) != -1
