"""The table of recent writes: it decides as the model that forgets nothing; what it forgot it never takes for new."""

import hypothesis.strategies as st
import pytest
from hypothesis import given, settings

from dynomite_mp.cluster.replicas.refused_writes import leave_out_key, take_back_key
from dynomite_mp.cluster.replicas.write_table import (
    ENTRY_DISORDERED,
    ENTRY_LACKING,
    NOTE_APPLY,
    NOTE_APPLY_AND_COPY,
    NOTE_DUPLICATE,
    NOTE_SKIP_AND_COPY,
    NOTE_STALE,
    WRITE_WHOLE,
    WriteTable,
)
from tests.models.write_table_model import COMMUTE, COPIES, ORDERED, OVERWRITE, TableModel, Write, value_of
from tests.property.effort import examples

APPLIED = (NOTE_APPLY, NOTE_APPLY_AND_COPY)


def writes(keys: int, stamps: int = 40) -> st.SearchStrategy[list[Write]]:
    """Each with an order of its own: stamps may tie, then the origins differ."""
    one = st.tuples(
        st.integers(0, keys - 1), st.sampled_from((OVERWRITE, COMMUTE, ORDERED)), st.integers(1, 2),
        st.integers(1, stamps), st.integers(1, 3),
    )  # fmt: skip
    return st.lists(one, max_size=60, unique_by=lambda row: (row[3], row[4])).map(
        lambda rows: [
            Write(b"key%d" % key, klass, family, stamp, origin, stamp) for key, klass, family, stamp, origin in rows
        ]
    )


def note(table: WriteTable, write: Write, *, is_resent: bool = False) -> int:
    """As a replica does: what must not be applied twice is first asked for in the window of its origin."""
    if write.klass != OVERWRITE:
        seen = table.seen_id(write.id, is_resent)
        if seen != NOTE_APPLY:
            return seen
    return table.note_key(
        write.key, write.klass, write.id, write.stamp, family=write.family, is_resent=is_resent
    )  # fmt: skip


@given(writes(keys=3))
def test_it_decides_as_the_model(deliveries: list[Write]) -> None:
    table, model = WriteTable(0), TableModel()
    assert [note(table, write) for write in deliveries] == [model.note(write) for write in deliveries]


@given(st.one_of(writes(keys=2), writes(keys=12, stamps=300)), st.randoms(use_true_random=False))
def test_replicas_that_need_no_copy_end_up_equal(sent: list[Write], random: object) -> None:
    """Whatever the order of delivery: the value is that of the order of stamps, or the key is to be copied. The table
    has room for seven keys."""
    delivered = list(sent)
    random.shuffle(delivered)  # type: ignore[attr-defined]
    table = WriteTable(0, buckets=1)
    verdicts = [(write, note(table, write)) for write in delivered]
    for key in {write.key for write in sent}:
        of_key = [(write, verdict) for write, verdict in verdicts if write.key == key]
        if any(verdict in COPIES for _write, verdict in of_key):
            continue
        applied = [write for write, verdict in of_key if verdict == NOTE_APPLY]
        in_order = sorted((write for write, _verdict in of_key), key=lambda write: write.order)
        assert value_of(applied) == value_of(in_order)


@given(writes(keys=40, stamps=300), st.data())
@settings(max_examples=examples(50))
def test_nothing_is_applied_twice_whatever_was_forgotten(sent: list[Write], data: st.DataObject) -> None:
    """A table with room for seven keys; what is sent again is said to be."""
    table = WriteTable(0, buckets=1, recents=8)
    counted: dict[tuple[int, int, int, int], int] = {}
    done: list[Write] = []
    for write in sent:
        done.append(write)
        again = data.draw(st.booleans())
        for one, is_resent in ((write, False), *([(data.draw(st.sampled_from(done)), True)] if again else [])):
            if note(table, one, is_resent=is_resent) in APPLIED and one.klass != OVERWRITE:
                counted[one.id] = counted.get(one.id, 0) + 1
    assert all(times == 1 for times in counted.values())


