"""A removal of a node drops no item if memcached runs with -M."""

import contextlib
import shutil
from itertools import islice

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.moves import Refused, begin, order

pytestmark = [pytest.mark.slow, pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")]
VALUE = b"x" * 10_000


def store(client, numbers):
    keys = [b"k%d" % number for number in numbers]
    assert {client.call(b"set %b 0 0 %d\r\n%b" % (key, len(VALUE), VALUE)) for key in keys} == {b"STORED\r\n"}
    return keys


@pytest.fixture
def cluster():
    def prepare(nodes):
        for node in nodes:
            node.conf["servers"] = [stack.enter_context(BareMemcached(node.host, "-M", "-m", "16")).server]

    with contextlib.ExitStack() as stack:
        settings = {"data_store": "memcache", "peer_silence_ms": 5000}
        yield stack.enter_context(running_cluster({"dc1": {"r1": "oo"}}, prepare=prepare, **settings))


def test_a_removal_is_refused_if_the_items_do_not_fit(cluster):
    first, second = cluster.nodes
    with Text(first.host) as client:
        store(client, range(1500))
    with pytest.raises(Refused, match="would need about"):
        begin(first, remove=[second])


def test_the_copy_waits_if_memcached_becomes_full(cluster):
    first, second = cluster.nodes
    with Text(first.host) as client:
        keys = store(client, range(900))
        begin(first, remove=[second], rate=300_000)
        wait_for(lambda: order(first)["state"] == "copying", 30)
        moving = (number for number in range(900, 5000) if second in cluster.owners(b"k%d" % number))
        keys += store(client, islice(moving, 700))  # the copy may already have filled the other node
        wait_for(lambda: "out of memory; raise its limit" in str(order(first)), 60)
        assert len(client.get(keys)) == len(keys)
