"""A catch-up must not trust a vector that claims more writes than a value has, or fewer."""

from itertools import count
from unittest.mock import Mock

import pytest

from dynomite_mp.protocol.log.entries import FROM_REMOTE_VALUE, MODIFY, OVERWRITE, Entry, entry_of
from dynomite_mp.protocol.log.messages import RemoteValues
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.catch_up import CatchUp
from dynomite_mp.replication.datacenters.copied_values import Mode, Page, judge
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import Mark, Marks, note_marks
from dynomite_mp.replication.datacenters.merger import WHOLE
from dynomite_mp.replication.datacenters.origins import origin_of
from dynomite_mp.replication.datacenters.shipper import wanted
from dynomite_mp.replication.datacenters.window import KeyWindow
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import call, datacenters, settled
from tests.sim.log.runs import FAULTS
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate
from tests.unit.replication.log.test_slow_remote_links import fill


def caught_up():
    """Return a replica, its entry with a copied value, and the origin and number of that value's write."""
    world, one, other = datacenters(limits=Limits(recent_bytes=1 << 20))
    call(one, "SET", "first", "v")
    settled(world)
    restart = FAULTS["kill"](world, other)
    call(one, "SET", "copied", "v")
    (source,) = one.node.replicas.values()
    number = source.copy.log.number_of(source.copy.log.last)
    call(one, "SET", "last", "v")
    source.copy.log.trim(source.copy.log.last, 0, 1 << 30)
    restart()
    settled(world)
    (replica,) = other.node.replicas.values()
    log = replica.copy.log
    seq = next(at for at in range(log.first, log.last) if b"copied" in entry_of(log.read(at, 0)[0]).keys)
    return replica, seq, source.role.exchange.origin, number


def test_the_floor_covers_a_copied_value_whose_entry_was_dropped_before_the_last_page():
    replica, seq, origin, number = caught_up()
    log, positions = replica.copy.log, replica.role.exchange._positions
    log.trim(seq + 1, 0, 1 << 30)
    log.changes.reset(0)
    assert positions.floor(*positions.remote)[origin] >= number


def test_a_shard_that_waits_for_a_value_takes_the_copied_one_before_it_answers_a_request():
    own, source, writer = 2, 4, 6
    seen = {own: 1, source: 9, writer: 5}
    values = RemoteValues(0, 0, None, seen, {}, 0, {}, ())
    page = Page(0, source, values, Mode.MERGES, seen | {own: 3}, True, False, {})
    waiting = Mock(wraps=KeyWindow(), items=[], marks=None, awaits_value=lambda number: number < 3)
    windows = KeyWindow(), waiting
    verdicts = [judge(page, Marks({writer: Mark(5, 1)}, request=9), Marks(), one, own) for one in windows]
    assert [(one.takes, one.sends) for one in verdicts] == [(False, True), (True, True)]


def test_a_value_that_is_missing_a_skipped_write_replaces_nothing_and_only_a_shard_with_that_write_answers():
    own, source, third = (origin_of(place, 0, {}) for place in (1, 2, 3))
    values = RemoteValues(0, 0, None, {own: 1, source: 9, third: 5}, {source: 7}, 0, {}, ())
    page = Page(2, source, values, Mode.MERGES, {own: 1, source: 3, third: 5}, True, False, {})

    def verdict(asked, *absent, of_third=5):
        marks = {b"k": Marks({own: Mark(1, 1)})}
        entry = Entry(1, 9, 0, [(0, 0, 0, None, [wanted(b"k", (asked, True, WHOLE), Lifetime())], 0)])
        note_marks(entry, 9, marks, lambda _: False)
        at = page._replace(mine=page.mine | {third: of_third})
        found = judge(at, Marks.unpacked(marks[b"k"].packed), Marks(), KeyWindow(), own, absent)
        return found.takes, found.sends

    assert [verdict(1), verdict(3), verdict(3, 3)] == [(False, True)] * 3
    assert verdict(3, of_third=4) == (False, False)


@pytest.mark.parametrize("is_reload", [False, True])
def test_only_the_answer_for_a_skipped_write_leaves_a_mark_of_its_supplier(is_reload):
    supplier, number, marks = origin_of(2, 0, {}), 1 << 40 | 7, {b"k": Marks()}
    request = wanted(b"k", (2, True, WHOLE), Lifetime(), is_reload=is_reload)
    note_marks(Entry(1, 9, 0, [(0, 0, 0, None, [request], 0)], clock=50), 9, marks, lambda _: False)
    marks[b"k"] = Marks.unpacked(marks[b"k"].packed)
    value = supplier, number, 60, pack(({}, Lifetime().packed)), [(OVERWRITE, 0, (b"k",), b"", b"", 0)]
    note_marks(Entry(1, 10, 0, [(*value, FROM_REMOTE_VALUE)], clock=60), 10, marks, lambda _: False)
    assert marks[b"k"].writes == ({} if is_reload else {supplier: Mark(number, 50)})


def test_a_mark_of_a_lost_origin_without_a_position_causes_no_endless_requests(monkeypatch):
    world, one, other = datacenters()
    (replica,) = other.node.replicas.values()
    exchange = replica.role.exchange
    lost = origin_of(exchange.shippers[0].remote.place, 77, {})

    def look_up(_place, _seen, keys, _floor, **_):
        yield from ()
        return {key: Marks({lost: Mark(5, 1)}) for key in keys}

    monkeypatch.setattr(exchange.history, "look_up", look_up)
    call(one, "SET", "k", "v")
    settled(world)
    assert not world.counts["log_merge_conflicts"]