@given(st.integers(8, 40))
def test_a_forgotten_key_raises_the_floor(keys: int) -> None:
    table = WriteTable(0, buckets=1)
    for i in range(keys):
        assert table.note_key(b"key%d" % i, OVERWRITE, (1, 1, 0, i), 100 + i) == NOTE_APPLY
    forgotten = keys - 7
    for i in range(keys):
        is_known = table.entry(b"key%d" % i) is not None
        assert is_known == (i >= forgotten)
    old = 100 + forgotten - 1
    assert table.note_key(b"new", OVERWRITE, (1, 1, 0, 999), old, is_resent=True) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"new", OVERWRITE, (1, 1, 0, 999), old + 1000, is_resent=True) == NOTE_APPLY


def test_with_more_buckets_everything_is_known_as_before() -> None:
    """They come when keys have to make room; the floors that those have raised stay."""
    table, small = WriteTable(0, buckets=64, buckets_most=4096), WriteTable(0, buckets=64)
    for number in range(2000):
        for one in (table, small):
            one.note_key(b"key%d" % number, OVERWRITE, (1, 1, 0, number), 1 + number)
    known = [number for number in range(2000) if table.entry(b"key%d" % number)]
    assert len(known) > 1900
    assert sum(small.entry(b"key%d" % number) is not None for number in range(2000)) == 64 * 7
    for number in known:
        stamp, origin, _, ids, *_ = table.entry(b"key%d" % number)
        assert (stamp, origin, ids) == (1 + number, 1, [(1, 1, 0, number)])
    for number in set(range(2000)) - set(known):
        again = table.note_key(b"key%d" % number, OVERWRITE, (1, 1, 0, number), 1 + number, is_resent=True)
        assert again == NOTE_SKIP_AND_COPY


def test_what_was_before_the_first_floor_is_not_known() -> None:
    table = WriteTable(1000)
    assert table.note_key(b"k", COMMUTE, (1, 1, 0, 1), 1000, is_resent=True) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"k", COMMUTE, (1, 1, 0, 2), 1000) == NOTE_APPLY_AND_COPY
    assert table.note_key(b"k", COMMUTE, (1, 1, 0, 3), 1001) == NOTE_APPLY
    assert table.note_key(b"k", COMMUTE, (1, 1, 0, 4), 999, is_resent=True) == NOTE_SKIP_AND_COPY
    table.raise_floor(2000)
    assert table.note_key(b"other", OVERWRITE, (1, 1, 0, 5), 1999, is_resent=True) == NOTE_SKIP_AND_COPY


def test_ties_go_to_the_larger_node() -> None:
    table = WriteTable(0)
    assert table.note_key(b"k", OVERWRITE, (2, 1, 0, 1), 10) == NOTE_APPLY
    assert table.note_key(b"k", OVERWRITE, (1, 1, 0, 1), 10) == NOTE_STALE
    assert table.newest == 10
    assert table.note_key(b"k", OVERWRITE, (2, 1, 0, 1), 10) == NOTE_APPLY  # the same again does no harm
    assert table.note_key(b"k", OVERWRITE, (3, 1, 0, 1), 10) == NOTE_APPLY


def test_an_entry_has_the_recent_ids_newest_first() -> None:
    table = WriteTable(0, recents=4)
    for sequence in range(1, 4):
        table.note_key(b"k", COMMUTE, (1, 2, 3, sequence), 10 * sequence)
    assert table.entry(b"k") == (30, 1, 256, [(1, 2, 3, 3), (1, 2, 3, 2), (1, 2, 3, 1)], 0, 0, [], [30, 20, 10], 0, [])
    for sequence in range(4, 7):
        table.note_key(b"other", COMMUTE, (1, 2, 3, sequence), 10 * sequence)
    assert table.entry(b"k") == (30, 1, 256, [(1, 2, 3, 3)], 0, 0, [], [30], 30, [])
    assert table.entry(b"nothing") is None
    table.note_key(b"k", COMMUTE, (1, 2, 3, 7), 70)
    assert table.entry(b"k") == (70, 1, 256, [(1, 2, 3, 7)], 0, 0, [], [70], 40, []), "those before it are gone"
    for sequence in range(8, 12):
        table.note_key(b"other", COMMUTE, (1, 2, 3, sequence), 10 * sequence)
    assert table.entry(b"k") == (70, 1, 256, [], 0, 0, [], [], 80, []), "all are gone"


