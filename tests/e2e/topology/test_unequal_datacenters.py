"""A datacenter with one rack fails over to one that divides the keys among more nodes."""

import socket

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
