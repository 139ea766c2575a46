"""memcached behind the replication log. Two nodes hold one shard each, and two hold both shards."""

import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kit.cluster import counters_of, is_normal, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios import memcached_commands
from tests.kit.scenarios.encryption_key import make_key
from tests.kit.scenarios.memcached_commands import leader_of, store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
LAYOUT = {"dc1": {"r1": "oo", "r2": "o", "r3": "o"}}
KEYS = [b"item:%d" % number for number in range(1200)]


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUT, data_store="memcache", replication="log", peer_silence_ms=3000) as made:
        yield made
        assert not [node.tail() for node in made.nodes if "Traceback" in node.log()]


def held(node, keys=KEYS):
    with store_of(node) as store:
        return store.get(keys)


def wait_held(cluster, items, keys=KEYS):
    wanted = {node: {key: items[key] for key in items if node in cluster.owners(key)} for node in cluster.nodes}
    wait_for(lambda: {node: held(node, keys) for node in cluster.nodes} == wanted, 60, "equal replicas")


def test_a_cluster_answers_as_memcached_does(cluster):
    assert memcached_commands.run(cluster, 600, 3) == []
    assert memcached_commands.run_binary(cluster, 400, 3) == []


def test_flush_all_deletes_what_the_leader_has_evicted_and_keeps_the_positions(cluster):
    keys, full_syncs = KEYS[:20], [counters_of(node).get("log_full_syncs", 0) for node in cluster.nodes]
    with Text(cluster.nodes[0].host) as client:
        for flush in (b"flush_all", b"flush_all 1"):
            assert {client.set(key, b"old") for key in keys} == {b"STORED\r\n"}
            wait_held(cluster, dict.fromkeys(keys, b"old"), keys)
            for node, key in zip(cluster.nodes * 5, keys, strict=True):
                with store_of(node) as store:
                    store.call(b"delete " + key)
            assert client.call(flush) == b"OK\r\n"
            wait_held(cluster, {}, keys)
        wait_for(lambda: [client.set(key, b"new") for key in keys] and all(held(one) for one in cluster.nodes), 30)
    assert [counters_of(node).get("log_full_syncs", 0) for node in cluster.nodes] == full_syncs


def test_a_memcached_that_is_flushed_directly_gets_its_items_again(cluster):
    keys = KEYS[:20]
    with Text(cluster.nodes[0].host) as client:
        assert {client.set(key, b"kept") for key in keys} == {b"STORED\r\n"}
    wait_held(cluster, dict.fromkeys(keys, b"kept"), keys)
    with store_of(cluster.nodes[-1]) as store:
        assert store.call(b"flush_all") == b"OK\r\n"
    wait_held(cluster, dict.fromkeys(keys, b"kept"), keys)
    cluster.wait_leading()


def test_clients_neither_see_nor_change_the_positions(cluster):
    node = cluster.nodes[-1]
    with Text(node.host) as client, store_of(node) as store:
        assert client.set(b"\xffdyno:log:x", b"1").startswith(b"SERVER_ERROR dynomite-mp: this key holds the position")

        def items(text):
            return int(text.call(b"stats").partition(b"curr_items ")[2].split()[0])

        wait_for(lambda: items(store) - items(client) == 4, 30, "two hidden items for each shard")


def test_a_killed_leader_loses_and_repeats_no_increment_and_returns_with_all_items(cluster):
    victim, is_over = leader_of(cluster, b"count"), threading.Event()
    others = [node for node in cluster.nodes if node is not victim]
    with Text(others[0].host) as client:
        client.sock.sendall(b"".join(b"set %b 9 9000 1 noreply\r\nv\r\n" % key for key in KEYS))
        assert client.call(b"ms AAo= 1 b\r\nx") == b"HD\r\n" and client.set(b"count", b"0") == b"STORED\r\n"
        old_id = client.call(b"gets count").split()[4]
    wait_held(cluster, dict.fromkeys(KEYS, b"v"))
    replies = []

    def count(node):
        with Text(node.host) as client:
            while not is_over.is_set():
                client.sock.sendall(b"incr count 1\r\n" * 10)
                replies.extend([client.reply() for _ in range(10)])

    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(count, node) for node in others]
        try:
            wait_for(lambda: len(replies) > 300, 30)
            signal_all(victim.processes(), signal.SIGKILL)
            victim.wait()
            before = len(replies)
            wait_for(lambda: len(replies) > before + 300, 30)
            victim.start(timeout_s=60)
            wait_for(lambda: counters_of(victim).get("log_full_syncs") and is_normal(victim), 60, "the full sync")
        finally:
            is_over.set()
        assert [load.result() for load in loads] == [None] * len(others)
    assert sorted(map(int, replies)) == list(range(1, len(replies) + 1))
    wait_held(cluster, {**dict.fromkeys(KEYS, b"v"), b"count": b"%d" % len(replies)}, [*KEYS, b"count"])
    with store_of(victim) as store, Text(victim.host) as client:
        _, flags, left = store.call(b"mg %b f t" % next(iter(held(victim)))).split()
        assert flags == b"f9" and 8800 < int(left[1:]) < 9010
        assert client.call(b"mg AAo= b v") == b"VA 1\r\nx\r\n"
        assert client.call(b"cas count 0 0 1 %b\r\n0" % old_id) == b"EXISTS\r\n"


def test_two_datacenters_add_their_increments_and_end_equal_over_encrypted_links(tmp_path):
    conf = {"secure_server_option": "all", "pem_key_file": make_key(tmp_path), "peer_silence_ms": 3000}
    layout, keys = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}, [b"count", b"evicted", b"raced"]
    with running_cluster(layout, data_store="memcache", replication="log", **conf) as made:
        near, remote = made.nodes[0], made.nodes[-1]
        with Text(near.host) as first, Text(remote.host) as second, store_of(remote) as store:
            assert {first.set(key, b"0") for key in keys} == {b"STORED\r\n"}
            wait_held(made, dict.fromkeys(keys, b"0"), keys)
            assert store.call(b"delete evicted") == b"DELETED\r\n" and first.call(b"incr evicted 7") == b"7\r\n"
            for _ in range(20):
                for client, letter in ((first, b"a"), (second, b"b")):
                    client.sock.sendall(b"incr count 1\r\nma count D2\r\nappend raced 0 0 1\r\n%b\r\n" % letter)
                assert not any(b"ERROR" in client.reply() for client in (first, second) * 3)
            wait_held(made, {b"count": b"120", b"evicted": b"7"}, keys[:2])
            wait_for(lambda: len({held(node, keys)[b"raced"] for node in made.nodes}) == 1, 30, "equal items")
            assert store.set(b"far", b"1") == b"STORED\r\n"
            assert first.call(b"flush_all") == b"OK\r\n"
            wait_held(made, {}, [*keys, b"far"])
