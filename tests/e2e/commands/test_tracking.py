"""Client-side caches at one node, writers at others."""

import contextlib
import itertools
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for


@pytest.fixture(scope="module")
def cluster():
    with running_cluster({"dc1": {"r1": "oo", "r2": "o"}}, io_workers=2, peer_silence_ms=2000) as running:
        yield running
        assert not [node.tail() for node in running.nodes if "Traceback" in node.log()]


class Cache:
    """As a client keeps one."""

    def __init__(self, client, *options):
        self.client, self.values, self.named = client, {}, set()
        self.has_dropped_all = False
        client.call("HELLO", 3)
        assert self.call("CLIENT", "TRACKING", "ON", *options) == b"OK"

    def call(self, *words):
        reply = self.client.call(*words)
        while isinstance(reply, list) and reply[0] == b"invalidate":
            self.named.update(reply[1] or ())
            self.has_dropped_all |= not reply[1]
            self.values = {key: value for key, value in self.values.items() if reply[1] and key not in reply[1]}
            reply = self.client.reply()
        return reply

    def get(self, key):
        self.call("PING")
        if key not in self.values:
            value = self.call("GET", key)
            self.values[key] = value
        return self.values[key]


def test_caches_end_with_the_last_value_and_drop_all_when_notifications_may_be_lost(cluster):
    keys = [cluster.key_of(node) for node in cluster.nodes[:2]]
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        writer, *clients = (stack.enter_context(node.connect(30)) for node in reversed(cluster.nodes))
        caches = [Cache(clients[0]), Cache(clients[1], "BCAST", "PREFIX", "key")]
        writing = pool.submit(lambda: [writer.call("SET", key, number) for number in range(300) for key in keys])
        wait_for(lambda: {one.get(key) for one in caches for key in keys} == {b"299"}, 60, poll_s=0)
        assert writing.result() and caches[1].named == set(keys)
        assert caches[0].call("SET", keys[0], "own") == b"OK" and caches[0].get(keys[0]) == b"own"
        writer.call("PEXPIRE", keys[0], 50)
        wait_for(lambda: [one.get(keys[0]) for one in caches] == [None, None], 30)

        assert caches[0].get(b"never written") is None
        os.kill(cluster.nodes[2].pid_of("io[0]"), signal.SIGKILL)
        wait_for(lambda: caches[0].call("PING") and not caches[0].values, 30)


def test_what_is_opted_in_is_told_to_another_connection(cluster):
    node = cluster.nodes[0]
    with node.connect(30) as reader, node.connect(30) as listener:
        number = listener.call("CLIENT", "ID")
        listener.call("SUBSCRIBE", "__redis__:invalidate")
        assert reader.call("CLIENT", "TRACKING", "ON", "OPTIN", "REDIRECT", number) == b"OK"

        def named():
            for line in ("GET left", "CLIENT CACHING YES", "MULTI", "GET kept", "EXEC", "GET left"):
                reader.call(*line.split())
            node.call("SET", "left", 1), node.call("SET", "kept", 1)
            return listener.reply()[2]  # none, for all, while a node comes back

        assert wait_for(named, 30) == [b"kept"]
        assert reader.call("RESET") == b"RESET" and reader.call("CLIENT", "GETREDIR") == -1


def test_info_counts_the_clients_of_the_node_and_their_keys(cluster):
    def counts():
        text = cache.call("INFO")
        names = b"clients", b"total_keys", b"total_prefixes"
        return [int(re.search(rb"tracking_%b:(\d+)" % name, text)[1]) for name in names]

    with cluster.nodes[1].connect(30) as one, cluster.nodes[1].connect(30) as other:
        cache = Cache(one)
        Cache(other, "BCAST", "PREFIX", "a", "PREFIX", "b")
        wait_for(lambda: cache.call("MGET", "unwritten", "too") and counts() == [2, 2, 2], 30)


@pytest.mark.parametrize(("first", "second"), [("ab", "a"), ("a", "ab")])
def test_prefixes_that_overlap_are_named_in_the_order_given(cluster, first, second):
    with cluster.nodes[0].connect(30) as client:
        reply = client.call("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", first, "PREFIX", second)
    assert f"Prefix '{first}' overlaps with another prefix '{second}'" in str(reply)


@pytest.mark.parametrize("mode", [(), ("BCAST", "PREFIX", "own")])
def test_noloop_keeps_only_its_own_values_from_a_client(cluster, mode):
    def names_only_the_other_write():
        """A round does not count if the node invalidates all keys, as it does when reads go to another rack. On a busy
        machine, a notification can also come later than NOLOOP remembers the write."""
        own, lost = (b"own%d:%d" % (len(mode), next(numbers)) for _ in range(2))
        cache.has_dropped_all = False
        cache.call("MGET", own, lost)
        assert cache.call("SET", own, "mine") == cache.call("SET", lost, "mine") == b"OK"
        wait_for(lambda: writer.call("GET", lost) == b"mine", 30)  # a SET at DC_ONE is answered before it is logged
        assert writer.call("APPEND", lost, "theirs")
        wait_for(lambda: cache.call("PING") and (lost in cache.named or cache.has_dropped_all), 30)
        return not cache.has_dropped_all and own not in cache.named

    with cluster.nodes[0].connect(30) as client, cluster.nodes[2].connect(30) as writer:
        cache, numbers = Cache(client, "NOLOOP", *mode), itertools.count()
        wait_for(names_only_the_other_write, 60)


def test_notifications_of_another_rack_count_for_what_may_have_been_read_there():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, peer_silence_ms=5000) as two, contextlib.ExitStack() as stack:
        near, remote = (stack.enter_context(node.store()) for node in two.nodes)
        cache = Cache(stack.enter_context(two.nodes[0].connect(30)))

        def named():
            cache.named.clear()
            for level, key in (("DC_ONE", "at home"), ("DC_ONE", "last"), ("DC_QUORUM", "by all")):
                assert cache.call("DYNO_CONFIG:CONN_CONSISTENCY", level) == b"OK"
                cache.values[key] = cache.call("GET", key)
            remote.call("SET", "at home", 1, "PX", 1), remote.call("SET", "by all", 1, "PX", 1)
            wait_for(lambda: cache.call("PING") and (b"by all" in cache.named or not cache.values), 30)
            return cache.named == {b"by all"}  # all are called back while the nodes still find each other

        wait_for(named, 30)
        near.call("SET", "last", 1)
        wait_for(lambda: cache.call("PING") and b"last" in cache.named, 30)
        cache.values["other"] = cache.call("GET", "other")
        assert two.nodes[1].call("FLUSHDB") == b"OK"
        wait_for(lambda: cache.call("PING") and not cache.values, 30)
