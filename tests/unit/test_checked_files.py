"""A node's small files survive damage to either of their two copies."""

import json

import pytest

from dynomite_mp import checked_files

FIELDS = {"id": "r1/0@dc1", "tokens": [1, 4000000], "abstains": False}


def test_no_flipped_bit_gives_a_wrong_value(tmp_path):
    checked_files.write(path := tmp_path / "file.json", FIELDS)
    content = path.read_bytes()
    for bit in range(8 * len(content)):
        path.write_bytes((int.from_bytes(content) ^ 1 << bit).to_bytes(len(content)))
        assert FIELDS.items() <= checked_files.read(path).items()


@pytest.mark.parametrize("name", ["file.json", "file.json.copy"])
def test_a_start_restores_the_damaged_one_and_keeps_its_bytes(tmp_path, name):
    checked_files.write(path := tmp_path / "file.json", FIELDS)
    content = path.read_bytes()
    (tmp_path / name).write_bytes(bytes(9))
    checked_files.heal(path, tmp_path)
    assert (tmp_path / name).read_bytes() == content
    assert [one.read_bytes() for one in (tmp_path / "damaged").iterdir()] == [bytes(9)]


def test_the_file_of_an_earlier_release_overrules_an_older_copy(tmp_path):
    checked_files.write(path := tmp_path / "file.json", {"id": "old"})
    path.write_text(json.dumps(FIELDS))
    checked_files.heal(path, tmp_path)
    path.write_bytes(b"")
    assert checked_files.read(path) == FIELDS and not (tmp_path / "damaged").exists()
