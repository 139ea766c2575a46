"""A flush_all deletes the older items of both sides of a partition, and keeps the newer ones."""

import itertools
import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from dynomite_mp.datastore.memcached.delayed_flush import KEY, READ
from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of
from tests.kit.wall_clock import give_own_clock, set_clock

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
TWO = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
CASES = {
    "minority": (LAYOUTS["1x3"], 0, False),
    "majority": (LAYOUTS["1x3"], 1, False),
    "minority with overflow": (LAYOUTS["1x3"], 0, True),
    "datacenters": (TWO, 0, False),
    "datacenters with overflow": (TWO, 0, True),
    "unequal datacenters": ({"dc1": {"r1": "o"}, "dc2": {"r1": "oo"}}, 1, False),
}
OLDER, NEWER = (b"old", b"touched", b"counted", b"here_before", b"there_before"), (b"here_after", b"there_after")


def keys_of(*names):
    return [b"%d:%b" % (number**9, name) for name in names for number in range(6)]


def store(client, *names):
    for key in keys_of(*names):
        assert client.call(b"ms %b 1 k\r\n1" % key).startswith(b"HD")


def has_only(cluster, *names):
    for node in cluster.nodes:
        with store_of(node) as datastore:
            found = set(datastore.get(keys_of(*OLDER, *NEWER)))
        if found != {key for key in keys_of(*names) if node in cluster.owners(key)}:
            return False
    return True


@pytest.mark.parametrize(("layout", "side", "overflows"), CASES.values(), ids=CASES)
def test_a_flush_during_a_partition(layout, side, overflows):
    conf = {"hint_log_bytes_max": 1 << 20} if overflows else {}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=2000, timeout=30_000, **conf) as cluster:
        cluster.wait_leading()
        sides = cluster.nodes[:1], cluster.nodes[1:]
        links = [pair for pair in itertools.permutations(cluster.nodes, 2) if cluster.nodes[0] in pair]
        with Text(sides[side][0].host) as here, Text(sides[1 - side][0].host) as there:
            store(here, *OLDER[:3])
            wait_for(lambda: has_only(cluster, *OLDER[:3]), 30, "the items")
            for node, peer in links:
                rest(node, f"/peer/down/{peer.host}")
            wait_for(lambda: {"isolated", "leader"} & set(roles(cluster.nodes[0])), 30, "a leader on each side")
            store(here, b"here_before")
            store(there, b"there_before")
            for node, key in itertools.product(sides[side], keys_of(*OLDER)):
                with store_of(node) as datastore:
                    datastore.call(b"delete " + key)  # as an eviction
            assert here.call(b"flush_all") == b"OK\r\n"
            store(here, b"here_after")
            store(there, b"there_after")
            for touched, counted in zip(keys_of(b"touched"), keys_of(b"counted"), strict=True):
                assert there.call(b"touch %b 900" % touched) == b"TOUCHED\r\n"
                assert there.call(b"incr %b 1" % counted) == b"2\r\n"
            if overflows:
                overflow(cluster.nodes[0], here)
        for node, peer in links:
            rest(node, f"/peer/up/{peer.host}")
        wait_for(lambda: has_only(cluster, *NEWER), 60, "the merge")


def overflow(node, client):
    files = {path for path in Path(node.conf["data_dir"]).rglob("*") if "entries" in str(path) and path.is_file()}

    def has_dropped():
        assert client.set(b"filler", b"x" * 500_000) == b"STORED\r\n"
        return not any(path.exists() for path in files)

    assert files
    wait_for(has_dropped, 60, "the overflow of the log")


def test_a_flush_at_the_highest_level_waits_for_all_datacenters():
    conf = {"write_consistency": "DC_EACH_SAFE_QUORUM", "peer_silence_ms": 5000, "timeout": 30_000}
    with running_cluster(TWO, data_store="memcache", **conf) as cluster, Text(cluster.nodes[0].host) as client:
        wait_for(lambda: client.set(b"k", b"1") == b"STORED\r\n", 30, "both datacenters")
        for name in OLDER:
            store(client, name)
            assert has_only(cluster, name)
            assert client.call(b"flush_all") == b"OK\r\n"
            assert has_only(cluster)


