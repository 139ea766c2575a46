"""The disk store's notices of large values, and the waits that a node makes of them."""

import asyncio

import pytest

from dynomite_mp.disk.expiring_fields import ExpiringFields
from dynomite_mp.disk.large_values import PROGRESS_BYTES
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.links import disk_notices
from tests.kit.load.disk_store import DiskStore


def test_the_store_tells_of_loading_a_large_hash_and_of_writing_it_back(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store, store.connect() as listener:
        listener.call("CLIENT", "CAPA", "large-values")
        store.call("HSET", "h", *(word for at in range(2000) for word in (at, "v" * 1000)))
        store.call("RPUSH", "small", "v")
        store.call("HINCRBYFLOAT", "h", "f", "0.5")
        store.checkpoint()
        listener.send("ECHO", "end")
        notices = list(iter(listener.reply, b"end"))
        assert [one // 1_000_000 for one in notices if one > PROGRESS_BYTES] == [2, 2] and notices[-1] == 0


def test_the_store_tells_of_restoring_a_large_value_and_of_its_first_write_back(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store, store.connect() as listener:
        store.call("HSET", "h", *(word for at in range(2000) for word in (at, "v" * 1000)))
        dump = store.call("DUMP", "h")
        listener.call("CLIENT", "CAPA", "large-values")
        store.call("RESTORE", "copy", 0, dump)
        store.checkpoint()
        listener.send("ECHO", "end")
        assert [one // 1_000_000 for one in iter(listener.reply, b"end") if one > PROGRESS_BYTES] == [2, 2]


@pytest.mark.parametrize("notices", [b":999999999\r\n:0\r\n", b":1000\r\n", b"-ERR an earlier release\r\n"])
def test_a_wait_ends_with_the_turn_or_when_the_size_no_longer_explains_it(notices):
    async def run():
        reader = asyncio.StreamReader()
        reader.feed_data(notices)
        asyncio.get_running_loop().call_later(2.5 * disk_notices.STEP_S, reader.feed_eof)
        await disk_notices.relay(reader, waits.append)

    waits = []
    asyncio.run(run())
    assert len(waits) <= 1


def test_the_store_tells_of_reading_a_large_value_whole(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store, store.connect() as listener:
        store.call("RPUSH", "stored", *["v" * 1000] * 3000)
        store.call("SWAPDB", 1, 2)  # returns all keys to their records
        store.call("RPUSH", "loaded", *["v" * 1000] * 4000)
        store.call("HSET", "h", *(word for at in range(2000) for word in (at, "v" * 1000)))
        store.checkpoint()
        listener.call("CLIENT", "CAPA", "large-values")
        for command in ("DUMP h", "HKEYS h", "HLEN h", "DUMP stored", "DUMP loaded", "LLEN loaded"):
            store.call(*command.split())
        listener.send("ECHO", "end")
        assert [one // 1_000_000 for one in iter(listener.reply, b"end") if one > PROGRESS_BYTES] == [2, 2, 3, 4]


SLOW_READS = """
import time
from dynomite_mp.disk.checked_engine import CheckedEngine
get = CheckedEngine.get
CheckedEngine.get = lambda self, rows: time.sleep(0.02) or get(self, rows)
"""


def test_many_small_loads_count_as_progress(tmp_path):
    store = DiskStore("lmdb", tmp_path)
    with store:
        store.call("MSET", *(at // 2 for at in range(60)))
        store.checkpoint()
        store.end()
        store.preamble = SLOW_READS
        with store.start().connect() as listener:
            listener.call("CLIENT", "CAPA", "large-values")
            store.call("EVAL", "for at = 0, 29 do redis.call('INCR', at) end", 0)
            assert listener.reply() > 0


def test_a_script_that_reads_a_hash_again_and_again_gets_time_for_one_load(tmp_path):
    with DiskStore("lmdb", tmp_path / "store") as store, store.connect() as listener:
        store.call("HSET", "h", *(word for at in range(2000) for word in (at, "v" * 1000)))
        store.checkpoint()
        listener.call("CLIENT", "CAPA", "large-values")
        store.call("EVAL", "for _ = 1, 10 do redis.call('HKEYS', KEYS[1]) end", 1, "h")
        listener.send("ECHO", "end")
        assert [one // 1_000_000 for one in iter(listener.reply, b"end") if one > PROGRESS_BYTES] == [2]


def test_a_rename_moves_the_deadlines_of_fields_without_copying_them():
    fields = ExpiringFields()
    fields.track((0, b"a"), [(b"f", 5), (b"g", 9)])
    before = fields.used_bytes
    fields.see_log(0, request("RENAME", "a", "b") + request("MOVE", "b", 2))
    assert fields.used_bytes == before and fields.take_due((2, b"b"), 7) == [b"f"]
