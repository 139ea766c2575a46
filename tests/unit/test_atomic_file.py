"""A file is replaced whole or not at all."""

import os

import pytest

from dynomite_mp.atomic_file import write_atomically


def test_the_content_and_the_mode_are_replaced(tmp_path):
    path = tmp_path / "users"
    write_atomically(path, "old")
    write_atomically(path, b"new", mode=0o600)
    assert (path.read_bytes(), path.stat().st_mode & 0o777, list(tmp_path.iterdir())) == (b"new", 0o600, [path])


def test_a_failed_sync_leaves_only_the_old_file(tmp_path, monkeypatch):
    def fail(_file):
        raise OSError("the disk is full")

    path = tmp_path / "identity"
    write_atomically(path, "old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="full"):
        write_atomically(path, "new")
    assert (path.read_text(), list(tmp_path.iterdir())) == ("old", [path])
