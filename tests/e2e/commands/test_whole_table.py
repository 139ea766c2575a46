"""Three racks: random commands beside a bare server, histories, WAIT, and commands that only the datastore knows."""

import contextlib
import os
from pathlib import Path

import psutil
import pytest

from dynomite_mp.datastore import managed
from tests.kit.cluster import many, running_cluster
from tests.kit.load.bare_store import BareStore, find_store_binary
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios import all_commands, moving_clients, newer_options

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


def test_the_newer_options_of_valkey_work_as_on_a_bare_server(cluster):
    with BareStore(binary=managed.bundled_binary()) as bare, contextlib.ExitStack() as stack:
        stores = [stack.enter_context(node.store()) for node in cluster.nodes]
        assert newer_options.differences(cluster.nodes[1], bare, stores, 7) == []
        if managed.identify(find_store_binary()).version[:2] == (7, 0):
            with BareStore() as older, Resp(older.host, older.port) as redis_7:
                assert newer_options.untried(stores[0], redis_7) == []


def chosen_by_filters(connect):
    """Return which of three clients each filter selects, or its error."""
    with connect() as asker, connect() as named, connect() as subscriber:
        many(named, [("CLIENT", "SETNAME", "Ada"), ("SELECT", 9), ("CLIENT", "CAPA", "redirect")])
        many(named, [("CLIENT", "SETINFO", "LIB-NAME", "lib"), ("CLIENT", "SETINFO", "LIB-VER", "2")])
        ids = [client.call("CLIENT", "ID") for client in (asker, named, subscriber)]
        subscriber.call("SUBSCRIBE", "news")
        filters = (
            *("NAME Ada", "NAME ada", "DB 9", "CAPA r", "LIB-NAME lib", "LIB-VER 2", "FLAGS P", "FLAGS N", "FLAGS Pb"),
            *("TYPE PubSub", "TYPE primary", f"IP {asker.sock.getsockname()[0]}", "IP x", "USER default", "DB x"),
            *("DB 16", "FLAGS Z", "CAPA x", "TYPE x", "USER x", "NAME", "MAXAGE 9999", "IDLE 9999", "MAXAGE 0"),
            *("IDLE x", "SKIPME yes", "SKIPME no", "SKIPME x", "DB 9 NAME Ada", "COLOUR red"),
        )
        found = {}
        for text in (*filters, *(f"NOT-{one}" for one in filters)):
            reply = asker.call("CLIENT", "LIST", "ID", *ids, *text.split())
            found[text] = str(reply) if isinstance(reply, Exception) else [b"id=%d " % one in reply for one in ids]
        assert asker.call("CLIENT", "KILL", "ID", *ids, "NOT-ID", ids[1]) == 1 and subscriber.at_eof()
        wait_for(lambda: asker.call("CLIENT", "KILL", "MAXAGE", 1, "NAME", "Ada") == 1, 20, poll_s=0.1)
        assert named.at_eof()
        return found


def test_the_filters_of_client_list_and_kill_are_those_of_valkey(cluster):
    with BareStore(binary=managed.bundled_binary()) as bare:
        assert chosen_by_filters(cluster.nodes[0].connect) == chosen_by_filters(lambda: Resp(bare.host, bare.port))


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


def test_wait_counts_no_rack_that_is_missing_the_write(cluster):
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