def started(layout, **conf):
    return running_cluster(layout, data_store="memcache", peer_silence_ms=2000, timeout=30_000, **conf)


def set_links(state, nodes, others):
    for node, other in itertools.product(nodes, others):
        rest(node, f"/peer/{state}/{other.host}")
        rest(other, f"/peer/{state}/{node.host}")


def held(node, *keys):
    with store_of(node) as datastore:
        return datastore.get(keys)


def add(client, key, value=b"1"):
    assert client.call(b"add %b 0 0 1\r\n%b" % (key, value)) == b"STORED\r\n"


def wait_held(nodes, items, *absent):
    wait_for(lambda: all(held(node, *items, *absent) == items for node in nodes), 60, f"{items} without {absent}")


@pytest.mark.parametrize("layout", [LAYOUTS["1x3"], TWO], ids=["racks", "datacenters"])
def test_a_merged_flush_keeps_later_adds(layout):
    with started(layout) as cluster:
        cluster.wait_leading()
        first, *others = cluster.nodes
        with Text(first.host) as here, Text(others[0].host) as there:
            add(here, b"old")
            wait_held(cluster.nodes, {b"old": b"1"})
            set_links("down", [first], others)
            wait_for(lambda: {"isolated", "leader"} & set(roles(first)), 30, "a leader on each side")
            add(there, b"counter")
            assert here.call(b"flush_all") == b"OK\r\n"
            add(here, b"counter", b"5")
            assert there.call(b"incr counter 1") == b"2\r\n"
            here.set(b"lock", b"0")
            assert here.call(b"delete lock") == b"DELETED\r\n"
            add(there, b"lock")
            add(here, b"last")
        set_links("up", [first], others)
        wait_held(cluster.nodes, {b"counter": b"6", b"lock": b"1", b"last": b"1"}, b"old")


def test_a_flush_deletes_an_older_item_that_another_datacenter_has_merged_after_it():
    with started({**TWO, **LAYOUTS["1x3"]}) as cluster:
        cluster.wait_leading()
        first, *others, remote = cluster.nodes
        with Text(first.host) as here, Text(remote.host) as there:
            add(here, b"shared")
            wait_held(cluster.nodes, {b"shared": b"1"})
            set_links("down", [remote], [first, *others])
            set_links("down", [first], others)
            wait_for(lambda: "isolated" in roles(first), 30, "an isolated leader")
            add(here, b"old")
            add(here, b"added")
            store(here, b"replaced")
            assert there.call(b"flush_all") == b"OK\r\n"
            newer = dict.fromkeys([b"added", *keys_of(b"replaced")], b"2")
            for key, value in newer.items():
                add(there, key, value)
            add(here, b"new")
        set_links("up", [first], others)
        wait_held(others, {b"new": b"1"})
        set_links("up", [remote], [first, *others])
        wait_held(cluster.nodes, {b"new": b"1", **newer}, b"shared", b"old")


def test_an_isolated_leader_flushes_a_datacenter_whose_clock_is_ahead():
    def prepare(nodes):
        give_own_clock(nodes[2])
        set_clock(nodes[2], 600)

    with started({**TWO, **LAYOUTS["1x2"]}, prepare=prepare) as cluster:
        cluster.wait_leading()
        first, second, remote = cluster.nodes
        with Text(first.host) as here, Text(remote.host) as there:
            add(there, b"old")
            wait_held(cluster.nodes, {b"old": b"1"})
            second.kill()
            wait_for(lambda: "isolated" in roles(first), 30, "an isolated leader")
            assert here.call(b"flush_all") == b"OK\r\n"
            add(here, b"new")
        second.start()
        wait_held(cluster.nodes, {b"new": b"1"}, b"old")


def test_a_delayed_flush_waits_for_no_other_datacenter():
    with started(TWO, write_consistency="DC_EACH_SAFE_QUORUM") as cluster, Text(cluster.nodes[0].host) as client:
        wait_for(lambda: client.set(b"old", b"1") == b"STORED\r\n", 30, "both datacenters")
        assert client.call(b"flush_all 4") == b"OK\r\n"
        cluster.nodes[1].kill()
        wait_held(cluster.nodes[:1], {}, b"old")


