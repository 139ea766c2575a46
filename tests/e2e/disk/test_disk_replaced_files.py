"""An older copy of the engine's files is put back while the store runs. The position must then describe that copy."""

import contextlib
import shutil
import signal

import pytest

from dynomite_mp.disk.journal import segments_in
from tests.kit.load.disk_store import DiskStore, missing_for
from tests.kit.nodes import wait_for
from tests.kit.scenarios.disk_positions import verdict, write_round

FAILING = """
import os
from dynomite_mp.disk.checked_engine import CheckedEngine
write = CheckedEngine.write
def failing_once(self, changes):
    if os.path.exists({trigger!r}):
        os.unlink({trigger!r})
        raise OSError("the disk has failed")
    write(self, changes)
CheckedEngine.write = failing_once
"""


@pytest.mark.parametrize("how", ["in place", "before a reopen"])
@pytest.mark.parametrize("engine", ["lmdb", "berkeleydb"])
def test_the_store_ends_and_starts_from_the_position_of_the_copy(engine, how, tmp_path):
    if missing_for(engine):
        pytest.skip(missing_for(engine))
    store, copy, trigger = DiskStore(engine, tmp_path / "store"), tmp_path / "copy", tmp_path / "trigger"
    store.preamble, files = FAILING.format(trigger=str(trigger)), store.options.engine_directory
    with store:
        write_round(store, 1)
        store.checkpoint()
        store.end()
        shutil.copytree(files, copy)
        write_round(store.start(), 2)
        store.checkpoint()
        store.end()
        identity = store.start().figure("run_id")
        wait_for(lambda: store.figure("disk_checkpoints") == "1", 60)  # that of the start, so none is under way
        store.child.process.send_signal(signal.SIGSTOP)
        if how == "before a reopen":
            shutil.rmtree(files)
            trigger.touch()
        shutil.copytree(copy, files, dirs_exist_ok=True)
        store.child.process.send_signal(signal.SIGCONT)
        with contextlib.suppress(OSError):
            store.call("BGSAVE")
        wait_for(lambda: not store.child.alive(), 15, "the end of the store")
        assert "another program has changed" in store.log()
        assert store.start().figure("run_id") != identity and verdict(store) == "exact"


def test_a_journal_is_not_replayed_onto_a_checkpoint_with_the_same_number_and_other_writes(tmp_path):
    def put_back(copy, target):
        shutil.rmtree(target)
        shutil.copytree(tmp_path / copy, target)

    def write_until(segment, value):
        assert store.start().call("SET", "early", value) == b"OK"
        store.checkpoint()
        while max(segments_in(directory)) < segment:
            store.checkpoint()
        assert store.call("SET", "late", value) == b"OK"
        store.end(signal.SIGKILL)
        return max(segments_in(directory))

    with DiskStore("lmdb", tmp_path / "store") as store:
        directory, identity = store.options.directory, store.figure("run_id")
        store.end()
        shutil.copytree(directory, tmp_path / "common")
        segment = write_until(10, "first")
        shutil.copytree(store.options.engine_directory, tmp_path / "first")
        put_back("common", directory)
        write_until(segment, "second")
        put_back("first", store.options.engine_directory)
        early, late = store.start().call("MGET", "early", "late")
        assert early == b"first" and late != b"second" and store.figure("run_id") != identity
