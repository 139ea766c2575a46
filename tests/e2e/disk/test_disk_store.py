"""The store on disk by itself: what it keeps through kills, what it says it has lost, and what it refuses."""

import os
import shutil
import signal
import subprocess
import time

import lmdb
import pytest

from dynomite_mp.disk import journal
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios import disk_commands, disk_values


@pytest.fixture
def store(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as running:
        yield running
        assert "Traceback" not in running.log()


def journal_bytes(store):
    return int(store.figure("disk_journal").split(",")[1])


def newest_segment(store):
    return journal.segment_path(store.directory, journal.segments_in(store.directory)[-1])


def test_random_commands_get_the_replies_of_a_bare_server_through_kills(tmp_path):
    with DiskStore("rocksdb", tmp_path, cache_bytes=1 << 16) as store:
        assert not disk_commands.dual_run(store, 2000, 2, 1)


def test_values_of_all_types_go_to_a_redis_and_come_from_it(store):
    with BareStore() as bare, Resp(bare.host, bare.port) as other:
        assert disk_values.both_ways(store, other, 40, 1) == 0


def test_a_write_to_a_large_value_costs_its_own_size_and_survives_as_what_it_did(store):
    store.call("SADD", "set", *range(20_000))
    store.call("SET", "text", "x" * 100_000)
    store.call("FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('one', function() return 1 end)")
    store.checkpoint()
    before, identity = journal_bytes(store), store.figure("run_id")
    popped = store.call("EVAL", "return redis.call('spop', KEYS[1], 3)", 1, "set")
    assert store.call("APPEND", "text", "y") == 100_001
    entry = store.call("XADD", "stream", "*", "f", "v")
    assert journal_bytes(store) - before < 1000
    for _ in range(2):
        store.crash()
        assert store.call("SCARD", "set") == 19_997 and store.call("SMISMEMBER", "set", *popped) == [0, 0, 0]
        assert store.call("STRLEN", "text") == 100_001 and store.call("XRANGE", "stream", "-", "+")[0][0] == entry
        assert (store.call("FCALL", "one", 0), store.call("DBSIZE"), store.figure("run_id")) == (1, 3, identity)


def test_commands_are_done_again_on_what_they_found_though_that_has_expired_meanwhile(store):
    with store.connect() as client:
        many(client, [(b"RPUSH", key, b"old") for key in (b"kept", b"gone", b"anew")])
        at_ms = b"%d" % (time.time() * 1000 + 1000)
        many(client, [(b"MULTI",), *((b"PEXPIREAT", key, at_ms) for key in (b"kept", b"gone", b"anew")), (b"EXEC",)])
        many(client, [(b"SELECT", b"1"), (b"SET", b"k", b"v"), (b"FLUSHDB",), (b"SELECT", b"0")])  # none stays lent
        was_there = many(client, [(b"PERSIST", b"kept"), (b"RPUSH", b"kept", b"new"), (b"RPUSH", b"gone", b"new")])[0]
        wait_for(lambda: client.call("LLEN", "anew") == 0)
        client.call("RPUSH", "anew", "new")
        held = many(client, [(b"LRANGE", key, b"0", b"-1") for key in (b"kept", b"gone", b"anew")])
    assert held[0] == [b"old", b"new"][1 - was_there :] and held[2] == [b"new"]
    with store.crash().connect() as client:
        assert many(client, [(b"LRANGE", key, b"0", b"-1") for key in (b"kept", b"gone", b"anew")]) == held


def test_the_identity_changes_exactly_when_writes_may_be_lost(store):
    def has_changed(end, harm):
        before = store.figure("run_id")
        store.call("INCR", "n")
        store.end(end)
        harm()
        return store.start().figure("run_id") != before

    def boot():
        store.boot += "again"

    def write(data, at=None):
        with newest_segment(store).open("r+b") as file:
            file.seek(*((0, os.SEEK_END) if at is None else (at, os.SEEK_END)))
            file.write(data)

    store.call("MSET", *(word for number in range(300) for word in (number, number)))
    assert not has_changed(signal.SIGTERM, boot)
    assert not has_changed(signal.SIGKILL, lambda: write(journal.head_of(100, 0) + b"half"))
    assert has_changed(signal.SIGKILL, boot) and store.call("GET", "n") == b"3"
    assert has_changed(signal.SIGKILL, lambda: write(b"?", -1)) and store.call("GET", "n") == b"3"
    store.checkpoint()
    assert has_changed(signal.SIGKILL, lambda: newest_segment(store).unlink()) and store.call("DBSIZE") == 301
    assert has_changed(signal.SIGTERM, lambda: shutil.rmtree(store.directory / "lmdb")) and store.call("DBSIZE") == 0


def test_a_scan_finds_every_key_wherever_it_is_and_while_it_moves(store):
    keys = {b"%d" % number for number in range(3000)}
    with store.connect() as client:
        many(client, [(b"SET", key, b"v") for key in keys if int(key) % 3 == 0] + [(b"SET", b"gone", b"v")])
        store.checkpoint()
        many(client, [(b"SET" if int(key) % 3 == 1 else b"SADD", key, b"v") for key in keys if int(key) % 3])
        client.call("DEL", "gone")
        cursor, found, pages = b"0", [], 0
        while not pages or cursor != b"0":
            (cursor, page), pages = client.call("SCAN", cursor, "COUNT", 50), pages + 1
            found += page
            assert len(page) < 150 and int(cursor) < 1 << 40
            if pages == 10:
                store.checkpoint()
        assert sorted(found) == sorted(keys) and client.call("RANDOMKEY") in keys
        assert len(client.call("SCAN", 0, "TYPE", "set", "MATCH", "1?", "COUNT", 2000)[1]) <= 3


def test_expired_and_flushed_keys_leave_the_engine_though_nobody_reads_them(store):

    with store.connect() as client:
        many(client, [(b"SET", b"%d" % number, b"v", b"PX", b"300") for number in range(600)])
        many(client, [(b"SADD", b"set", b"v"), (b"PEXPIRE", b"set", b"300"), (b"SET", b"stays", b"v", b"EX", b"1000")])
        many(client, [(b"SELECT", b"3"), *((b"SET", b"%d" % number, b"v") for number in range(1500))])
        store.checkpoint()
        client.call("FLUSHDB")

    def rows():
        store.checkpoint()
        with lmdb.open(str(store.directory / "lmdb"), readonly=True) as files:
            return files.stat()["entries"]

    wait_for(lambda: rows() == 3, 20, "the state, one key and its expiry")
    assert store.call("DBSIZE") == 1


def test_a_watch_sees_writes_of_both_kinds_and_expiry_and_no_checkpoint(store):
    store.call("SADD", "set", 1)
    for change, is_seen in (
        (lambda: store.call("SET", "text", 1), True),
        (lambda: store.call("SADD", "set", 2), True),
        (lambda: (store.call("SADD", "set", 2), store.call("SADD", "other", 1), store.checkpoint()), False),
        (lambda: store.call("FLUSHALL"), True),
    ):
        with store.connect() as client:
            client.call("WATCH", "text", "set")
            change()
            assert many(client, [(b"MULTI",), (b"PING",), (b"EXEC",)])[2] == (None if is_seen else [b"PONG"])
    with store.connect() as client:
        many(client, [(b"SET", b"text", b"v", b"PX", b"50"), (b"WATCH", b"text")])
        due_s = time.time() + 0.06
        wait_for(lambda: time.time() > due_s)
        assert many(client, [(b"MULTI",), (b"EXEC",)])[1] is None


def test_what_it_cannot_serve_is_refused_and_says_who_does(store):
    odd = b"a *key\0[with]\\ \n"
    store.call("MSET", odd, 1, "undeclared", 2, "", 3)
    assert store.call("EVAL", "return redis.call('mget', KEYS[1], KEYS[2])", 2, odd, "") == [b"1", b"3"]
    for words in (
        ("EVAL", "return redis.call('get', 'undeclared')", 1, "*"),
        ("EVAL", "return redis.call('dbsize')", 0),
        ("SORT", "list", "BY", "weight:*"),
        ("CONFIG", "SET", "notify-keyspace-events", "KEA"),
        ("CONFIG", "SET", "maxmemory", 1),
        ("SYNC",),
        ("SUBSCRIBE", "channel"),
        ("DEBUG", "RELOAD"),
    ):
        assert "datastore_engine: valkey" in str(store.call(*words)), words


def test_a_script_that_does_not_end_can_be_killed(store):
    store.call("CONFIG", "SET", "busy-reply-threshold", 10)
    with store.connect() as client:
        client.send("EVAL", "while true do end", 0)
        wait_for(lambda: store.call("SCRIPT", "KILL") == b"OK")
        assert "killed" in str(client.reply()) and client.call("INCR", "n") == 1


def test_a_client_that_reads_nothing_costs_the_others_nothing(store):
    store.call("SET", "large", "x" * 100_000)
    with store.connect() as deaf:
        deaf.send_raw(b"GET large\r\n" * 300)
        assert store.call("INCR", "n") == 1
        assert {len(deaf.reply()) for _ in range(300)} == {100_000}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small file system")
def test_writes_are_refused_while_the_disk_is_nearly_full(tmp_path):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "dmp-test", tmp_path], check=False).returncode:
        pytest.skip("no file system can be mounted here")
    try:
        with DiskStore("lmdb", tmp_path / "store") as store:
            store.call("RPUSH", "list", "a")
            (tmp_path / "filler").write_bytes(bytes(30 << 20))
            wait_for(lambda: store.figure("disk_takes_writes") == "0")
            for words in (("SET", "k", "v"), ("RPUSH", "list", "b")):
                assert str(store.crash().call(*words)).startswith("MISCONF less than 16 MiB are free")
            assert store.call("LRANGE", "list", 0, -1) == [b"a"]
            (tmp_path / "filler").unlink()
            wait_for(lambda: store.call("SET", "k", "v") == b"OK")
    finally:
        subprocess.run(["umount", "-l", tmp_path], check=True)
