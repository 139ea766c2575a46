"""A node keeps out of datastores and databases that are not its own."""

import contextlib
import json
import shutil
import socket
import subprocess

import pytest

from dynomite_mp.workers.cluster_view import read_stored
from tests.kit import rdb_values as kit
from tests.kit.admin_port import get
from tests.kit.cluster import Cluster
from tests.kit.nodes import CLIENT_PORT, STORE_PORT, wait_for
from tests.kit.transfers import at, fails, url_of

DELETES_POSITIONS = r"return redis.call('DEL', unpack(redis.call('KEYS', '\255dyno:log:*')))"  # as in the manual


def servers_of(store):
    return [f"{store.host}:{store.port}:1"]


def ask(store, *words, database=0):
    with kit.connect(store) as link:
        link.call("SELECT", database)
        return link.call(*words)


def test_a_new_cluster_leaves_the_datastore_of_a_running_one_alone(nodes):
    owner, _ = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="production")
    copy, _ = copies = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="staging")
    with kit.server() as store:
        owner.conf["servers"] = copy.conf["servers"] = servers_of(store)
        Cluster(made).start()
        wait_for(lambda: owner.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        wait_for(lambda: b"name=dynomite-mp/" in ask(store, "CLIENT", "LIST"), 30, "the owner's connection")
        for node in copies:
            node.start(wait=False)
        copy.logged(f"it has the same datastore as {owner.host}", 60)
        assert "another node's datastore" in str(wait_for(lambda: copy.call("DEL", "k"), 30))
        assert ask(store, "GET", "k") == b"v" and "another client has changed" not in owner.log()


def refuses_all(node, *commands):
    node.logged("its datastore belongs to the cluster 'production'", 60)
    return all("another node's datastore" in str(wait_for(lambda one=one: node.call(*one), 30)) for one in commands)


def test_the_datastore_of_a_stopped_cluster_is_refused_until_its_positions_are_deleted(nodes):
    owner, _ = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="production")
    with kit.server() as store:
        owner.conf["servers"] = servers_of(store)
        Cluster(made).start()
        wait_for(lambda: owner.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        for node in made:
            node.stop()
        copy = nodes.make(cluster_name="staging", servers=servers_of(store))
        copy.start(wait=False)
        keyless = ("FLUSHALL",), ("DBSIZE",), ("KEYS", "*"), ("SCAN", 0), ("RANDOMKEY",), ("SWAPDB", 0, 1)
        others = ("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH"), ("EVAL", "return redis.call('FLUSHALL')", 0), ("DEL", "k")
        assert refuses_all(copy, *keyless, *others, ("CONFIG", "SET", "notify-keyspace-events", "KEA"))
        copy.stop()
        managed = nodes.start(cluster_name="staging")
        assert managed.call("SET", "own", 1) == b"OK"
        wait_for(lambda: read_stored(managed.directory / "data").hashing, 30)
        managed.stop()
        managed.conf["servers"] = servers_of(store)
        managed.start(wait=False)
        assert refuses_all(managed, ("FLUSHALL",))
        managed.stop()
        renamed = nodes.start(cluster_name=["shop", "production"], servers=servers_of(store))
        wait_for(lambda: renamed.call("GET", "k") == b"v", 30, "the key")
        renamed.stop()
        assert ask(store, "EVAL", DELETES_POSITIONS, 0) == 1
        copy.start()
        wait_for(lambda: copy.call("GET", "k") == b"v", 30, "the key")


def test_only_its_own_cluster_takes_a_datastore_with_a_new_data_dir(nodes):
    owner, _ = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="production")
    copy, peer = copies = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="staging")
    with kit.server() as store:
        owner.conf["servers"] = copy.conf["servers"] = servers_of(store)
        Cluster(made).start()
        wait_for(lambda: owner.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        owner.stop()
        before = ask(store, "INFO", "persistence").split(b"rdb_changes_since_last_save:")[1].split()[0]
        for node in copies:
            node.start(wait=False)
        assert refuses_all(copy, ("FLUSHALL",), ("DBSIZE",))
        assert wait_for(lambda: [peer.call("KEYS", "*")], 30) != [[b"k"]]
        assert json.loads(get(copy, "/backup/node")[1])["has_foreign_keys"]  # so it may be the source of an import
        copy.stop(), peer.stop()
        assert b"rdb_changes_since_last_save:%b\r" % before in ask(store, "INFO", "persistence")
        shutil.rmtree(owner.directory / "data")
        owner.start(wait=False)
        wait_for(lambda: owner.call("SET", "k", "w") == b"OK" and ask(store, "GET", "k") == b"w", 60, "another write")


def test_single_nodes_share_a_datastore_only_within_a_cluster(nodes):
    with kit.server() as store:
        nodes.start(cluster_name="production", servers=servers_of(store)).call("SET", "k", "v")
        wait_for(lambda: b"name=dynomite-mp-single/" in ask(store, "CLIENT", "LIST"), 30, "the owner's connection")
        copy = nodes.make(cluster_name="staging", servers=servers_of(store))
        copy.start(wait=False)
        assert nodes.start(cluster_name="production", servers=servers_of(store)).call("GET", "k") == b"v"
        assert refuses_all(copy, ("FLUSHALL",), ("DEL", "k"))


def say(host, port, line):
    with contextlib.suppress(OSError), socket.create_connection((host, port), 10) as link:
        link.sendall(line + b"\r\n")
        return link.recv(1000)
    return b""


@pytest.mark.skipif(not shutil.which("memcached"), reason="memcached is not installed")
def test_a_new_cluster_leaves_the_memcached_of_another_alone(nodes):
    owner, _ = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, cluster_name="production", data_store="memcache")
    owner.conf["servers"] = servers = [f"{owner.host}:{STORE_PORT}:1"]
    with subprocess.Popen(["memcached", "-l", owner.host, "-p", str(STORE_PORT), "-u", "nobody"]) as store:
        try:
            Cluster(made).start()
            wait_for(lambda: say(owner.host, CLIENT_PORT, b"set k 0 0 1\r\nv") == b"STORED\r\n", 30, "a write")
            wait_for(lambda: b"VALUE" in say(owner.host, STORE_PORT, b"get k"), 30, "the item")
            copy = nodes.make(cluster_name="staging", data_store="memcache", servers=servers)
            copy.start(wait=False)
            copy.logged("its datastore belongs to the cluster 'production'", 60)
            reply = wait_for(lambda: say(copy.host, CLIENT_PORT, b"flush_all"), 30)
            assert reply.startswith(b"SERVER_ERROR") and b"another node's datastore" in reply
            assert b"VALUE" in say(owner.host, STORE_PORT, b"get k")
        finally:
            store.kill()


