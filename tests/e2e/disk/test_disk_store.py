"""The store on disk by itself: what it keeps through kills, what it says it has lost, and what it refuses."""

import os
import random
import shutil
import signal
import time

import lmdb
import pytest

from dynomite_mp.disk import journal
from dynomite_mp.disk.string_commands import string_in
from dynomite_mp.protocol.redis.requests import request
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


def test_the_identity_changes_when_a_failed_disk_is_mounted_again(store, tmp_path):
    sysfs, number = tmp_path / "sys", store.directory.stat().st_dev
    (sysfs / "dev/block").mkdir(parents=True)
    (sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}").symlink_to("../../devices/sdb1")
    (mount := sysfs / "fs/ext4/sdb1").mkdir(parents=True)
    store.preamble = f"import dynomite_mp.page_cache as c; c.SYSFS = c.Path({str(sysfs)!r}); "
    store.end()
    before = store.start().figure("run_id")
    store.end(signal.SIGKILL)
    assert store.start().figure("run_id") == before
    store.end(signal.SIGKILL)
    mount.rename(tmp_path / "earlier")
    mount.mkdir()
    assert store.start().figure("run_id") != before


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

    wait_for(lambda: rows() == 4, 20, "the two rows of the state, one key and its expiry")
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
    for words in (
        ("EVAL", "return redis.call('flushdb')", 0),
        ("EVAL", "return redis.call('swapdb', 0, 1)", 0),
        ("EVAL", "return redis.call('sort', 'list', 'by', 'weight:*')", 0),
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


def test_a_collection_at_the_size_limit_can_be_read_and_shrunk_and_not_grown(tmp_path):
    element, push = b"x" * 100_000, "return redis.call('rpush', 'list', 'x')"

    def is_refused(*words):
        return "larger than 2 MiB, the limit for one key on disk" in str(store.call(*words))

    with DiskStore("lmdb", tmp_path).using(value_bytes_max=2 << 20) as store:
        wait_for(lambda: is_refused("RPUSH", "list", element), poll_s=0.01)
        wait_for(lambda: is_refused("EVAL", "redis.call('hset', 'hash', ARGV[1], ARGV[2])", 0, time.time(), element))
        store.call("RPUSH", "other", "x")
        length = store.call("LLEN", "list")
        assert 15 < length < 40
        assert is_refused("EVAL", push, 0) and is_refused("EVAL", push, 1, "list")
        assert is_refused("LMOVE", "other", "list", "LEFT", "LEFT") and store.call("LLEN", "other") == 1
        assert store.call("LMOVE", "list", "other", "LEFT", "LEFT") == element
        store.call("LTRIM", "list", 0, 4)
        assert store.call("EVAL", push, 0) == 6
        store.call("RPUSH", "list", *[element] * 20)
        store.checkpoint()
        store.crash()
        assert is_refused("LPUSH", "list", "x") and store.call("LLEN", "list") == 26


LOG_KEY = b"\xffdyno:log:0"


def batch_of(number, dump):
    """Return a transaction like those of the replication log, whose replies and effects follow from its number."""
    text = b"%d" % number
    writes = [
        (b"SELECT", b"3"), (b"INCR", b"count"), (b"RPUSH", b"list", text), (b"SET", b"text", text),
        (b"RESTORE", b"copy:" + text, b"%d" % (1 << 42), dump, b"REPLACE", b"ABSTTL"),
        (b"HSET", b"copy:" + text, b"number", text), (b"DEL", b"copy:%d" % (number - 1)),
        (b"EXISTS", b"list", b"text", b"none"), (b"PEXPIRETIME", b"copy:" + text), (b"DUMP", b"text"),
        (b"SELECT", b"5"), *((b"SADD", b"set:%d" % key, text) for key in range(30)), (b"APPEND", b"marks", b"x"),
    ]  # fmt: skip
    return [(b"WATCH", LOG_KEY), (b"MULTI",), *writes, (b"SELECT", b"0"), (b"SET", LOG_KEY, text), (b"EXEC",)]


def applied_batches(store):
    """Return the number in the log's key, after checking that all other keys agree with it."""
    with store.connect() as client:
        number = int(client.call("GET", LOG_KEY))
        text = b"%d" % number
        assert client.call("DBSIZE") == 1 and client.call("SELECT", 3) == b"OK"
        assert sorted(client.call("KEYS", "*")) == [b"copy:" + text, b"count", b"list", b"text"]
        assert client.call("MGET", "count", "text") == [text, text]
        assert client.call("HMGET", b"copy:" + text, "field", "number") == [b"value", text]
        assert client.call("LRANGE", "list", 0, -1) == [b"%d" % one for one in range(1, number + 1)]
        client.call("SELECT", 5)
        assert {client.call("SCARD", f"set:{key}") for key in range(30)} == {client.call("STRLEN", "marks")} == {number}
    return number


def test_a_transaction_over_several_databases_is_all_or_nothing_across_a_kill(tmp_path):
    rng = random.Random(1)
    with DiskStore("lmdb", tmp_path, cache_bytes=1 << 16) as store:  # so checkpoints run all the time
        with store.connect() as client:
            dump = many(client, [(b"HSET", b"h", b"field", b"value"), (b"DUMP", b"h"), (b"DEL", b"h")])[1]
            replies = many(client, batch_of(1, dump))[-1]
            assert replies[:9] == [b"OK", 1, 1, b"OK", b"OK", 1, 0, 2, 1 << 42] and string_in(replies[9]) == b"1"
            assert replies[10:] == [b"OK", *[1] * 31, b"OK", b"OK"] and client.call("GET", LOG_KEY) == b"1"
        number = applied_batches(store)
        for _ in range(4):
            with store.connect() as client:
                batches = [batch_of(number + 1 + more, dump) for more in range(80)]
                client.send_raw(b"".join(request(*words) for batch in batches for words in batch))
                acknowledged = rng.randrange(1, 40)
                for _ in range(acknowledged * len(batches[0])):
                    client.reply()
                store.crash()
            before, number = number, applied_batches(store)
            assert number >= before + acknowledged


def test_a_transaction_whose_journal_frame_is_cut_off_leaves_nothing(store):
    with store.connect() as client:
        dump = many(client, [(b"HSET", b"h", b"field", b"value"), (b"DUMP", b"h"), (b"DEL", b"h")])[1]
        many(client, batch_of(1, dump))
        store.checkpoint()  # the next one is ten seconds away
        path, before = newest_segment(store), journal_bytes(store)
        many(client, batch_of(2, dump))
    store.end(signal.SIGKILL)
    assert [end for _, end in journal.frames_of(path) if end > before] == [path.stat().st_size]  # it is one frame
    os.truncate(path, path.stat().st_size - 1)
    assert applied_batches(store.start()) == 1
