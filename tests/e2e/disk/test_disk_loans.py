"""A small command does not reload a large value, and the store keeps every write of a script."""

import time

import pytest

from dynomite_mp.disk.large_values import PROGRESS_BYTES
from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore
from tests.kit.rdb_values import servers

FIELDS = [word for at in range(3000) for word in (at, "v" * 1000)]
WRITES = "redis.call('INCR', KEYS[1]) redis.call('RPUSH', 'undeclared', 1)"
UNLOGGED = "redis.set_repl(redis.REPL_NONE) {} redis.set_repl(redis.REPL_ALL) "


@pytest.fixture(params=servers())
def store(tmp_path, request):
    with DiskStore("lmdb", tmp_path, cache_bytes=1 << 20).using(workbench=request.param) as running:
        yield running


def test_a_command_does_not_read_the_record_of_a_loaded_list(store):
    store.call("RPUSH", "q", *FIELDS)
    store.checkpoint()
    before = store.figure("disk_engine_reads")
    for _ in range(3):
        assert store.call("EVAL", "return redis.call('RPUSH', KEYS[1], 1)", 1, "q") > store.call("EXISTS", "q")
    assert store.figure("disk_engine_reads") == before


def test_reading_deadlines_does_not_load_a_hash(store):
    store.call("HSET", "h", *FIELDS)
    commands = [(name, "h", "FIELDS", 2, 7, "none") for name in ("HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME")]
    with store.connect() as client:
        replies = repr(many(client, commands))
        assert store.figure("disk_lent_keys") == "0" or "unknown command" in replies
        assert isinstance(client.call("HTTL", "h", "FIELDS", 2, 7), Exception)
        assert store.figure("disk_lent_keys") == "1" and repr(many(client, commands)) == replies


def test_small_keys_do_not_unload_a_large_value_that_is_in_use(store):
    store.call("HSET", "h", *FIELDS)
    store.checkpoint()
    with store.connect() as listener:
        listener.call("CLIENT", "CAPA", "large-values")
        for at in range(3):
            store.call("HSCAN", "h", 0)
            time.sleep(0.06)  # the next turn has a tick
            store.call("SADD", "small", at)
        listener.send("ECHO", "end")
        assert sum(one > PROGRESS_BYTES for one in iter(listener.reply, b"end")) == 1


@pytest.mark.parametrize("end", [DiskStore.checkpoint, DiskStore.crash])
def test_set_repl_loses_no_write(store, end):
    unlogged, count = UNLOGGED.format(WRITES), 0
    store.call("FUNCTION", "LOAD", f"#!lua name=l\nredis.register_function('f', function(KEYS) {unlogged} end)")
    for writes, commands in (
        (1, [("FCALL", "f", 1, "n")]),
        (2, [("EVAL", unlogged + WRITES, 1, "n")]),
        (2, [("EVAL", f"{WRITES} {unlogged} error('late')", 1, "n")]),
        (1, [("EVAL", WRITES.replace(") ", ") redis.set_repl(redis.REPL_NONE) "), 1, "n")]),
        (1, [("MULTI",), ("EVAL", unlogged, 1, "n"), ("SADD", "s", 1), ("EXEC",)]),
    ):
        with store.connect() as client:
            many(client, commands)
        end(store)
        count += writes
        assert int(store.call("GET", "n")) == store.call("LLEN", "undeclared") == count


def test_set_repl_loses_no_acknowledgement(store):
    for command in ("XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"):
        store.call("EVAL", UNLOGGED.format("redis.call(unpack(ARGV))"), 0, *command.split())
    assert store.crash().call("XPENDING", "s", "g")[0] == 1
    store.call("EVAL", UNLOGGED.format("redis.call('XACK', 's', 'g', 1)"), 0)
    assert store.crash().call("XPENDING", "s", "g")[0] == 0


def test_set_repl_loses_no_deletion_by_a_deadline(store):
    for command in ("HEXPIRE h 0 FIELDS 1 a", "HGETEX h PXAT 1 FIELDS 1 a", "HSETEX h PXAT 1 FIELDS 1 a 2"):
        store.call("HSET", "h", "a", 1, "b", 1)
        store.call("EVAL", UNLOGGED.format("redis.call(unpack(ARGV))"), 0, *command.split())
        assert store.call("HGET", "h", "a") == store.crash().call("HGET", "h", "a")


@pytest.mark.parametrize("command", ["EXPIRE k 0", "GETEX k EXAT 1", "SET k 1 EXAT 1"])
def test_set_repl_brings_no_expired_key_back(store, command):
    store.call("SET", "k", "old")
    store.call("EVAL", UNLOGGED.format("redis.call(unpack(ARGV))"), 0, *command.split())
    assert store.crash().call("GET", "k") is None


def test_logged_writes_of_a_script_do_not_journal_whole_values(store):
    # The script only reads the list, because the next checkpoint would journal a changed one.
    script = "redis.call('LLEN', 'q') redis.call('INCR', 'calls') redis.pcall(unpack(ARGV))"
    store.call("RPUSH", "q", "v" * 50_000)
    store.checkpoint()
    for command in [
        "SADD s 1 2 3 4 5",
        "SPOP s",
        "SPOP s 2",
        "SPOP s 9",
        "SET n 1 EX 99",
        "INCRBYFLOAT n 1",
        "COPY n m DB 1",
        "MOVE n 2",
        "SET n 1",
        "EXPIRE n -1",
        "HSET h a 1 b 2 c 3 d 4",
        "HEXPIRE h 99 FIELDS 1 a",
        "HEXPIRE h 0 FIELDS 1 b",
        "HGETDEL h FIELDS 1 c",
        "HINCRBYFLOAT h a 1",
        "HSETEX h EX 99 FIELDS 1 e 1",
        "XADD x MAXLEN 1 * f v",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "XREADGROUP GROUP g d STREAMS x >",
        "XAUTOCLAIM x g e 0 0",
        "ZADD z 1 a",
        "ZPOPMIN z",
    ]:
        store.call("EVAL", script, 0, *command.split())
        assert int(store.figure("disk_journal").split(",")[1]) < 50_000, command


def test_a_script_runs_at_the_time_of_its_transaction(store):
    slow = ("EVAL", "for _ = 1, 4e7 do end", 0)
    increment = ("EVAL", "return redis.call('INCRBYFLOAT', KEYS[1], 1)", 1, "a")
    with store.connect() as client:
        replies = many(client, [("MULTI",), ("SET", "a", 5, "PX", 20), slow, increment, ("EXEC",)])
    assert replies[-1] == [b"OK", None, b"6"]
