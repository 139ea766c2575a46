"""A full disk: the short form of `make accept TOPIC=disk_full`."""

import importlib
import os
import signal

import pytest

from dynomite_mp.datastore.engines import ENGINES, DiskOptions
from tests.kit.load.disk_store import DiskStore, missing_for
from tests.kit.nodes import wait_for
from tests.kit.scenarios import disk_full

ON_FILES = [name for name in ENGINES if name != "mysql"]


@pytest.fixture
def disk(tmp_path):
    if not disk_full.can_mount(tmp_path):
        pytest.skip("only root can mount a small file system")
    with disk_full.small_disk(tmp_path, 100) as mounted:
        yield mounted


@pytest.mark.parametrize("engine", ["leveldb", "rocksdb", "berkeleydb"])
def test_no_acknowledged_write_is_lost_and_the_engine_recovers(disk, engine):
    """The engine fails only if a large checkpoint begins before the store sees the full disk.

    On a busy machine, periodic checkpoints keep each one small. All other checks still run then, and the last test of
    this file makes each engine fail without a race.
    """
    if missing_for(engine):
        pytest.skip(missing_for(engine))
    with DiskStore(engine, disk.directory / "store", cache_bytes=256 << 20) as store:
        ledger, identity = disk_full.Ledger(store, 4000), store.figure("run_id")
        missed = ""
        try:
            assert disk_full.failed_checkpoint(store, disk, ledger) == []
        except disk_full.EngineNeverFailed as reason:
            missed = str(reason)
        assert ledger.wrong_keys() == []
        assert disk_full.restarted_while_full(store, disk, ledger, signal.SIGKILL) == []
        assert store.figure("run_id") == identity and "Traceback" not in store.log()
    if missed:
        pytest.skip(f"no write was lost, but the engine did not fail: {missed}")


def test_a_write_just_after_the_disk_has_filled_is_kept_and_later_ones_are_refused(disk):
    with DiskStore("lmdb", disk.directory / "store") as store, store.connect() as client:
        client.call("HSET", "hash", "before", 1)
        disk.fill()
        reply = client.call("HSET", "hash", "after", "x" * 100_000)
        assert reply == 1 or str(reply).startswith("MISCONF")
        wait_for(lambda: store.figure("disk_takes_writes") == "0")
        assert store.end() == 0
        disk.fill()
        for words in (("SET", "k", "v"), ("RPUSH", "list", "b")):
            assert str(store.crash().call(*words)).startswith("MISCONF")
        assert store.call("HLEN", "hash") == 1 + (reply == 1)
        disk.clear()
        wait_for(lambda: store.call("SET", "k", "v") == b"OK")
        assert store.crash().call("DBSIZE") == 2


def test_a_write_that_is_larger_than_the_free_space_is_refused(disk):
    with DiskStore("lmdb", disk.directory / "store") as store:
        (disk.directory / "filler").write_bytes(bytes(70 << 20))
        assert str(store.call("SET", "key", bytes(30 << 20))).startswith("MISCONF less than")
        wait_for(lambda: store.call("SET", "key", "small") == b"OK")


@pytest.mark.parametrize("name", ON_FILES)
def test_an_engine_whose_write_has_failed_is_read_meanwhile_and_writes_again_once_it_is_reopened(disk, name):
    if missing_for(name):
        pytest.skip(missing_for(name))
    options = DiskOptions(name, disk.directory, "", "", "", 16 << 20, 1000)
    engine = importlib.import_module(ENGINES[name].module).Opened(options)
    old, new = (sorted((os.urandom(20), os.urandom(3000)) for _ in range(4000)) for _ in range(2))
    engine.write(old)
    disk.fill()
    with pytest.raises(Exception, match=r"No space left|Input/output|RUNRECOVERY"):
        while True:  # some have space allocated in advance
            engine.write(new)
            disk.fill()
    assert list(engine.get([row for row, _ in old])) == [value for _, value in old]
    disk.clear()
    engine.reopen()
    engine.write(new)
    assert engine.after(b"\0", 9000) == sorted(old + new)
    engine.close()
