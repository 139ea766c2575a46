"""The datastore's append-only file reaches the disk, whatever the datastore calls it."""

import asyncio
import os
from pathlib import Path

import pytest

from dynomite_mp import page_cache
from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.enums import DataStore
from dynomite_mp.ipc.bulletin import UNSYNCED
from dynomite_mp.workers.replication import file_sync
from dynomite_mp.workers.replication.file_sync import FileSync

FILES = DIALECTS[DataStore.REDIS].log_files


def written(data_dir: Path, *names: str) -> None:
    for name in names:
        path = data_dir / "datastore" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"*1\r\n$4\r\nPING\r\n")


def test_what_is_still_written_to_is_synced(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fdatasync", lambda fd: synced.append(Path(f"/proc/self/fd/{fd}").resolve().name))
    written(tmp_path, "appendonly.aof", "appendonlydir/a.7.incr.aof", "appendonlydir/a.7.base.rdb")
    assert FileSync(tmp_path, FILES).sync() == ""
    assert sorted(synced) == ["a.7.incr.aof", "appendonly.aof"]


def test_a_disk_that_fails_is_named(tmp_path, monkeypatch):
    def fail(_fd: int) -> None:
        raise OSError(5, "Input/output error")

    written(tmp_path, "appendonly.aof")
    monkeypatch.setattr(os, "fdatasync", fail)
    assert FileSync(tmp_path, FILES).sync() == f"{tmp_path}/datastore/appendonly.aof: Input/output error"


def test_only_a_failed_machine_is_noticed_at_the_next_start(tmp_path, monkeypatch):
    boot = tmp_path / "boot_id"
    boot.write_text("first\n")
    monkeypatch.setattr(page_cache, "BOOT_ID", boot)
    assert not FileSync(tmp_path, FILES).begin()
    assert not FileSync(tmp_path, FILES).begin(), "killed, on the same machine"
    boot.write_text("second\n")
    assert FileSync(tmp_path, FILES).begin()
    FileSync(tmp_path, FILES).end()
    boot.write_text("third\n")
    assert not FileSync(tmp_path, FILES).begin(), "it had ended in order"


def test_a_full_disk_stops_no_node(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(file_sync, "MARK", "no such folder/mark")
    assert not FileSync(tmp_path, FILES).begin()
    assert "cannot be written" in caplog.text


def test_a_failed_sync_stays_an_alert_after_a_later_success(tmp_path, monkeypatch):
    sync, results = FileSync(tmp_path, FILES, pause_s=0), iter(("a.aof: Input/output error", ""))

    def next_result():
        if (result := next(results, None)) is None:
            raise EOFError
        return result

    monkeypatch.setattr(sync, "sync", next_result)
    with pytest.raises(EOFError):
        asyncio.run(sync.run())
    assert sync.alert.startswith(UNSYNCED) and "Input/output error" in sync.alert
