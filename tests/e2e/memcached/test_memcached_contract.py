"""memcached in two datacenters, where replicas evict separately and no memcached knows the nodes' time."""

import contextlib
import itertools
import shutil
import time

import pytest

from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
LAYOUT = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}


@pytest.fixture(scope="module", params=[-120_000, 120_000], ids=["set back", "set forward"])
def clock_offset_ms(request):
    """The nodes' clocks are those of machines that were corrected after their memcached had started."""
    return request.param


@contextlib.contextmanager
def two_datacenters(clock_offset_ms):
    conf = {"data_store": "memcache", "peer_silence_ms": 5000, "timeout": 30_000}
    with running_cluster(LAYOUT, debug_clock_offset_ms=clock_offset_ms, **conf) as made:
        made.wait_leading()
        yield made
        assert not [node.tail() for node in made.nodes if "Traceback" in node.log()]


@pytest.fixture(scope="module")
def cluster(clock_offset_ms):
    with two_datacenters(clock_offset_ms) as made:
        yield made


def at_store(node, text):
    with store_of(node) as store:
        return store.call(text)


def wait_everywhere(cluster, text, is_right):
    wait_for(lambda: all(is_right(at_store(node, text)) for node in cluster.nodes), 30, f"{text!r} everywhere")


def store_everywhere(cluster, client, key):
    assert client.set(key, b"5") == b"STORED\r\n"
    wait_everywhere(cluster, b"mg %b v" % key, b"VA 1\r\n5\r\n".__eq__)


def has_deadline_at_leader(cluster, key, least_s):
    """memcached itself ignores the T of an ma while its LRU thread holds the item, so tests repeat that command."""
    return int(at_store(cluster.leader_of(key, datacenter="dc1"), b"mg %b t u" % key).split()[1][1:]) > least_s


def test_a_write_that_is_refused_for_its_opaque_token_changes_no_replica(cluster):
    with Text(cluster.nodes[0].host) as client:
        store_everywhere(cluster, client, b"opaque")
        for text in (b"ma opaque", b"mg opaque T900", b"ma uncreated N0", b"mg uncreated N0"):
            assert client.call(text + b" O" + b"o" * 32) == b"CLIENT_ERROR opaque token too long\r\n"
        assert {at_store(node, b"mg opaque t v") for node in cluster.nodes} == {b"VA 1 t-1\r\n5\r\n"}
        assert {at_store(node, b"mg uncreated") for node in cluster.nodes} == {b"EN\r\n"}
        assert client.call(b"ma opaque O" + b"o" * 31).startswith(b"HD")


def test_every_deadline_holds_in_every_memcached(cluster):
    commands = {
        b"add lock 0 60 1\r\n1": 60, b"touch lock 200": 200, b"gat 300 lock": 300, b"mg lock T400": 400,
        b"set lock 0 500 1\r\n1": 500, b"ms lock 1 T600\r\n1": 600, b"ma lock T700": 700, b"md lock I T800": 800,
    }  # fmt: skip
    with Text(cluster.nodes[0].host) as client:
        for text, seconds in commands.items():
            assert not client.call(text).startswith((b"N", b"EN", b"SERVER")), text
            for _ in range(20 if text.startswith(b"ma ") else 0):
                if not has_deadline_at_leader(cluster, b"lock", 650):
                    assert client.call(text) == b"HD\r\n"

            def is_near(reply, seconds=seconds):
                return reply.startswith(b"HD t") and seconds - 45 < int(reply.split()[1][1:]) <= seconds + 2

            wait_everywhere(cluster, b"mg lock t", is_near)
            assert client.call(b"add lock 0 60 1\r\n2") == b"NOT_STORED\r\n"


def now_s(cluster):
    return int(time.time() + cluster.nodes[0].conf["debug_clock_offset_ms"] / 1000)


def test_a_deadline_more_than_30_days_ahead_is_given_in_memcacheds_own_time(cluster):
    seconds = 40 * 86400
    with Text(cluster.nodes[0].host) as client:
        assert client.set(b"far", b"1", seconds=now_s(cluster) + seconds) == b"STORED\r\n"
    wait_everywhere(cluster, b"mg far t", lambda reply: b" t" in reply and abs(int(reply[4:]) - seconds) < 45)


def test_a_delayed_flush_at_a_unix_time_reaches_both_datacenters_at_that_time(clock_offset_ms):
    """A flush may reach the other datacenter after its reply, so it must not hit the cluster of the other tests."""
    with two_datacenters(clock_offset_ms) as cluster, Text(cluster.nodes[0].host) as client:
        store_everywhere(cluster, client, b"flushed")
        deadline_s = now_s(cluster) + 3
        assert client.call(b"flush_all %d" % deadline_s) == b"OK\r\n"
        wait_for(lambda: client.call(b"mg flushed") == b"EN\r\n", 30, "the flush")
        assert now_s(cluster) >= deadline_s - 1
        wait_everywhere(cluster, b"mg flushed", b"EN\r\n".__eq__)


