"""Hash fields with deadlines survive a restart of Redis 8, a partition, and a full sync between Redis and Valkey."""

import contextlib
import functools
import os
import signal
import time
from pathlib import Path

import pytest

from dynomite_mp.datastore import append_only, managed
from dynomite_mp.protocol.redis.requests import request
from tests.e2e.log.stage import PATIENT, fault, leader_first, log_stage, stored, wait_role
from tests.kit import damage
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for


def test_each_hpersist_gets_one_extension_and_values_stay(tmp_path):
    persist = request(b"hPersist", b"h", b"FIELDS", 1, b"f")
    extension = request(b"HPEXPIREAT", b"h", append_only.DISTANT_MS, b"XX", b"FIELDS", 1, b"f")
    other = request(b"SET", b"k", persist) + b"#TS:1\r\n"
    (folder := tmp_path / append_only.FOLDER).mkdir()
    (folder / append_only.MANIFEST).write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    (path := folder / "appendonly.aof.1.incr.aof").write_bytes(2 * (persist + other))
    for _ in range(2):
        append_only.protect_persisted_fields(tmp_path)
        assert path.read_bytes() == 2 * (extension + persist + other)


@pytest.mark.slow
def test_a_full_sync_copies_expiring_fields_between_redis_and_valkey(redis_8):
    def mixed(nodes):
        for node, binary in zip(nodes, (redis_8, managed.bundled_binary()), strict=True):
            node.environ["PATH"] = str(Path(binary).parent)

    with log_stage("1x2", prepare=mixed, **PATIENT) as stage:
        leader, follower = leader_first(stage.cluster)
        assert leader.call("HSET", "h", "f", 1, "g", 2) == 2
        assert leader.call("HPEXPIREAT", "h", 1 << 42, "FIELDS", 1, "f") == [1]
        wait_for(lambda: stored(follower, "HPEXPIRETIME", "h", "FIELDS", 1, "f") == [1 << 42], 30, "the deadline")
        stored(follower, "FLUSHALL")
        stage.cluster.wait_equal()
        assert stored(follower, "HPEXPIRETIME", "h", "FIELDS", 2, "f", "g") == [1 << 42, -1]


