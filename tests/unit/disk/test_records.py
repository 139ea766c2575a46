"""Records over an engine that is a dictionary, the journal's frames, and the bytes that a data set keeps for good."""

import random

import pytest

from dynomite_mp.disk import journal, layout
from dynomite_mp.disk.layout import Record, State
from dynomite_mp.disk.record_table import hashed
from dynomite_mp.disk.records import Records
from dynomite_mp.errors import StoreError

SEED = bytes(range(16))


class Rows(dict):
    def get(self, rows):
        return [dict.get(self, row) for row in rows]

    def write(self, changes):
        for row, value in changes:
            self.pop(row, None) if value is None else self.update({row: value})


def records_over(engine):
    records, state = Records(engine, SEED), State(SEED, "")
    records.arrange(state.spaces, state.tallies)
    return records


def test_the_hash_is_siphash_1_3():
    assert hashed(SEED, b"")[:8][::-1] + hashed(SEED, b"")[8:][::-1] == bytes.fromhex(
        "e77ebcb22788a5befd62db6add303001"
    )
    assert len({hashed(SEED, bytes(size)) for size in range(40)}) == 40


def test_rows_and_records_have_the_bytes_of_format_1():
    records = records_over(Rows())
    row = records.row(2, b"a key of more than eight bytes")
    records.set(row, Record(layout.LIST, 258, b"k", b"v").packed())
    record = b"\1\2\1\0\0\0\0\0\0\1\0\0\0kv"
    assert row.hex() == "00000003c3a38a34c479b7e2d91686c64aa392ff"
    assert records.take_notes() == b"\1\x23\0\0\0" + row + record
    listed, taken = b"\xff\0\0\0\0\0\0\1\2" + row, records.take_changes()
    taken.remove([listed, b"\xff", b"\xff"])
    assert (list(taken), taken.first_expiry_ms) == ([(row, record), (b"\xff", None), (listed, b"")], 258)


def test_records_equal_a_dictionary_whatever_leaves_memory_and_whenever_checkpoints_end():
    rng, engine, model, unwritten = random.Random(2), Rows(), {}, None
    records = records_over(engine)
    for _ in range(6000):
        key, step = b"%d" % rng.randrange(1500), rng.random()
        row = records.row(0, key)
        if step < 0.6:
            model[row] = Record(0, rng.choice((0, 5000, 9000)), key, rng.randbytes(rng.randrange(3))).packed()
            records.set(row, model[row])
        elif step < 0.7:
            model.pop(row, None)
            records.set(row, b"")
        elif step < 0.72 and unwritten is None:
            unwritten = records.take_changes()
        elif step < 0.74 and unwritten is not None:
            engine.write(unwritten)
            unwritten = records.changes_stored()
        elif step < 0.76:
            records.shrink(0)
        assert records.get([row]) == [model.get(row)]
    for changes in (unwritten, None):
        engine.write(changes or records.take_changes())
        records.changes_stored()
    expiries = {row: Record.of(record).expires_ms for row, record in model.items() if Record.of(record).expires_ms}
    assert engine == model | {layout.expiry_row(at_ms, row): b"" for row, at_ms in expiries.items()}
    assert records.tallied()[0] == [len(model), len(expiries), sum(expiries.values()) // 1000, 0]
    records.now_ms = 9001
    assert sum(found is not None for found in records.get(list(model))) == len(model) - len(expiries)
    assert records.tallied()[0] == [len(model) - len(expiries), 0, 0, 0]


def test_a_damaged_record_and_a_newer_format_are_refused():
    with pytest.raises(StoreError, match="damaged"):
        records_over(Rows({bytes(20): b"\0" * 9 + b"\xff" * 4})).get([bytes(20)])
    with pytest.raises(StoreError, match="format 4"):
        State.of(State(SEED, "", format=4).packed())


def test_of_a_journal_that_is_cut_or_changed_anywhere_only_whole_frames_before_that_are_read(tmp_path):
    frames, path = [b"one", b"the second", b"3"], journal.segment_path(tmp_path, 4)
    written = journal.Journal(tmp_path, 4, 0, 0)
    for frame in frames:
        written.write(frame)
    whole, ends = path.read_bytes(), [end for _, end in journal.frames_of(path)]
    assert written.synced == (4, len(whole)) and len(ends) == 3
    for at in range(len(whole)):
        wanted, found = frames[: sum(end <= at for end in ends)], []
        path.write_bytes(whole[:at])
        assert [frame for frame, _ in journal.frames_of(path)] == wanted
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        with pytest.raises(journal.Damaged):
            found.extend(frame for frame, _ in journal.frames_of(path))
        assert found == wanted
