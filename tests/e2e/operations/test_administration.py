"""What `admin_commands` passes on, and what depends on settings of the datastores, in two racks."""

import socket

import pytest

from tests.kit.cluster import many, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for

ENDLESS = "while true do end"


@pytest.fixture(scope="module")
def cluster():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, admin_commands="true", peer_silence_ms=10_000) as running:
        yield running
        assert not [node.tail() for node in running.nodes if "Traceback" in node.log()]


def settings(cluster, name):
    found = []
    for node in cluster.nodes:
        with node.store() as store:
            found.append(store.call("CONFIG", "GET", name)[1])
    return found


def test_a_setting_reaches_every_datastore_unless_the_first_refuses_it(cluster):
    node = cluster.nodes[0]
    assert node.call("CONFIG", "SET", "slowlog-max-len", 7) == b"OK"
    wait_for(lambda: settings(cluster, "slowlog-max-len") == [b"7", b"7"], 10)
    assert "CONFIG SET failed" in str(node.call("CONFIG", "SET", "slowlog-max-len", "many"))
    assert node.call("COMMAND", "LIST", "FILTERBY", "PATTERN", "config|set") == [b"config|set"]


def test_sync_brings_the_snapshot_and_then_the_writes(cluster):
    node = cluster.nodes[0]
    assert node.call("SET", "before", "in the snapshot") == b"OK"
    node.call("CONFIG", "SET", "repl-diskless-sync", "no")
    with socket.create_connection((node.host, CLIENT_PORT), 30) as sock, sock.makefile("rb") as stream:
        sock.sendall(b"SYNC\r\n")
        size = next(line for line in stream if line.strip())
        assert b"in the snapshot" in stream.read(int(size[1:]))
        assert node.call("SET", "after", "in the stream") == b"OK"
        assert b"in the stream\r\n" in stream
    with node.store() as store:
        wait_for(lambda: b"connected_slaves:0" in store.call("INFO", "replication"), 10, "the follower to be let go")


def test_no_more_keys_are_tracked_than_the_datastore_would(cluster):
    with cluster.nodes[0].connect(30) as client:
        client.call("HELLO", 3)
        assert client.call("CLIENT", "TRACKING", "ON") == b"OK"
        assert [client.call("GET", name) for name in ("oldest", "newest")] == [None, None]
        cluster.nodes[1].call("CONFIG", "SET", "tracking-table-max-keys", 1)
        assert client.reply() == [b"invalidate", [b"oldest"]]
        assert b"tracking_total_keys:1\r\n" in client.call("INFO", "stats")


def test_clients_of_a_database_hear_at_its_lead_that_it_is_busy(cluster):
    assert cluster.nodes[0].call("CONFIG", "SET", "busy-reply-threshold", 50) == b"OK"
    wait_for(lambda: settings(cluster, "busy-reply-threshold") == [b"50", b"50"], 10)
    waiting, *others = (node.connect(30) for node in (cluster.nodes[0], *cluster.nodes))
    with waiting, others[0], others[1]:
        assert [client.call("SELECT", 1) for client in (waiting, *others)] == [b"OK"] * 3
        waiting.send("EVAL", ENDLESS, 1, "k")
        wait_for(lambda: any(str(client.call("PING")).startswith("BUSY") for client in others), 10, "BUSY")
        assert [node.call("PING") for node in cluster.nodes] == [b"PONG"] * 2
        assert others[0].call("SCRIPT", "KILL") == b"OK"
        assert "killed" in str(waiting.reply())
        wait_for(lambda: [client.call("PING") for client in others] == [b"PONG"] * 2, 10, "the datastore to be free")


