"""The merge history of a long outage, which is in a scratch file and is read in slices. In the simulator."""

from collections import Counter

import pytest

from dynomite_mp.protocol.log.entries import COMMAND, EXPECTED
from dynomite_mp.replication.datacenters.copied_pages import CopiedPage
from dynomite_mp.replication.datacenters.merge_history import MergeHistory
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.datacenters.window import Window
from dynomite_mp.replication.log.entry_log import INDEXED_BYTES, READ_BYTES
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.scratch import ScratchFile
from tests.kit.operations import Transaction
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import send
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, leader, write


def test_a_counter_needs_its_history_in_memory_only_for_an_overwrite():
    world, one, other = datacenters(2, limits=Limits(history_bytes=1 << 20))
    heal, lengths = isolate(other), []
    write(one, *[f"SET large {'x' * 60_000}"] * 20)
    for number in range(100):
        write(other, *["INCR n", "INCR reset"] if number != 20 else ["SET reset 1000"])
        write(one, "INCR n", "INCR reset")

    def watch():
        window = leader(one).exchange.history.window
        lengths.extend([len(window.keys[b"n"].items)] if window.is_on_disk and b"n" in window.keys else ())
        totals.add(int(stored(one, "reset")))
        world.at(200, watch)

    totals = set()
    watch()
    heal()
    settled(world)
    assert min(lengths) < 40
    assert not totals.intersection(range(1000, 1080)), "the later increments are repeated on top of the SET"
    assert (stored(one, "n"), stored(one, "reset")) == (b"199", b"1159")


def test_no_transaction_waits_for_the_whole_merge_history(monkeypatch):
    world, one, *others = datacenters(3, limits=Limits(history_bytes=60_000))
    heals, note, batches = list(map(isolate, others)), MergeHistory.note, []
    for number in range(100):
        write(one, f"INCR n{number % 3}")
        for other in others:  # the writes of the first one move the history to the disk
            write(other, f"SET k{number} {'x' * 1000}")

    def counted(history, entry):
        if history is leader(one).exchange.history:
            batches.append(leader(one)._batches.running)
        note(history, entry)

    monkeypatch.setattr(MergeHistory, "note", counted)
    with monkeypatch.context() as slow:  # so that the whole backlog is there at once
        slow.setattr(leader(one).exchange, "release", list)
        for heal in heals:
            heal()
        world.run(0.8)
    settled(world)
    assert len(batches) > 200 and max(Counter(filter(None, batches)).values(), default=0) < 50


def test_no_transaction_waits_for_the_histories_of_all_its_keys(monkeypatch):
    world, one, other = datacenters(2, limits=Limits(history_bytes=1 << 20))
    heal, get, loaded = isolate(other), ScratchFile.get, Counter()
    write(one, *[f"SET large {'x' * 60_000}"] * 20)
    write(one, *[f"INCR {{n}}{number % 20}" for number in range(400)])
    send(other, Transaction(tuple((b"INCR", b"{n}%d" % number) for number in range(20))), "DC_QUORUM", lambda *_: None)
    world.run(0.1)

    def counted(scratch, *arguments):
        notes, omitted = get(scratch, *arguments)
        loaded[leader(one)._batches.running] += len(notes)
        return notes, omitted

    monkeypatch.setattr(ScratchFile, "get", counted)
    monkeypatch.setattr("dynomite_mp.replication.datacenters.merge_history.LOADED_PER_TURN", 10)
    heal()
    settled(world)
    assert loaded.total() >= 400 and max(loaded.values()) <= 40
    assert [stored(one, f"{{n}}{number}") for number in range(20)] == [b"21"] * 20


COUNTERS = [f"n{number}" for number in range(20)]


def outage_with_counters(history_bytes):
    """Only the second datacenter's log overflows. So the first one repeats its increments on the copied values."""
    world, one, other = datacenters(2, limits=Limits(log_bytes=1 << 20, recent_bytes=1500, history_bytes=history_bytes))
    heal = isolate(other)
    write(one, *[f"SET large {'x' * 60_000}"] * 3, *[f"INCR {key}" for key in COUNTERS] * 20)
    write(other, *[f"INCR {key}" for key in COUNTERS], *[f"SET filler {'x' * 60_000}"] * 30)
    world.run(2.2)
    return world, one, other, heal