def horizon(table: WriteTable, key: bytes = b"k", **limits: int) -> int:
    entry = table.entry(key, **limits)
    assert entry is not None
    return entry[8]


def test_up_to_the_horizon_there_may_have_been_more() -> None:
    table, copy, later = WriteTable(5), WriteTable(25), WriteTable(0)
    for sequence, stamp in enumerate((10, 40, 20, 30), 1):
        table.note_key(b"k", COMMUTE, (1, 2, 3, sequence), stamp)
    assert horizon(table) == 5, "when the table began"
    assert horizon(table, most=1, others_most=1) == 40, "not told, whatever its place"
    assert horizon(table, most=1, others_most=2) == 10
    copy.put(b"k", *table.entry(b"k"))  # type: ignore[misc]
    assert horizon(copy) == 5, "what the copy contains is known"
    copy.note_key(b"k", COMMUTE, (1, 2, 3, 5), 50)
    assert horizon(copy) == 5
    later.put(b"k", *copy.entry(b"k", 1, 0, 1))  # type: ignore[misc]
    assert horizon(later) == 40


@pytest.mark.parametrize("late_ms", [1, 2000, 100_000])
def test_writes_that_came_behind_newer_ones_may_be_all_that_is_left(late_ms: int) -> None:
    """Others had missed them. Nothing that is forgotten may count as lacking."""
    table = WriteTable(0, recents=64)
    newest = 200_000 << 16
    for sequence, stamp in enumerate((newest - 5, newest, newest - (late_ms << 16), newest - (late_ms << 16) + 7), 1):
        table.note_key(b"k", COMMUTE, (1, 2, 3, sequence), stamp)
    assert horizon(table) == 0
    for sequence in range(5, 67):
        table.note_key(b"other", COMMUTE, (1, 2, 3, sequence), newest + sequence)
    entry = table.entry(b"k")
    assert entry is not None and [write[3] for write in entry[3]] == [4, 3]
    assert newest <= horizon(table) <= newest + (1 << 16)


def test_what_had_to_go_raises_the_horizon_of_its_bucket() -> None:
    table = WriteTable(0, buckets=1)
    for number in range(8):
        table.note_key(b"%d" % number, COMMUTE, (1, 2, 3, number), 10 * (number + 1))
    assert horizon(table, b"7") == 10


def test_a_copied_key_counts_as_what_it_was_copied_from() -> None:
    source, copy = WriteTable(0), WriteTable(0)
    source.note_key(b"k", OVERWRITE, (1, 1, 0, 1), 10)
    source.note_key(b"k", ORDERED, (1, 1, 0, 3), 30)
    assert source.note_key(b"k", ORDERED, (1, 1, 0, 2), 20) == NOTE_APPLY_AND_COPY
    entry = source.entry(b"k")
    assert entry is not None and entry[2] & ENTRY_DISORDERED
    copy.put(b"k", *entry)
    assert copy.entry(b"k") == entry
    assert copy.seen_id((1, 1, 0, 2), True) == NOTE_DUPLICATE  # contained in the copy
    assert copy.note_key(b"k", OVERWRITE, (1, 1, 0, 1), 9) == NOTE_STALE
    assert copy.note_key(b"k", OVERWRITE, (1, 1, 0, 4), 40) == NOTE_APPLY