def test_nodes_with_swapped_datastores_serve_no_keys(nodes):
    first, second = made = nodes.cluster({"dc1": {"r1": 2}})
    keys = [Cluster(made).key_of(node) for node in made]

    def restart_swapped():
        first.stop(), second.stop()
        first.conf["servers"], second.conf["servers"] = second.conf["servers"], first.conf["servers"]
        first.start(wait=False), second.start(wait=False)

    with kit.server() as one, kit.server() as other:
        first.conf["servers"], second.conf["servers"] = servers_of(one), servers_of(other)
        Cluster(made).start()
        assert [node.call("SET", key, 1) for node, key in zip(made, keys, strict=True)] == [b"OK"] * 2
        wait_for(lambda: all(read_stored(node.directory / "data").datastore_address for node in made), 30)
        restart_swapped()
        for node, key in zip(made, keys, strict=True):
            node.logged("has keys that other nodes own", 60)
            assert isinstance(node.call("GET", key), Exception)
        restart_swapped()
        wait_for(lambda: first.call("MGET", *keys) == [b"1"] * 2, 60, "both keys")


def test_flushall_leaves_the_databases_of_another_application(nodes):
    script = "redis.call('select', 1) local r = redis.call('FLUSHALL') redis.call('set', 'after', 1) return r"
    with kit.server() as store:
        node = nodes.start(servers=servers_of(store), databases=2)
        for commands in [("FLUSHALL",)], [("MULTI",), ("FLUSHALL", "ASYNC"), ("EXEC",)], [("EVAL", script, 0)]:
            for database in range(3):
                ask(store, "SET", "k", 1, database=database)
            with node.connect(30) as client:
                wait_for(lambda: client.call("GET", "k") == b"1", 30, "the datastore")
                assert [client.call(*words) for words in commands][-1] in (b"OK", [b"OK"])
            assert [ask(store, "GET", "k", database=database) for database in range(3)] == [None, None, b"1"]
        assert ask(store, "GET", "after", database=1) == b"1"


