"""A conditional store for which memcached has no room leaves the old item alone."""

import contextlib
import re
import shutil
import socket
import struct
from bisect import bisect_left
from itertools import count, islice, product

import pytest

from dynomite_mp.datastore.interface import ALL_KEYS
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.stored_state import record_in
from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.memcached_replica import Replica
from tests.kit.nodes import CLIENT_PORT, wait_for
from tests.sim.log.disk import MemoryDisk

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
HEADER = struct.Struct(">BBHBBHIIQ")
GET, SET, ADD, REPLACE, APPEND, PREPEND = 0, 1, 2, 3, 14, 15
TOO_LARGE, NO_MEMORY = 3, 0x82
SIZES = range(2**20 - 128, 2**20)


def store(link, opcode, key, value, cas_id=0):
    """Return the status, the cas id and the body."""
    extras = bytes(8 if GET < opcode < APPEND else 0)
    body = extras + key + value
    link.sendall(HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), 0, cas_id) + body)
    with link.makefile("rb") as replies:
        *_, status, size, _, cas_id = HEADER.unpack(replies.read(HEADER.size))
        return status, cas_id, replies.read(size)


def largest_value(link, key):
    return bisect_left(SIZES, True, key=lambda size: store(link, SET, key, bytes(size))[0] == TOO_LARGE) + SIZES[0] - 1


@pytest.mark.parametrize(("racks", "replication"), [(3, "log"), (3, "fanout"), (1, "log")])
def test_a_binary_value_that_is_too_large_deletes_nothing(racks, replication):
    settings = {"data_store": "memcache", "replication": replication, "peer_silence_ms": 5000}
    with running_cluster({"dc1": {f"r{at}": "o" for at in range(racks)}}, **settings) as cluster:
        if racks > 1 and replication == "log":
            cluster.wait_leading()
        host = cluster.nodes[0].host
        with socket.create_connection((host, CLIENT_PORT), 30) as link, Text(host) as text:
            for key in (b"a key with spaces\0", b"k"):
                value = bytes(largest_value(link, key))
                store(link, SET, key, b"first")
                assert store(link, REPLACE, key, value)[0] == 0
                _, cas_id, _ = store(link, REPLACE, key, b"old")
                for opcode, given_id in product((ADD, REPLACE, APPEND, PREPEND), (0, cas_id)):
                    assert store(link, opcode, key, value + b"x", given_id)[0] == TOO_LARGE
                    assert store(link, GET, key, b"") == (0, cas_id, bytes(4) + b"old")
            assert store(link, APPEND, b"k", b"er", cas_id)[0] == 0
            for node in cluster.nodes:
                with Text(node.host) as other:
                    wait_for(lambda: b"older" in other.call(b"get k"))
            assert store(link, ADD, b"k", b"new", store(link, GET, b"k", b"")[1])[0] == 0
            for flags in (b"F%d T0 ME" % 2**64, b"F0 T%d MR" % 2**63, b"F0 T0 C%d" % 2**64, b"F%d T0 ME" % 2**32):
                text.call(b"ms other 16 %b\r\ndelete k noreply" % flags)
                assert b"new" in text.call(b"gets k"), "a value was executed as a command"


def test_full_racks_keep_an_item_through_a_refused_add_and_an_increment():
    def prepare(nodes):
        for node in nodes:
            bare = stack.enter_context(BareMemcached(node.host, "-M", "-m", "16"))
            node.conf["servers"] = [bare.server]
            stores.append(stack.enter_context(bare.connect()))

    stores, value = [], b"x" * 50_000
    with contextlib.ExitStack() as stack:
        settings = {"data_store": "memcache", "peer_silence_ms": 5000}
        cluster = stack.enter_context(running_cluster(LAYOUTS["1x3"], prepare=prepare, **settings))
        cluster.wait_leading()
        host = cluster.nodes[0].host
        with socket.create_connection((host, CLIENT_PORT), 30) as link, Text(host) as text:
            assert [store(link, ADD, *item)[0] for item in ((b"big", value), (b"n" * 250, b"10"))] == [0, 0]
            wait_for(lambda: all(one.item(b"n" * 250) for one in stores))
            for one, (key, filler) in product(stores, ((b"%d", value), (b"%0250d", b"10"))):
                next(at for at in count() if one.set(key % at, filler) != b"STORED\r\n")
            assert store(link, ADD, b"big", value)[0] == NO_MEMORY
            assert text.call(b"add big 0 0 1\r\ny") == b"NOT_STORED\r\n"
            assert text.call(b"incr %b 1" % (b"n" * 250)) == b"11\r\n"
            wait_for(lambda: all(b"\n11\r" in one.call(b"get " + b"n" * 250) for one in stores))
            assert all(value in one.call(b"get big") for one in stores)