def test_a_transaction_that_no_datastore_takes_fails_and_has_no_effect(cluster):
    """Redis answers EXECABORT. Here a datastore that refuses writes counts as failed, so that another replica can lead.

    If every datastore refuses, the request waits for a leader until its timeout.
    """
    with cluster.nodes[0].connect(30) as client:
        assert client.call("CONFIG", "SET", "min-replicas-to-write", 2) == b"OK"
        wait_for(lambda: settings(cluster, "min-replicas-to-write") == [b"2", b"2"], 10)
        reply = many(client, [("MULTI",), ("INCR", "refused"), ("EXEC",)])[-1]
        assert client.call("CONFIG", "SET", "min-replicas-to-write", 0) == b"OK"
        assert str(reply).startswith("ERR dynomite-mp: outcome unknown") or "nothing was executed" in str(reply)
        wait_for(lambda: client.call("INCR", "refused") == 1, 30, "a write to be taken")


def test_migrate_takes_keys_from_every_rack(cluster):
    with BareStore() as target, cluster.nodes[1].connect(30) as client, Resp(target.host, target.port) as there:
        to = "MIGRATE", target.host, target.port
        client.call("SELECT", 5)
        assert client.call("MSET", "a", 1, "b", 2, "c", 3) == b"OK"
        assert [client.call(*to, "a", 0, 5000, "COPY"), client.call(*to, "none", 0, 5000)] == [b"OK", b"NOKEY"]
        assert "BUSYKEY" in str(client.call(*to, "a", 0, 5000))
        assert client.call(*to, "", 0, 5000, "KEYS", "b", "c") == b"OK"
        assert there.call("MGET", "a", "b", "c") == [b"1", b"2", b"3"]
        cluster.wait_equal(database=5)
        assert client.call("MGET", "a", "b", "c") == [b"1", None, None]


def test_the_slow_log_names_the_client_of_a_slow_command(cluster):
    node = cluster.nodes[0]
    with node.connect(30) as slow:
        slow.call("CLIENT", "SETNAME", "sluggard")
        words = [b"EVAL_RO", b"for _ = 1, 1e8 do end return 1", b"1", b"k"]
        assert slow.call(*words) == 1
        entry = next(one for one in node.call("SLOWLOG", "GET") if one[3] == words)
        assert entry[5] == b"sluggard" and b" addr=%b " % entry[4] in slow.call("CLIENT", "INFO")


def test_a_threshold_of_0_logs_what_clients_send_without_their_secrets(cluster):
    with cluster.nodes[0].connect(30) as client:
        sent = [("SLOWLOG", "RESET"), ("SELECT", 2), ("EXPIRE", "k", 9), ("AUTH", "x", "y"), ("ECHO", "e" * 130)]
        many(client, [("CONFIG", "SET", "slowlog-log-slower-than", 0), *sent, ("MULTI",), ("GET", "k"), ("EXEC",)])
        assert client.call("CONFIG", "SET", "slowlog-log-slower-than", 10**7) == b"OK"
        assert [b" ".join(one[3]) for one in reversed(client.call("SLOWLOG", "GET"))] == [
            *(b"SLOWLOG RESET", b"SELECT 2", b"EXPIRE k 9", b"AUTH (redacted) (redacted)"),
            *(b"ECHO " + b"e" * 128 + b"... (2 more bytes)", b"MULTI", b"GET k"),
        ]
        assert many(client, [("SLOWLOG", "LEN"), ("SLOWLOG", "RESET"), ("SLOWLOG", "LEN")]) == [7, b"OK", 0]


@pytest.mark.parametrize("protocol", [2, 3])
def test_metrics_of_a_database_s_commands_are_counted_and_reset_through_any_node(cluster, protocol):
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("HELLO", protocol)
            client.call("SELECT", 1)
            assert client.call("CONFIG", "RESETSTAT") == b"OK"
            assert "MINE" in str(client.call("EVAL", "return redis.error_reply('MINE own')", 0))
            text = client.call("INFO", "ErrorStats", "commandstats")
            assert b"errorstat_MINE:count=1\r\n" in text and b"# Commandstats" in text, node
            assert client.call("CONFIG", "RESETSTAT") == b"OK"
            assert b"MINE" not in client.call("INFO", "errorstats"), node
