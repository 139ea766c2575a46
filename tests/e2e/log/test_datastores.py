"""The replication log on datastores that evict, are full, have lost their keys, or have keys of their own."""

import contextlib
import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from dynomite_mp.config.values import Address
from dynomite_mp.datastore import managed
from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.enums import DataStore
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.evictions import add_flags
from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total, wait_role
from tests.kit.cluster import contents, counters_of, is_normal, many, roles
from tests.kit.load.bare_store import BareStore, find_store_binary
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import Resp, wait_for
from tests.kit.replica_values import whole

EVICTING = {"datastore_maxmemory_bytes": 1 << 30, "datastore_eviction_policy": "allkeys-lru"}
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
VALUES = (
    ("SET", "string", "hello", "EX", 1000),
    ("RPUSH", "list", *range(3000)),
    ("SADD", "set", "a", "b", 5),
    ("HSET", "hash", "a", 1, "b", "x" * 100),
    ("ZADD", "sorted", 1.5, "a", "inf", "b"),
    ("PFADD", "counted", *range(100)),
    *(("SET", f"key{number}", number) for number in range(100)),
)
STREAM = (
    ("XADD", "stream", "1-1", "a", "b"),
    ("XGROUP", "CREATE", "stream", "group", 0),
    ("XREADGROUP", "GROUP", "group", "one", "STREAMS", "stream", ">"),
)


def write(node, commands):
    with node.connect(30) as client:
        for words in commands:
            assert not is_error(reply := client.call(*words)), (words[0], reply)


def limit_memory(node, room_bytes, policy):
    info = dict(line.split(b":")[:2] for line in stored(node, "INFO", "memory").split() if b":" in line)
    assert stored(node, "CONFIG", "SET", "maxmemory-policy", policy) == b"OK"
    assert stored(node, "CONFIG", "SET", "maxmemory", int(info[b"used_memory"]) + room_bytes) == b"OK"


def wait_policy_read(node):
    """Wait until the node, which asks for its datastore's eviction policy once a second, has asked."""
    with node.store() as monitor:
        monitor.call("MONITOR")
        wait_for(lambda: b'"INFO" "memory"' in monitor.reply(), 30, poll_s=0)


def test_a_node_that_returns_empty_gets_every_value_database_and_function():
    with log_stage(**PATIENT) as stage:
        cluster = stage.cluster
        leader, other, _ = leader_first(cluster)
        write(other, [*VALUES, *STREAM, ("RPUSH", "long", *range(20_000)), ("FUNCTION", "LOAD", LIBRARY)])
        write(other, [("SELECT", 3), ("INCR", "n")])
        with fault(stage, "kill-node", leader):
            write(other, [("RPUSH", "long", number) for number in range(100)])
        assert leader.call("LLEN", "long") == 20_100
        wait_role(leader, "follower")
        assert counters_of(leader)["log_full_syncs"] == 1
        assert cluster.replica_problems() == cluster.replica_problems(database=3) == []
        wait_for(lambda: stored(leader, "FUNCTION", "LIST"), 30, "the function library")


@pytest.mark.slow
def test_a_node_that_is_restored_from_an_older_copy_of_its_files_catches_up(tmp_path):
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        cluster = stage.cluster
        node, other, _ = leader_first(cluster)
        write(other, VALUES)
        with fault(stage, "term-node", node):
            shutil.copytree(node.conf["data_dir"], tmp_path / "copy")
        write(other, [("INCR", "n"), ("DEL", "set")])
        cluster.wait_equal()
        with fault(stage, "term-node", node):
            shutil.rmtree(node.conf["data_dir"])
            shutil.copytree(tmp_path / "copy", node.conf["data_dir"])
        assert node.call("MGET", "n", "key1") == [b"1", b"1"]
        cluster.wait_equal()


def test_a_datastore_with_keys_of_its_own_is_refused_and_keeps_them():
    with log_stage(external_stores=True, **PATIENT) as stage:
        cluster = stage.cluster
        leader, _, node = leader_first(cluster)
        write(leader, [("INCR", "ours")])
        with fault(stage, "term-node", node):
            shutil.rmtree(node.conf["data_dir"])
            stored(node, "FLUSHALL")
            stored(node, "MSET", "theirs", "kept", "ours", "other")
        wait_for(lambda: "not from this cluster" in str(node.status()["problems"]), 30, "a problem in the status")
        assert not is_normal(node)
        assert (node.call("INCR", "ours"), node.call("GET", "ours"), node.call("GET", "theirs")) == (2, b"2", None)
        assert sorted(stored(node, "KEYS", "*")) == [b"ours", b"theirs"] and stored(node, "GET", "ours") == b"other"
        stored(node, "FLUSHALL")
        wait_role(node, "follower")
        assert cluster.replica_problems() == []