def test_replicas_that_all_start_with_other_datastores_wait_for_their_keys(nodes):
    first, second = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, write_consistency="DC_QUORUM")

    def restart(node, store):
        node.stop()
        node.conf["servers"] = servers_of(store)
        node.start(wait=False)

    def restart_all(*stores):
        first.stop(), second.stop()
        for node, store in zip(made, stores, strict=True):
            node.conf["servers"] = servers_of(store)
            node.start(wait=False)
        wait_for(lambda: "`servers` has changed" in recover().stdout, 60, "the diagnosis")
        assert isinstance(first.call("GET", "k"), Exception)

    def recover(*options):
        return first.command("recover", "--conf", str(first.conf_path), *options)

    with kit.server() as one, kit.server() as other, kit.server() as empty, kit.server() as unrelated:
        first.conf["servers"], second.conf["servers"] = servers_of(one), servers_of(other)
        ask(one, "SET", "k", "old"), ask(other, "SET", "k", "old")  # so no replica opens a datastore with a position
        Cluster(made).start()
        wait_for(lambda: first.call("SET", "k", "v") == b"OK", 30, "a write")
        ask(unrelated, "SET", "theirs", 1)
        restart_all(empty, unrelated)
        restart_all(empty, unrelated)  # the empty datastore now has a record
        restart(first, one)
        wait_for(lambda: first.call("GET", "k") == b"v", 60, "the key")
        restart(second, other)
        wait_for(lambda: second.call("SET", "k", "w") == b"OK" and ask(other, "GET", "k") == b"w", 60, "a write")
        assert ask(unrelated, "KEYS", "*") == [b"theirs"]
        ask(unrelated, "FLUSHALL")
        restart_all(empty, unrelated)  # now on purpose
        assert recover("--elect", second.host).returncode == 0
        wait_for(lambda: first.call("SET", "new", 1) == b"OK", 60, "a write to the empty shard")


def test_datastores_that_return_after_an_empty_start_keep_their_keys(nodes):
    first, second = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, write_consistency="DC_QUORUM")

    def bring_back(node, store, dumps):
        node.stop()
        ask(store, "FLUSHALL")
        for key, dump in dumps.items():
            ask(store, "RESTORE", key, 0, dump)
        node.start(wait=False)

    with kit.server() as one, kit.server() as other:
        first.conf["servers"], second.conf["servers"] = servers_of(one), servers_of(other)
        Cluster(made).start()
        wait_for(lambda: first.call("SET", "k", "v") == b"OK", 30, "a write")
        first.stop(), second.stop()
        saved = [{key: ask(store, "DUMP", key) for key in ask(store, "KEYS", "*")} for store in (one, other)]
        bring_back(first, one, {}), bring_back(second, other, {})
        wait_for(lambda: first.call("SET", "new", 1) == b"OK", 60, "a write to the empty shard")
        bring_back(first, one, saved[0])
        wait_for(lambda: json.loads(get(first, "/backup/node")[1])["has_foreign_keys"], 60, "the refusal")
        assert ask(one, "GET", "k") == b"v"
        bring_back(second, other, saved[1])
        wait_for(lambda: second.call("APPEND", "k", "") == 1, 60, "the key")


