"""What units and scripts have written, in any database, reaches a replica that was away, empty or damaged."""

import hiredis

from tests.kit.cluster import contents, is_normal, many, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import wait_for

SCRIPT = b"redis.call('rpush', 'hidden:' .. redis.call('incr', KEYS[1]) % 7, redis.call('time')[2])"
LIBRARY = "#!lua name=mine\nredis.register_function('one', function() return 1 end)"
DATABASES = (1, 2, 15)


def write(node):
    with node.connect(30) as client:
        for database in DATABASES:
            unit = (b"MULTI",), (b"INCR", b"n"), (b"XADD", b"s", b"*", b"f", b"v"), (b"EXEC",)
            commands = [(b"SELECT", database), (b"SET", b"own", database), *(*unit, (b"EVAL", SCRIPT, 1, b"k")) * 20]
            assert not [reply for reply in many(client, commands) if isinstance(reply, hiredis.ReplyError)]


def test_replicas_get_all_databases():
    settings = {"datastore_persistence": "aof_everysec", "transactions": "split", "peer_silence_ms": 2000}
    with running_cluster({"dc1": {"r1": "oo", "r2": "o"}}, **settings) as cluster:
        first, second, other = cluster.nodes

        def wait_equal():
            wait_for(lambda: is_normal(other), 30, "a node that is missing nothing")
            for database in DATABASES:
                cluster.wait_equal(database)
                assert contents(other, database=database)[b"n"][0][1] == b"40"

        keys = [cluster.key_of(node) for node in (first, second)]
        with first.connect(30) as client:
            unit = [(b"MULTI",), (b"MSET", keys[0], 1, keys[1], 2), (b"INCR", keys[1]), (b"MGET", *keys), (b"EXEC",)]
            # A watch ends with its leader, and new nodes are still taking theirs.
            executed = wait_for(lambda: many(client, [(b"WATCH", *keys), *unit])[-1], 20, "leads that stay")
            assert executed == [b"OK", 3, [b"1", b"3"]]
            assert many(client, [(b"WATCH", *keys), (b"INCR", keys[1]), *unit])[-1] is None

        write(first)
        other.stop()
        write(second)
        assert first.call("FUNCTION", "LOAD", LIBRARY) == b"mine"
        other.start()
        wait_equal()
        wait_for(lambda: other.call("FUNCTION", "LIST"), 20, "the library that it has missed")

        with other.store() as store:
            many(store, [(b"SELECT", 2), (b"DEL", b"n", b"hidden:1")])
        assert other.command("repair", "--conf", str(other.conf_path), timeout_s=60).returncode == 0
        wait_equal()

        with other.store() as store:
            store.call("FLUSHALL")
        other.restart()
        wait_equal()


def test_a_datastore_with_one_database_and_a_node_with_a_password(nodes):
    with BareStore(options=("--databases", "1")) as bare:
        node = nodes.start(servers=[f"{bare.host}:{bare.port}:1"], requirepass="secret")
        with node.connect() as client:
            for words in (("GET", "k"), ("PING",), ("HELLO", 3), ("MULTI",), ("SUBSCRIBE", "a"), ("DYNO", "TOPOLOGY")):
                assert str(client.call(*words)).startswith("NOAUTH")
            assert str(client.call("AUTH", "guess")).startswith("WRONGPASS")
            assert client.call("AUTH", "secret") == client.call("SELECT", 1) == b"OK"
            assert "fewer databases" in str(client.call("SET", "k", "v"))
            assert client.call("RESET") == b"RESET" and str(client.call("GET", "k")).startswith("NOAUTH")
            assert client.call("HELLO", 3, "AUTH", "default", "secret")[b"proto"] == 3
            assert client.call("GET", "k") is None