@pytest.mark.slow
def test_a_full_sync_from_a_newer_datastore_uses_a_form_that_the_older_one_takes():
    older, newer = find_store_binary(), managed.bundled_binary()
    if newer is None or managed.identify(older).name == "valkey":
        pytest.skip("there is only one kind of datastore")

    def prepare(nodes):
        for node, binary in zip(nodes, (newer, newer, older), strict=True):
            node.environ["PATH"] = f"{Path(binary).parent}:{os.environ['PATH']}"

    with log_stage(prepare=prepare, **PATIENT) as stage:
        first, second, node = stage.cluster.nodes
        for source in (first, second):
            assert stored(source, "CONFIG", "SET", "dual-channel-replication-enabled", "yes") == b"OK"
        with fault(stage, "kill-node", node):
            write(first, [*VALUES, *STREAM])
        wait_role(node, "follower")
        assert counters_of(node)["log_full_syncs"] == 1
        with first.store() as source, node.store() as copy:
            for key in contents(first):
                assert whole(copy, key)["value"] == whole(source, key)["value"], key


@pytest.mark.slow
@pytest.mark.parametrize("denied", ["restore", "dump"])
def test_a_full_sync_as_a_restricted_user_falls_back_or_reports_the_key(denied):
    with log_stage(external_stores=True, **PATIENT) as stage:
        cluster = stage.cluster
        leader, _, node = leader_first(cluster)
        write(leader, VALUES)
        for one in cluster.nodes:
            assert stored(one, "ACL", "SETUSER", "default", f"-{denied}") == b"OK"
        stored(node, "FLUSHALL")
        wait_for(lambda: counters_of(node)["log_full_syncs"] and is_normal(node), 30, "a full sync")
        cluster.wait_equal()

        write(leader, STREAM)  # ordinary commands cannot express a consumer group
        stored(node, "FLUSHALL")
        wait_for(lambda: "stream" in str(node.status()["problems"]), 30, "a problem that names the key")
        assert not is_normal(node) and node.call("XLEN", "stream") == 1
        elections = total(cluster, "log_elections")
        assert node.call("INCR", "n") == 1
        for one in cluster.nodes:
            assert stored(one, "ACL", "SETUSER", "default", f"+{denied}") == b"OK"
        wait_role(node, "follower")
        cluster.wait_equal()
        assert total(cluster, "log_elections") == elections


@pytest.mark.slow
def test_keys_that_are_read_in_one_rack_are_not_evicted_in_the_others():
    with log_stage(**EVICTING, **PATIENT) as stage:
        cluster = stage.cluster
        leader, reader, writer = leader_first(cluster)
        for node in cluster.nodes:  # with equal limits, the leader's evictions may leave none for a follower
            limit_memory(node, (4 if node is leader else 3) << 20, "allkeys-lru")
        hot = [b"lock%d" % number for number in range(16)]
        write(reader, [("SET", key, "holder", "NX") for key in hot])
        with reader.connect(30) as reads, writer.connect(30) as writes:
            for number in range(500):
                assert many(reads, [(b"GET", key) for key in hot] * 16) == [b"holder"] * 256
                assert writes.call("APPEND", f"cold{number}", "x" * 20_000) == 20_000
                time.sleep(0.02)  # Redis' LRU clock counts seconds, so a cold key must live for some
            assert all(b"evicted_keys:0\r" not in stored(node, "INFO", "stats") for node in cluster.nodes)
            assert [writes.call("SET", key, "second", "NX") for key in hot] == [None] * 16
        assert [stored(node, "EXISTS", *hot) for node in cluster.nodes] == [16] * 3


def test_a_full_datastore_goes_on():
    with log_stage(**PATIENT) as stage:
        cluster = stage.cluster
        leader, follower, other = leader_first(cluster)
        write(other, [("RPUSH", "list", "a", "b"), ("HSET", "hash", "a", 1), ("SET", "large", "x" * 100_000)])
        cluster.wait_equal()

        with fault(stage, "full", follower):  # it applies what the leader has accepted
            write(other, [("RPUSH", "list", "c"), ("SET", "k", "v"), ("SADD", "set", *range(20_000))])
            cluster.wait_equal()
        with fault(stage, "full", leader), fault(stage, "full", follower), fault(stage, "full", other):
            assert is_error(other.call("RPUSH", "list", "refused"), "OOM")
            wait_for(lambda: is_error(other.call("SET", "k", "v"), "OOM"), 10, "overwrites to be refused")
            assert (other.call("DEL", "large"), other.call("LPOP", "list"), other.call("GET", "k")) == (1, b"a", b"v")
            cluster.wait_equal()
        assert other.call("RPUSH", "list", "d") == 3

        cluster.wait_equal()
        assert total(cluster, "log_full_syncs") == 0


