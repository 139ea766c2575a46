"""Three racks: random commands beside a bare server, histories, WAIT, and commands that only the datastore knows."""

import os
from pathlib import Path

import psutil
import pytest

from dynomite_mp.store import managed
from tests.kit.cluster import many, running_cluster
from tests.kit.load.bare_store import find_store_binary
from tests.kit.scenarios import all_commands, moving_clients

PATIENT = {"peer_silence_ms": 4000}


def test_replies_and_histories_are_those_of_one_server():
    if managed.identify(find_store_binary()).name == "valkey":
        pytest.skip("a node words its own errors as Redis 7 does")
    with running_cluster({"dc1": {"r1": "oo", "r2": "o", "r3": "o"}}, **PATIENT) as cluster:
        for database in (0, 1):
            assert all_commands.run(cluster, database, 700, database)[0] == []
        for level in moving_clients.LEVELS[1:3]:
            assert moving_clients.run(cluster, level, 150) == ([], {})


@pytest.fixture(scope="module")
def cluster():
    newest = managed.bundled_binary()
    if newest is None:
        pytest.skip("there is no datastore that is newer than the table")

    def prepare(nodes):
        for node in nodes:
            node.environ["PATH"] = f"{Path(newest).parent}:{os.environ['PATH']}"

    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, prepare=prepare, **PATIENT) as running:
        yield running
        assert not any("Traceback" in node.log() for node in running.nodes)


@pytest.mark.parametrize("database", [0, 1])
def test_a_command_that_is_not_in_the_table_goes_by_its_keys(cluster, database):
    with cluster.nodes[database].connect(30) as client:
        client.call("SELECT", database)
        assert many(client, [("MSETEX", 2, "a", 1, "b", 2, "EX", 1000), ("MGET", "a", "b")]) == [1, [b"1", b"2"]]
        assert many(client, [("MULTI",), ("MSETEX", 1, "c", 3, "NX"), ("INCR", "c"), ("EXEC",)])[-1] == [1, 4]
        assert "wrong number of arguments for 'msetex'" in str(client.call("MSETEX", 1))
        assert "numkeys" in str(client.call("MSETEX", "x", "a", 1))
        assert "unknown command 'NOSUCH'" in str(client.call("NOSUCH"))
        assert client.call("COMMAND", "LIST", "FILTERBY", "PATTERN", "msete?") == [b"msetex"]
    cluster.wait_equal(database)


def test_an_expiry_with_an_option_is_the_same_through_the_lead_and_through_others(cluster):
    for node in cluster.nodes:
        key = node.host
        with node.connect(30) as client:
            client.call("HSET", key, "f", 1)
            for words in (("EXPIRE", key, 1000, "NX"), ("PEXPIRE", key, 1_000_000, "XX")):
                assert client.call(*words) == 1 and 900 < client.call("TTL", key) <= 1001, words
            for name, amount in (("HEXPIRE", 500), ("HPEXPIRE", 500_000)):
                assert client.call(name, key, amount, "FIELDS", 1, "f") == [1]
                assert 400 < client.call("HTTL", key, "FIELDS", 1, "f")[0] <= 501, name


def test_wait_counts_no_rack_that_lacks_the_write(cluster):
    with cluster.nodes[0].connect(30) as client:
        assert client.call("WAIT", 2, 0) == 2
        store = psutil.Process(cluster.nodes[2].pid_of("datastore"))
        store.suspend()
        try:
            assert many(client, [("SET", "w", 1), ("WAIT", 1, 0)]) == [b"OK", 1] and client.call("WAIT", 2, 20) < 2
            assert many(client, [("MULTI",), ("WAIT", 2, 0), ("EXEC",)])[-1] == [1]
            client.send("WAIT", 2, 0)
        finally:
            store.resume()
        with cluster.nodes[2].store() as behind:
            assert client.reply() == 2 and behind.call("GET", "w") == b"1"
