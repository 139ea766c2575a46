"""A log overflow or a restart during a partition brings no replaced value back."""

import os
import shutil
import signal
from contextlib import contextmanager, suppress
from itertools import permutations, product
from pathlib import Path

import pytest

from tests.e2e.memcached.test_merged_flushes import TWO, overflow
from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.faults import both_ways, running_stage
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
STORES = b"ms %b 2 k\r\n70", b"replace %b 0 0 2\r\n70"
REMOVALS = b"delete %b", b"md %b I"
CHANGES = {b"touch %b 900": b"70", b"incr %b 1": b"71", b"append %b 0 0 1\r\n0": b"700"}
CASES = [  # one side's write, the other side's later write, and the values that may remain
    *((store, change, {value, None}) for store in STORES for change, value in CHANGES.items()),
    *((b"delete %b", change, {None}) for change in CHANGES),
    *((b"md %b I", change, {None}) for change in CHANGES if b"append" not in change),  # an append ends a stale mark
    *((first, store, {b"70"}) for first in (*CHANGES, *REMOVALS) for store in STORES),
    (b"touch %b 800", b"touch %b 900", {b"10"}),
    (b"mg %b", b"incr %b 1", {b"11"}),
]


def wrong_items(cluster, cases):
    wrong = []
    for node in cluster.nodes:
        with store_of(node) as datastore:
            for key, (side, case) in cases.items():
                head, value, *_ = datastore.call(b"mg %b v" % key).split(b"\r\n")
                if (None if head == b"EN" or b" X" in head else value) not in case[-1]:
                    wrong.append((node.host, side, case, value))
    return wrong


@contextmanager
def partitioned(layout, cases):
    """Cut the first node off for the block, and check the items after the merge."""
    with running_cluster(layout, data_store="memcache", peer_silence_ms=2000, hint_log_bytes_max=1 << 20) as cluster:
        cluster.wait_leading()
        nodes = cluster.nodes
        links = [pair for pair in permutations(nodes, 2) if nodes[0] in pair]
        with Text(nodes[0].host) as first, Text(nodes[1].host) as second:
            for key in cases:
                first.call(b"ms %b 2 k\r\n10" % key)
            wait_for(lambda: not wrong_items(cluster, dict.fromkeys(cases, (0, [{b"10"}]))), 30, "the items")
            for node, peer in links:
                rest(node, f"/peer/down/{peer.host}")
            wait_for(lambda: roles(nodes[0]) == ["leader" if layout is TWO else "isolated"], 30, "the partition")
            wait_for(lambda: any("leader" in roles(node) for node in nodes[1:]), 30, "the other leader")
            yield nodes, (first, second)
        for node, peer in links:
            rest(node, f"/peer/up/{peer.host}")
        cluster.wait_leading()
        cluster.wait_quiet()
        with suppress(AssertionError):  # the items say more
            wait_for(lambda: not wrong_items(cluster, cases), 20)
        assert not (wrong := wrong_items(cluster, cases)), str(wrong)


@pytest.mark.parametrize(
    ("layout", "overflowing"),
    [(LAYOUTS["1x3"], 0), (LAYOUTS["1x3"], 1), (TWO, 0)],
    ids=["minority", "majority", "datacenter"],
)
def test_no_replaced_value_returns(layout, overflowing):
    cases = {b"k%d" % at: case for at, case in enumerate(product((0, 1), CASES))}
    with partitioned(layout, cases) as (nodes, clients):
        for step, (key, (side, case)) in product((0, 1), cases.items()):
            assert b"ERROR" not in clients[side ^ step].call(case[step] % key)
        for node in nodes[1:] if overflowing else nodes[:1]:
            overflow(node, clients[overflowing])


@pytest.mark.parametrize(
    ("layout", "overflows"),
    [(LAYOUTS["1x3"], True), (TWO, False), pytest.param(TWO, True, marks=pytest.mark.slow)],
    ids=["minority", "datacenter", "datacenter with overflow"],
)
def test_a_restart_of_memcached_undoes_no_write_that_the_other_side_is_missing(layout, overflows):
    writes = [*((one, {None} if overflows else {b"70"}) for one in STORES), *((one, {None}) for one in REMOVALS)]
    cases = {b"k%d" % at: (0, case) for at, case in enumerate([*writes, (b"mg %b", {b"10"})])}
    with partitioned(layout, cases) as (nodes, (client, _)):
        for key, (_, (write, _)) in cases.items():
            assert b"ERROR" not in client.call(write % key)
        if overflows:
            overflow(nodes[0], client)
        else:
            wait_for(lambda: any(Path(nodes[0].conf["data_dir"]).rglob("origins")), 30, "the saved origins")
        os.kill(nodes[0].pid_of("datastore"), signal.SIGKILL)
        wait_for(lambda: "has lost its keys" in nodes[0].log(), 30, "the restart")


@pytest.mark.slow
def test_rolling_restarts_in_both_datacenters_keep_their_backlogs():
    with running_stage(LAYOUTS["2x2"], data_store="memcache") as stage:
        if not stage.cuts.is_usable:
            pytest.skip("a partition needs root and nftables")
        cluster, nodes = stage.cluster, stage.cluster.nodes
        cluster.wait_leading()
        stage.cuts.cut(both_ways(nodes[:2], nodes[2:]))
        cases = {b"k%d" % at: (at, [{b"70"}]) for at in (0, 2)}
        for key, (at, _) in cases.items():
            with Text(nodes[at].host) as client:
                assert client.call(STORES[0] % key).startswith(b"HD")
        for node in nodes:
            syncs = node.log().count("the sync is complete")
            os.kill(node.pid_of("datastore"), signal.SIGKILL)
            wait_for(lambda node=node, syncs=syncs: node.log().count("the sync is complete") > syncs, 30, "the sync")
        stage.cuts.heal()
        wait_for(lambda: not wrong_items(cluster, cases), 30, "the merge")


@pytest.mark.slow
def test_an_empty_datacenter_gets_the_items_of_a_long_log():
    """The source needs several seconds to index its log, and must keep that index meanwhile."""
    with running_cluster(TWO, data_store="memcache", peer_silence_ms=2000) as cluster:
        emptied, source = cluster.nodes
        cases = {b"k%d" % at: (0, [{b"1"}]) for at in range(0, 40_000, 1000)}
        with Text(source.host) as client:
            client.sock.sendall(b"".join(b"set k%d 0 0 1 noreply\r\n1\r\n" % at for at in range(40_000)))
            wait_for(lambda: not wrong_items(cluster, cases), 60, "the items")
        os.kill(emptied.pid_of("datastore"), signal.SIGKILL)
        wait_for(lambda: "has lost its keys" in emptied.log(), 30, "the restart")
        wait_for(lambda: not wrong_items(cluster, cases), 90, "the catch-up", poll_s=0.5)