def test_no_rack_builds_on_a_key_that_it_alone_has_evicted():
    with log_stage(**EVICTING, **PATIENT) as stage:
        cluster = stage.cluster
        leader, follower, other = leader_first(cluster)
        write(other, [("RPUSH", "list", "b", "c", "d"), ("HSET", "hash", "a", 1)])
        cluster.wait_equal()
        wait_policy_read(follower)
        stored(follower, "DEL", "list")
        stored(leader, "DEL", "hash")
        assert (other.call("RPUSH", "list", "e"), other.call("HSET", "hash", "b", 2)) == (4, 1)
        cluster.wait_equal()
        assert total(cluster, "log_full_syncs") == 0


@pytest.mark.slow
def test_racks_with_different_disk_engines_survive_a_kill_and_sync_from_each_other():
    with (
        contextlib.closing(Engines()) as engines,
        log_stage(prepare=engines.giving(["lmdb", "valkey", "rocksdb"]), **PATIENT) as stage,
    ):
        cluster = stage.cluster
        write(cluster.nodes[1], [*VALUES, *STREAM])
        for number, node in enumerate(cluster.nodes):
            other = stage.others(node)[0]
            with fault(stage, "kill-node", node):
                write(other, [("INCR", "n"), ("RPOP", "list"), ("EVAL", "redis.call('incr', KEYS[1])", 1, "m")])
            cluster.wait_equal()
            cluster.wait_leading()
            assert counters_of(node)["log_full_syncs"] == 0
            with fault(stage, "term-node", node):
                shutil.rmtree(Path(node.conf["data_dir"]) / "datastore")
            wait_role(node, "follower")
            assert cluster.replica_problems() == []
            assert node.call("MGET", "n", "m") == [b"%d" % (number + 1)] * 2


def test_a_reload_that_lowers_max_value_bytes_does_not_stop_replication():
    with log_stage(**PATIENT) as stage:
        for node in stage.cluster.nodes:
            node.conf["max_value_bytes"] = 4096
            node.write_conf()
            node.signal(signal.SIGHUP)
            wait_for(lambda node=node: is_error(node.call("ECHO", "x" * 5000)), 30, "the new limit")
        leader, *_ = leader_first(stage.cluster)
        write(leader, [("MSET", "a", "x" * 4000, "b", "x" * 4000)])
        stage.cluster.wait_equal()


@pytest.mark.slow
@pytest.mark.timeout(400)  # comparing the racks reads 270 MB each time
def test_values_of_many_megabytes_are_replicated_and_synced():
    with log_stage(max_value_bytes=40 << 20, **PATIENT) as stage:
        _, other, node = leader_first(stage.cluster)
        value = os.urandom(30 << 20)
        write(other, [("SET", "string", value), ("RPUSH", "list", value), ("RPUSH", "list", value)])
        stage.cluster.wait_equal()
        stored(node, "FLUSHALL")
        wait_for(lambda: counters_of(node)["log_full_syncs"] and is_normal(node), 60, "a full sync")
        with other.connect(30) as client:
            assert client.call("LPOP", "list") == value
        stage.cluster.wait_equal()


@pytest.mark.slow
def test_datastores_that_all_restart_from_a_snapshot_replay_their_logs():
    with log_stage(external_stores=True, **PATIENT) as stage:
        cluster = stage.cluster
        for node in cluster.nodes:
            assert stored(node, "SAVE") == b"OK"
        write(cluster.nodes[0], [("RPUSH", "list", "x" * 100_000)] * 100)  # several segments of the log
        cluster.wait_equal()
        for store in stage.stores.values():
            store.process.kill()
            store.process.wait()
        with contextlib.ExitStack() as stack:
            for host, store in stage.stores.items():
                stack.enter_context(BareStore(host, store.port, options=("--dir", store.directory.name)))
            wait_for(lambda: cluster.nodes[0].call("LLEN", "list") == 100, 30, "all elements")
            cluster.wait_equal()
            assert total(cluster, "log_unclean_elections") == 0