@pytest.mark.parametrize("replication", ["log", "fanout"])
def test_a_node_with_more_databases_does_not_reach_those_of_another_application(nodes, replication):
    narrow, _, wide = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, databases=1, replication=replication)
    with kit.server() as store, kit.server() as second:
        made[0].conf["servers"], made[1].conf["servers"] = servers_of(store), servers_of(second)
        Cluster(made).start()
        ask(store, "SET", "other", 1, database=3)
        del wide.conf["databases"]
        wide.restart().logged("keys: databases is 1 there, and 16 here", 30)
        with wide.connect() as link:
            link.call("SELECT", 3)
            assert all("nothing was executed" in str(link.call(*one)) for one in (("DEL", "other"), ("FLUSHALL",)))
        wait_for(lambda: narrow.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        assert ask(store, "GET", "other", database=3) == b"1"


def test_nodes_may_differ_in_databases_while_the_excluded_ones_are_empty(nodes):
    narrow, _, wide = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}})
    with kit.server() as store:
        narrow.conf |= {"servers": servers_of(store), "databases": 1}
        Cluster(made).start()
        wait_for(lambda: wide.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        assert narrow.call("GET", "k") == b"v"
        wait_for(lambda: "another application's keys" in str(wide.call("FLUSHALL")), 30, "the refusal")
        ask(store, "SET", "other", 1, database=3)
        with wide.connect(30) as link:
            link.call("EVAL", "redis.call('FLUSHALL') redis.call('SET', KEYS[1], 'last')", 1, "k")
            link.call("MULTI"), link.call("FLUSHALL"), link.call("EXEC")
            link.call("SELECT", 3)
            assert "another application's keys" in str(link.call("FLUSHDB"))
        wait_for(lambda: ask(store, "GET", "k") == b"last", 30, "the script")
        assert ask(store, "GET", "other", database=3) == b"1"


def test_under_fan_out_the_datastore_of_a_stopped_node_replaces_no_keys(nodes):
    node, _, stopped = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, replication="fanout")
    with kit.server() as store:
        stopped.conf["servers"] = servers_of(store)
        Cluster(made).start()
        wait_for(lambda: node.call("SET", "k", "v") == b"OK" and ask(store, "GET", "k") == b"v", 30, "a write")
        stopped.stop()
        wait_for(lambda: node.call("SET", "later", 1) == b"OK", 30, "a write")
        assert "may be the datastore of" in fails("import", url_of(store), "--replace", "--until-idle", 0, *at(node))
        assert node.call("GET", "later") == b"1"


def test_a_managed_datastore_supplies_the_databases_that_its_node_does_not_serve(nodes):
    narrow, wide = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}})
    narrow.conf["databases"] = 1
    cluster = Cluster(made)
    cluster.start()
    cluster.wait_leading()

    def stored(node):
        with node.store() as store:
            return store.call("SELECT", 3) and store.call("GET", "k")

    with wide.connect() as client:
        assert [client.call("SELECT", 3), client.call("INCR", "k")] == [b"OK", 1]
    wait_for(lambda: stored(narrow) == stored(wide) == b"1", 30, "the write")
    with wide.store() as store:
        assert store.call("FLUSHALL") == b"OK"
    wide.logged("the sync is complete", 60)
    assert stored(wide) == b"1"


def test_the_log_runs_no_command_of_a_missing_database_in_database_0(nodes):
    made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, replication="log")
    with kit.server(None, "--databases", "1") as store, kit.server(None, "--databases", "1") as second:
        made[0].conf["servers"], made[1].conf["servers"] = servers_of(store), servers_of(second)
        cluster = Cluster(made)
        cluster.start()
        cluster.wait_leading()
        assert made[0].call("INCR", "k") == 1
        with made[0].connect() as client:
            client.call("SELECT", 2)
            for words in (("INCR", "k"), ("DEL", "k"), ("EVAL", "return redis.call('del', KEYS[1])", 1, "k")):
                assert "fewer databases" in str(client.call(*words))
            client.call("FLUSHDB")
            assert "fewer databases" in str(client.call("SET", "k", "other"))
        assert made[0].call("INCR", "k") == 2
        wait_for(lambda: ask(store, "GET", "k") == ask(second, "GET", "k") == b"2", 30, "the write")
