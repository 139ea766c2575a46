"""Datacenters are replaced, restored, lost and partitioned. tests/unit/replication/log/test_catch_up.py has more."""

from random import Random

import pytest

from tests.kit import damage, releases
from tests.kit.admin_port import get
from tests.kit.cluster import contents, is_normal, many, running_cluster
from tests.kit.faults import both_ways, running_stage
from tests.kit.nodes import wait_for
from tests.kit.scenarios.outage import partitioned

pytestmark = pytest.mark.slow
LAYOUT = {name: {"r1": "o"} for name in ("dc1", "dc2", "dc3")}
SETTINGS = {"replication": "log", "datastore_persistence": "aof_everysec", "anti_entropy_interval_ms": 0}
PATIENCE_S = 90


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUT, hint_log_bytes_max=1 << 20, **SETTINGS) as running:
        yield running
        assert not any("Traceback" in node.log() for node in running.nodes)


def write(node, *texts):
    with node.connect(30) as client:
        replies = many(client, [tuple(text.encode().split()) for text in texts])
    assert not any(isinstance(reply, Exception) for reply in replies), replies


def wait_held(nodes, prefix, expected):
    def held():
        return [{key.decode(): value for key, (value, _) in contents(node, prefix.encode()).items()} for node in nodes]

    wait_for(lambda: held() == [held()[0]] * len(nodes) and held()[0].keys() == expected.keys(), PATIENCE_S, poll_s=0.2)
    for key, value in list(expected.items())[:5]:
        wait_for(lambda key=key, value=value: all(one.call("GET", key) == value for one in nodes), PATIENCE_S, key)


def overflow(node):
    (first,) = damage.log_files(node, "entries-*")[-1:]

    def has_dropped():  # a full segment stays until another entry begins the next one
        write(node, *[f"SET filler:{node.host} {'x' * 100_000}"] * 10)
        return not first.exists()

    wait_for(has_dropped, PATIENCE_S, "the log to overflow", poll_s=0.2)


def test_a_replaced_machine_is_filled_from_one_of_two_other_datacenters(cluster):
    new, *others = cluster.nodes
    for node in cluster.nodes:
        write(node, *(f"INCR new:{number}" for number in range(500)))
    wait_held(cluster.nodes, "new:", {f"new:{number}": b"3" for number in range(500)})
    new.stop()
    damage.lose_disk(new)
    for node in others:
        write(node, "INCR new:0")
    new.start()
    wait_for(lambda: is_normal(new), PATIENCE_S, "the node to be filled")
    assert len(contents(new, b"new:")) == 500
    wait_held(cluster.nodes, "new:", {f"new:{number}": b"3" if number else b"5" for number in range(500)})


def test_a_datacenter_that_is_emptied_during_its_fill_is_not_ready_while_its_source_is_down():
    layout = {name: LAYOUT[name] for name in ("dc1", "dc2")}
    with running_cluster(layout, debug_dc_bandwidth_bytes=400_000, **SETTINGS) as cluster:
        source, new = cluster.nodes
        new.stop()
        damage.lose_disk(new)
        random = Random(0)
        write(source, *(f"SET part:{number} {random.randbytes(1000).hex()}" for number in range(3000)))
        new.start()
        wait_for(lambda: len(contents(new, b"part:")) > 200, PATIENCE_S, "a part of the keys")
        source.kill()
        new.stop()
        damage.lose_datastore(new)
        new.start()
        wait_for(lambda: "wait for the keys of another datacenter" in new.log(), PATIENCE_S)
        assert get(new, "/health/ready")[0] == 503
        source.start()
        wait_for(lambda: get(new, "/health/ready")[0] == 200, PATIENCE_S)
        assert new.call("EXISTS", "part:0", "part:2999") == 2


def test_a_new_machine_that_has_written_alone_fails_over_for_all_other_keys():
    with running_stage({"dc1": {"r1": "o"}, "dc2": {"r1": "o", "r2": "o"}}, **SETTINGS) as stage:
        if not stage.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        source, new, other = stage.cluster.nodes
        write(source, "SET a v", "SET b v")
        wait_for(lambda: len(contents(other)) == 2, PATIENCE_S)
        for node in (new, other):
            node.stop()
        damage.lose_disk(new)
        stage.cuts.cut(both_ways([source], [new]))
        new.start()
        wait_for(lambda: new.call("SET", "own", "1") == b"OK", PATIENCE_S)
        stage.cuts.heal()
        wait_for(lambda: new.call("GET", "a") == b"v", PATIENCE_S)
        texts = "INCR own", "APPEND a w", "GET own", "GET a", "SET b new", "MGET a own b", "EXISTS own b", "INCR own"
        with new.connect(30) as client:
            replies = many(client, [tuple(text.encode().split()) for text in texts])
        assert replies == [2, 2, b"2", b"vw", b"OK", [b"vw", b"2", b"new"], 2, 3]
        other.start()
        wait_held(stage.cluster.nodes, "", {"a": b"vw", "b": b"new", "own": b"3"})


