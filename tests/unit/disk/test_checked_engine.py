"""A read of a damaged engine raises Damaged, and never returns a wrong value."""

import contextlib
import importlib
import os
import random
import shutil

import pytest

from dynomite_mp.datastore.engines import ENGINES, DiskOptions
from dynomite_mp.disk import layout
from dynomite_mp.disk.checked_engine import CheckedEngine
from tests.kit import damage
from tests.kit.load.disk_store import missing_for

RANDOM = random.Random(1)
ROWS = dict(sorted((b"\0\0\0\1" + RANDOM.randbytes(16), b"\0" + RANDOM.randbytes(60)) for _ in range(500)))
ROW = list(ROWS)[250]
HARMS = {
    "value": lambda path: damage.flip_bit(path, path.read_bytes().rindex(ROWS[ROW][8:]) + 20),
    "row": lambda path: damage.flip_bit(path, path.read_bytes().rindex(ROW[10:]) + 5),
}


@pytest.fixture(params=[name for name in ENGINES if name != "mysql"])
def options(request, tmp_path):
    if missing_for(request.param):
        pytest.skip(missing_for(request.param))
    return DiskOptions(request.param, tmp_path, "", "", "", 16 << 20, 1000)


def opened(options, accepts_old_values=False):
    engine = CheckedEngine(options)
    engine.accepts_old_values = accepts_old_values
    return contextlib.closing(engine)


def file_of_rows(options):
    with opened(options) as engine:
        engine.write(ROWS.items())
    with opened(options) as engine:  # LevelDB writes its table now
        assert list(engine.get([ROW, ROW + b"?", b"\0", b"\xff"])) == [ROWS[ROW], None, None, None]
    (path,) = (path for pattern in ("data.mdb", "*.sst", "*.ldb", "*.db") for path in options.directory.rglob(pattern))
    return path


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("is_scan", [False, True])
def test_damage_is_found_by_a_read_and_by_a_scan(options, harm, is_scan):
    HARMS[harm](file_of_rows(options))
    with pytest.raises(layout.Damaged), opened(options, accepts_old_values=True) as engine:
        engine.after(b"\0", 1000) if is_scan else engine.get(list(ROWS))


@pytest.mark.parametrize("options", ["rocksdb", "leveldb"], indirect=True)
@pytest.mark.parametrize("pattern", ["CURRENT", "MANIFEST-*", "*.[sl][sd][tb]"])
def test_a_missing_file_is_damage_and_costs_no_other_file(options, pattern):
    table = file_of_rows(options)
    for path in (missing := list(options.engine_directory.glob(pattern))):
        path.unlink()
    with pytest.raises(layout.Damaged):
        CheckedEngine(options)
    assert table in missing or table.exists()


@pytest.mark.parametrize("options", ["rocksdb", "leveldb", "berkeleydb"], indirect=True)
def test_a_file_that_is_cut_is_damage(options):
    os.truncate(path := file_of_rows(options), path.stat().st_size // 2 + 1)
    with pytest.raises(layout.Damaged), opened(options) as engine:
        engine.get(list(ROWS))


def test_values_of_earlier_formats_are_read_and_get_checksums(options):
    old = dict(sorted((ROWS | dict([layout.begun(255), (layout.expiry_row(1, ROW), b"")])).items()))
    with contextlib.closing(importlib.import_module(ENGINES[options.engine].module).Opened(options)) as bare:
        bare.write(old.items())
    with opened(options, accepts_old_values=True) as engine:
        while not engine.add_checksums():
            assert list(engine.get([*old, ROW + b"?"])) == [*old.values(), None]
        engine.accepts_old_values = False
        assert dict(engine.after(b"\0", 1000)) == old


def test_every_flipped_bit_of_the_state_is_found():
    packed = layout.State(bytes(16), "identity").packed()
    for bit in range(8 * len(packed)):
        changed = (int.from_bytes(packed) ^ 1 << bit).to_bytes(len(packed))
        with pytest.raises(layout.Damaged):
            layout.State.of(changed)


@pytest.mark.parametrize("options", ["leveldb"], indirect=True)
@pytest.mark.parametrize("rows_in_copy", [0, 1, 2])
def test_an_old_copy_among_newer_files_is_damage(options, rows_in_copy, tmp_path):
    for number, change in enumerate(list(ROWS.items())[:4]):
        with opened(options) as engine:
            if number == rows_in_copy:
                shutil.copytree(options.engine_directory, tmp_path / "copy")
            engine.write([change])
    shutil.copytree(tmp_path / "copy", options.engine_directory, dirs_exist_ok=True)
    for _ in range(2):  # the first start rewrites the manifest
        with pytest.raises(layout.Damaged, match="different moments"):
            CheckedEngine(options)


@pytest.mark.parametrize("options", ["leveldb"], indirect=True)
def test_a_truncated_manifest_is_damage(options):
    with opened(options) as engine:
        engine.write([layout.begun(1)])  # the first batch goes into a table at once
        engine.write(ROWS.items())
        (manifest,) = options.engine_directory.glob("MANIFEST-*")
        size_bytes = manifest.stat().st_size
        engine._engine._db.compact_range(start=b"\xff", stop=b"\xff")  # a new table, and none is deleted
        engine.write([layout.begun(2)])
    os.truncate(manifest, size_bytes + 3)
    with pytest.raises(layout.Damaged, match="different moments"):
        CheckedEngine(options)


@pytest.mark.parametrize("options", ["leveldb"], indirect=True)
def test_a_gap_in_the_writes_of_an_earlier_release_is_damage(options, tmp_path):
    def write_unnumbered(row):
        with pytest.importorskip("plyvel").DB(str(options.engine_directory)) as db:
            db.put(row, b"")

    with opened(options):
        pass
    shutil.copytree(options.engine_directory, tmp_path / "copy")
    write_unnumbered(b"in the gap")
    with opened(options) as engine:
        for segment in 1, 2:
            engine.write([layout.begun(segment)])
    shutil.copytree(tmp_path / "copy", options.engine_directory, dirs_exist_ok=True)
    with pytest.raises(layout.Damaged, match="different moments"):
        CheckedEngine(options)


@pytest.mark.parametrize("options", ["lmdb"], indirect=True)
@pytest.mark.parametrize("byte", [140, 142])
def test_a_wrong_number_of_pages_is_damage(options, byte):
    content = bytearray((path := file_of_rows(options)).read_bytes())
    for header in (0, os.sysconf("SC_PAGESIZE")):
        content[header + byte] ^= 1
    path.write_bytes(content)
    with pytest.raises(layout.Damaged):
        opened(options)