def test_an_increment_sets_its_deadline_in_a_datacenter_that_has_to_allocate_another_item(cluster):
    """memcached ignores the T of an ma if the item is being read, or if the number gets longer."""
    with Text(cluster.nodes[0].host) as client:

        def increments():
            store_everywhere(cluster, client, b"hits")
            with store_of(cluster.nodes[2]) as store:
                assert store.set(b"hits", b"9") == b"STORED\r\n"
            assert client.call(b"ma hits T700") == b"HD\r\n"
            return has_deadline_at_leader(cluster, b"hits", 650)

        wait_for(increments, 30)
        wait_everywhere(cluster, b"mg hits t", lambda reply: reply.startswith((b"HD t6", b"HD t70")))


def test_a_follower_gets_an_item_that_it_has_evicted_when_an_add_is_refused(cluster):
    leader = cluster.leader_of(b"filled", datacenter="dc1")
    follower = next(node for node in cluster.nodes[:2] if node is not leader)
    with Text(follower.host) as client:
        store_everywhere(cluster, client, b"filled")
        assert at_store(follower, b"delete filled") == b"DELETED\r\n"
        assert client.call(b"add filled 0 0 1\r\n7") == b"NOT_STORED\r\n"
        wait_everywhere(cluster, b"mg filled v", b"VA 1\r\n5\r\n".__eq__)


@pytest.mark.parametrize("text", [b"replace k 0 0 1\r\n7", b"incr k 1", b"touch k -1"])
def test_a_write_that_finds_no_item_deletes_it_in_the_other_datacenter(cluster, text):
    with Text(cluster.nodes[0].host) as client:
        store_everywhere(cluster, client, b"k")
        assert at_store(cluster.leader_of(b"k", datacenter="dc1"), b"delete k") == b"DELETED\r\n"
        assert client.call(text).startswith(b"NOT_")
        wait_everywhere(cluster, b"mg k v", b"EN\r\n".__eq__)


@pytest.mark.parametrize("text", [b"touch K 900", b"gat 900 K", b"mg K T900"])
def test_a_datacenter_that_is_missing_an_item_gets_it_with_its_new_deadline(cluster, text):
    key = b"extended_by_" + text.split()[0]
    with Text(cluster.nodes[0].host) as client:
        store_everywhere(cluster, client, key)
        assert at_store(cluster.nodes[2], b"delete " + key) == b"DELETED\r\n"
        client.call(text.replace(b"K", key))
        wait_everywhere(cluster, b"mg %b t" % key, lambda reply: reply.startswith((b"HD t8", b"HD t90")))


def test_a_write_that_finds_no_item_deletes_it_in_the_datacenter_that_has_just_stored_it():
    """A third datacenter is down, so the sets stay in the window of recent writes."""
    layout = {name: {"r1": "o"} for name in ("dc1", "dc2", "dc3")}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=5000, timeout=30_000) as cluster:
        cluster.wait_leading()
        evicting, storing, down = cluster.nodes
        with Text(evicting.host) as one, Text(storing.host) as other:
            store_everywhere(cluster, one, b"first")
            store_everywhere(cluster, other, b"second")
            down.stop()
            assert other.set(b"k", b"5") == b"STORED\r\n"
            wait_for(lambda: at_store(evicting, b"delete k") == b"DELETED\r\n", 30, "the item in dc1")
            assert one.call(b"incr k 1") == b"NOT_FOUND\r\n"
            wait_for(lambda: at_store(storing, b"mg k") == b"EN\r\n", 20, "the deletion in dc2")


EVICT = b""


