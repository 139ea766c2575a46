"""When the lead of a key is asked to publish it."""

import itertools

import pytest

from dynomite_mp.cluster.replicas.key_mends import (
    LATE_NS,
    MS,
    QUEUED_MOST_NS,
    REST_MOST_NS,
    REST_NS,
    REST_VAIN_NS,
    SLOT_NS,
    TURN_NS,
    KeyMends,
)


def test_a_key_is_asked_for_at_once_and_again_until_it_is_done() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    assert mends.due(0, 10) == [(b"k", 7)]
    assert mends.due(REST_NS - SLOT_NS, 10) == []
    assert mends.due(REST_NS + TURN_NS, 10) == [(b"k", 7)]
    assert mends.is_wanted(b"k")
    mends.done(b"k", REST_NS)
    assert not mends.is_wanted(b"k")
    assert mends.due(REST_NS * 100, 10) == []
    assert len(mends) == 0


def test_a_key_that_is_not_published_is_asked_for_later_the_more_there_are() -> None:
    mends = KeyMends()
    for number in range(100):
        mends.want(b"%d" % number, number, 0)
    assert len(mends.due(0, 100)) == 100
    assert mends.due(REST_NS, 100) == []
    assert len(mends.due(REST_NS + 100 * TURN_NS, 100)) == 100


def test_a_conflict_behind_a_publication_is_mended_after_a_rest() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    mends.due(0, 10)
    mends.done(b"k", MS)
    mends.want(b"k", 7, MS)
    assert mends.due(REST_NS, 10) == []
    assert mends.due(REST_NS + MS, 10) == [(b"k", 7)]


def test_a_large_value_rests_for_longer() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    mends.due(0, 10)
    mends.done(b"k", 0, 10_000_000)
    mends.want(b"k", 7, MS)
    assert mends.due(1_999 * MS, 10) == []
    assert mends.due(2_000 * MS, 10) == [(b"k", 7)]


def longest_rest(*, is_refused: bool) -> int:
    """Of a key that is wanted again as soon as it was published."""
    mends, now, asked = KeyMends(), 0, [0]
    for _ in range(30):
        mends.want(b"k", 7, now, is_refused=is_refused)
        while not mends.due(now, 10):
            now += REST_NS
        mends.done(b"k", now)
        asked.append(now)
    return max(after - before for before, after in itertools.pairwise(asked))


def test_rests_grow_to_a_limit_that_is_higher_while_a_datastore_refuses() -> None:
    assert longest_rest(is_refused=False) <= REST_MOST_NS + REST_NS
    assert longest_rest(is_refused=True) >= REST_VAIN_NS // 2


def test_no_more_than_so_many_at_a_time() -> None:
    mends = KeyMends()
    for number in range(5):
        mends.want(b"%d" % number, number, 0)
    assert [len(mends.due(0, 2)) for _ in range(4)] == [2, 2, 1, 0]


def test_time_without_a_lead_does_not_make_a_key_wait_for_longer() -> None:
    """Else replicas that were cut off for a minute would differ for another one."""
    mends, now, asked = KeyMends(), 0, [0]
    mends.want(b"k", 7, 0)
    while now < 60_000 * MS:
        if mends.due(now, 10):
            mends.unasked(b"k")
            asked.append(now)
        now += REST_NS
    assert max(after - before for before, after in itertools.pairwise(asked)) <= REST_MOST_NS + REST_NS


def test_it_is_said_which_keys_are_newly_wanted() -> None:
    mends = KeyMends()
    assert mends.want(b"k", 7, 0)
    assert not mends.want(b"k", 7, 1)
    mends.want(b"l", 7, 1)
    mends.done(b"k", 2)
    assert mends.wanted() == [b"l"]
    assert mends.want(b"k", 7, 3)


def test_a_comparison_counts_until_the_key_is_published() -> None:
    mends = KeyMends()
    mends.compared(b"k", 0)
    assert not mends.is_compared(b"k")
    mends.want(b"k", 7, 0)
    mends.due(0, 10)
    mends.compared(b"k", 1)
    assert mends.is_compared(b"k")
    assert mends.due(1, 10) == [(b"k", 7)]
    mends.done(b"k", 2)
    mends.want(b"k", 7, 3)
    assert not mends.is_compared(b"k")


def test_what_a_node_lacks_it_copies_before_it_publishes_it() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0, is_lacking=True)
    mends.want(b"k", 7, 0)
    assert mends.lacks(b"k")
    mends.copying(b"k")
    mends.copied(b"k", 0)
    assert not mends.lacks(b"k")
    assert mends.is_wanted(b"k")


@pytest.mark.parametrize("lacked_before", [False, True])
def test_a_copy_does_not_bring_a_write_that_was_skipped_behind_it(lacked_before: bool) -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0, is_lacking=lacked_before)
    mends.copying(b"k")
    mends.want(b"k", 7, 0, is_lacking=True)
    mends.copied(b"k", 0)
    assert mends.lacks(b"k")
    mends.copying(b"k")
    mends.copied(b"k", 0)
    assert not mends.lacks(b"k")


