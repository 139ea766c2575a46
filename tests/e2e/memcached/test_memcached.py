"""memcached's clients at one node and at a cluster of two datacenters, each node with a memcached of its own."""

import contextlib
import os
import shutil
import signal
import socket

import pytest

from tests.kit.cluster import is_normal, rest, running_cluster
from tests.kit.faults import signal_all
from tests.kit.freezing import freeze
from tests.kit.load.memcache_client import Text
from tests.kit.load.memcache_packets import GET, HEADER, SET, STAT, Packet, Packets
from tests.kit.nodes import wait_for
from tests.kit.scenarios import memcached_commands
from tests.kit.scenarios.memcached_commands import store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
KEYS = [b"item:%d" % number for number in range(40)]


def running(layout, **conf):
    with running_cluster(layout, data_store="memcache", **conf) as made:
        yield made
        assert not [node.tail() for node in made.nodes if "Traceback" in node.log() or "nobody had" in node.log()]


@pytest.fixture(scope="module")
def alone():
    yield from running({"dc1": {"r1": "o"}}, io_workers=2, max_value_bytes=8 << 20)


@pytest.fixture(scope="module")
def cluster():
    yield from running({"dc1": {"r1": "oo", "r2": "o"}, "dc2": {"r1": "o"}}, peer_silence_ms=3000)


def held(node):
    with store_of(node) as store:
        return store.get(KEYS)


def test_one_node_answers_as_memcached_does(alone):
    assert memcached_commands.run(alone, 3000, 1) == []
    assert 'memcached_requests_total{command="gets"}' in rest(alone.nodes[0], "/metrics")
    assert alone.nodes[0].status()["memcached_requests"]["gets"] > 100


def test_bad_input_gets_memcacheds_answer_and_costs_others_nothing(alone):
    host = alone.nodes[0].host
    with Text(host) as bystander, Text(host) as client, Text(host) as half:
        assert bystander.set(b"mine", b"1") == b"STORED\r\n"
        half.sock.sendall(b"set mine 0 0 100000\r\nnever all of it")
        client.sock.sendall(b"set storm 0 0 1 noreply\r\nx\r\n" * 20_000)
        assert client.set(b"storm", b"x" * (6 << 20)) == b"SERVER_ERROR object too large for cache\r\n"
        assert client.call(b"get storm " + b"k" * 251) == b"CLIENT_ERROR bad command line format\r\n"
        assert client.call(b"set storm 0 0 -5") == b"CLIENT_ERROR bad command line format\r\n"
        assert client.call(b"set storm 0 0 1\r\nabc") + client.reply() == b"CLIENT_ERROR bad data chunk\r\nERROR\r\n"
        assert client.call(b"mg CkVORA0K b k N30 s") == b"HD s0 W kCkVORA0K b\r\n"  # its key has line ends
        assert client.call(b"gat 100 " + b" ".join([b"k" * 250] * 30) + b" mine") == b"VALUE mine 0 1\r\n1\r\nEND\r\n"
        assert b"administration" in client.call(b"shutdown") and b"dynomite_rack r1" in client.call(b"stats")
        for last in (b"x" * 4096, b"set k 0 0 9000000\r\n"):
            with Text(host) as ended:
                ended.sock.sendall(last)
                assert ended.reply().startswith(b"SERVER_ERROR dynomite-mp") and ended.file.read() == b""
        client.sock.sendall(b"set last 0 0 1 noreply\r\n2\r\n")
        client.sock.shutdown(socket.SHUT_WR)
        assert client.file.read() == b""
        assert bystander.get([b"mine", b"storm", b"last"]) == {b"mine": b"1", b"last": b"2"}