def test_a_shard_that_takes_the_positions_behind_a_skipped_write_asks_for_its_result():
    own, source, writer = (origin_of(place, 0, {}) for place in (1, 2, 3))
    values = RemoteValues(0, 0, None, {source: 9, writer: 5}, {}, 0, {}, ())
    pages = [Page(2, source, values, Mode.MERGES, {writer: last}, True, False, {}) for last in (4, 5)]
    assert [judge(one, Marks(request=9, supplier=3), Marks(), KeyWindow(), own).asks for one in pages] == [3, 0]


def test_a_shard_that_has_skipped_a_write_never_answers_with_its_stale_value():
    own, source, writer = (origin_of(place, 0, {}) for place in (1, 2, 3))

    def verdict(last):
        values = RemoteValues(0, 0, None, {source: 9, writer: last}, {}, 0, {}, ())
        page = Page(2, source, values, Mode.MERGES, {source: 9, writer: 5}, True, False, {})
        found = judge(page, Marks(request=9), Marks(), KeyWindow(), own, absent=[3], asked=3)
        return found.takes, found.sends

    assert [verdict(5), verdict(4)] == [(True, True), (False, False)]


def test_the_vector_behind_an_early_page_has_the_writes_of_its_values():
    replica, seq, origin, number = caught_up()
    assert replica.role.exchange._positions.behind(seq)[origin] >= number


def test_a_cache_deletes_a_key_whose_latest_write_has_changed_a_replaced_value():
    own, source = 2, 4
    values = RemoteValues(0, 0, None, {own: 1, source: 9}, {}, 0, {}, ())
    page = Page(0, source, values, Mode.MERGES, {own: 3, source: 1}, True, False, {}, is_whole=bool)
    ours, touched, stored = Marks({own: Mark(3, 10, 10)}), Mark(9, 20), Mark(9, 20, 20)
    verdicts = [judge(page, Marks({source: one}), ours, KeyWindow(), own) for one in (touched, stored)]
    assert [(one.takes, one.deletes) for one in verdicts] == [(True, True), (True, False)]


def test_a_key_is_added_if_the_floor_is_of_writes_that_the_source_has_only_for_other_keys():
    own, source, former = (origin_of(place, 0, {}) for place in (1, 2, 3))
    values = RemoteValues(0, 0, None, {source: 9, former: 0}, {former: 4}, 0, {}, ())
    page = Page(2, source, values, Mode.ADDS, {own: 1, source: 9, former: 0}, True, False, {})
    assert judge(page, Marks(), Marks(), KeyWindow(), own).takes


def test_a_cache_deletes_a_key_whose_only_later_overwrite_is_a_logged_miss():
    own, source = 2, 4
    values = RemoteValues(0, 0, None, {own: 1, source: 9}, {}, 0, {}, ())
    page = Page(0, source, values, Mode.MERGES, {own: 5, source: 1}, True, False, {}, is_whole="set".__eq__)

    def deletes(write):
        items = [Mock(clock=30, write=write)]
        window = Mock(wraps=KeyWindow(), items=items, marks=None, unseen=lambda *_: items)
        return judge(page, Marks({source: Mark(9, 20, 20)}), Marks({own: Mark(3, 30, 30)}), window, own).deletes

    assert (deletes("miss"), deletes("set")) == (True, False)


def test_a_copy_continues_behind_a_page_that_is_older_than_the_floor(monkeypatch):
    world, one, other = datacenters(limits=Limits(log_bytes=6000, recent_bytes=1500))
    heal = isolate(other)
    fill(one, 1000, 8000)
    pages, take_page = count(1), CatchUp.take_page

    def with_risen_floor(catch_up):
        with monkeypatch.context() as patch:
            if next(pages) % 20 == 0:  # the copy needs more pages than that
                patch.setattr(catch_up.floors, "may_merge", lambda *_: False)
            return take_page(catch_up)

    monkeypatch.setattr(CatchUp, "take_page", with_risen_floor)
    heal()
    world.run(30)
    settled(world)
    assert next(pages) > 40 and all(stored(other, f"k{number}") for number in range(1000))


def test_no_write_is_repeated_on_a_value_whose_source_has_only_the_position_of_its_range():
    own, source, third = (origin_of(place, 0, {}) for place in (1, 2, 3))
    seen, mine = {own: 1, source: 9, third: 5}, {own: 1, source: 3, third: 8}
    values = RemoteValues(0, 0, None, seen, {source: 7}, 0, {}, ())
    page = Page(2, source, values, Mode.MERGES, mine, True, False, {}, copied={third: 8})
    increment = Mock(clock=1, write=(MODIFY,))
    window = Mock(wraps=KeyWindow(), marks=None, items=[increment])
    window.unseen = lambda _, vector: [increment] if vector.get(third, 0) < 7 else []

    def repeats(*, is_of_range):
        packed = Marks(contains={third: 5}, is_of_range=is_of_range).packed
        return judge(page, Marks.unpacked(packed), Marks(), window, own).repeats

    assert (repeats(is_of_range=False), repeats(is_of_range=True)) == ([increment], ())
