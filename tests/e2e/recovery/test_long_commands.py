"""Followers whose datastores cannot take an entry in one transaction."""

import os
from functools import partial
from pathlib import Path

from tests.e2e.log.stage import PATIENT, at_level, leader_first, log_stage
from tests.kit.cluster import counters_of, many
from tests.kit.nodes import wait_for

MANY = range(13_000)


def configure(nodes, *words):
    for node in nodes:
        with node.store() as store:
            assert store.call("CONFIG", "SET", *words) == b"OK"


def test_full_followers_execute_commands_with_more_arguments_than_a_script_can_pass():
    pairs = [one for at in MANY for one in (at, at)]
    writes = [("SADD", "s", *MANY), ("LPUSH", "l", *MANY), ("ZADD", "z", "NX", "CH", *pairs), ("HSET", "h", *pairs)]
    with log_stage(**PATIENT) as stage:
        leader, *followers = leader_first(stage.cluster)
        configure(followers, "maxmemory", 1)
        before = [counters_of(node)["log_reloaded_keys"] for node in followers]
        with at_level(leader, "DC_QUORUM") as client:
            assert many(client, [("MULTI",), ("DEL", "s"), *writes, ("EXEC",)])[-1][1:] == [len(MANY)] * 4
        stage.cluster.wait_equal()
        assert [counters_of(node)["log_reloaded_keys"] for node in followers] == before
        with at_level(leader, "DC_QUORUM") as client:  # this one cannot be divided
            many(client, [("MULTI",), ("SET", "mark", 1), ("XADD", "x", 1, *pairs), ("EXEC",)])
        stage.cluster.wait_equal()
        wait_for(
            lambda: counters_of(followers[0])["log_reloaded_keys"] == before[0] + 2, 30, "both keys to be reloaded"
        )


def test_followers_reload_the_keys_of_an_entry_that_ends_their_connections(redis_8):
    def with_redis_8(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    def has_all(node):
        with node.store() as store:
            return store.call("EXISTS", "k1", "k3000") == 2

    script = "for at = 1, 3000 do redis.call('SET', 'k' .. at, ('x'):rep(1000)) end return 1"
    with log_stage(prepare=with_redis_8, **PATIENT) as stage:
        leader, *followers = leader_first(stage.cluster)
        configure(followers, "client-query-buffer-limit", "2mb")
        with at_level(leader, "DC_QUORUM") as client:
            client.call("EVAL", script, 0)
            wait_for(lambda: all(map(has_all, followers)), 30, "the keys at the followers")
            wait_for(lambda: isinstance(client.call("INCR", "n"), int), 30, "a write")
        wait_for(lambda: all(counters_of(node)["log_reloaded_keys"] for node in followers), 30, "the reloads")


def test_health_names_a_value_that_exceeds_the_query_buffer():
    with log_stage(**PATIENT) as stage:
        leader, *followers = leader_first(stage.cluster)
        configure(followers, "client-query-buffer-limit", "1mb")
        with leader.connect() as client:
            client.send("SET", "large", os.urandom(2 << 20))
            health = partial(leader.command, "health", "--conf", str(leader.conf_path))
            wait_for(lambda: "client-query-buffer-limit" in health().stdout, 60, "the warning")


def test_acknowledged_sets_arrive_although_together_they_exceed_the_query_buffer(redis_8):
    def with_redis_8(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    with log_stage(prepare=with_redis_8, datastore_config=["client-query-buffer-limit 1mb"], **PATIENT) as stage:
        leader, follower, _ = leader_first(stage.cluster)
        with at_level(follower, "DC_ONE") as client, leader.store() as store:
            assert client.call("INCR", "n") == 1
            store.call("CLIENT", "PAUSE", 1000, "WRITE")
            assert {client.call("SET", at, b"v" * 8000) for at in range(400)} == {b"OK"}
            wait_for(lambda: store.call("EXISTS", *range(400)) == 400, 30, "all keys at the leader")
