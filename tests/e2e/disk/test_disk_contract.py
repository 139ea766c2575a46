"""The disk store after a checkpoint without its journal, and its scripts on a hash that stays on disk."""

import pytest

from dynomite_mp.disk import journal
from tests.kit.cluster import canonical, many
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import Resp
from tests.kit.rdb_values import server
from tests.kit.scenarios import disk_positions

FIELDS = 20_000
CALLS = [
    "redis.call('hincrby', KEYS[1], 'f1', 5)",
    "redis.call('hmset', ARGV[1], 'new', 'v', 'f2', 'w').ok",
    "redis.call('hmget', KEYS[1], 'f1', 'none', 'new')",
    "{redis.call('hdel', KEYS[1], 'f3'), redis.call('hlen', KEYS[1]), redis.call('type', KEYS[1]).ok}",
    "{redis.call('pttl', KEYS[1]), redis.call('hsetnx', KEYS[1], 'f4', 'x'), redis.call('hexists', KEYS[1], 'f3')}",
]
LOADING_CALLS = [
    "redis.pcall('hincrby', KEYS[1], 'new', 1).err",
    "{redis.call('hset', KEYS[1], 'f5', 1), redis.call('hincrbyfloat', KEYS[1], 'f5', 0.5)}",
    "(function() for i = 1, 500 do redis.call('hincrby', KEYS[1], 'f6', 1) end return 1 end)()",
    "{redis.call('hset', KEYS[1], 'f7', 'before'), redis.call('rename', KEYS[1], 'g'), redis.call('rename', 'g', 'h')}",
]


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_a_part_of_a_checkpoint_has_a_valid_position_only_with_its_journal(engine, tmp_path):
    assert disk_positions.kill_in_checkpoints(engine, tmp_path, rows=(900,)) == {"exact": 1, "void": 1}


def test_a_journal_that_is_damaged_within_a_checkpoint_voids_the_position(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store:
        disk_positions.end_in_checkpoint(store, 1, 500)
        path = journal.segment_path(store.directory, journal.segments_in(store.directory)[0])
        path.write_bytes(path.read_bytes()[:-1] + b"?")
        assert disk_positions.verdict(store.start()) == "void"
        assert list((tmp_path / "damaged").iterdir())


@pytest.mark.parametrize("parts", [0, 5])
def test_a_hash_that_has_lost_parts_with_the_journal_is_counted_again_and_can_be_replaced(tmp_path, parts):
    fill = "HSET", "h", *(word for at in range(200) for word in (at, "v" * 50))
    with DiskStore("lmdb", tmp_path / "store") as store:
        store.call("HSET", "source", "f", "v")
        disk_positions.end_in_checkpoint(store, 1, len(disk_positions.KEYS) + 3 + parts, [fill])
        disk_positions.lose_journal(store)
        fields = len(store.start().call("HKEYS", "h"))
        assert store.call("HLEN", "h") == fields < 200
        assert store.call("EXISTS", "h") == bool(parts)
        assert store.call("DBSIZE") == len(store.call("KEYS", "*"))
        store.call("RESTORE", "h", 0, store.call("DUMP", "source"), "REPLACE")
        assert store.call("HGETALL", "h") == [b"f", b"v"]


def test_keys_that_followed_a_flush_in_a_lost_journal_do_not_return_with_the_next_flush(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store:
        disk_positions.end_in_checkpoint(store, 1, 500, [("FLUSHALL",)])
        disk_positions.lose_journal(store)
        assert disk_positions.verdict(store.start()) == "void"
        store.call("FLUSHALL")
        assert set(store.call("MGET", *disk_positions.KEYS)) == {None}


def test_a_stream_that_is_not_loaded_is_dumped_with_its_counters(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store:
        for number in range(1, 8):
            store.call("XADD", "s", "MAXLEN", 3, f"{number}-1", "f", "v")
        store.checkpoint()
        assert store.crash().figure("disk_lent_keys") == "0"
        store.call("RESTORE", "copy", 0, store.call("DUMP", "s"))
        copy = store.call("XINFO", "STREAM", "copy")
        assert copy[copy.index(b"entries-added") + 1] == 7


def test_a_script_changes_a_large_hash_without_loading_it(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store, server() as bare, Resp(bare.host, bare.port) as other:
        fill = [("HSET", "h", f"f{at}", at) for at in range(FIELDS)]
        with store.connect() as client:
            assert many(client, fill) == many(other, fill)
        for call in CALLS + LOADING_CALLS:
            script = "EVAL", f"return {call}", 1, "h", "h"
            assert store.call(*script) == other.call(*script), call
            assert call in LOADING_CALLS or store.figure("disk_lent_keys") == "0", call
            if call in LOADING_CALLS:
                store.crash().call("SWAPDB", 1, 2)  # returns all keys to their records
        assert "Write commands are not allowed" in str(store.call("EVAL_RO", f"return {CALLS[0]}", 1, "h"))
        stored, expected = store.crash().call("HGETALL", "h"), other.call("HGETALL", "h")
        assert canonical(b"hash", stored) == canonical(b"hash", expected)


@pytest.mark.parametrize("command", [("FLUSHDB",), ("SWAPDB", 1, 2), ("RANDOMKEY",), ("KEYS", "*")])
def test_a_command_on_a_whole_database_keeps_the_time_of_its_transaction(tmp_path, command):
    slow = "EVAL", "for _ = 1, 1e7 do end", 0
    database = 0 if command[0] == "KEYS" else 1
    before = [("SELECT", 1), ("SET", "other", 1), ("SELECT", 0), ("SET", "n", 5, "PX", 5), ("INCRBYFLOAT", "n", 1)]
    before += [("RPUSH", "new", "a"), ("PEXPIRE", "new", 5)]
    after = [("SELECT", 0), ("INCRBYFLOAT", "n", 1), ("RPUSH", "new", "b")]
    with DiskStore("lmdb", tmp_path / "store") as store, store.connect() as client:
        replies = many(client, [("MULTI",), *before, slow, ("SELECT", database), command, *after, ("EXEC",)])
        assert replies[-1][-2:] == [b"7", 2]


@pytest.mark.parametrize("command", ["FLUSHDB", "SWAPDB 1 2"])
def test_a_flush_or_swap_within_a_transaction_does_not_expire_a_key_that_is_at_its_deadline(tmp_path, command):
    store, deadline_s = DiskStore("lmdb", tmp_path / "store"), 4_000_000_000
    store.preamble = f"import time; time.time = lambda: {deadline_s}\n"
    with store, store.connect() as client:
        before = ("RPUSH list a", f"EXPIREAT list {deadline_s}")
        for line in (*before, "MULTI", "LLEN list", "SELECT 1", "SET other 1", command, "SELECT 0", "LLEN list"):
            client.call(*line.split())
        first, *_, last = client.call("EXEC")
        assert first == last