def test_writes_without_a_conflict_survive_an_overflow_of_both_logs(cluster):
    first, writer, third = cluster.nodes
    write(first, "SET long:text old", "SET long:count 1", *(f"SET long:gone{number} v" for number in range(100)))
    wait_for(lambda: writer.call("EXISTS", "long:gone99"), PATIENCE_S)
    with partitioned(writer, [first, third]):
        write(writer, "SET long:text new", "INCR long:count", *(f"DEL long:gone{number}" for number in range(100)))
        overflow(first)
        overflow(writer)
    wait_held(cluster.nodes, "long:", {"long:text": b"new", "long:count": b"2"})
    cluster.wait_equal(timeout_s=PATIENCE_S)


def test_a_restored_datacenter_gets_its_own_writes_back_and_sends_its_new_ones(cluster):
    node = cluster.nodes[1]
    write(node, "INCR back:count", "SET back:gone v")
    node.stop()
    damage.keep_copy(node)
    node.start()
    write(node, "INCR back:count", "DEL back:gone", "SET back:later v")
    wait_held(cluster.nodes, "back:", {"back:count": b"2", "back:later": b"v"})
    node.stop()
    damage.restore_copy(node)
    node.start()
    write(node, "INCR back:count", "SET back:new v")
    wait_held(cluster.nodes, "back:", {"back:count": b"3", "back:later": b"v", "back:new": b"v"})


def test_the_survivors_of_a_lost_datacenter_become_equal_without_a_repair(cluster):
    first, second, lost = cluster.nodes
    write(lost, "SET last:gone v", "INCR last:count")
    wait_held(cluster.nodes, "last:", {"last:gone": b"v", "last:count": b"1"})
    with partitioned(second, [first, lost]):
        write(lost, "DEL last:gone", "INCR last:count", "SET last:new v")
        wait_for(lambda: first.call("EXISTS", "last:new"), PATIENCE_S)
        lost.stop()
        damage.lose_disk(lost)
        write(second, "INCR last:count")
    try:
        wait_held([first, second], "last:", {"last:count": b"3", "last:new": b"v"})
    finally:
        lost.start()
        wait_for(lambda: is_normal(lost), PATIENCE_S, "the node to be filled")


def test_a_part_of_the_keys_is_served_only_by_an_order_after_the_source_has_lost_its_disk():
    def count(node):
        with node.store() as store:
            return store.call("DBSIZE")

    def recover(*options):
        return new.command("recover", "--conf", str(new.conf_path), *options, timeout_s=60)

    with running_cluster(dict(list(LAYOUT.items())[:2]), **SETTINGS) as cluster:
        source, new = cluster.nodes
        new.stop()
        damage.lose_disk(new)
        for start in range(0, 100_000, 1000):
            write(source, "MSET " + " ".join(f"k{number} v" for number in range(start, start + 1000)))
        new.start(wait=False)
        wait_for(lambda: count(new) > 100, PATIENCE_S, "the first pages")
        source.kill()
        lost = "--lost", "dc1", "--yes", "--conf", str(new.conf_path)
        assert "has only a part of its keys" in new.command("topology", "apply", *lost, timeout_s=60).stderr
        damage.lose_disk(source)
        source.start(wait=False)
        wait_for(lambda: "recover --elect" in recover().stdout, PATIENCE_S, "the choice")
        copied = contents(new, b"k").keys()
        assert 0 < len(copied) < 100_000 and not any(map(is_normal, cluster.nodes))
        assert recover("--elect", new.host, "--yes").returncode == 0
        wait_held(cluster.nodes, "k", {key.decode(): b"v" for key in copied})


def test_a_datacenter_of_the_last_release_fills_an_upgraded_one_and_exchanges_writes_with_it():
    with releases.earlier_cluster(releases.LAST, dict(list(LAYOUT.items())[:2]), **SETTINGS) as cluster:
        old, new = cluster.nodes
        for node in cluster.nodes:
            write(node, *(f"INCR k{number}" for number in range(100)))
        wait_held(cluster.nodes, "k", {f"k{number}": b"2" for number in range(100)})
        for count in (b"4", b"6"):  # with its data, and then empty
            new.stop()
            if count == b"6":
                damage.lose_disk(new)
            releases.install_current(new)
            new.start()
            wait_for(lambda: is_normal(new), PATIENCE_S, "the upgraded node")
            for node in cluster.nodes:
                write(node, *(f"INCR k{number}" for number in range(100)))
            wait_held(cluster.nodes, "k", {f"k{number}": count for number in range(100)})
        assert "Traceback" not in old.log() + new.log()