def test_a_skipped_overwrite_is_remembered_until_a_copy_has_it() -> None:
    table = WriteTable(0)
    table.note_key(b"k", ORDERED, (1, 1, 0, 3), 30)
    assert table.note_key(b"k", OVERWRITE, (1, 1, 0, 2), 20) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"k", OVERWRITE, (1, 1, 0, 2), 20) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"k", ORDERED, (1, 1, 0, 1), 10) == NOTE_STALE  # the copy will not have it
    entry = table.entry(b"k")
    assert entry is not None and entry[3] == [(1, 1, 0, 2), (1, 1, 0, 3)] and entry[4] == 20
    table.put(b"k", 30, 1, 0, entry[3], 20, 1)
    assert table.note_key(b"k", OVERWRITE, (1, 1, 0, 2), 20) == NOTE_DUPLICATE


def test_writes_that_an_overwrite_wiped_are_told_apart() -> None:
    source, copy = WriteTable(0), WriteTable(0)
    source.note_key(b"k", ORDERED, (1, 1, 0, 1), 10)
    source.note_key(b"k", ORDERED, (1, 1, 0, 3), 30)
    copy.put(b"k", *source.entry(b"k"))  # type: ignore[misc]
    for table in source, copy:
        assert table.note_key(b"k", OVERWRITE, (1, 1, 0, 2), 20) == NOTE_SKIP_AND_COPY
        entry = table.entry(b"k")
        assert entry is not None and (entry[3], entry[6]) == ([(1, 1, 0, 2), (1, 1, 0, 3)], [(1, 1, 0, 1)])


def test_what_a_copy_contained_is_seen_however_old() -> None:
    """Its origin was first heard of with a later write."""
    table = WriteTable(0)
    assert table.seen_id((1, 1, 0, 9)) == NOTE_APPLY
    table.put(b"k", 30, 1, 0, [(1, 1, 0, 8)], 0, 0)
    assert table.seen_id((1, 1, 0, 8)) == NOTE_DUPLICATE


def test_what_may_have_been_seen_before_the_table_was_made_is_not_applied_when_it_comes_again() -> None:
    """The floor is the highest stamp of the table before it: what is newer came to neither."""
    table = WriteTable(100)
    assert table.seen_id((1, 1, 0, 7), True, 100) == NOTE_SKIP_AND_COPY
    assert table.seen_id((1, 1, 0, 9), True, 101) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 8), True, 101) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 8), True, 101) == NOTE_DUPLICATE
    assert table.seen_id((1, 1, 0, 6), False, 99) == NOTE_APPLY  # it comes for the first time


def test_an_origin_that_made_room_is_not_taken_for_a_new_one() -> None:
    table = WriteTable(0)
    table.note_key(b"a", ORDERED, (1, 1, 0, 5), 50)
    assert table.seen_id((1, 1, 0, 5), False, 50) == NOTE_APPLY
    for boot in range(2, 520):
        assert table.seen_id((2, boot, 0, 1), False, 60) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 5), True, 50) == NOTE_SKIP_AND_COPY
    assert table.seen_id((1, 1, 0, 6), True, 51) == NOTE_APPLY


def test_in_a_large_cluster_a_repeated_write_of_any_node_is_known_to_be_new_or_not() -> None:
    table, nodes = WriteTable(0), range(1, 513)
    assert {table.seen_id((node, 1, 0, 2), False, 50) for node in nodes} == {NOTE_APPLY}
    table.note_key(b"a", ORDERED, (1, 1, 0, 3), 60)
    assert {table.seen_id((node, 1, 0, 2), True, 50) for node in nodes} == {NOTE_DUPLICATE}
    assert {table.seen_id((node, 1, 0, 1), True, 49) for node in nodes} == {NOTE_APPLY}


