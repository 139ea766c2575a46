"""Syncs and requests that meet wrong clocks, slow links, stalls, large values and datastores that are busy or full."""

import contextlib
import os
import signal
import time

import pytest

from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total, wait_role
from tests.kit import damage, slow_links
from tests.kit.cluster import counters_of, many
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for
from tests.kit.wall_clock import give_own_clock, set_clock

pytestmark = pytest.mark.slow
needs_slow_links = pytest.mark.skipif(not slow_links.is_usable(), reason="it needs root and tc")
MEGABYTE = 10**6
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


def fill(node, count, size_bytes, *options, prefix=b"k"):
    with at_level(node, "DC_QUORUM") as client:
        for first in range(0, count, 100):
            names = (b"%b%d" % (prefix, number) for number in range(first, min(first + 100, count)))
            assert set(many(client, [(b"SET", name, os.urandom(size_bytes), *options) for name in names])) == {b"OK"}


def empty_and_sync(node):
    """Return when its full sync has begun. The log stays, so the node cannot catch up from the first entry."""
    syncs = counters_of(node)["log_full_syncs"]
    stored(node, "FLUSHALL")
    wait_for(lambda: counters_of(node)["log_full_syncs"] > syncs, 30, "the full sync to begin")


@contextlib.contextmanager
def slow_stage(megabits_per_s, prepare=lambda node: None, **conf):
    with slow_links.slow_links(megabits_per_s) as links:

        def prepare_all(nodes):
            links.limit(nodes)
            for node in nodes:
                prepare(node)

        with log_stage(prepare=prepare_all, **conf) as stage:
            yield stage, links


@needs_slow_links
def test_clocks_that_are_ahead_in_turn_during_a_sync_cost_no_key():
    with slow_stage(10, give_own_clock, peer_silence_ms=2000) as (stage, _):
        *others, victim = nodes = leader_first(stage.cluster)
        fill(others[0], 1500, 2000)
        fill(others[0], 50, 10, b"EX", b"100", prefix=b"session")
        empty_and_sync(victim)
        for node in others:
            set_clock(node, 120)
            wait_for(lambda node=node: not stored(node, "KEYS", "session*"), 30, "the datastore's clock to be ahead")
            wait_for(lambda node=node: "ahead of the others" in node.log(), 30, "the node to notice its clock")
            set_clock(node, 0)
        stage.cluster.wait_leading()
        stage.cluster.wait_equal(timeout_s=60)
        assert [len(stored(node, "KEYS", "k*")) for node in nodes] == [1500] * 3
        assert total(stage.cluster, "log_full_syncs") == 1


def test_values_of_several_messages_are_synced_with_their_deadlines():
    with log_stage(**PATIENT) as stage:
        leader, source, victim = leader_first(stage.cluster)
        string, elements = os.urandom(9 * MEGABYTE), [os.urandom(MEGABYTE) for _ in range(35)]
        for node in (leader, source):  # directly, which is quicker
            stored(node, "SET", "string", string, "PXAT", 2**42)
            stored(node, "MSET", "empty", "", "small", "1")
            stored(node, "RPUSH", "list", *elements)
            stored(node, "PEXPIREAT", "list", 2**42)
        empty_and_sync(victim)
        wait_for(lambda: "the sync is complete" in victim.log(), 60)
        assert stored(victim, "MGET", "string", "empty", "small") == [string, b"", b"1"]
        assert [stored(victim, "LINDEX", "list", at) for at in range(36)] == [*elements, None]
        assert [stored(victim, "PEXPIRETIME", key) for key in ("string", "list", "small")] == [2**42, 2**42, -1]