@pytest.mark.slow
def test_a_persisted_field_survives_a_restart_after_its_former_deadline(redis_8):
    def with_redis_8(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    with log_stage(prepare=with_redis_8, datastore_persistence="aof_everysec", **PATIENT) as stage:
        leader, follower, _ = leader_first(stage.cluster)
        script = "redis.call('HSETEX', 'h','PX',1500,'FIELDS',1,'f',1) return redis.call('HPERSIST', unpack(ARGV))"
        assert leader.call("EVAL", script, 1, "h", "h", "FIELDS", 1, "f") == [1]
        deadline_s = time.time() + 1.6
        stage.cluster.wait_equal()
        wait_for(lambda: time.time() > deadline_s, 10, "the former deadline")
        os.kill(follower.pid_of("datastore"), signal.SIGKILL)
        assert leader.call("INCR", "n") == 1
        stage.cluster.wait_equal()
        assert stored(follower, "HPTTL", "h", "FIELDS", 1, "f") == [-1]


LATER_MS = 1 << 42
RENEWALS = {
    "a": ("HPERSIST a FIELDS 1 f", b"1", -1),
    "b": ("HGETEX b PERSIST FIELDS 1 f", b"1", -1),
    "c": (f"HINCRBY c f 1; HPEXPIREAT c {LATER_MS} FIELDS 1 f", b"2", LATER_MS),
    "d": (f"HSETEX d FXX PXAT {LATER_MS} FIELDS 1 f 5", b"5", LATER_MS),
    "e": (f"HPERSIST e FIELDS 1 f; HPEXPIREAT e {LATER_MS} NX FIELDS 1 f", b"1", LATER_MS),
    "f": ("RENAME f old; HPERSIST old FIELDS 1 f; RENAME old f", b"1", -1),
}


@pytest.mark.slow
def test_each_external_redis_loads_renewed_fields_from_its_own_file(redis_8):
    stores = {}

    def start_store(node):
        options = "--dir", str(node.directory), "--appendonly", "yes"
        store = stores[node] = stack.enter_context(BareStore(node.host, 6390, binary=redis_8, options=options))
        node.conf["servers"] = [f"{store.host}:{store.port}:1"]
        node.store = functools.partial(Resp, store.host, store.port)

    with contextlib.ExitStack() as stack:
        stage = stack.enter_context(log_stage(prepare=lambda nodes: [*map(start_store, nodes)], **PATIENT))
        leader, _, full = nodes = leader_first(stage.cluster)
        stored(full, "CONFIG", "SET", "maxmemory", 1)
        with leader.connect(30) as client, leader.connect(30) as subscriber:
            client.call("CONFIG", "SET", "notify-keyspace-events", "Kh")
            subscriber.call("SUBSCRIBE", "__keyspace@0__:a")
            for key, (commands, _, _) in RENEWALS.items():
                for command in f"MULTI; HSETEX {key} PX 1500 FIELDS 1 f 1; {commands}; EXEC".split(";"):
                    client.call(*command.split())
            deadline_s = time.time() + 1.6
            client.call("HINCRBY", "a", "other", 1)
            assert [subscriber.reply()[2] for _ in range(4)] == [b"hset", b"hexpire", b"hpersist", b"hincrby"]
        stage.cluster.wait_equal()
        for node in nodes:
            node.stop()
            stores[node].stop()
        wait_for(lambda: time.time() > deadline_s, 10, "the former deadlines")
        for node in nodes:
            start_store(node)
            found = {
                key: (stored(node, "HGET", key, "f"), *stored(node, "HPEXPIRETIME", key, "FIELDS", 1, "f"))
                for key in RENEWALS
            }
            assert found == {key: row[1:] for key, row in RENEWALS.items()}


PARTITIONS = [
    "alone HINCRBY f 1 | leader HINCRBY f 10, leader HSET paid yes, alone HINCRBY total 1",
    "alone HINCRBY f 1 | leader HSETNX f 50, alone HINCRBY f 1000",
    "alone HINCRBY f 1, alone HSET f 5 | leader HINCRBY f 10",
    "alone HINCRBY f 1, leader HPERSIST FIELDS 1 f | leader HINCRBY total 1",
    "leader HPERSIST FIELDS 1 f, leader HINCRBY f 5 | alone HSETNX f 0",
    "alone HSET f 7, leader HEXPIRE 999 NX FIELDS 1 f | leader HINCRBY total 1",
    "alone HGETEX PERSIST FIELDS 1 f | alone HINCRBY total 1",
    "alone HSETEX KEEPTTL FIELDS 1 f 7 | alone HINCRBY total 1",
]
"""The writes of one hash before the deadline of its field `f`, and after it."""


@pytest.mark.slow
def test_a_merge_of_expiring_fields_has_the_result_of_one_server(redis_8):
    def with_redis_8(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    def write(phase):
        for key in PARTITIONS:
            for side, name, *rest in map(str.split, key.split("|")[phase].split(",")):
                (alone if side == "alone" else leader).call(name, key, *rest)
                leader.call(name, f"one server: {key}", *rest)

    def fields(key):
        return stored(leader, "HMGET", key, "f", "total", "paid")

    levels = {"read_consistency": "DC_ONE", "write_consistency": "DC_ONE"}
    with log_stage(prepare=with_redis_8, datastore_persistence="aof_everysec", **levels) as stage:
        (leader, alone, _), deadline_s = leader_first(stage.cluster), int(time.time()) + 10
        for key in (prefix + key for key in PARTITIONS for prefix in ("", "one server: ")):
            assert leader.call("HSET", key, "f", 100, "total", 0) == 2
            leader.call("HEXPIREAT", key, deadline_s, "FIELDS", 1, "f")
        stage.cluster.wait_equal()
        with fault(stage, "partition", alone):
            wait_role(alone, "isolated")
            write(0)
            wait_for(lambda: time.time() > deadline_s + 0.1, 30, "the deadline")
            write(1)
            for node, member in (leader, "loser"), (alone, "winner"):  # the log has its effect only as a dump
                assert node.call("VADD", "vectors", "VALUES", 2, 1, 1, member) == 1
        wait_for(lambda: stored(leader, "VISMEMBER", "vectors", "winner"), 60, "the merge")
        wait_role(alone, "follower")
        assert [fields(key) for key in PARTITIONS] == [fields(f"one server: {key}") for key in PARTITIONS]
        saved = (path for node in stage.cluster.nodes for path in damage.data_dir(node).glob("set-aside-conflicts"))
        assert any(b"loser" in path.read_bytes() for path in saved)


LATE_WRITES = "HINCRBY h a 1", "HPERSIST h FIELDS 1 a", f"HPEXPIREAT h {LATER_MS} FIELDS 1 b", "HINCRBY h c 1"


@pytest.mark.slow
def test_a_late_follower_reloads_only_the_fields_that_have_expired(redis_8):
    def with_redis_8(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)

    with log_stage(prepare=with_redis_8, **PATIENT) as stage:
        (leader, late, _), deadline_s = leader_first(stage.cluster), int(time.time()) + 4
        leader.call("HSET", "h", "a", 1, "b", 2, "c", 3, "d", 4)
        leader.call("PEXPIREAT", "h", LATER_MS)
        leader.call("SET", "whole", 1, "EXAT", deadline_s)
        leader.call("HEXPIREAT", "h", deadline_s, "FIELDS", 3, *"abc")
        wait_for(lambda: stored(late, "HEXPIRETIME", "h", "FIELDS", 1, "a") == [deadline_s], 30, "the deadlines")
        os.kill(pid := late.pid_of("io[0]"), signal.SIGSTOP)
        try:
            assert [leader.call(*command.split()) for command in LATE_WRITES] == [2, [1], [1], 4]
            assert leader.call("PERSIST", "whole") == 1
            wait_for(lambda: time.time() > deadline_s + 0.1, 30, "the deadline")
        finally:
            os.kill(pid, signal.SIGCONT)
        wait_for(lambda: stored(late, "HMGET", "h", *"abcd") == [b"2", b"2", None, b"4"], 30, "the reload")
        assert stored(late, "HPEXPIRETIME", "h", "FIELDS", 2, *"ab") == [-1, LATER_MS]
        assert stored(late, "PEXPIRETIME", "h") == LATER_MS
        wait_for(lambda: stored(late, "GET", "whole"), 30, "the other reload")
        assert b"cmdstat_restore" not in stored(late, "INFO", "commandstats")
