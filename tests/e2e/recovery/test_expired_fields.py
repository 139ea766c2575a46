"""Hash fields that have expired at only some replicas, by a wrong clock or because a datastore deletes them late."""

from pathlib import Path

import pytest

from tests.e2e.log.stage import at_level, leader_first, log_stage, stored
from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for
from tests.kit.wall_clock import give_own_clock, set_clock


def test_a_returning_replica_saves_and_drops_the_last_field_with_a_deadline(redis_8):
    def prepare(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)
            give_own_clock(node)

    with log_stage(prepare=prepare, datastore_persistence="aof_everysec") as stage:
        *others, absent = leader_first(stage.cluster)
        with at_level(others[0], "DC_QUORUM") as client:
            client.call("HSET", "h", "expiring", 1, "kept", 2)
            assert client.call("HEXPIRE", "h", 900, "FIELDS", 1, "expiring") == [1]
        stage.cluster.wait_equal()
        absent.stop()
        for node in others:
            set_clock(node, 3600)
        wait_for(lambda: all(stored(node, "HLEN", "h") == 1 for node in others), 30, "the early expiry")
        wait_for(lambda: all(isinstance(node.call("INCR", "n"), int) for node in others), 30, "a write")
        for node in others:
            set_clock(node, 0)
        wait_for(lambda: any("no replica is sure" in node.log() for node in others), 30, "the expiry to be accepted")
        absent.start()
        wait_for(lambda: stored(absent, "HKEYS", "h") == [b"kept"], 30, "the reload")
        assert b"expiring" in (absent.directory / "data" / "set-aside-conflicts").read_bytes()


LAYOUTS = {"datacenters": {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, "racks": {"dc1": {"r1": "o", "r2": "o"}}}
AFTER_THE_DEADLINE = {
    "HSET K f 1": (
        "HSETNX K f 2", "HGET K f; SET K 2 NX", "HGET K f; HSET K g 2", "HGETDEL K FIELDS 1 f; HSET K g 2",
        "HGET K f; SET K 2 KEEPTTL",
    ),
    "HSET K f 1 x 1": (
        "HGET K f; HEXPIRE K 900 FIELDS 1 f", "HGET K f; HDEL K x; HSET K g 2", "HGET K f; HDEL K x; SET K 2 NX",
        "HSETEX K KEEPTTL FIELDS 1 f 2", "HDEL K x; SET K 2 KEEPTTL",
    ),
}  # fmt: skip


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
def test_replicas_end_equal_although_their_datastores_delete_an_expired_field_at_different_times(redis_8, layout):
    def prepare(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    def state(node, key):
        with node.store() as store:
            value = store.call("HGETALL", key)
            value = sorted(value) if isinstance(value, list) else store.call("GET", key)
            return (value, store.call("PEXPIRETIME", key)) if value else None

    with running_cluster(layout, prepare=prepare, write_consistency="DC_QUORUM") as cluster:
        writer, other = cluster.nodes
        for node in cluster.nodes:
            assert stored(node, "CONFIG", "SET", "dynamic-hz", "no", "hz", 1) == b"OK"  # expired fields stay for long
        cases = [(first, later) for first, own in AFTER_THE_DEADLINE.items() for later in own] * 2
        for number, (first, later) in enumerate(cases):
            key = f"k{number}"
            for text in first, "EXPIRE K 800", "HPEXPIRE K 150 FIELDS 1 f":
                writer.call(*text.replace(" K", f" {key}").split())
            wait_for(lambda key=key: stored(writer, "HPTTL", key, "FIELDS", 1, "f") == [-2], 10, poll_s=0.01)
            with writer.connect() as client:
                for text in "MULTI", *later.split("; "), "EXEC":
                    client.call(*text.replace(" K", f" {key}").split())
        keys = [f"k{number}" for number in range(len(cases))]
        wait_for(lambda: all(state(writer, key) == state(other, key) for key in keys), 30, "equal replicas")
        assert [stored(other, "GET", key) for key in keys[1::10]] == [b"2"] * 2