def test_a_new_origin_is_not_taken_for_one_that_ended_long_ago() -> None:
    """After many restarts: what the latest process repeats, as a lead was lost, is older than its first write here."""
    minute = 60_000 << 16
    table = WriteTable(0)
    for boot in range(1, 650):
        now = boot * minute
        table.note_key(b"a", ORDERED, (2, 1, 0, boot), now)
        assert table.seen_id((1, boot, 0, 2), False, now) == NOTE_APPLY
        assert table.seen_id((1, boot, 0, 1), True, now - 1) == NOTE_APPLY
    assert table.seen_id((1, 100, 0, 2), True, 100 * minute) == NOTE_SKIP_AND_COPY
    assert table.seen_id((1, 100, 0, 1), True, 100 * minute + minute // 4) == NOTE_SKIP_AND_COPY  # its lead's stamp


def test_numbered_keys_are_spread_over_the_buckets() -> None:
    """Whatever it is of a key that differs, few of them have to go although there is room for all."""
    for pattern in (b"key:%012d", b"user:%d:name", b"%08x", b"session:abcdefgh:%d"):
        table = WriteTable(0, buckets=4096)
        for number in range(10000):
            table.note_key(pattern % number, OVERWRITE, (1, 1, 0, number), 1 + number)
        assert sum(table.entry(pattern % number) is None for number in range(10000)) < 100
    table = WriteTable(0, buckets=4096)
    for number in range(10000):
        table.note_key(number.to_bytes(8, "big"), OVERWRITE, (1, 1, 0, number), 1 + number)
    assert sum(table.entry(number.to_bytes(8, "big")) is None for number in range(10000)) < 100


def test_more_processes_than_the_table_numbers_raise_its_floor() -> None:
    table = WriteTable(0)
    assert table.note_key(b"a", OVERWRITE, (1, 1, 0, 1), 50) == NOTE_APPLY
    for boot in range(2, 4100):
        assert table.note_key(b"b", ORDERED, (2, boot, 0, 1), 100 + boot) == NOTE_APPLY
    assert table.entry(b"a") is None
    entry = table.entry(b"b")
    assert entry is not None and entry[:2] == (4199, 2)
    assert entry[3][0] == (2, 4099, 0, 1)
    assert table.note_key(b"a", OVERWRITE, (1, 1, 0, 2), 60, is_resent=True) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"a", OVERWRITE, (1, 1, 0, 3), 5000) == NOTE_APPLY


def test_a_window_is_four_million_sequence_numbers() -> None:
    table = WriteTable(0)
    assert table.seen_id((1, 1, 0, 5)) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 2**22 + 4)) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 5)) == NOTE_DUPLICATE
    assert table.seen_id((1, 1, 0, 6)) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 2**22 + 5)) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 5), True) == NOTE_SKIP_AND_COPY
    assert table.seen_id((1, 1, 0, 5)) == NOTE_APPLY  # it was not sent again: a new one that took its time
    assert table.seen_id((1, 1, 0, 10**7)) == NOTE_APPLY
    assert table.seen_id((1, 1, 0, 10**7)) == NOTE_DUPLICATE
    assert table.seen_id((2, 1, 0, 10**7)) == table.seen_id((1, 2, 0, 10**7)) == NOTE_APPLY


def test_what_may_be_in_a_copy_without_being_known_is_not_applied_when_it_comes_again() -> None:
    source, copy = WriteTable(5), WriteTable(0)
    for sequence, stamp in enumerate((10, 20, 30, 40), 1):
        source.note_key(b"k", COMMUTE, (1, 2, 3, sequence), stamp)
    copy.put(b"k", *source.entry(b"k", 1, 0, 1))  # type: ignore[misc]
    assert copy.note_key(b"k", COMMUTE, (1, 2, 3, 5), 50) == NOTE_APPLY
    for sequence, stamp in ((1, 10), (2, 20)):
        assert copy.note_key(b"k", COMMUTE, (1, 2, 3, sequence), stamp, is_resent=True) == NOTE_SKIP_AND_COPY
    assert copy.note_key(b"k", COMMUTE, (7, 1, 0, 1), 21, is_resent=True) == NOTE_APPLY
    assert copy.note_key(b"k", COMMUTE, (7, 1, 0, 2), 15) == NOTE_APPLY, "which nobody has sent before"
    assert copy.note_key(b"k", OVERWRITE, (1, 2, 3, 6), 60) == NOTE_APPLY
    entry = copy.entry(b"k")
    assert entry is not None and entry[2] == 0


