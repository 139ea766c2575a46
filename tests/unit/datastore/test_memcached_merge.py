"""Merges of an add with items that had expired before it. Timestamps are in microseconds."""

from dynomite_mp.datastore.memcached.merge import NO_COPY, ItemConflicts
from dynomite_mp.datastore.memcached.writes import (
    miss,
    missed_change,
    missed_replacement,
    missed_touch,
    with_added_part,
)
from dynomite_mp.protocol.log.entries import COMMAND, CREATE, EXPECTED, MODIFY, OVERWRITE
from dynomite_mp.protocol.memcache.items import Item, put
from dynomite_mp.protocol.redis.requests import request

ADDED_S = 1_800_000_000
ADDED = ADDED_S * 1_000_000
NOW = ADDED_S * 1000 + 5000
EARLIER = ADDED - 60_000_000
INCREMENT = request(b"mc:incr", b"k", b"incr k 1\r\n")


def write(kind, command, increment=b""):
    return kind, 0, (b"k",), command, increment, 0


def item(expiry):
    return put(b"k", Item(b"1", 0, expiry))


def touch(expiry):
    return write(MODIFY, request(b"mc:touch", b"k", b"touch k %d\r\n" % expiry))


def test_an_expired_item_and_its_increments_leave_a_later_add_alone():
    rules = ItemConflicts()
    rules.note(ADDED, write(CREATE, item(0)), False)
    stored = request(b"mc:set", b"k", b"set k 0 %d 1\r\n" % (ADDED_S - 1), b"1\r\n")
    assert rules.merge(EARLIER, write(OVERWRITE, stored), 0, NOW) == []
    assert rules.merge(EARLIER + 1, write(MODIFY, item(ADDED_S - 1), INCREMENT), 0, NOW) == []


def test_a_replayed_add_lives_until_its_renewal_is_replayed():
    rules, renewal = ItemConflicts(), touch(ADDED_S + 900)
    rules.note(ADDED, write(CREATE, item(ADDED_S + 1)), False)
    rules.note(ADDED + 1, renewal, False)
    rules.note(EARLIER, write(OVERWRITE, item(0)), True)
    merged = rules.merge(EARLIER + 1, touch(ADDED_S - 1), 0, NOW)
    assert [one[COMMAND] for one in merged] == [put(b"k", None), item(0), renewal[COMMAND]]


def test_a_touch_does_not_bring_back_an_item_that_has_expired_as_stale():
    rules = ItemConflicts()
    rules.note(EARLIER, write(MODIFY, request(b"mc:md.led", b"k", b"md k I T%d\r\n" % (ADDED_S + 1))), False)
    assert [one[EXPECTED] for one in rules.merge(ADDED, touch(ADDED_S + 900), 0, NOW)] == [NO_COPY]


def test_the_item_for_a_touch_does_not_undo_an_increment():
    rules = ItemConflicts()
    rules.note(EARLIER, write(MODIFY, item(ADDED_S + 1), INCREMENT), False)
    rules.merge(ADDED, touch(ADDED_S + 900), 0, NOW)
    assert not rules.merge_value(ADDED)
    rules.merge(ADDED + 1, write(OVERWRITE, item(0)), 0, NOW)
    assert rules.merge_value(ADDED + 1)


def test_a_renewal_keeps_no_value_that_the_other_side_has_tried_to_change():
    renewed, evicted, renewal = ItemConflicts(), ItemConflicts(), touch(ADDED_S + 900)
    renewed.note(ADDED, renewal, False)
    assert renewed.merge(EARLIER, miss(b"k"), 0, NOW) == []
    assert renewed.merge(EARLIER, missed_change(b"k"), 0, NOW)[0][COMMAND] == missed_change(b"k")[COMMAND]
    evicted.note(EARLIER, missed_change(b"k"), False)
    assert [one[EXPECTED] for one in evicted.merge(ADDED, renewal, 0, NOW)] == [NO_COPY]


def test_an_increment_is_replayed_on_the_earlier_items_of_two_other_datacenters():
    rules = ItemConflicts()
    rules.note(ADDED, write(MODIFY, item(0), INCREMENT), False)
    rules.note(EARLIER, write(OVERWRITE, item(0)), False)
    assert [one[COMMAND] for one in rules.merge(EARLIER + 1, write(OVERWRITE, item(0)), 0, NOW)] == [item(0), INCREMENT]


def test_an_item_from_before_a_stale_mark_does_not_replace_a_later_add():
    rules = ItemConflicts()
    rules.note(EARLIER + 1, write(MODIFY, request(b"mc:md.led", b"k", b"md k I\r\n")), False)
    rules.note(ADDED, write(CREATE, item(0)), False)
    assert rules.merge(EARLIER, write(OVERWRITE, item(0)), 0, NOW) == []


def test_an_earlier_increment_leaves_the_item_stale():
    rules, mark = ItemConflicts(), request(b"mc:md.led", b"k", b"md k I\r\n")
    for timestamp in (ADDED, EARLIER - 1):
        rules.note(timestamp, write(MODIFY, mark), False)
    merged = rules.merge(EARLIER, write(MODIFY, item(0), INCREMENT), 0, NOW)
    assert [one[COMMAND] for one in merged] == [INCREMENT, mark]


