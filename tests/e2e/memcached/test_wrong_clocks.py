"""Items keep the time that they have left when a node with a wrong clock sends them to a leader."""

import os
import shutil
import signal
import time
from unittest.mock import Mock

import pytest

from dynomite_mp.datastore.interface import StoreOptions
from dynomite_mp.datastore.memcached.store import MemcacheStore
from dynomite_mp.protocol.log.entries import COMMAND, WRITES
from dynomite_mp.replication.moves.last_copies import LastCopies
from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of
from tests.kit.wall_clock import give_own_clock, set_clock

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
OLD_KEYS = (b"evicted", b"appended", b"touched")
ISOLATED_WRITES = (
    b"incr evicted 11", b"append appended 0 0 1\r\n2", b"set touched 0 0 2\r\n12", b"touch touched 1000",
    b"add lock 0 1000 2\r\n12", b"set T99999999 99999999 1000 2 \r\n12", b"ms meta 2 T1000\r\n12",
)  # fmt: skip


def at_store(node, text):
    with store_of(node) as store:
        return store.call(text)


def set_links(node, cluster, state):
    for other in cluster.nodes:
        if other is not node:
            rest(node, f"/peer/{state}/{other.host}")
            rest(other, f"/peer/{state}/{node.host}")


@pytest.mark.parametrize(("during_s", "after_s"), [(-3600, -3600), (3600, 0)])
def test_a_merge_after_a_partition_keeps_the_time_that_is_left(during_s, after_s):
    conf = {"data_store": "memcache", "peer_silence_ms": 2000, "timeout": 30_000}
    with running_cluster(LAYOUTS["1x3"], prepare=lambda nodes: give_own_clock(nodes[2]), **conf) as cluster:
        *others, isolated = cluster.nodes
        cluster.wait_leading()
        with Text(isolated.host) as client:
            client.sock.settimeout(60)
            for key in OLD_KEYS:
                assert client.call(b"add %b 0 1000 1\r\n1" % key) == b"STORED\r\n"
            wait_for(lambda: all(at_store(node, b"mg touched") == b"HD\r\n" for node in cluster.nodes), 30)
            set_links(isolated, cluster, "down")
            set_clock(isolated, during_s)
            wait_for(lambda: client.call(b"incr other 1") and "isolated" in roles(isolated)[0], 30)
            wait_for(lambda: ["leader"] in map(roles, others), 30)
            for node in others:
                at_store(node, b"delete evicted")
            for text in ISOLATED_WRITES:
                assert client.call(text) in (b"12\r\n", b"STORED\r\n", b"TOUCHED\r\n", b"HD\r\n")
            assert client.call(b"add meta 0 0 1\r\n1") == b"NOT_STORED\r\n"  # the sets have left the outbox
        set_clock(isolated, after_s)
        set_links(isolated, cluster, "up")
        for key in (text.split()[1] for text in ISOLATED_WRITES):
            wait_for(lambda key=key: at_store(others[0], b"mg %b v" % key) == b"VA 2\r\n12\r\n", 30, key.decode())
            assert 500 < int(at_store(others[0], b"mg %b t" % key)[4:]) < 1100, key
        assert at_store(others[0], b"mg T99999999 f") == b"HD f99999999\r\n"


def test_a_former_owner_counts_deadlines_from_the_clock_of_most_nodes():
    right_s, ahead_us = 1_800_000_000, 3600 * 10**6
    host, sender = Mock(nonce=lambda: 1, wall_us=lambda: right_s * 10**6 + ahead_us), Mock()
    host.log.clock_skews_us.return_value = {"a": ahead_us, "b": ahead_us}
    host.datastore.return_value = MemcacheStore("shard", lambda _: True, StoreOptions())
    with BareMemcached() as server, server.connect() as client:
        client.set(b"key", b"1", seconds=1000)
        copies = LastCopies(host, Mock(), (), sender)
        copies._listed = [b"key"]
        job, replies = copies.read_page(), None
        try:
            while True:
                exchange = job.send(replies)
                client.sock.sendall(exchange.payload)
                replies = [client.reply() for _ in range(exchange.replies)]
        except StopIteration:
            [(_, _, [operation], *_)] = sender.take.call_args.args[0].entries
    assert 500 < int(operation[WRITES][0][COMMAND].partition(b" T")[2].split()[0]) - right_s < 1100


def test_a_set_in_the_outbox_gains_no_time_when_the_clock_is_set_back():
    with BareMemcached() as server, server.connect() as store:

        def prepare(nodes):
            for node in nodes:
                give_own_clock(node)
            nodes[0].conf["servers"] = [server.server]

        conf = {"data_store": "memcache", "peer_silence_ms": 2000, "timeout": 30_000}
        with running_cluster(LAYOUTS["1x3"], prepare=prepare, **conf) as cluster, Text(cluster.nodes[0].host) as client:
            node, *others = cluster.nodes
            cluster.wait_leading()
            for other in others:
                other.stop()
            wait_for(lambda: client.call(b"incr other 1") and "isolated" in roles(node)[0], 30)
            assert client.call(b"add first 0 0 1\r\n1") == b"STORED\r\n"
            pid = int(store.call(b"stats").split()[2])
            os.kill(pid, signal.SIGSTOP)
            try:
                for key, seconds in (b"running", 0), (b"waiting", 1000), (b"lasting", 0):
                    assert client.set(key, b"1", seconds=seconds) == b"STORED\r\n"
                set_clock(node, -3600)
            finally:
                os.kill(pid, signal.SIGCONT)
            wait_for(lambda: client.call(b"add lasting 0 0 1\r\n1") == b"NOT_STORED\r\n", 30)
            assert store.call(b"mg lasting t") == b"HD t-1\r\n"
            assert 500 < int(store.call(b"mg waiting t")[4:]) < 1100