def test_that_holds_when_the_recent_writes_of_the_copy_are_forgotten() -> None:
    source, copy = WriteTable(5), WriteTable(0, recents=64)
    for sequence, stamp in enumerate((10, 20, 30, 40), 1):
        source.note_key(b"k", COMMUTE, (1, 2, 3, sequence), stamp)
    copy.put(b"k", *source.entry(b"k", 1, 0, 1))  # type: ignore[misc]
    for number in range(200):
        copy.note_key(b"other", COMMUTE, (2, 1, 0, 1 + number), 100 + number)
    assert copy.note_key(b"k", COMMUTE, (1, 2, 3, 2), 20, is_resent=True) == NOTE_SKIP_AND_COPY
    assert copy.note_key(b"k", COMMUTE, (7, 1, 0, 1), 41, is_resent=True) == NOTE_APPLY


def test_a_published_value_makes_up_for_any_order_but_not_for_what_is_newer() -> None:
    table = WriteTable(1)
    assert table.note_key(b"k", ORDERED, (1, 1, 0, 1), 100) == NOTE_APPLY
    assert table.note_key(b"k", ORDERED, (2, 1, 0, 1), 90) == NOTE_APPLY_AND_COPY
    assert table.note_key(b"k", WRITE_WHOLE, (3, 1, 0, 1), 95) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"k", WRITE_WHOLE, (3, 1, 0, 2), 110) == NOTE_APPLY
    assert table.entry(b"k")[2] & 0xFF == 0


def test_an_overwrite_that_the_published_value_may_lack_is_applied() -> None:
    table = WriteTable(1)
    table.note_key(b"k", ORDERED, (1, 1, 0, 1), 100)
    table.note_key(b"k", WRITE_WHOLE, (3, 1, 0, 1), 110)
    assert table.note_key(b"k", OVERWRITE, (2, 1, 0, 1), 105) == NOTE_APPLY_AND_COPY
    assert table.note_key(b"k", OVERWRITE, (2, 1, 0, 1), 105) == NOTE_DUPLICATE
    assert table.note_key(b"k", OVERWRITE, (2, 1, 0, 2), 99) == NOTE_STALE


def test_a_published_value_that_comes_again_does_not_replace_what_was_forgotten() -> None:
    table = WriteTable(0, buckets=1)
    assert table.note_key(b"k", WRITE_WHOLE, (1, 1, 0, 9), 90) == NOTE_APPLY
    for number in range(7):
        table.note_key(b"key%d" % number, OVERWRITE, (1, 1, 0, 10 + number), 100 + number)
    assert table.note_key(b"k", ORDERED, (1, 1, 0, 5), 50) == NOTE_APPLY_AND_COPY
    assert table.note_key(b"k", WRITE_WHOLE, (1, 1, 0, 6), 60) == NOTE_SKIP_AND_COPY
    assert table.note_key(b"k", ORDERED, (1, 1, 0, 7), 70) == NOTE_APPLY_AND_COPY
    assert table.note_key(b"k", WRITE_WHOLE, (1, 1, 0, 20), 200) == NOTE_APPLY


@pytest.mark.parametrize("klass", [OVERWRITE, COMMUTE, ORDERED])
def test_with_the_content_of_another_datastore_it_knows_what_that_one_had(klass: int) -> None:
    """Writes up to 100 are in it, those up to 200 may be, newer ones are not."""
    table = WriteTable(0)
    note(table, Write(b"k", klass, 1, 90, 1, 1))
    table.take_over(100, 200)
    verdicts = {95: NOTE_DUPLICATE, 100: NOTE_DUPLICATE, 101: NOTE_SKIP_AND_COPY, 200: NOTE_SKIP_AND_COPY}
    for stamp, verdict in {**verdicts, 201: NOTE_APPLY}.items():
        assert note(table, Write(b"key%d" % stamp, klass, 1, stamp, 1, stamp), is_resent=True) == verdict
    assert note(table, Write(b"late", klass, 1, 150, 1, 999)) == NOTE_APPLY_AND_COPY