def test_a_merged_append_does_not_bring_the_value_that_it_has_found():
    appended = with_added_part(put(b"k", Item(b"old+", 0, 0)), [b"mc:append", b"k", b"append k 0 0 1\r\n", b"+\r\n"])
    (merged,) = ItemConflicts().merge(ADDED, write(MODIFY, appended), 0, NOW)
    assert merged[COMMAND] == request(b"mc:ms.more", b"k", b"ms k 1 MA\r\n", b"+\r\n")


def test_a_placeholder_gets_no_change_of_the_value_that_it_stands_for():
    rules = ItemConflicts()
    rules.note(ADDED, write(MODIFY, request(b"mc:mg.led", b"k", b"mg k N0\r\n")), False)
    assert rules.merge(EARLIER, write(MODIFY, item(0), INCREMENT), 0, NOW) == []
    rules.outdate(ADDED + 1, (OVERWRITE, 0, (), b"flush", b"", 0))
    assert rules.merge(ADDED + 2, write(MODIFY, item(0), INCREMENT), 0, NOW) == [write(MODIFY, INCREMENT)]


def test_an_append_that_has_created_its_item_changes_only_a_concurrent_one():
    created = write(CREATE, with_added_part(item(0), [b"mc:ms.more", b"k", b"ms k 1 MA N0\r\n", b"1\r\n"]))
    rules = ItemConflicts()
    assert rules.merge(EARLIER, created, 0, NOW) == [created]
    rules.note(EARLIER + 1, created, False)
    (merged,) = rules.merge(ADDED, created, 0, NOW)
    assert merged == write(MODIFY, request(b"mc:ms.more", b"k", b"ms k 1 MA\r\n", b"1\r\n"))


def test_an_add_outlasts_an_append_to_a_former_item_and_a_set_before_a_missed_touch():
    rules = ItemConflicts()
    rules.note(EARLIER + 1, missed_touch(b"%d" % (ADDED_S - 1), b"k"), False)
    rules.note(ADDED, write(CREATE, item(0)), False)
    appended = with_added_part(item(0), [b"mc:append", b"k", b"append k 0 0 1\r\n", b"1\r\n"])
    assert rules.merge(EARLIER, write(OVERWRITE, item(0)), 0, NOW) == []
    assert rules.merge(EARLIER + 2, write(MODIFY, appended), 0, NOW) == []


def test_an_increment_keeps_no_value_that_the_other_side_has_tried_to_replace():
    counted, evicted, increment = ItemConflicts(), ItemConflicts(), write(MODIFY, item(0), INCREMENT)
    counted.note(ADDED, increment, False)
    assert counted.merge(EARLIER, missed_change(b"k"), 0, NOW) == []
    assert counted.is_removal(*counted.merge(EARLIER, missed_replacement(b"k"), 0, NOW))
    evicted.note(EARLIER, missed_replacement(b"k"), False)
    assert evicted.merge(ADDED, increment, 0, NOW) == [write(MODIFY, INCREMENT, NO_COPY)]


def test_an_expired_counter_adds_nothing_to_its_successor():
    rules = ItemConflicts()
    rules.note(ADDED, write(CREATE, item(0)), False)
    assert rules.merge(EARLIER, write(MODIFY, item(ADDED_S - 1), INCREMENT), 0, NOW) == []


def test_an_increment_copies_no_item_without_the_expiry_time_of_a_missed_touch():
    rules = ItemConflicts()
    rules.note(ADDED, missed_touch(b"%d" % (ADDED_S + 3), b"k"), False)
    assert rules.merge(EARLIER, write(MODIFY, item(0), INCREMENT), 0, NOW) == [write(MODIFY, INCREMENT, NO_COPY)]


def test_an_earlier_item_gets_the_changes_from_before_an_eviction():
    rules = ItemConflicts()
    rules.note(EARLIER + 1, write(MODIFY, item(0), INCREMENT), False)
    rules.note(ADDED, write(CREATE, item(0)), False)
    assert [one[COMMAND] for one in rules.merge(EARLIER, write(OVERWRITE, item(0)), 0, NOW)] == [item(0), INCREMENT]


def test_an_added_counter_that_expires_before_a_later_add_counts_only_if_it_is_renewed():
    rules = ItemConflicts()
    rules.note(ADDED, write(CREATE, item(0)), False)
    for start in (EARLIER, EARLIER + 2):
        assert rules.merge(start, write(CREATE, item(ADDED_S - 1)), 0, NOW) == []
        assert rules.merge(start + 1, write(MODIFY, item(ADDED_S - 1), INCREMENT), 0, NOW) == []
    assert [one[COMMAND] for one in rules.merge(EARLIER + 4, touch(ADDED_S + 900), 0, NOW)] == [INCREMENT]


def test_a_counter_does_not_expire_by_timestamps_that_are_ahead_of_the_wall_clock():
    rules, ahead = ItemConflicts(), ADDED + 120_000_000
    rules.note(ahead, write(CREATE, item(ADDED_S + 60)), False)
    merged = rules.merge(ahead - 1, write(MODIFY, item(ADDED_S + 60), INCREMENT), 0, NOW)
    assert [one[COMMAND] for one in merged] == [INCREMENT]
