"""Every engine that this machine has does what the store wants of one."""

import contextlib
import importlib
import random
import threading

import pytest

from dynomite_mp.datastore.engines import ENGINES, DiskOptions
from dynomite_mp.disk.engines.batches import BYTES_ENOUGH, ROWS_MOST, batches
from dynomite_mp.errors import StoreError
from tests.kit.load.disk_store import MariaDB, missing_for


def opener(stack, name, directory):
    if missing_for(name):
        pytest.skip(missing_for(name))
    server = ""
    if name == "mysql":
        stack.callback((mariadb := MariaDB(directory)).stop)
        server = mariadb.socket_path

    def opened(user="root"):
        options = DiskOptions(name, directory, "", "", "", 16 << 20, 1000, server, user, None, "a `name`")
        return importlib.import_module(ENGINES[name].module).Opened(options)

    return opened


@pytest.mark.parametrize("name", ENGINES)
def test_it_is_an_ordered_map_that_keeps_its_rows_and_is_read_while_it_writes(name, tmp_path):
    rng, model = random.Random(1), {}
    rows = [rng.randbytes(rng.choice((6, 20, 29))) for _ in range(2500)] + [b"\0" * 20, b"\xff" * 29, b"a ", b"a"]
    with contextlib.ExitStack() as stack:
        opened = opener(stack, name, tmp_path)
        engine = opened()
        for turn in range(3):
            changes = {row: rng.choice((None, b"", b"'\\\0", rng.randbytes(90))) for row in rng.sample(rows, 2200)}
            changes[rows[turn % 2]], changes[rows[1 - turn % 2]] = rng.randbytes(1_200_000), b"small again"
            untouched = [row for row in rows if row not in changes]
            (writer := threading.Thread(target=engine.write, args=(sorted(changes.items()),))).start()
            assert list(engine.get(untouched)) == [model.get(row) for row in untouched]
            writer.join()
            model = {row: value for row, value in (model | changes).items() if value is not None}
            assert list(engine.get(rows)) == [model.get(row) for row in rows]
        engine.compact()
        engine.close()
        stack.callback((engine := opened()).close)
        ordered = sorted(model.items())
        assert engine.after(b"\0", 10_000) == ordered
        assert engine.after(ordered[7][0], 3) == ordered[7:10]
        assert engine.after(ordered[7][0] + b"\0", 1) == ordered[8:9]
        assert engine.after(b"\xff" * 30, 5) == []
        if name == "mysql":
            with pytest.raises(StoreError, match="see datastore_user"):
                opened("nobody here")


def test_rocksdb_has_the_same_options_for_existing_files_as_for_new_ones(tmp_path):
    def options_in_use():
        with contextlib.ExitStack() as stack, contextlib.closing(opener(stack, "rocksdb", tmp_path)()):
            return max(tmp_path.rglob("OPTIONS-*")).read_text().splitlines()

    first = options_in_use()
    assert "  filter_policy=bloomfilter" in first
    assert options_in_use() == first


def test_batches_hold_all_changes_and_are_small():
    changes = [(b"%d" % number, b"x" * (BYTES_ENOUGH if number == 5 else 1)) for number in range(ROWS_MOST + 10)]
    parts = list(batches(changes))
    assert [len(part) for part in parts] == [6, ROWS_MOST, 4]
    assert [change for part in parts for change in part] == changes
    assert not list(batches([]))