def test_an_overdue_flush_of_an_isolated_leader_keeps_the_newer_items_of_the_majority():
    with started(LAYOUTS["1x3"]) as cluster:
        cluster.wait_leading()
        first, *others = cluster.nodes
        with Text(first.host) as here, Text(others[0].host) as there:
            add(there, b"old")
            wait_held(cluster.nodes, {b"old": b"1"})
            assert there.call(b"flush_all 3") == b"OK\r\n"
            passed_s, processes = time.monotonic() + 4, first.processes()
            set_links("down", [first], others)
            signal_all(processes, signal.SIGSTOP)
            try:
                wait_held(others, {}, b"old")
                wait_for(lambda: time.monotonic() > passed_s, 30, "the deadline")
                add(there, b"new")
            finally:
                signal_all(processes, signal.SIGCONT)
            wait_held([first], {}, b"old")
            add(here, b"last")
        set_links("up", [first], others)
        wait_held(cluster.nodes, {b"new": b"1", b"last": b"1"}, b"old")


def test_a_shard_carries_out_a_delayed_flush_once():
    with started({"dc1": {"r1": "oo", "r2": "oo"}}) as cluster:
        cluster.wait_leading()
        first = cluster.leader_of(KEY)
        (second,) = (node for node in cluster.owners(KEY) if node is not first)
        others = [node for node in cluster.nodes if node not in (first, second)]
        old, new, *_ = (key for key in keys_of(*OLDER) if first not in cluster.owners(key))
        near = next(key for key in keys_of(*OLDER) if first in cluster.owners(key))
        with Text(others[0].host) as client:
            add(client, old)
            add(client, near)
            wait_held([second], {near: b"1"})
            assert client.call(b"flush_all 3") == b"OK\r\n"
            wait_for(lambda: not held(second, near) or has_delayed_flush(second), 30, "the item of the flush")
            set_links("down", [second], [first, *others])
            wait_held(cluster.nodes, {}, old, near)
            add(client, new)
        set_links("up", [second], [first, *others])
        with Text(second.host) as client:
            wait_for(lambda: client.call(b"delete " + old) == b"NOT_FOUND\r\n", 30, "the other shard")
            assert client.get([new])


def test_the_next_leader_finishes_a_delayed_flush_that_has_missed_a_shard():
    with started({"dc1": {"r1": "oo", "r2": "oo"}}, write_consistency="DC_QUORUM") as cluster:
        cluster.wait_leading()
        leader, owners = cluster.leader_of(KEY), cluster.owners(KEY)
        others = [node for node in cluster.nodes if node not in owners]
        near, remote = cluster.key_of(leader), cluster.key_of(others[0])
        with Text(leader.host) as client:
            add(client, near)
            add(client, remote)
            set_links("down", owners, others)
            assert client.call(b"flush_all 1") == b"OK\r\n"
            wait_held(owners, {}, near)
            add(client, near)
        leader.kill()
        leader.start()
        set_links("up", owners, others)
        wait_held(others, {}, remote)
        wait_for(lambda: not any(map(has_delayed_flush, owners)), 30, "the end of the flush")
        wait_held(owners, {near: b"1"})


@pytest.mark.parametrize("case", ["minority", "majority", "datacenters"])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_only_a_new_flush_all_cancels_the_delayed_flush_of_the_other_side(case, is_cancelled):
    layout, side, _ = CASES[case]
    with started(layout) as cluster:
        cluster.wait_leading()
        sides = cluster.nodes[:1], cluster.nodes[1:]
        with Text(sides[side][0].host) as here, Text(sides[1 - side][0].host) as there:
            add(here, b"old")
            wait_held(cluster.nodes, {b"old": b"1"})
            assert here.call(b"flush_all %d" % (8000 if is_cancelled else 3)) == b"OK\r\n"
            wait_for(lambda: all(has_delayed_flush(one) or not held(one, b"old") for one in cluster.nodes), 30, "it")
            set_links("down", *sides)
            assert there.call(b"flush_all 9000") == b"OK\r\n"
            if is_cancelled:
                wait_for(lambda: {"isolated", "leader"} & set(roles(cluster.nodes[0])), 30, "a leader on each side")
                assert here.call(b"flush_all") == b"OK\r\n"
            wait_for(lambda: not any(map(has_delayed_flush, sides[side])), 30, "the end of the first flush")
            add(here, b"a")
            add(there, b"b")
        set_links("up", *sides)
        wait_held(cluster.nodes, {b"a": b"1", b"b": b"1"}, b"old")
        wait_for(lambda: set(map(has_delayed_flush, cluster.nodes)) == {not is_cancelled}, 30, "the merged item")


