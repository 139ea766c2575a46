"""Clients in two distant datacenters that use the same keys, where Redis' own behaviour or the connections matter.

tests/unit/replication/log/test_log_active_active.py has the cases that the simulator can show.
"""

import contextlib
import hashlib
import random
import signal

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import PEER_PORT, wait_for

from .stage import PATIENT, at_level, is_error, total

LAYOUT = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
CONNECTIONS = 12
SETTINGS = {"debug_dc_delay_ms": 200, "homes": ["dc1 database 1"], "remote_peer_connections": CONNECTIONS}
LIBRARY = "#!lua name=library\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUT, replication="log", **SETTINGS, **PATIENT) as running:
        yield running
        assert not [node.tail(40) for node in running.nodes if "Traceback" in node.log()]


@pytest.fixture
def clients(cluster):
    with cluster.nodes[0].connect(30) as one, cluster.nodes[1].connect(30) as other:
        yield one, other


@contextlib.contextmanager
def paused(node):
    processes = node.processes()
    signal_all(processes, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_all(processes, signal.SIGCONT)


def test_local_commands_are_answered_while_the_other_datacenter_is_paused(cluster, clients):
    near, remote = clients
    script = b"return 'loaded'"
    name = hashlib.sha1(script, usedforsecurity=False).hexdigest().encode()
    with cluster.nodes[1].connect(30) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        with paused(cluster.nodes[1]):
            assert near.call("PUBLISH", "news", "first") == 0
            assert near.call("SCRIPT", "LOAD", script) == name
            assert near.call("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"library"
            assert is_error(near.call("EVALSHA", "0" * 40, 0), "NOSCRIPT")
            assert near.call("ACL", "SETUSER", "new", "on", ">secret") == b"OK"
            with at_level(cluster.nodes[0], "DC_EACH_SAFE_QUORUM") as everywhere:
                assert is_error(everywhere.call("FUNCTION", "FLUSH"), "nothing was executed")
        assert subscriber.reply() == [b"message", b"news", b"first"]
        wait_for(lambda: remote.call("EVALSHA", name, 0) == b"loaded", 10, "the script in dc2")
        wait_for(lambda: remote.call("FCALL", "one", 0) == 1, 10, "the function in dc2")
        wait_for(lambda: b"new" in remote.call("ACL", "USERS"), 10, "the user in dc2")


def test_a_local_level_lists_the_failed_logins_of_its_own_datacenter(cluster, clients):
    assert is_error(clients[1].call("AUTH", "nobody", "secret"), "WRONGPASS")
    assert clients[0].call("ACL", "LOG") == []
    with at_level(cluster.nodes[0], "DC_EACH_SAFE_QUORUM") as client:
        wait_for(lambda: client.call("ACL", "LOG"), 10, "the entry of dc2")


@pytest.mark.parametrize(("level", "count"), [("DC_ONE", 0), ("DC_QUORUM", 0), ("DC_EACH_SAFE_QUORUM", 1)])
def test_only_a_global_level_counts_the_subscribers_of_other_datacenters(cluster, level, count):
    with cluster.nodes[1].connect(30) as subscriber, at_level(cluster.nodes[0], level) as client:
        subscriber.call("SUBSCRIBE", level)
        wait_for(lambda: client.call("PUBSUB", "NUMSUB", level) == [level.encode(), count], 10, "the count")
        assert client.call("PUBLISH", level, "message") == count
        assert subscriber.reply() == [b"message", level.encode(), b"message"]


def in_both(clients, *words):
    """Send the command in both datacenters before either has replied."""
    for client in clients:
        client.send(*words)
    return [client.reply() for client in clients]


def test_stream_entries_of_both_datacenters_are_all_kept_with_their_ids(cluster, clients):
    for client in clients:
        for number in range(5):
            client.send("XADD", "events", "*", "number", number)
    ids = [client.reply() for client in clients for _ in range(5)]
    wait_for(lambda: in_both(clients, "XLEN", "events") == [10, 10], 10, "all entries")
    for entries in in_both(clients, "XRANGE", "events", "-", "+"):
        assert sorted(entry[0] for entry in entries) == sorted(ids)


def test_a_lock_for_every_datacenter_has_one_winner(cluster):
    one, other = (at_level(node, "DC_EACH_SAFE_QUORUM") for node in cluster.nodes)
    with one, other:
        for number in range(3):
            assert sorted(in_both((one, other), "SET", f"lock:{number}", "me", "NX"), key=bool) == [None, b"OK"]


def test_a_queue_with_a_home_gives_each_job_to_one_worker(clients):
    assert in_both(clients, "SELECT", 1) == [b"OK", b"OK"]
    clients[0].call("RPUSH", "jobs", *range(6))
    wait_for(lambda: clients[1].call("LLEN", "jobs") == 6, 10, "the jobs")
    taken = [job for _ in range(3) for _, job in in_both(clients, "BLPOP", "jobs", 10)]
    assert sorted(map(int, taken)) == list(range(6))


def test_concurrent_creations_and_scores_are_merged_by_the_rules(cluster, clients):
    for client, start in zip(clients, (100, 200), strict=True):
        client.call("MULTI")
        for words in (("SET", "n", start, "NX"), ("INCR", "n"), ("HSETNX", "h", "f", start), ("HINCRBY", "h", "f", 1)):
            client.call(*words)
        client.call("ZINCRBY", "z", 1.5, "m")
        client.call("EXEC")
    for words, expected in ((("GET", "n"), b"102"), (("HGET", "h", "f"), b"102"), (("ZSCORE", "z", "m"), b"3")):
        wait_for(lambda words=words, expected=expected: in_both(clients, *words) == [expected] * 2, 10, str(words))
    cluster.wait_equal()


@pytest.mark.parametrize("options", [(), ("NX",)])
def test_places_that_both_datacenters_add_are_all_kept(clients, options):
    key = f"places:{len(options)}"
    for client, name in zip(clients, ("one", "other"), strict=True):
        assert client.call("GEOADD", key, *options, 13.4, 52.5, name, 2.35, 48.9, name.upper()) == 2
    wait_for(lambda: in_both(clients, "ZCARD", key) == [4, 4], 10, "all places")


def test_a_rotation_of_a_list_keeps_its_deadline_and_a_concurrent_push(cluster, clients):
    one, other = clients
    assert (one.call("RPUSH", "ring", "a"), one.call("EXPIRE", "ring", 900)) == (1, 1)
    wait_for(lambda: other.call("TTL", "ring") > 0, 10, "the list")
    assert (other.call("RPUSH", "ring", "job"), one.call("LMOVE", "ring", "ring", "LEFT", "RIGHT")) == (2, b"a")
    cluster.wait_equal()
    assert sorted(other.call("LRANGE", "ring", 0, -1)) == [b"a", b"job"] and other.call("TTL", "ring") > 0


def test_a_renamed_key_and_a_stored_result_reach_the_other_datacenter(cluster, clients):
    one, other = clients
    assert (one.call("ZADD", "old", 1, "a"), one.call("RENAME", "old", "new")) == (1, b"OK")
    assert one.call("ZUNIONSTORE", "union", 2, "new", "part") == 1
    assert other.call("ZADD", "part", 1, "b") == 1
    cluster.wait_equal()
    assert [other.call("ZRANGE", key, 0, -1) for key in ("old", "new", "part", "union")] == [[], [b"a"], [b"b"], [b"a"]]


def test_nodes_open_several_connections_to_another_datacenter(cluster):
    near, remote = cluster.nodes

    def count():
        opened = (one for process in near.processes() for one in process.net_connections("tcp"))
        return len({one.laddr for one in opened if one.raddr == (remote.host, PEER_PORT)})

    wait_for(lambda: count() >= CONNECTIONS, 10, "the connections")


def test_fractions_that_are_added_in_different_orders_are_rounded_alike(clients):
    def add(client, step):
        client.call("ZINCRBY", "score", step, "m")
        client.call("INCRBYFLOAT", "amount", step)
        client.call("HINCRBYFLOAT", "amounts", "f", step)

    def has_equal_sums(expected):
        reads = (("ZSCORE", "score", "m"), ("GET", "amount"), ("HGET", "amounts", "f"))
        pairs = [in_both(clients, *words) for words in reads]
        return all(one == other and float(one or 0) == pytest.approx(expected) for one, other in pairs)

    add(clients[0], "0.3")
    wait_for(lambda: has_equal_sums(0.3), 10, "the first values")
    add(clients[0], "0.1")
    add(clients[1], "0.2")
    wait_for(lambda: has_equal_sums(0.6), 10, "equal sums")


def test_whole_numbers_that_are_added_to_a_fraction_are_rounded_alike(clients):
    start, small, large = 0.1, 1, 5
    assert start + small - large != start - large + small
    clients[0].call("ZADD", "fraction", str(start), "m")
    wait_for(lambda: all(in_both(clients, "ZSCORE", "fraction", "m")), 10, "the first score")
    clients[0].call("ZINCRBY", "fraction", small, "m")
    clients[1].call("ZINCRBY", "fraction", -large, "m")

    def has_equal_sums():
        one, other = in_both(clients, "ZSCORE", "fraction", "m")
        return one == other and float(one) == pytest.approx(start + small - large)

    wait_for(has_equal_sums, 10, "equal sums")


def test_small_writes_to_a_key_of_two_megabytes_do_not_send_the_key(cluster, clients):
    rng = random.Random(0)
    clients[0].call("HSET", "large", *(word for field in range(2000) for word in (field, rng.randbytes(1000))))
    wait_for(lambda: in_both(clients, "HLEN", "large") == [2000] * 2, 30, "the key")
    counter = "remote_peer_request_bytes"
    before = wait_for(lambda: (sent := total(cluster, counter)) > 2_000_000 and sent, 10, "the counter")
    for number in range(120):
        in_both(clients, "HSET", "large", f"new:{number % 60}", number)
    cluster.wait_quiet()
    cluster.wait_equal()
    assert total(cluster, counter) - before < 1_000_000