def merge_cases(flushes):
    def store(name, value):
        return b"%b K 0 0 1\r\n%d" % (name, value)

    evict, delete, incr = EVICT, b"delete K", b"incr K 1"
    expire, touch = b"touch K -1", b"touch K 900"
    both_add = [(0, evict), (1, evict), (0, store(b"add", 2))]
    replace, add = (1, store(b"replace", 2)), [(0, evict), (0, store(b"add", 5))]
    cases = {  # the side and the command of each step, and the value after the merge
        b"again": ([(0, delete), (0, store(b"add", 2)), (1, delete), (1, store(b"add", 3))], (b"3",)),
        b"both": ([(1, delete), (1, store(b"add", 2)), (0, evict), (0, store(b"add", 3))], (b"2", b"3")),
        b"added": ([(0, delete), (1, evict), (1, store(b"add", 2))], (b"2",)),
        b"added_at_leader": ([(1, delete), (0, evict), (0, store(b"add", 2))], (b"2",)),
        b"expired": ([(1, expire), (0, evict), (0, store(b"add", 2))], (b"2",)),
        b"deleted": ([(0, evict), (0, store(b"add", 2)), (1, delete)], (None,)),
        b"counted": ([(0, delete), (1, store(b"replace", 2)), (1, incr)], (b"3",)),
        b"missed": ([(0, incr), (1, store(b"replace", 5)), (1, evict), (1, incr)], (None,)),
        b"replaced": ([(1, evict), (1, store(b"add", 2)), (0, store(b"replace", 3))], (b"3",)),
        b"outdated": ([(1, store(b"replace", 5)), (1, evict), (1, incr), (0, evict), (0, store(b"add", 3))], (b"3",)),
        b"recached": ([(1, expire), (0, b"mg K R9000")], (None,)),
        b"leased": ([(1, store(b"replace", 2)), (1, expire), (0, evict), (0, b"mg K N900")], (None,)),
        b"counted_too_late": ([(0, expire), (1, incr)], (None,)),
        b"old_value_touched": ([(0, store(b"replace", 5)), (0, evict), (1, touch)], (None, b"5")),
        b"old_value_counted": ([(0, store(b"replace", 5)), (0, evict), (1, incr)], (None, b"6")),
        b"added_after_expiry": ([(1, store(b"replace", 2)), (0, expire), (0, store(b"add", 3))], (b"3",)),
        b"first_add_expired": ([*both_add, (0, expire), (1, store(b"add", 3))], (b"3",)),
        b"reset": ([(1, incr), (1, delete), *add], (b"5",)),
        b"reset_by_expiry": ([(1, incr), (1, expire), *add], (b"5",)),
        b"stored_first": ([replace, *add], (b"2",)),
        b"stored_and_deleted": ([replace, (1, delete), *add], (b"5",)),
        b"stored_and_expired": ([replace, (1, expire), *add], (b"5",)),
        b"stored_as_expired": ([(1, b"replace K 0 -1 1\r\n2"), *add], (b"5",)),
        b"stored_again": ([replace, (1, delete), (1, b"ms K 1 k\r\n3"), *add], (b"3",)),
        b"add_counted": ([replace, (1, delete), *add, (0, incr)], (b"6",)),
        b"add_missed": ([replace, (1, delete), *add, (0, evict), (0, incr)], (None,)),
    }
    if flushes:
        cases = {
            b"flushed": ([replace, (1, delete), *add, (0, b"flush_all")], (None,)),
            b"added_after_flush": ([replace, (1, delete), *add], (b"5",)),
        }
    return cases


@pytest.mark.parametrize(
    ("layout", "flushes"),
    [(LAYOUTS["1x3"], False), ({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, False), (LAYOUTS["1x3"], True)],
    ids=["racks", "datacenters", "flush"],
)
def test_a_merge_keeps_the_latest_item_when_both_sides_add_and_delete(layout, flushes):
    cases = merge_cases(flushes)
    with running_cluster(layout, data_store="memcache", peer_silence_ms=2000, timeout=30_000) as cluster:
        cluster.wait_leading()
        leader = cluster.leader_of(b"k", datacenter="dc1")
        sides = leader, next(node for node in cluster.nodes if node is not leader)
        links = [pair for pair in itertools.permutations(cluster.nodes, 2) if sides[1] in pair]

        def values(key):
            replies = (at_store(node, b"mg %b v" % key).split() for node in cluster.nodes)
            # A placeholder has no value, and a merge does not copy it.
            return {words[-1] if words[0] == b"VA" and words[1:] != [b"0", b"Z"] else None for words in replies}

        with Text(sides[0].host) as one, Text(sides[1].host) as other:
            for key in cases:
                assert one.set(key, b"1", 0, 3000) == b"STORED\r\n"
            wait_for(lambda: all(values(key) == {b"1"} for key in cases), 30, "the items")
            for node, peer in links:
                rest(node, f"/peer/down/{peer.host}")
            wait_for(lambda: {"isolated", "leader"} & set(roles(sides[1])), 30, "a leader on each side")
            for key, (steps, _) in cases.items():
                for side, command in steps:
                    if command == EVICT:
                        at_store(sides[side], b"delete " + key)
                    else:
                        (one, other)[side].call(command.replace(b"K", key))
            assert other.call(b"add last 0 0 1\r\n1") == b"STORED\r\n"
        for node, peer in links:
            rest(node, f"/peer/up/{peer.host}")
        wait_for(lambda: values(b"last") == {b"1"}, 30, "the merge")
        for key, (_, allowed) in cases.items():
            wait_for(lambda key=key, allowed=allowed: values(key) in [{one} for one in allowed], 20, key.decode())


def test_a_merge_between_datacenters_replays_no_add_that_was_evicted_and_flushed():
    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=5000, timeout=30_000) as cluster:
        flushing, remote = cluster.nodes
        with Text(flushing.host) as one, Text(remote.host) as other:
            store_everywhere(cluster, one, b"k")
            for node, peer in itertools.permutations(cluster.nodes):
                rest(node, f"/peer/down/{peer.host}")
            assert other.call(b"replace k 0 0 1\r\n2") == b"STORED\r\n"
            assert other.call(b"delete k") == b"DELETED\r\n"
            at_store(flushing, b"delete k")
            one.call(b"add k 0 0 1\r\n3")
            at_store(flushing, b"delete k")
            assert one.call(b"flush_all") == b"OK\r\n"
            assert other.call(b"add last 0 0 1\r\n1") == b"STORED\r\n"
        for node, peer in itertools.permutations(cluster.nodes):
            rest(node, f"/peer/up/{peer.host}")
        wait_for(lambda: at_store(flushing, b"mg last") == b"HD\r\n", 30, "the merge")
        assert at_store(flushing, b"mg k") == b"EN\r\n"
