"""Hashes on disk: a write costs what it changes, replies are those of Redis, and data sets of format 1 open whole."""

import random
import tarfile
from pathlib import Path

import lmdb
import msgpack
import pytest

from dynomite_mp.disk import journal, layout
from dynomite_mp.disk.checked_engine import MARK
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import DiskStore, workbench
from tests.kit.nodes import Resp, wait_for

FORMAT_1 = Path(__file__).parents[2] / "testdata" / "disk-format-1.tar.gz"
"""What a disk store of format 1 left in LMDB and RocksDB when it was killed: see `test_format_1`."""
FIELDS = {b"field:%d" % number: b"value:%d" % number for number in range(5000)}


@pytest.fixture
def store(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as running:
        yield running
        assert "Traceback" not in running.log()


def fill(store, key, fields=FIELDS):
    store.call("HSET", key, *(word for pair in fields.items() for word in pair))


def fields_of(client, key):
    words = client.call("HGETALL", key)
    return dict(zip(words[::2], words[1::2], strict=True))


def rows_of(store):
    store.checkpoint()
    with lmdb.open(str(store.directory / "lmdb"), readonly=True) as files, files.begin() as reading:
        return dict(reading.cursor())


@pytest.mark.parametrize(
    "write", [("HSET", "hash", "field:7", "new"), ("EVAL", "redis.call('hset', 'hash', 'field:7', 'new')", 0)]
)
def test_a_write_to_a_large_hash_changes_few_rows(store, write):
    fill(store, "hash")
    before = rows_of(store)
    store.crash().call(*write)
    changed = rows_of(store).items() - before.items()
    assert len(before) > 100 and sum(len(value) for _, value in changed) < 3000
    assert fields_of(store.crash(), "hash") == FIELDS | {b"field:7": b"new"}


def test_a_value_of_the_old_size_changes_only_its_part(store):
    fill(store, "hash")
    store.checkpoint()
    assert store.call("HSET", "hash", "field:7", "other:7") == 0
    frames = journal.frames_of(journal.segment_path(store.directory, journal.segments_in(store.directory)[-1]))
    rows = [row for frame, _ in frames for tag, row in layout.notes_in(frame) if tag == layout.NOTE_RECORD]
    assert [layout.space_of(row) for row in rows] == [layout.PARTS | 1]
    assert fields_of(store.crash(), "hash") == FIELDS | {b"field:7": b"other:7"}


def test_a_small_field_beside_a_large_value_costs_its_own_size(store):
    store.call("HSET", "job", "data", "x" * 1_000_000)
    store.checkpoint()
    assert [store.call("HINCRBY", "job", "tries", 1) for _ in range(3)] == [1, 2, 3]
    assert int(store.figure("disk_journal").split(",")[1]) < 10_000
    assert store.crash().call("HGET", "job", "tries") == b"3"


def test_a_hash_returns_to_the_fast_path_when_no_other_command_needs_it(store):
    fill(store, "hash")
    assert store.call("HRANDFIELD", "hash") in FIELDS and store.figure("disk_lent_keys") == "1"
    store.call("HSET", "hash", "more", 1)
    store.checkpoint()
    assert store.call("HLEN", "hash") == len(FIELDS) + 1 and store.figure("disk_lent_keys") == "0"


@pytest.mark.parametrize(
    "end",
    [
        ("DEL", "hash"), ("SET", "hash", "text"), ("PEXPIRE", "hash", 1), ("FLUSHDB",), ("HDEL", "hash", *FIELDS),
        ("EVAL", "redis.call('del', 'hash') redis.call('sadd', 'hash', 1)", 0),
    ],
    ids=lambda words: words[0],
)  # fmt: skip
def test_no_part_outlives_its_hash(store, end):
    fill(store, "hash")
    store.checkpoint()
    store.call(*end)
    store.crash()
    wait_for(lambda: len(rows_of(store)) == 2 + store.call("DBSIZE"), 20, "only the state and the keys")


def test_a_watch_sees_a_write_to_a_part(store):
    fill(store, "hash")
    with store.connect() as client:
        for words, expected in ((("HGET", "hash", "field:1"), []), (("HSET", "hash", "field:1", "other:1"), None)):
            client.call("WATCH", "hash")
            store.call(*words)
            assert many(client, [(b"MULTI",), (b"EXEC",)])[1] == expected


def test_a_hash_at_the_size_limit_can_be_read_and_shrunk_and_not_grown(tmp_path):
    with DiskStore("lmdb", tmp_path).using(value_bytes_max=1 << 20) as store:
        names = iter(range(1000))
        wait_for(lambda: "the limit for one key" in str(store.call("HSET", "hash", next(names), "x" * 50_000)))
        assert store.call("HSTRLEN", "hash", 0) == 50_000 and store.call("HDEL", "hash", 0) == 1


def random_command(rng):
    key, span = rng.choice((("tiny", 5), ("ordered", 250), ("large", 3000)))
    fields = [rng.choice((str(number), f"f{number}")) for number in rng.choices(range(span), k=40)]
    value = rng.choice((rng.randint(-99, 99), 2**63 - 50, "", "v" * rng.randrange(5000 if key == "large" else 60)))
    return rng.choice([
        ("HSET", key, *(word for field in fields for word in (field, value))), ("HMSET", key, fields[0], value),
        ("HSETNX", key, fields[0], value), ("HINCRBY", key, fields[0], rng.randint(-99, 99)), ("HSET", key, "odd"),
        ("HDEL", key, *fields[: rng.randint(1, 40)]), ("HMGET", key, *fields), ("HGET", key, fields[0]),
        ("HEXISTS", key, fields[0]), ("HSTRLEN", key, fields[0]), ("HLEN", key), ("TYPE", key), ("PERSIST", key),
        ("EXPIRE", key, 1000), (rng.choice(("HKEYS", "HVALS", "HGETALL")), rng.choice(("tiny", "ordered", "none"))),
    ] * 30 + [("HINCRBYFLOAT", key, fields[0], "0.5"), ("COPY", key, "copy", "REPLACE"), ("DEL", "tiny")])  # fmt: skip


@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_get_the_replies_of_a_bare_server_through_kills(tmp_path, protocol):
    rng = random.Random(protocol)
    with (
        BareStore(binary=workbench()) as bare, Resp(bare.host, bare.port) as other,
        DiskStore("rocksdb", tmp_path, cache_bytes=1 << 16) as store,
    ):  # fmt: skip
        for turn in range(4):
            commands = [("HELLO", protocol), *(random_command(rng) for _ in range(400))]
            with store.connect() as client:
                replies = [list(map(repr, many(one, commands)[1:])) for one in (client, other)]
            assert replies[0] == replies[1]
            store.checkpoint() if turn % 2 else store.crash()
        other.call("HELLO", 2)
        other.call("RESTORE", "restored", 0, store.call("DUMP", "large"))
        assert fields_of(store, "large") == fields_of(other, "large") == fields_of(other, "restored")
        assert fields_of(store, "copy") == fields_of(other, "copy")


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_format_1(tmp_path, engine):
    """The engine has the hashes `large`, `small` (which expires), `untouched` and `journaled`, a list and a string.
    The journal has an HSET of `journaled` and of `new`."""
    with tarfile.open(FORMAT_1) as stored:
        for member in filter(tarfile.TarInfo.isfile, stored):
            (tmp_path / member.name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / member.name).write_bytes(stored.extractfile(member).read())
    expected = {
        "large": FIELDS | {b"field:1": b"changed"}, "small": {b"z": b"1", b"a": b"3"}, "untouched": FIELDS,
        "journaled": FIELDS | {b"more": b"1"}, "new": {b"f": b"v"},
    }  # fmt: skip
    with DiskStore(engine, tmp_path / engine) as store:
        assert "another identity" not in store.log()
        if engine == "lmdb":
            with lmdb.open(str(store.directory / "lmdb"), readonly=True) as files, files.begin() as reading:
                assert msgpack.unpackb(reading.get(layout.STATE_ROW))["format"] == 3
            wait_for(lambda: not layout.State.of(rows_of(store)[layout.STATE_ROW]).has_old_values, 60, "checksums")
            assert {value[0] for row, value in rows_of(store).items() if row != layout.STATE_ROW} == {MARK}
        assert (store.call("HSET", "large", "field:1", "changed"), store.call("HINCRBY", "small", "a", 1)) == (0, 3)
        for _ in range(2):
            store.crash()
            assert {key: fields_of(store, key) for key in expected} == expected
            assert store.call("HKEYS", "small") == [b"z", b"a"] and store.call("EXPIRETIME", "small") == 2**33
            others = store.call("LRANGE", "list", 0, -1), store.call("GET", "text"), store.call("DBSIZE")
            assert others == ([b"a", b"b"], b"value", 7)
            store.checkpoint()
