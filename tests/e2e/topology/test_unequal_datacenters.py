"""A datacenter with one rack fails over to one that divides the keys among more nodes."""

import socket

import psutil
import pytest

from tests.kit.nodes import CLIENT_PORT, wait_for
from tests.kit.scenarios.moves import QUICK, crash, fill, read, started

LAYOUT = {"dc1": {"r1": 2}, "dc2": {"r1": 3}}


@pytest.mark.slow
def test_reads_of_several_keys_fail_over(nodes):
    first, second, remote, *_ = started(nodes, LAYOUT, **QUICK, debug_dc_delay_ms=0)
    values, in_database = fill(first, 60), fill(first, 10, database=1)
    wait_for(lambda: (read(remote, list(values)), read(remote, list(in_database), 1)) == (values, in_database), 30)
    crash(second)
    wait_for(lambda: [first.call("get", key) for key in values] == list(values.values()), 30)
    assert first.call("mget", "none", *values) == [None, *values.values()]
    assert first.call("exists", "none", *values) == len(values)
    assert read(first, list(in_database), 1) == in_database
    assert first.call("del", *values) == len(values)


@pytest.mark.slow
def test_a_memcached_get_of_several_keys_fails_over(nodes):
    def ask(node, request):
        with socket.create_connection((node.host, CLIENT_PORT), 30) as connection:
            connection.sendall(request + b"version\r\n")
            reply = b""
            while b"VERSION" not in reply:
                reply += connection.recv(1 << 16)
        return reply.partition(b"VERSION")[0]

    first, second, remote, *_ = started(nodes, LAYOUT, **QUICK, debug_dc_delay_ms=0, data_store=1)
    keys = [b"item:%d" % number for number in range(60)]
    get = b"get none %b\r\n" % b" ".join(keys)
    found = b"".join(b"VALUE %b 0 2\r\nok\r\n" % key for key in keys) + b"END\r\n"
    assert ask(first, b"".join(b"set %b 0 0 2\r\nok\r\n" % key for key in keys)) == b"STORED\r\n" * len(keys)
    wait_for(lambda: ask(remote, get) == found, 30)
    crash(second)
    wait_for(lambda: ask(first, get) == found, 30)


@pytest.mark.slow
def test_reads_of_sets_and_streams_fail_over_to_smaller_shards(nodes):
    first, remote, _ = started(nodes, {"dc1": {"r1": 1}, "dc2": {"r1": 2}}, **QUICK, debug_dc_delay_ms=0)
    sets, streams = [f"set:{at}" for at in range(8)], [f"stream:{at}" for at in range(8)]
    assert [first.call("sadd", key, "all", key) for key in sets] == [2] * len(sets)
    assert [first.call("xadd", key, "1-1", "f", "v") for key in streams[1:]] == [b"1-1"] * 7
    xread = "xread", "count", 5, "streams", *streams, *[0] * len(streams)
    entries = first.call(*xread)
    wait_for(lambda: remote.call("exists", *sets, *streams) == 15, 30)
    supervisor = psutil.Process(first.pid)
    datastore = psutil.Process(first.pid_of("datastore"))
    supervisor.suspend()  # so it starts no other datastore
    try:
        datastore.kill()
        wait_for(lambda: first.call("scard", sets[0]) == 2, 30)
        assert sorted(first.call("sunion", *sets)) == [b"all", *map(str.encode, sets)]
        assert (first.call("sinter", *sets), first.call("sdiff", *sets)) == ([b"all"], [b"set:0"])
        assert first.call(*xread) == entries
        assert first.call("xread", "streams", *streams, *["2-0"] * len(streams)) is None
    finally:
        supervisor.resume()