def test_the_binary_protocol_is_answered_as_by_memcached(alone, cluster):
    assert memcached_commands.run_binary(alone, 1500, 1) == []
    assert memcached_commands.run_binary(cluster, 1500, 2) == []
    with Packets(alone.nodes[0].host) as client:
        *statistics, last = client.ask(Packet(STAT))
        assert {one.key: one.value for one in statistics}[b"dynomite_rack"] == b"r1" and last == Packet(STAT)
        too_large, absent = client.ask(Packet(SET, b"k", bytes(8), bytes(2 << 20)), Packet(GET, b"k"))
        assert (too_large.status, absent.status) == (3, 1)


@pytest.mark.parametrize(
    ("last", "status"),
    [
        (bytes(Packet(GET, b"k" * 251)), 4),
        (bytes(Packet(GET, b"k" * 300)), 4),
        (bytes(Packet(SET, b"k", bytes(4), b"v")), 4),
        (HEADER.pack(0x80, GET, 9, 0, 0, 0, 1, 0, 0) + b"k", 4),
        (HEADER.pack(0x80, SET, 1, 8, 0, 0, 2**32 - 1, 0, 0), 3),
    ],
    ids=["key", "longer key", "extras", "lengths", "value"],
)
def test_a_misshapen_packet_is_the_last_of_its_connection(alone, last, status):
    with Packets(alone.nodes[0].host) as client:
        client.sock.sendall(bytes(Packet(GET, b"absent")) + last)
        assert [client.packet().status, client.packet().status, client.file.read()] == [1, status, b""]


@pytest.mark.parametrize("goes_on", [True, False], ids=["answered", "lost"])
def test_gets_of_many_clients_that_wait_together_are_each_answered_their_own(alone, goes_on):
    node, items = alone.nodes[0], {key: key * (1 if place % 9 else 9000) for place, key in enumerate(KEYS[::2])}
    asked = [KEYS[first : first + 1 + first % 4] for first in range(len(KEYS))] * 3  # within a client's window
    with contextlib.ExitStack() as stack:
        first, *clients = (stack.enter_context(Text(node.host)) for _ in range(17))
        wait_for(lambda: {first.set(key, value) for key, value in items.items()} == {b"STORED\r\n"}, 30)
        wanted = [first.call(b"get " + b" ".join(keys)) if goes_on else b"END\r\n" for keys in asked]
        all_read = node.status()["memcached_requests"].get("get", 0) + len(clients) * len(asked)
        freeze(store := node.pid_of("datastore"))
        try:
            for client in clients:
                client.sock.sendall(b"".join(b"get %b\r\n" % b" ".join(keys) for keys in asked))
            wait_for(lambda: node.status()["memcached_requests"].get("get", 0) >= all_read, 30)
        finally:
            os.kill(store, signal.SIGCONT if goes_on else signal.SIGKILL)
        for client in clients:
            assert [client.reply() for _ in asked] == wanted
        wait_for(lambda: {first.set(key, b"") for key in KEYS[::2]} == {b"STORED\r\n"}, 30)


def test_a_node_that_waits_for_the_gets_of_a_crowd_hears_others_when_memcached_stalls():
    with running_cluster({"dc1": {"r1": "o"}}, data_store="memcache") as made, contextlib.ExitStack() as stack:
        node = made.nodes[0]  # of one io worker: several do not wait so
        bystander, *crowd = (stack.enter_context(Text(node.host)) for _ in range(25))
        assert {bystander.set(key, key) for key in KEYS[::2]} == {b"STORED\r\n"}
        asked = {client: b"get " + b" ".join(KEYS[place : place + 16]) for place, client in enumerate(crowd)}
        wanted, store = [bystander.call(line) for line in asked.values()], node.pid_of("datastore")
        for turn in range(300):
            if is_stalled := turn % 30 == 29:
                freeze(store)
            try:
                for client, line in asked.items():
                    client.sock.sendall(line + b"\r\n")
                assert not is_stalled or bystander.call(b"mn") == b"MN\r\n"
            finally:
                os.kill(store, signal.SIGCONT)
            assert [client.reply() for client in crowd] == wanted