def has_delayed_flush(node):
    with store_of(node) as datastore:
        return datastore.call(READ.strip()).startswith(b"VA")


def test_a_node_finishes_a_merged_flush_after_a_crash():
    keys = [b"k%d" % number for number in range(10_000)]
    with started({"dc1": {"r1": "o"}, "dc2": {"r1": "oo"}}) as cluster:
        first, *others = cluster.nodes
        with Text(first.host) as here, Text(others[0].host) as there, store_of(first) as datastore:
            add(there, b"old")
            wait_held([first], {b"old": b"1"})
            set_links("down", [first], others)
            here.call(b"".join(b"set %b 0 0 1 noreply\r\n1\r\n" % key for key in keys) + b"gets old")
            wait_held([first], {keys[-1]: b"1"})
            assert there.call(b"flush_all") == b"OK\r\n"
            worker, sample = first.pid_of("io[0]"), keys[::100]
            set_links("up", [first], others)
            wait_for(lambda: len(datastore.get(sample)) < len(sample), 30, "the first deletions", poll_s=0.001)
            os.kill(worker, signal.SIGKILL)
        wait_held(cluster.nodes, {}, *sample)


@pytest.mark.parametrize("overflows", [False, True])
def test_a_finished_flush_of_the_minority_has_replaced_an_earlier_delayed_flush(overflows):
    with started(LAYOUTS["1x3"], **{"hint_log_bytes_max": 1 << 20} if overflows else {}) as cluster:
        cluster.wait_leading()
        first, *others = cluster.nodes
        with Text(first.host) as here, Text(others[0].host) as there:
            add(here, b"old")
            wait_held(cluster.nodes, {b"old": b"1"})
            set_links("down", [first], others)
            wait_for(lambda: "isolated" in roles(first), 30, "an isolated leader")
            assert there.call(b"flush_all 9000") == b"OK\r\n"
            assert here.call(b"flush_all 4") == b"OK\r\n"
            if overflows:
                overflow(first, here)
            wait_for(lambda: not (held(first, b"old") or has_delayed_flush(first)), 30, "the end of the flush")
            add(here, b"a")
            add(there, b"b")
        set_links("up", [first], others)
        wait_held(cluster.nodes, {b"a": b"1", b"b": b"1"}, b"old")
        assert not any(map(has_delayed_flush, others))
        wait_for(lambda: not has_delayed_flush(first), 30, "its sync, which applies both flushes from the log")


def test_a_hand_over_does_not_run_a_delayed_flush_that_was_replaced():
    with started(LAYOUTS["1x3"]) as cluster:
        cluster.wait_leading()
        first, *others = cluster.nodes
        with Text(first.host) as here, Text(others[0].host) as there:
            set_links("down", [first], others)
            wait_for(lambda: "isolated" in roles(first), 30, "an isolated leader")
            assert here.call(b"flush_all 6") == b"OK\r\n"
            deadline_s, numbers = time.monotonic() + 6, itertools.count()
            while time.monotonic() < deadline_s - 2:  # these writes make the hand-over last for several ticks
                here.call(b"".join(b"add %d 0 0 1 noreply\r\n1\r\n" % next(numbers) for _ in range(500)) + b"gets a")
            assert here.call(b"flush_all 9000") == b"OK\r\n"
            wait_for(lambda: time.monotonic() > deadline_s, 30, "the deadline")
            add(here, b"a")
            add(there, b"b")
        set_links("up", [first], others)
        wait_held(cluster.nodes, {b"a": b"1", b"b": b"1"})
        wait_for(lambda: all(map(has_delayed_flush, cluster.nodes)), 30, "the replacement")