@pytest.mark.parametrize("racks", [1, 2], ids=["lone node", "fan-out"])
def test_expiry_without_the_log_survives_a_correction_of_the_clock(racks):
    layout, conf = {"dc1": {f"r{at}": "o" for at in range(racks)}}, {"data_store": "memcache", "replication": "fanout"}
    with running_cluster(layout, prepare=lambda nodes: list(map(give_own_clock, nodes)), **conf) as cluster:
        for node in cluster.nodes:
            set_clock(node, -3600)
        with Text(cluster.nodes[0].host) as client:
            for key, expiry in (b"relative", 1000), (b"absolute", int(time.time()) - 3600 + 1000):
                replies = [client.call(b"add %b 0 %d 1\r\n1" % (key, expiry)).strip() for _ in range(2)]
                assert replies == [b"STORED", b"NOT_STORED"]


@pytest.mark.parametrize("step_s", [-3600, 3600])
def test_an_item_keeps_its_time_to_live_in_a_datacenter_with_another_clock(step_s):
    def prepare(nodes):
        give_own_clock(nodes[0])
        set_clock(nodes[0], step_s)

    def have_time_left():
        replies = [at_store(node, b"mg %b t" % one.host.encode()) for node in nodes for one in nodes]
        return all(reply.startswith(b"HD t") and 800 < int(reply[4:]) < 1100 for reply in replies)

    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, prepare=prepare, data_store="memcache", peer_silence_ms=2000) as cluster:
        nodes = cluster.nodes
        cluster.wait_quiet()
        for node in nodes:
            with Text(node.host) as client:
                assert client.call(b"add %b 0 1000 1\r\n1" % node.host.encode()) == b"STORED\r\n"
        wait_for(have_time_left, 30, "the entries")
        os.kill(nodes[0].pid_of("datastore"), signal.SIGKILL)
        wait_for(lambda: "has lost its keys" in nodes[0].log(), 30, "the restart")
        wait_for(have_time_left, 30, "the catch-up")


@pytest.mark.slow
def test_a_clock_that_is_corrected_during_a_partition_changes_no_time_to_live_and_no_flush():
    conf = {"data_store": "memcache", "peer_silence_ms": 2000, "timeout": 30_000}
    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, prepare=lambda nodes: give_own_clock(nodes[0]), **conf) as cluster:
        stepped, other = cluster.nodes
        with Text(stepped.host) as here, Text(other.host) as there:
            set_links(stepped, cluster, "down")
            set_clock(stepped, 3600)
            wait_for(lambda: here.call(b"ms k 1 T1000 k\r\n1").startswith(b"HD"), 30)
            set_clock(stepped, 0)
            set_links(stepped, cluster, "up")
            wait_for(lambda: at_store(other, b"mg k") == b"HD\r\n", 30)
            assert 800 < int(at_store(other, b"mg k t")[4:]) < 1100
            cluster.wait_quiet()
            set_links(stepped, cluster, "down")
            assert there.call(b"flush_all") == b"OK\r\n"
            time.sleep(1)  # the entries' clocks are ahead, and agree only within the delay of a message
            assert here.set(b"later", b"1") == b"STORED\r\n"
        set_links(stepped, cluster, "up")
        wait_for(lambda: at_store(stepped, b"mg k") == b"EN\r\n", 30, "the flush")
        wait_for(lambda: all(at_store(node, b"mg later") == b"HD\r\n" for node in cluster.nodes), 30, "the set")


@pytest.mark.slow
@pytest.mark.parametrize("later", [b"flush_all", b"delete k", b"touch k -1", b"set k 0 0 1\r\n3"])
def test_a_corrected_clock_keeps_no_item_that_another_datacenter_has_outdated(later):
    def have(key, value):
        reply = b"EN\r\n" if value is None else b"VA 1\r\n%b\r\n" % value
        return all(at_store(node, b"mg %b v" % key) == reply for node in cluster.nodes)

    conf = {"data_store": "memcache", "peer_silence_ms": 2000, "timeout": 30_000}
    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, prepare=lambda nodes: give_own_clock(nodes[0]), **conf) as cluster:
        stepped, other = cluster.nodes
        with Text(stepped.host) as here, Text(other.host) as there:
            assert there.set(b"k", b"1") == b"STORED\r\n"
            wait_for(lambda: have(b"k", b"1"), 30)
            set_links(stepped, cluster, "down")
            for key, step_s in (b"ahead", 3600), (b"k", 0):
                set_clock(stepped, step_s)
                wait_for(lambda key=key: here.call(b"ms %b 1 k\r\n2" % key).startswith(b"HD"), 30)
            assert there.call(later) in (b"OK\r\n", b"DELETED\r\n", b"TOUCHED\r\n", b"STORED\r\n")
            assert here.call(b"add last 0 0 1\r\n1") == b"STORED\r\n"
        set_links(stepped, cluster, "up")
        wait_for(lambda: have(b"last", b"1"), 30, "the merge")
        cluster.wait_quiet()
        wait_for(lambda: have(b"k", None), 30, "the miss")