@given(writes(keys=1), st.data())
def test_a_refused_write_leaves_no_trace_and_may_come_again(delivered: list[Write], data: st.DataObject) -> None:
    table = WriteTable(0)
    applied = [write for write in delivered if note(table, write) in APPLIED]
    known = ids_of(table)
    for write in data.draw(st.permutations(applied)):
        take_back_key(table, write.key, write.id)
        known.remove(write.id)
        assert ids_of(table) == known
        assert table.seen_id(write.id, is_resent=True, stamp=write.stamp) == NOTE_APPLY


@given(writes(keys=1), st.sampled_from((OVERWRITE, COMMUTE, ORDERED)), st.data())
def test_a_write_without_effect_decides_about_no_other(sent: list[Write], klass: int, data: st.DataObject) -> None:
    """The newest one is refused, or changes nothing: what comes late is judged as without it, or copied to be sure."""
    split = data.draw(st.integers(0, len(sent)))
    table, without = WriteTable(0), WriteTable(0)
    for one in (table, without):
        for write in sent[:split]:
            note(one, write)
    vain = Write(b"key0", klass, 1, 41, 1, 41)
    note(table, vain)
    data.draw(st.sampled_from((leave_out_key, take_back_key)))(table, vain.key, vain.id)
    for write in sent[split:]:
        verdict, wanted = note(table, write), note(without, write)
        assert verdict == wanted or (wanted, verdict) == (NOTE_APPLY, NOTE_APPLY_AND_COPY)


def test_an_overwrite_that_was_refused_wipes_nothing() -> None:
    table = WriteTable(0)
    note(table, Write(b"k", OVERWRITE, 1, 10, 1, 10))
    note(table, Write(b"k", OVERWRITE, 1, 30, 1, 30))
    take_back_key(table, b"k", (1, 1, 0, 30))
    assert note(table, Write(b"k", OVERWRITE, 1, 20, 2, 20)) == NOTE_APPLY
    assert note(table, Write(b"k", ORDERED, 1, 15, 2, 15)) == NOTE_STALE


def ids_of(table: WriteTable) -> list[tuple[int, int, int, int]]:
    """Of the key's writes, the newest first."""
    entry = table.entry(b"key0", 0)
    return [] if entry is None else list(entry[6])


def test_a_key_that_may_lack_a_write_is_remembered_while_others_make_room() -> None:
    table = WriteTable(0, buckets=1, recents=64)
    table.lack_key(b"k", (1, 1, 0, 1), 5)
    for number in range(2, 40):
        table.note_key(b"%d" % number, COMMUTE, (1, 1, 0, number), 5 + number)
    stamp, _origin, flags, ids, *_rest = table.entry(b"k") or (0, 0, 0, [])
    assert (stamp, flags & ENTRY_LACKING, ids) == (5, ENTRY_LACKING, [(1, 1, 0, 1)])
    table.note_key(b"k", OVERWRITE, (1, 1, 0, 50), 60)
    assert not table.entry(b"k")[2] & ENTRY_LACKING, "an overwrite leaves nothing of it"


def test_a_published_value_is_no_write() -> None:
    """The next one does not have its id: it would never be taken."""
    table = WriteTable(0)
    assert table.note_key(b"new", WRITE_WHOLE, (1, 1, 0, 1), 5) == NOTE_APPLY
    table.lack_key(b"missed", (1, 1, 0, 2), 6, WRITE_WHOLE)
    for key in (b"new", b"missed"):
        entry = table.entry(key)
        assert entry is not None and (*entry[3], *entry[6]) == ()
    assert table.entry(b"missed")[2] & ENTRY_LACKING