@pytest.mark.slow
def test_replicas_whose_disks_fill_up_stop_without_needing_a_full_sync():
    with log_stage(hint_disks=True) as stage:
        if not stage.allows("fill-disks"):
            pytest.skip("mounting a small file system needs root")
        cluster, keys = stage.cluster, [b"k%d" % number for number in range(2000)]
        stage.disks.fill(cluster.nodes)
        with cluster.nodes[0].connect(30) as client:
            for acknowledged in range(20):  # noqa: B007, the count is used below
                if is_error(many(client, [(b"MULTI",), *((b"INCR", key) for key in keys), (b"EXEC",)])[-1]):
                    break
            wait_for(lambda: "No space left" in str(cluster.nodes[0].status()["problems"]), 30, "a problem")
            stage.disks.empty(cluster.nodes)
            cluster.wait_leading()
            assert int(client.call("GET", keys[0]) or 0) in (acknowledged, acknowledged + 1)
        cluster.wait_equal()
        assert total(cluster, "log_full_syncs") == total(cluster, "log_unclean_elections") == 0


def test_a_short_time_of_eviction_costs_no_replica_its_position():
    with log_stage(admin_commands="true", **PATIENT) as stage:
        cluster = stage.cluster
        _, follower, _ = leader_first(cluster)
        write(follower, [("FLUSHDB",), ("INCR", "evicted"), ("WAIT", 2, 0)])
        for node in cluster.nodes:
            with node.store() as store:
                assert store.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1) == b"OK"
                wait_for(lambda: store.call("DBSIZE") == 0, 30)
                assert store.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0) == b"OK"
        write(follower, [("SET", "later", 1)])
        wait_for(lambda: all(stored(node, "GET", "later") == b"1" for node in cluster.nodes), 30)
        assert not [node for node in cluster.nodes if "deleted the stored position" in node.log()]
        wait_for(lambda: all("may have evicted are reloaded" in node.log() for node in cluster.nodes), 30)


async def test_eviction_events_are_added_to_the_flags_that_a_client_has_just_set():
    with BareStore() as bare, Resp(bare.host, bare.port) as client:
        client.call("CONFIG", "SET", "notify-keyspace-events", "Kx")
        await add_flags(DatastoreAddress(Address(bare.host, bare.port), False), DIALECTS[DataStore.REDIS], b"g")
        assert set(client.call("CONFIG", "GET", "notify-keyspace-events")[1]) == set(b"KxEe")


def test_eviction_events_are_on_after_a_restart_and_while_a_client_sets_other_flags():
    flags = "notify-keyspace-events"
    with log_stage(admin_commands="true", io_workers=2, **EVICTING, **PATIENT) as stage:
        nodes = stage.cluster.nodes
        nodes[0].restart()
        wait_for(lambda: type(nodes[0].call("INCR", "k")) is int and stored(nodes[0], "GET", "k"), 30, "a first write")
        # The node sets the flags on a connection of its own, so a write can come first.
        wait_for(lambda: all(stored(node, "CONFIG", "GET", flags)[1] for node in nodes), 30, "the flags")
        for words in [(flags, "Kx"), (flags, ""), ("hz", 10, flags, "Kg")] * 3:
            assert nodes[0].call("CONFIG", "SET", *words) == b"OK"
            assert all(set(b"Ee") <= set(stored(node, "CONFIG", "GET", flags)[1]) for node in nodes)


def test_keys_that_a_new_leader_has_evicted_as_a_follower_go_everywhere():
    with log_stage(**EVICTING, **PATIENT) as stage:
        leader, *followers = leader_first(stage.cluster)
        keys = [f"k{number}" for number in range(200)]
        with at_level(leader, "DC_QUORUM") as client:
            assert [client.call("SET", key, "x" * 5000, "EX", 900) for key in keys] == [b"OK"] * len(keys)
        stage.cluster.wait_equal()
        for node in followers:
            limit = stored(node, "CONFIG", "GET", "maxmemory")[1]
            used = int(stored(node, "INFO", "memory").split(b"used_memory:")[1].split()[0])
            for lower in range(used, 0, -100_000):
                stored(node, "CONFIG", "SET", "maxmemory", lower, "maxmemory-policy", "volatile-random")
                if stored(node, "EXISTS", *keys) < 170:
                    break
            stored(node, "CONFIG", "SET", "maxmemory", limit)

        def has_no_extra_key():
            found = {"leader" in roles(node): set(stored(node, "KEYS", "k*")) for node in followers}
            return len(found) == 2 and found[False] <= found[True]

        stage.cluster.wait_leading()
        with fault(stage, "kill-node", leader):
            wait_for(has_no_extra_key, 60, "the follower's deletions")