def outcomes_when_full(link, bare):
    """Return the status of each store, the item afterwards, and the number of allocations."""

    def run(opcode, key, value, id_offset=None):
        cas_id = 0 if id_offset is None else store(link, GET, key, b"")[1] + id_offset
        before = allocations()
        status, new_id, _ = store(link, opcode, key, value, cas_id)
        _, item_id, item = store(link, GET, key, b"")
        assert status or new_id == item_id
        return status, item, allocations() - before

    def allocations():
        return int(re.search(rb"cmd_set (\d+)", direct.call(b"stats"))[1])

    with bare.connect() as direct:
        keys, opcodes = (b"a b", b"k"), (REPLACE, APPEND, PREPEND, ADD)
        found = [run(*one) for one in product(opcodes * 2, keys, [b"v"], (1, None, 0))]
        next(at for at in count() if direct.set(b"%d" % at, bytes(50_000)) != b"STORED\r\n")
        refused = [run(*one) for one in product(opcodes, keys, [bytes(50_000)], (None, 0))]
    assert {one[:2] for one in refused} == {(NO_MEMORY, bytes(4) + b"v")}
    return found


@pytest.mark.parametrize("protocol", ["auto", "ascii"])
def test_without_the_log_a_binary_store_allocates_once_as_in_memcached(protocol):
    """Between two allocations, a write on another connection could take the room."""

    def prepare(nodes):
        stores.append(stack.enter_context(BareMemcached(nodes[0].host, "-M", "-m", "8", "-B", protocol)))
        nodes[0].conf["servers"] = [stores[0].server]

    with BareMemcached("", "-M", "-m", "8") as plain, plain.connect() as client:
        expected = outcomes_when_full(client.sock, plain)
    stores, compared = [], slice(3 if protocol == "auto" else 2)
    with contextlib.ExitStack() as stack:
        settings = {"data_store": "memcache", "io_workers": 2, "datastore_connections": 2}
        cluster = stack.enter_context(running_cluster({"dc1": {"r0": "o"}}, prepare=prepare, **settings))
        with socket.create_connection((cluster.nodes[0].host, CLIENT_PORT), 30) as link:
            found = outcomes_when_full(link, stores[0])
    assert [one[compared] for one in found] == [one[compared] for one in expected]


def test_items_do_not_take_the_room_of_the_position():
    with BareMemcached("", "-M", "-m", "4") as server, server.connect() as client:
        replica, sets = Replica(client, b""), (b"set k%d 0 0 4100\r\n%b" % (at, bytes(4100)) for at in count())
        for _ in range(150):
            replies, _ = replica.execute(*islice(sets, 10))
        assert replies[-1].startswith(b"SERVER_ERROR")
        assert Replica(client, b"").record == b"record"
        replica.run(replica.store.save(large := bytes(200_000)))
        assert Replica(client, b"").record == large


@pytest.mark.parametrize("options", [("-M", "-m", "4"), ()])
def test_a_position_is_stored_even_if_its_keys_have_no_room(options):
    with BareMemcached("", *options) as server, server.connect() as client:
        replica = Replica(client, b"")
        replica.execute(b"set k 0 0 1\r\n1")
        for at in range(100):
            client.set(b"%d" % at, bytes(50_000))
        copy = LocalCopy("shard", replica.store, MemoryDisk(), 10, False)
        replica.run(replica.store.save(copy.record(1, 7, [b"%250d" % at for at in range(5000)], {})))
        record = record_in(Replica(client, b"").record)
        assert record.seq == 7 and ALL_KEYS in record.journal and not record.has_flush