def count_copied_writes(monkeypatch):
    """Return a list that gets the number of writes of each page."""
    take, repeated = CopiedPage.take_copied, []

    def counted(arrivals, *arguments):
        merged = yield from take(arrivals, *arguments)
        repeated.append(sum(len(writes) for writes, _, _, _ in merged))
        return merged

    monkeypatch.setattr(CopiedPage, "take_copied", counted)
    return repeated


@pytest.mark.parametrize("history_bytes", [150_000, 1 << 20], ids=["on disk", "in memory"])
def test_no_transaction_waits_for_the_histories_of_a_whole_page(monkeypatch, history_bytes):
    monkeypatch.setattr("dynomite_mp.replication.datacenters.merge_history.LOADED_PER_TURN", 50)
    world, one, other, heal = outage_with_counters(history_bytes)
    repeated = count_copied_writes(monkeypatch)
    heal()
    settled(world)
    assert sum(repeated) >= 400 and max(repeated) < 100
    assert {stored(machine, key) for machine in (one, other) for key in COUNTERS} == {b"21"}


def test_a_counter_drops_the_history_again_that_a_page_has_needed():
    _, one, other = datacenters(2)
    isolate(other)
    write(one, *["INCR n"] * 100)
    history, log = leader(one).exchange.history, leader(one)._copy.log
    history.window = window = Window(leader(one)._copy, False, log.first - 1, ScratchFile(None))
    for page in log.pages(0):
        for entry in page:
            history.note(entry)
    assert history.fitting([b"n"]) == 1
    items = window.keys[b"n"].items
    assert len(items) == 100
    window.load(b"n", 1 << 20, window.accumulation_of(items[-1].write))
    assert len(window.keys[b"n"].items) < 40


def test_the_increments_of_a_counter_share_their_command_and_keep_their_replies():
    _, one, other = datacenters(2)
    isolate(other)
    write(one, *["INCR n"] * 20, "INCRBY n 5")
    copy = leader(one)._copy
    window = Window(copy, False, copy.log.first - 1)
    for entry in (entry for page in copy.log.pages(0) for entry in page):
        window.note(leader(one).exchange.origin, entry)
    writes = [item.write for item in window.keys[b"n"].items]
    assert [one[EXPECTED] for one in writes] == [b":%d\r\n" % number for number in (*range(1, 21), 25)]
    assert len({id(one[COMMAND]) for one in writes[1:-1]}) == 1
    assert b"INCRBY" in writes[-1][COMMAND]


def test_a_long_run_of_increments_is_repeated_as_their_sum(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.datacenters.repeats.MANY_COMMANDS", 10)
    world, one, other, heal = outage_with_counters(1 << 20)
    repeated = count_copied_writes(monkeypatch)
    heal()
    settled(world)
    assert 2 * len(COUNTERS) <= sum(repeated) < 4 * len(COUNTERS)
    assert {stored(machine, key) for machine in (one, other) for key in COUNTERS} == {b"21"}


@pytest.mark.parametrize("load_bytes", [0, 10, 100_000])
def test_the_index_is_built_in_slices_that_gain_on_the_clients(load_bytes):
    _, one, other = datacenters(2)
    isolate(other)
    log = leader(one)._copy.log
    write(one, *[f"SET k {'x' * 10_000}"] * 100)
    log.index_slice()
    for _ in range(60):
        write(one, *[f"SET k {'x' * load_bytes}"] * bool(load_bytes))
        before = log.changes.span.through
        if log.index_slice():
            return
        assert load_bytes > INDEXED_BYTES or log.changes.span.through - before <= 2 * INDEXED_BYTES // 10_000
    pytest.fail("the index has not reached the end of the log")


def test_a_burst_of_replies_ships_one_page_of_a_backlog(monkeypatch):
    world, one, other = datacenters(2)
    heal, exchange, ship, pages = isolate(other), leader(one).exchange, Shipper.ship, []
    write(one, *[f"SET k {'x' * (READ_BYTES // 4)}"] * 40)
    heal()
    assert world.run(3, lambda: exchange.has_unsent, every_us=0)

    def slow(shipper, *given):
        pages.append(shipper)
        world.now_us += 1
        ship(shipper, *given)

    with monkeypatch.context() as patched:
        patched.setattr(Shipper, "ship", slow)
        for _ in range(20):
            exchange.ship()
    assert len(pages) == 1
    settled(world)