def test_a_write_too_many_is_mended_by_a_later_copy_or_by_the_lead_s_value() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    mends.copying(b"k")
    mends.overfull(b"k")
    mends.copied(b"k", 0)
    assert mends.lacks(b"k")
    mends.copying(b"k")
    mends.copied(b"k", 0)
    assert not mends.lacks(b"k")
    mends.overfull(b"k")
    mends.done(b"k", 0)
    assert not mends.lacks(b"k")


def test_what_nobody_has_is_not_waited_for() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0, is_lacking=True)
    mends.compared(b"k", 0)
    assert not mends.lacks(b"k")


def test_a_comparison_says_nothing_of_a_write_that_is_skipped_behind_it() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    mends.compared(b"k", 0)
    mends.want(b"k", 7, 1, is_lacking=True)
    assert mends.lacks(b"k")
    assert not mends.is_compared(b"k")


def test_a_key_is_due_once_however_often_its_time_has_changed() -> None:
    mends = KeyMends()
    for number in range(3):
        mends.want(b"%d" % number, number, 0)
    mends.due(0, 10)
    for now in (MS, 2 * MS, MS):
        mends.compared(b"1", now)
    assert mends.due(3 * MS, 10) == [(b"1", 1)]
    assert sorted(mends.due(3_600_000 * MS, 10)) == [(b"0", 0), (b"1", 1), (b"2", 2)]


def test_what_is_done_leaves_nothing() -> None:
    """Times of keys that are gone must not meet those of the same keys later."""
    mends = KeyMends()
    mends.want(b"k", 7, 0)
    mends.done(b"k", 0, 1_000_000)
    assert mends.due(500 * MS, 10) == []
    assert len(mends) == 0
    assert mends.want(b"k", 7, 10 * MS)
    assert mends.due(10 * MS, 10) == [(b"k", 7)]
    assert mends.wanted_count == 1


def test_a_key_that_stays_in_doubt_is_to_be_compared_once_within_a_second() -> None:
    mends = KeyMends()
    mends.want(b"k", 1, 0)
    times_ms = [ms for ms in range(30_000) if mends.due(ms * 1_000_000, 1) and mends.doubted(b"k")]
    assert len(times_ms) == 1 and 0 < times_ms[0] < 1000


def queued_far() -> KeyMends:
    """Its key was published after a second, and waits for a datacenter that lags; nobody wants it for five more."""
    mends = KeyMends()
    mends.want(b"k", 7, 1_000 * MS)
    assert mends.due(1_000 * MS, 10)
    mends.done(b"k", 1_000 * MS, 10, True)
    mends.queued_from_ns = 500 * MS
    assert mends.due(6_000 * MS, 10) == []
    return mends


def test_no_second_value_is_made_while_the_first_waits_for_another_datacenter() -> None:
    mends = queued_far()
    mends.want(b"k", 7, 6_000 * MS)
    assert mends.due(9_000 * MS, 10) == []
    mends.queued_from_ns = 1_001 * MS
    assert mends.due(10_000 * MS, 10) == [(b"k", 7)]


def test_one_rack_does_not_wait_for_that_nor_do_all_for_ever() -> None:
    for racks, due_ns in ((0b10, 7_000 * MS), (2**64 - 1, 1_000 * MS + QUEUED_MOST_NS)):
        mends = queued_far()
        mends.want(b"k", 7, 6_000 * MS, racks=racks)
        assert mends.due(due_ns, 10) == [(b"k", 7)]


def times_due_ms(mends: KeyMends, late_until_ms: int, until_ms: int) -> list[int]:
    """From the first second on, while writes of another datacenter come late, and afterwards."""
    found = []
    for ms in range(1_000, until_ms, 10):
        mends.late_ns = min(ms, late_until_ms) * MS
        found += [ms for _ in mends.due(ms * MS, 10)]
    return found


def test_what_another_datacenter_has_made_unsure_waits_while_its_writes_come_late() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 1_000 * MS, is_far=True)
    first_ms = times_due_ms(mends, 10_000, 12_000)[0]
    assert 10_000 * MS + LATE_NS <= first_ms * MS <= 10_000 * MS + LATE_NS + REST_MOST_NS
    assert not mends.is_vain(b"k")


def test_where_they_always_come_late_it_is_due_twice_a_minute() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 1_000 * MS, is_far=True)
    assert [ms // 1000 for ms in times_due_ms(mends, 70_000, 70_000)] == [31, 61]


def test_racks_that_differ_for_a_reason_of_their_own_do_not_wait_for_that() -> None:
    for first, second in itertools.permutations(({"is_far": True}, {})):
        mends = KeyMends()
        mends.want(b"k", 7, 1_000 * MS, **first)
        mends.want(b"k", 7, 1_000 * MS, **second)
        assert times_due_ms(mends, 10_000, 1_010) == [1_000]
        mends.shared(b"k")
        assert times_due_ms(mends, 10_000, 10_000) == []


def test_a_key_that_was_lacking_for_long_is_due_as_soon_as_it_is_copied() -> None:
    mends = KeyMends()
    mends.want(b"k", 7, 1_000 * MS, is_lacking=True)
    assert times_due_ms(mends, 0, 20_000)[-1] < 19_000
    mends.copying(b"k")
    mends.copied(b"k", 20_000 * MS)
    assert mends.due(20_000 * MS, 10) == [(b"k", 7)]
    assert not mends.is_vain(b"k")