def test_an_id_of_before_a_restart_of_memcached_matches_nothing(alone):
    node = alone.nodes[0]
    with Text(node.host) as client:

        def first_id():
            os.kill(before := node.pid_of("datastore"), signal.SIGKILL)
            wait_for(lambda: node.pid_of("datastore") not in (0, before), 30)
            wait_for(lambda: client.set(b"k", b"v") == b"STORED\r\n", 30)
            return client.call(b"gets k").split()[4]

        old, new = first_id(), first_id()
        assert [client.call(b"cas k 0 0 1 %b\r\nw" % one) for one in (old, new)] == [b"EXISTS\r\n", b"STORED\r\n"]


def test_a_cluster_answers_as_memcached_does(cluster):
    assert memcached_commands.run(cluster, 1500, 2) == []


def test_fan_out_answers_as_memcached_does_and_reaches_every_rack():
    def stored(key):
        replies = set()
        for node in pinned.owners(key):
            with store_of(node) as store:
                replies.add(store.call(b"mg %b f" % key))
        return replies

    layout = {"dc1": {"r1": "oo", "r2": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, data_store="memcache", replication="fanout", peer_silence_ms=3000) as pinned:
        assert memcached_commands.run(pinned, 1500, 2) == []
        assert memcached_commands.run_binary(pinned, 500, 2) == []
        with Text(pinned.nodes[0].host) as client:
            assert client.call(b"mg lease N500 R30") == b"HD W\r\n"
            client.set(b"empty", b"", 9, 500)
            wait_for(lambda: stored(b"empty") == {b"HD f9\r\n"}, 30)
            assert client.call(b"mg empty N50 R900 s") == b"HD s0 W\r\n"
        wait_for(lambda: (stored(b"lease"), stored(b"empty")) == ({b"HD f0 Z\r\n"}, {b"HD f9 Z\r\n"}), 30)


def test_an_empty_memcached_is_filled_and_an_eviction_deletes_nothing(cluster):
    first, _, whole, remote = cluster.nodes
    items = dict.fromkeys(KEYS, b"5")
    with Text(first.host) as client:
        assert {client.set(key, b"4", 9, 9000) for key in KEYS} == {b"STORED\r\n"}
        assert {client.call(b"incr %b 1" % key) for key in KEYS} == {b"5\r\n"}
        assert client.call(b"ms AAo= 1 b\r\nx") == b"HD\r\n"
    wait_for(lambda: held(remote) == held(whole) == items, 30)
    os.kill(before := whole.pid_of("datastore"), signal.SIGKILL)
    wait_for(lambda: whole.pid_of("datastore") != before and held(whole) == items and is_normal(whole), 60)
    with store_of(whole) as store:
        _, _, flags, left, _ = store.call(b"mg item:0 v f t").split()
        assert flags == b"f9" and 8900 < int(left[1:]) < 9010 and store.call(b"mg AAo= b v") == b"VA 1\r\nx\r\n"
        assert store.call(b"delete item:1") == b"DELETED\r\n" and store.set(b"item:2", b"other") == b"STORED\r\n"
    assert first.command("repair", "--conf", str(whole.conf_path), timeout_s=60).returncode == 0
    assert held(remote) == held(first) | held(cluster.nodes[1]) == held(whole) | {b"item:1": b"5"}


def test_flush_all_reaches_a_node_that_stalled(cluster):
    first, _, whole, remote = cluster.nodes
    with Text(first.host) as client:
        assert {client.set(key, b"old") for key in KEYS} == {b"STORED\r\n"}
        wait_for(lambda: held(remote) == dict.fromkeys(KEYS, b"old"), 30)
        signal_all(processes := remote.processes(), signal.SIGSTOP)
        try:
            assert client.call(b"flush_all") == b"OK\r\n" and client.get(KEYS) == {}
        finally:
            signal_all(processes, signal.SIGCONT)
    wait_for(lambda: not (held(remote) or held(whole)), 30)
