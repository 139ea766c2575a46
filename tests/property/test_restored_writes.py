"""A write table in memory that outlives its process: the next one decides as the first one would have."""

import mmap

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynomite_mp.cluster.replicas.refused_writes import take_back_key
from dynomite_mp.cluster.replicas.restored_writes import go_on, is_unsure, settle
from dynomite_mp.cluster.replicas.write_table import (
    NOTE_APPLY,
    NOTE_DUPLICATE,
    NOTE_SKIP_AND_COPY,
    WRITE_COMMUTE,
    WRITE_ORDERED,
    WRITE_OVERWRITE,
    WriteTable,
    memory_bytes,
)  # fmt: skip

Write = tuple[bytes, int, int, int]
RECENTS = 1024
writes = st.lists(
    st.tuples(
        st.sampled_from([b"a", b"b", b"c", b"d"]),
        st.sampled_from([WRITE_OVERWRITE, WRITE_COMMUTE, WRITE_ORDERED]),
        st.integers(1, 3),  # who wrote
        st.integers(0, 40),  # how late it comes
    ),
    min_size=1,
    max_size=60,
)


def noted(table: WriteTable, number: int, write: Write) -> int:
    key, klass, node, late = write
    id_ = (node, 1, 0, number)
    stamp = 1000 + 10 * number - late
    if klass != WRITE_OVERWRITE and (seen := table.seen_id(id_)) != NOTE_APPLY:
        return seen
    return table.note_key(key, klass, id_, stamp)


def begun(memory: bytearray, floor: int = 0) -> WriteTable:
    table = WriteTable(floor, buckets=8, recents=RECENTS, memory=memory)
    go_on(table)
    return table


@given(writes, writes)
def test_it_decides_as_the_one_before_it_would_have(before: list[Write], after: list[Write]) -> None:
    memory = mmap.mmap(-1, memory_bytes(RECENTS))
    first, model = begun(memory), WriteTable(0, buckets=8, recents=RECENTS)
    for number, write in enumerate(before):
        assert noted(first, number, write) == noted(model, number, write)
    first.settle_until(1, 1)
    first.settle_until(2, 2)
    second = begun(memory, 10**9)
    for key in (b"a", b"b", b"c", b"d"):
        mine, theirs = second.entry(key), model.entry(key)
        assert (mine and (mine[0], mine[1], mine[3:6])) == (theirs and (theirs[0], theirs[1], theirs[3:6]))
    for number, write in enumerate(after, len(before)):
        assert noted(second, number, write) == noted(model, number, write)


def test_what_the_datastore_has_refused_stays_refused() -> None:
    memory = mmap.mmap(-1, memory_bytes(RECENTS))
    first = begun(memory)
    for number in (1, 2):
        noted(first, number, (b"k", WRITE_ORDERED, 1, 0))
    take_back_key(first, b"k", (1, 1, 0, 2))
    known = begun(memory).entry(b"k")
    assert known is not None
    assert (known[0], known[3]) == (1010, [(1, 1, 0, 1)])


def test_a_key_that_is_the_same_everywhere_has_no_unsure_writes() -> None:
    memory = mmap.mmap(-1, memory_bytes(RECENTS))
    first = begun(memory)
    for number in range(1, 7):
        noted(first, number, (b"kl"[number % 2 :][:1], WRITE_ORDERED, 1, 0))
    second = begun(memory)
    ids = [(1, 1, 0, number) for number in range(1, 7)]
    assert all(is_unsure(second, id_) for id_ in ids)
    settle(second, b"l")
    assert [is_unsure(second, id_) for id_ in ids] == [False, True] * 3
    settle(second, b"k")
    assert not any(is_unsure(second, id_) for id_ in ids)
    assert second.seen_id(ids[0], is_resent=True) == NOTE_DUPLICATE


def test_what_the_datastore_had_not_answered_is_unsure() -> None:
    memory = mmap.mmap(-1, memory_bytes(RECENTS))
    first = begun(memory)
    for number in range(1, 101):
        noted(first, number, (b"k", WRITE_ORDERED, 1, 0))
        if number == 60:
            first.settle_until(1, 1)
            first.settle_until(2, 2)
    second = begun(memory)
    verdicts = [second.seen_id((1, 1, 0, number), True, 1000 + 10 * number) for number in range(1, 103)]
    assert verdicts == [NOTE_DUPLICATE] * 60 + [NOTE_SKIP_AND_COPY] * 40 + [NOTE_APPLY] * 2


def test_what_it_has_forgotten_counts_as_such() -> None:
    memory = mmap.mmap(-1, memory_bytes(RECENTS))
    first = begun(memory)
    for number in range(1, 2 * RECENTS + 1):
        noted(first, number, (b"old" if number < RECENTS // 2 else b"new", WRITE_OVERWRITE, 1, 0))
    first.settle_until(1, 1)
    first.settle_until(2, 2)
    second = begun(memory)
    assert second.entry(b"old") is None
    assert second.note_key(b"old", WRITE_OVERWRITE, (1, 1, 0, 5), 1050, is_resent=True) == NOTE_SKIP_AND_COPY
    assert second.note_key(b"new", WRITE_OVERWRITE, (1, 1, 0, 5), 1050, is_resent=True) != NOTE_APPLY


def test_memory_that_is_too_small_is_refused() -> None:
    with pytest.raises(ValueError, match="too few"):
        WriteTable(0, recents=RECENTS, memory=bytearray(100))
