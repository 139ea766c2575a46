"""A checkpoint outlives an interrupted transfer, but not the keys that it describes."""

import contextlib

from dynomite_mp.backup.checkpoint import Checkpoint


def interrupt(work_dir, *name):
    with contextlib.suppress(KeyboardInterrupt), Checkpoint(work_dir, *name) as checkpoint:
        checkpoint.save("has_begun", True)
        raise KeyboardInterrupt


def resumes(work_dir, *name):
    with Checkpoint(work_dir, *name) as checkpoint:
        return checkpoint.has_begun


def test_only_an_interrupted_transfer_resumes(tmp_path):
    interrupt(tmp_path, "cluster", None, ("monday",))
    assert not resumes(tmp_path, "cluster", None, ("tuesday",))
    assert resumes(tmp_path, "cluster", None, ("monday",))
    assert not list(tmp_path.iterdir())


def test_a_transfer_discards_the_interrupted_ones_into_the_same_databases(tmp_path):
    names = [("cluster", None), ("cluster", 1), ("cluster", 2), ("other", 1)]
    for name in names:
        interrupt(tmp_path, *name, ("monday",))
    with Checkpoint(tmp_path, "cluster", 1, ("running",)) as running, Checkpoint(tmp_path, "cluster", 1, ()) as new:
        new.discard_others()
        assert running.directory.exists() and new.directory.exists()
    assert [resumes(tmp_path, *name, ("monday",)) for name in names] == [False, False, True, True]
