"""A flush_all is not lost at the switch of a topology change."""

import shutil
import signal

import pytest

from dynomite_mp.datastore.memcached.delayed_flush import KEY_IN_LINE, READ
from tests.kit import damage
from tests.kit.cluster import Cluster
from tests.kit.faults import signal_all
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of
from tests.kit.scenarios.moves import PATIENT, begin, change, order, start_waiting, started, wait_stable

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
TWO = {"dc1": {"r1": 1}, "dc2": {"r1": 1}}


def add(node, key):
    with Text(node.host) as client:
        assert client.call(b"add %b 0 0 1\r\n1" % key) == b"STORED\r\n"


def found(node, *keys):
    with Text(node.host) as client:
        return {key for key in keys if client.call(b"get " + key).startswith(b"VALUE")}


def test_a_flush_waits_for_the_switch(nodes):
    def has_frozen():
        status = order(first)
        return status["state"] == "stable" or any("stored the positions" in row["waits_for"] for row in status["nodes"])

    first, _ = started(nodes, TWO, data_store="memcache", debug_dc_delay_ms=200)
    add(first, b"old")
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    with Text(first.host) as client:
        begin(first, add=[new])
        wait_for(has_frozen, 60, "the last step of the pause")
        assert client.call(b"flush_all") == b"OK\r\n"
    assert not found(first, b"old")


@pytest.mark.slow
def test_a_datacenter_that_is_restored_from_before_a_change_keeps_its_flush(nodes):
    first, restored = nodes.cluster(TWO, **PATIENT | {"peer_silence_ms": 2000}, data_store="memcache")
    with BareMemcached() as snapshot, BareMemcached() as current:
        restored.conf["servers"] = [snapshot.server]
        Cluster([first, restored]).start()
        add(first, b"shared")
        wait_for(lambda: b"shared" in snapshot.connect().get([b"shared"]), 30)
        restored.stop()
        damage.keep_copy(restored)
        restored.conf["servers"] = [current.server]
        restored.start()
        (new,) = start_waiting(nodes, first, [("dc1", "r1")])
        change(first, add=[new], remove=[first])
        add(new, b"old")
        for node in (first, restored):
            node.stop()
        damage.restore_copy(restored)
        restored.conf["servers"], processes = [snapshot.server], new.processes()
        signal_all(processes, signal.SIGSTOP)
        try:
            restored.start()
            add(restored, b"before")
            with Text(restored.host) as client:
                assert client.call(b"flush_all") == b"OK\r\n"
            add(restored, b"after")
        finally:
            signal_all(processes, signal.SIGCONT)
        add(new, b"new")
        wait_for(lambda: found(new, b"after"), 60)
        keys = b"shared", b"old", b"before", b"after", b"new"
        assert found(new, *keys) == {b"after", b"new"}
        wait_stable(restored)
        wait_for(lambda: found(restored, *keys) == {b"after", b"new"}, 60)


def delayed_flush(node):
    with store_of(node) as datastore:
        return datastore.call(READ.strip()).split(b"\r\n")[1]


def test_the_next_generation_does_not_repeat_a_delayed_flush(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, data_store="memcache")
    with Text(first.host) as client:
        assert client.call(b"flush_all 4") == b"OK\r\n"
    item = wait_for(lambda: delayed_flush(first), 30, "the item of the flush")
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    wait_for(lambda: not any(map(delayed_flush, (first, second))), 30, "the end of the flush")
    add(first, b"new")
    for node in (first, second):  # as if the pause had begun before the removal
        with store_of(node) as datastore:
            assert datastore.call(b"ms %b %d b\r\n%b" % (KEY_IN_LINE, len(item), item)) == b"HD\r\n"
    change(first, add=[new])
    wait_for(lambda: not delayed_flush(second), 30, "the removal")
    assert found(second, b"new")


def test_a_delayed_flush_outlasts_the_datacenter_of_its_client(nodes):
    first, second = started(nodes, TWO, data_store="memcache")
    add(first, b"old")
    with Text(first.host) as client:
        assert client.call(b"flush_all 8") == b"OK\r\n"
    change(second, remove=[first])
    wait_for(lambda: not found(second, b"old"), 30, "the flush")


def test_a_delayed_flush_of_a_single_node_reaches_a_new_node(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, data_store="memcache")
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    keys = [b"%d" % number**9 for number in range(30)]
    for key in keys:
        add(first, key)
    with Text(first.host) as client:
        assert client.call(b"flush_all 10") == b"OK\r\n"
    change(first, add=[new])
    wait_for(lambda: not found(new, *keys), 30, "the flush")


def test_a_single_node_stores_the_evicted_item_of_a_delayed_flush_again(nodes):
    (node,) = started(nodes, {"dc1": {"r1": 1}}, data_store="memcache")
    with Text(node.host) as client, store_of(node) as datastore:
        assert client.call(b"flush_all 3600") == b"OK\r\n"
        for _ in range(2):
            assert datastore.call(b"md %b b" % KEY_IN_LINE) == b"HD\r\n"
            wait_for(lambda: datastore.call(b"mg %b b" % KEY_IN_LINE) == b"HD\r\n", 30, "the item")
        assert client.call(b"flush_all") == b"OK\r\n"
        wait_for(lambda: not delayed_flush(node), 30, "the removal")


def test_a_single_node_keeps_only_the_flush_that_its_memcached_has_pending(nodes):
    """Of concurrent flushes, only memcached knows the last one. Flushes that bypass the node stand for those."""

    def deadline_s():
        return int(delayed_flush(node).partition(b" ")[0] or 0) // 1000

    (node,) = started(nodes, {"dc1": {"r1": 1}}, data_store="memcache")
    with Text(node.host) as client, store_of(node) as datastore:
        assert client.call(b"flush_all 3600") == b"OK\r\n"
        first_s, item = deadline_s(), delayed_flush(node)
        assert datastore.call(b"flush_all 7200") == b"OK\r\n"
        wait_for(lambda: deadline_s() > first_s + 3590, 30, "the later deadline")
        processes = [one for one in node.processes() if one.pid != node.pid_of("datastore")]
        signal_all(processes, signal.SIGSTOP)
        try:
            assert datastore.call(b"flush_all") == b"OK\r\n"
            assert datastore.call(b"ms %b %d b\r\n%b" % (KEY_IN_LINE, len(item), item)) == b"HD\r\n"
        finally:
            signal_all(processes, signal.SIGCONT)
        wait_for(lambda: not delayed_flush(node), 30, "the removal")