def test_a_clock_that_was_ahead_costs_no_session_and_a_host_that_sleeps_keeps_serving():
    with log_stage(prepare=lambda nodes: list(map(give_own_clock, nodes)), **PATIENT) as stage:
        leader, other, stopped = nodes = leader_first(stage.cluster)
        fill(leader, 100, 10)
        fill(leader, 50, 10, b"EX", b"100", prefix=b"session")
        set_clock(leader, 120)
        wait_for(lambda: not stored(leader, "KEYS", "session*"), 30, "the datastore's clock to be ahead")
        wait_for(lambda: "ahead of the others" in leader.log(), 30, "the node to read its clock")
        set_clock(leader, 0)
        wait_for(lambda: len(stored(leader, "KEYS", "session*")) == 50, 60, "the sessions to be reloaded")
        stage.cluster.wait_leading()
        with fault(stage, "pause-node", stopped):
            for node in nodes:
                set_clock(node, 3600)
            with at_level(other, "DC_QUORUM") as client:
                wait_for(lambda: client.call("STRLEN", "k1") == 10, 60, "the shard to serve")
        stage.cluster.wait_leading()
        assert [len(stored(node, "KEYS", "k*")) for node in nodes] == [100] * 3
        assert not total(stage.cluster, "log_full_syncs")


@needs_slow_links
def test_large_values_on_a_slow_link_are_sent_once_and_cause_no_election():
    with slow_stage(100, peer_silence_ms=2000, timeout=15_000) as (stage, links):
        cluster = stage.cluster
        leader, other, victim = leader_first(cluster)
        elections, before = total(cluster, "log_elections"), links.sent_bytes()
        with at_level(other, "DC_QUORUM") as client:
            assert many(client, [(b"SET", b"k%d" % one, os.urandom(10 * MEGABYTE)) for one in range(3)]) == [b"OK"] * 3
            wait_for(lambda: all(stored(node, "EXISTS", "k2") for node in cluster.nodes), 60)
            assert links.sent_bytes() - before < 1.15 * 3 * 30 * MEGABYTE  # to the leader, and to both followers
            assert client.call("DEL", "k1", "k2") == 2 and client.call("APPEND", "k0", os.urandom(10 * MEGABYTE))
            wait_for(lambda: all(stored(node, "STRLEN", "k0") == 20 * MEGABYTE for node in cluster.nodes), 60)
            cluster.wait_leading()
            before = links.sent_bytes()
            empty_and_sync(victim)
            script = "return redis.call('APPEND', ARGV[1], 'x')"
            assert [client.call("EVAL", script, 0, "k0") - 20 * MEGABYTE for _ in range(5)] == [1, 2, 3, 4, 5]
            wait_for(lambda: stored(victim, "STRLEN", "k0") == 20 * MEGABYTE + 5, 60, "the sync")
        cluster.wait_leading()
        assert links.sent_bytes() - before < 1.15 * 20 * MEGABYTE
        assert total(cluster, "log_elections") == elections and cluster.leader_of(b"k0") is leader


@needs_slow_links
def test_a_full_sync_resumes_after_every_stall():
    with slow_stage(20) as (stage, _):
        *others, victim = leader_first(stage.cluster)
        fill(others[0], 3000, 3000)
        empty_and_sync(victim)
        for number, node in enumerate((victim, *others), 1):
            wait_for(lambda least=number * 500: counters_of(victim)["log_synced_keys"] >= least, 60, "progress")
            processes = node.processes()
            signal_all(processes, signal.SIGSTOP)
            time.sleep(0.8)
            signal_all(processes, signal.SIGCONT)
        wait_role(victim, "follower")
        stage.cluster.wait_equal()
        assert counters_of(victim)["log_full_syncs"] == 1 and counters_of(victim)["log_synced_keys"] < 3600


def test_a_script_that_runs_for_long_hangs_only_one_datastore():
    script = "local stop = redis.call('TIME')[1] + 15 while redis.call('TIME')[1] + 0 < stop do end return 1"
    with log_stage(peer_silence_ms=2000) as stage:
        _, other, third = leader_first(stage.cluster)
        with at_level(other, "DC_QUORUM") as client, at_level(third, "DC_QUORUM") as bystander:
            assert is_error(client.call("EVAL", script, 1, "k"), "outcome unknown")
            wait_for(lambda: bystander.call("SET", "n", 1) == b"OK", 30)
            assert all(b"cmdstat_time" not in stored(node, "INFO", "commandstats") for node in (other, third))


@pytest.mark.parametrize("writes", [0, 1], ids=["from the first entry", "by a full sync"])
def test_a_rack_that_is_filled_gets_the_function_libraries(writes):
    with log_stage(**PATIENT) as stage:
        *others, victim = leader_first(stage.cluster)
        assert others[0].call("INCR", "n") == 1
        for node in others:  # as in a Redis that had them before it joined
            assert stored(node, "FUNCTION", "LOAD", LIBRARY) == b"lib"
        with fault(stage, "term-node", victim):
            if not writes:
                damage.lose_disk(victim)
        wait_role(victim, "follower")
        assert stored(victim, "FCALL", "one", 0) == 1 and counters_of(victim)["log_full_syncs"] == writes


def test_a_library_that_only_one_datastore_has_reaches_the_others_without_a_call():
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        *others, holder = leader_first(stage.cluster)
        assert stored(holder, "FUNCTION", "LOAD", LIBRARY) == b"lib"
        holder.restart()
        wait_for(lambda: all(stored(node, "FUNCTION", "LIST") for node in others), 30, "the library")


def test_a_sync_that_fills_the_datastore_copies_the_function_libraries():
    with log_stage(**PATIENT) as stage:
        *others, victim = leader_first(stage.cluster)
        fill(others[0], 100, 60_000)
        stage.cluster.wait_equal()
        for node in others:
            assert stored(node, "FUNCTION", "LOAD", LIBRARY) == b"lib"
        assert stored(victim, "CONFIG", "SET", "maxmemory", 6 * MEGABYTE) == b"OK"
        stored(victim, "FLUSHALL", "SYNC")
        victim.logged("the sync is complete", 60)
        assert stored(victim, "FUNCTION", "LIST")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_datastore_that_was_full_before_its_sync_gets_the_function_libraries_when_it_has_room(restarts):
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        *others, victim = leader_first(stage.cluster)
        assert others[0].call("INCR", "n") == 1
        stage.cluster.wait_equal()
        for node in others:
            assert stored(node, "FUNCTION", "LOAD", LIBRARY) == b"lib"
        assert stored(victim, "CONFIG", "SET", "maxmemory", 1) == b"OK"
        stored(victim, "FLUSHALL", "SYNC")
        victim.logged("the sync is complete", 60)
        if restarts:
            stage.cluster.wait_leading()
            victim.restart()
        assert stored(victim, "CONFIG", "SET", "maxmemory", 0) == b"OK"
        wait_for(lambda: stored(victim, "FUNCTION", "LIST"), 30, "the library")


def test_a_replica_with_room_leads_when_only_the_leaders_datastore_is_full():
    with log_stage(**PATIENT) as stage:
        leader, other, _ = leader_first(stage.cluster)
        with fault(stage, "full", leader), at_level(other, "DC_QUORUM") as client:
            assert [client.call("RPUSH", "list", "a") for _ in range(5)] == [1, 2, 3, 4, 5]
            wait_for(lambda: stage.cluster.leader_of(b"list") is not leader, 30, "the status to name the new leader")
            stage.cluster.wait_equal()


@needs_slow_links
def test_a_transaction_that_takes_longer_than_the_timeout_gets_its_reply():
    """The link makes it slow, whatever the machine. `make accept TOPIC=log_syncs` has one of 300,000 writes."""
    with slow_stage(10, peer_silence_ms=5000) as (stage, _):
        _, other, _ = leader_first(stage.cluster)
        with other.connect(100) as client:
            assert client.call("dyno_config:conn_consistency", "DC_QUORUM") == client.call("MULTI") == b"OK"
            assert set(many(client, [(b"RPUSH", b"list", b"x" * 400)] * 10_000)) == {b"QUEUED"}
            assert client.call("EXEC") == list(range(1, 10_001))
