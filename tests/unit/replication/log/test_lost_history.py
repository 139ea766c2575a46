"""Datacenters that lose their logs or their last writes while others still need them, in the simulator."""

from unittest import mock

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters import catch_up, rounds
from dynomite_mp.replication.datacenters.exchange import Peering
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.datacenters.supplier import Supplier
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import FAULTS, partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, leader, overflow, write


def copy_until(machine, key):
    with mock.patch.object(rounds, "PAGES_AHEAD", 1):
        assert machine.world.run(5, lambda: stored(machine, key))


def two_lost_logs():
    world, third, *sides = datacenters(3)
    write(third, "SET dc2 old", "SET dc3 old")
    write(sides[0], "SET dc3 old")
    settled(world)
    heals = [isolate(machine) for machine in sides]
    for machine in sides:
        write(machine, f"SET {machine.datacenter} new", "SET filler v")
        machine.kill()
        machine.disks = {}
    for heal, machine in zip(heals, sides, strict=True):
        heal()
        machine.start()
        world.run(3)
    return world, third, *sides


def test_requests_for_a_value_do_not_multiply_while_datacenters_wait_for_an_operator():
    world, *_ = two_lost_logs()
    before = world.counts["log_merge_conflicts"]
    world.run(20 * 2 * world.delay_us / 1e6)
    assert world.counts["log_merge_conflicts"] - before <= 21 * 3  # one for each round trip and datacenter


@pytest.mark.parametrize("chosen", [0, 1])
def test_a_third_datacenter_does_not_choose_between_two_that_have_lost_their_logs(chosen):
    world, third, *sides = two_lost_logs()
    assert world.run(15, lambda: all(map(waits_for_operator, (third, *sides))))
    assert [stored(machine, machine.datacenter) for machine in sides] == [b"new", b"new"]
    third.happen(third._life, third.node.decide, Decide(leader=sides[chosen].member))
    world.run(5)
    settled(world)
    assert stored(third, sides[chosen].datacenter) == b"new"


@pytest.mark.parametrize("is_same_epoch", [False, True])
def test_a_rollback_is_noticed_from_the_values_of_an_unfinished_catch_up(is_same_epoch):
    world, one, other = datacenters(limits=SHORT_LOG)
    settled(world)
    heal = isolate(one)
    keys, disks = one.store.snapshot(), one.files()
    if is_same_epoch:
        FAULTS["kill"](world, one)()
    write(one, "SET a lost", "MSET " + " ".join(f"b{number} v" for number in range(80)))
    overflow(one)
    heal()
    copy_until(other, "a")
    one.kill()
    heal = isolate(one)
    assert not stored(other, "b9")
    one.store.keys, one.disks = keys, disks
    one.start()
    write(one, *["INCR after"] * 30)
    heal()
    world.run(5)
    settled(world)
    assert [stored(one, "a"), stored(other, "after")] == [b"lost", b"30"]


@pytest.mark.usefixtures("entries_without_results")
def test_a_replaced_datacenter_does_not_answer_for_a_rename_that_only_a_third_one_has():
    world, one, skipping, third = datacenters(3)
    write(one, "SET {k}new new", "SET k old")
    settled(world)
    heal = partition(world, [skipping.member], is_one_way=True)
    write(skipping, "SET {k}new concurrent")
    write(one, "RENAME {k}new k")
    assert world.run(1, lambda: stored(third, "k") == b"new")
    restart = FAULTS["new_machine"](world, one)
    world.run(0.2)
    assert stored(skipping, "k") == b"old"
    heal()
    restart()
    world.run(5)
    settled(world)
    assert stored(one, "k") == b"new"


@pytest.mark.usefixtures("entries_without_results")
def test_a_restored_datacenter_answers_for_a_rename_that_both_others_have_skipped():
    world, one, *others = datacenters(3)
    write(one, "SET {k}new new", "SET k old")
    settled(world)
    heal = partition(world, [machine.member for machine in others], [one.member], is_one_way=True)
    for machine in others:
        write(machine, "SET {k}new concurrent")
    write(one, "RENAME {k}new k", "SET filler v")
    keys, disks = one.store.snapshot(), one.files()
    write(one, "SET lost v")
    world.run(0.2)
    one.kill()
    one.store.keys = keys
    one.restore(disks)
    heal()
    one.start()
    with mock.patch.object(Shipper, "ship"):  # only a catch-up delivers their requests
        assert world.run(5, lambda: stored(one, "lost"))
    world.run(5)
    settled(world)
    assert [stored(one, "k"), stored(one, "lost")] == [b"new", b"v"]


@pytest.mark.parametrize("arrives_first", ["page", "entry"])
def test_a_write_is_not_repeated_on_a_copied_value_whose_marks_are_lost(arrives_first, monkeypatch):
    world, one, other = datacenters()
    settled(world)
    keys, disks = other.store.snapshot(), other.files()
    write(other, "MSET " + " ".join(f"b{number} v" for number in range(80)))
    world.run(0.2)
    other.kill()
    write(one, "INCR a")
    other.store.keys = keys
    other.restore(disks)
    other.start()
    copy_until(other, "b3")
    other.kill()
    other.disks = {}
    other.start()
    with monkeypatch.context() as slow:
        slow.setattr(*((Shipper, "ship") if arrives_first == "page" else (Supplier, "next_job")), lambda *_: None)
        assert not world.run(3, lambda: b"2" in (stored(one, "a"), stored(other, "a")))
    world.run(3)
    settled(world)
    assert [stored(one, "a"), stored(other, "b9")] == [b"1", b"v"]


def waits_for_operator(machine):
    return any(row.gives_up for row in recovery_rows(machine.node))


def orphaned_floor(*unsent):
    """`one` copies `a` from a source without a log, which is then restored. `third` has lost its log too."""
    world, one, source, third = datacenters(3)
    write(source, "SET a old", "MSET " + " ".join(f"b{number} v" for number in range(80)))
    settled(world)
    keys, disks = source.store.snapshot(), source.files()
    one.kill()
    write(third, "SET c v")
    world.run(0.3)
    source.kill()
    write(third, *unsent)
    third.kill()
    source.start()
    write(source, "SET a new", "SET filler v")
    source.kill()
    source.disks, third.disks = {}, {}
    source.start()
    one.start()
    with mock.patch.object(rounds, "PAGES_AHEAD", 1):
        assert world.run(5, lambda: stored(one, "a") == b"new")
    world.run(0.01)
    source.kill()
    source.store.keys = keys
    source.restore(disks)
    third.start()
    world.run(4)
    source.start()
    return world, one, third


def test_a_copied_value_whose_source_has_lost_it_is_not_replaced_without_an_operator():
    world, one, third = orphaned_floor("SET d v", "SET filler v")
    assert world.run(15, lambda: waits_for_operator(one))
    assert [stored(one, "a"), stored(third, "d")] == [b"new", b"v"]
    one.happen(one._life, one.node.decide, Decide(leader=third.member))
    world.run(8)
    settled(world)
    assert not leader(one).exchange.catch_up.floors.spread()


def test_a_copied_value_whose_source_has_lost_it_wins_against_a_lower_floor():
    world, one, third = orphaned_floor()
    world.run(8)
    settled(world)
    assert [stored(third, "a"), stored(one, "c")] == [b"new", b"v"]


def test_a_page_meets_the_marks_of_a_copied_value_that_the_window_has_dropped():
    _, one, _ = orphaned_floor()
    exchange = leader(one).exchange
    place = exchange.shippers[-1].remote.place
    seen = exchange._positions.now(place)
    exchange.history._begin(exchange._copy.log.last)
    while not exchange._copy.log.index(exchange._copy.log.last):
        pass
    with pytest.raises(StopIteration) as done:
        next(exchange.history.look_up(place, seen, [b"a"], None, is_page=True))
    assert done.value.value[b"a"].unseen(seen)


@pytest.mark.usefixtures("entries_without_results")
def test_a_restored_datacenter_gets_the_result_of_its_lost_rename_from_a_third_one():
    world, one, skipping, third = datacenters(3)
    write(one, "SET {k}new new", "SET k old")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    heal = partition(world, [skipping.member], is_one_way=True)
    partition(world, [third.member], [one.member], is_one_way=True)
    write(skipping, "SET {k}new concurrent")
    write(one, "RENAME {k}new k")
    world.run(0.2)
    one.kill()
    assert [stored(skipping, "k"), stored(third, "k")] == [b"old", b"new"]
    one.store.keys = keys
    one.restore(disks)
    heal()
    heal = partition(world, [one.member], [third.member])
    with mock.patch.object(Supplier, "next_job", lambda *_: None):
        one.start()
        assert world.run(1, lambda: any(row.is_remote for row in recovery_rows(one.node)))
        world.run(0.3)
        assert leader(one).exchange.catch_up.source == skipping.datacenter
        heal()
        world.run(0.4)
    world.run(5)
    settled(world)
    assert stored(one, "k") == b"new"


def test_a_rollback_is_noticed_from_a_later_origin_of_the_shard():
    world, one, holder, third = datacenters(3)
    write(one, "SET before v")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    third.kill()
    write(one, "SET a lost", "SET filler v")
    world.run(0.3)
    one.kill()
    one.disks = {}
    with mock.patch.object(catch_up.CatchUp, "_choose"):
        one.start()
        third.start()
        write(holder, "SET filler v")
        world.run(2)  # `third` gets entries of the new origin, and none of the old one
        one.kill()
        write(holder, "SET filler v")
        world.run(1)
    holder.kill()
    holder.disks = {}
    one.store.keys, one.disks = keys, disks
    one.start()
    write(one, "SET after v")
    world.run(3)
    holder.start()
    world.run(8)
    settled(world)
    assert [stored(third, "a"), stored(holder, "after")] == [b"lost", b"v"]


def test_a_catch_up_starts_again_if_the_shard_notices_its_rollback_meanwhile():
    world, one, source, holder = datacenters(3, limits=SHORT_LOG)
    write(one, "SET before v")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    source.kill()
    write(one, "SET lost v")
    world.run(0.3)
    one.kill()
    heal = isolate(holder)
    source.start()
    overflow(source)
    one.store.keys, one.disks = keys, disks
    next_job = Supplier.next_job

    def unless_source(self, clock):
        return None if self._env.me == source.member else next_job(self, clock)

    with (
        mock.patch.object(Supplier, "next_job", unless_source),
        mock.patch.object(Peering, "_is_meeting", property(lambda self: self._env.me == one.member)),
    ):
        one.start()
        assert world.run(1, lambda: leader(source).exchange._supplier._scans)
        heal()
        assert world.run(1.5, lambda: stored(source, "lost"))
    world.run(3)
    settled(world)
    assert stored(one, "lost") == b"v"


def test_a_rollback_is_noticed_from_entries_that_are_not_merged_yet():
    world, one, other = datacenters()
    write(one, "SET before v")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    with mock.patch.object(leader(other).exchange, "release", list):
        write(one, "SET lost v")
        world.run(0.3)
        one.kill()
        one.store.keys, one.disks = keys, disks
        one.start()
        world.run(1)
    world.run(3)
    settled(world)
    assert stored(one, "lost") == b"v"


def test_an_entry_brings_back_no_deleted_key_during_a_scan_of_all_keys():
    world, one, writer, source = datacenters(3)
    write(one, "SET before v")
    settled(world)
    one.kill()
    write(writer, "SET k v")
    world.run(0.3)
    write(source, "DEL k", "SET filler v")
    world.run(0.3)
    source.kill()
    source.disks = {}
    source.start()
    world.run(1)
    release, missing = Peering.release, catch_up.CatchUp._missing

    def behind_scans(self):
        own = self.catch_up._round
        return release(self) if self._env.me != one.member or (own and own.is_full and len(own.passes) == 1) else []

    def at_source(self, shipper, *others):
        return missing(self, shipper, *others) if shipper.remote.datacenter == source.datacenter else {}

    with (
        mock.patch.object(Peering, "release", behind_scans),
        mock.patch.object(catch_up.CatchUp, "_missing", at_source),
    ):
        one.start()
        world.run(3)
    settled(world)
    assert stored(one, "k") is None


@pytest.mark.usefixtures("entries_without_results")
def test_a_request_for_a_value_is_answered_if_a_catch_up_from_a_third_datacenter_passes_over_it():
    world, writer, asker, third = datacenters(3)
    write(writer, "SET {k}new new", "SET k old")
    settled(world)
    with mock.patch.object(leader(writer).exchange, "hold"):
        write(asker, "SET filler v")
        world.run(0.3)
        asker.kill()
    asker.disks = {}
    write(writer, "RENAME {k}new k")
    with mock.patch.object(catch_up.CatchUp, "_choose"):
        world.run(4)
    (source,) = (one for one in leader(writer).exchange.shippers if one.remote.datacenter == third.datacenter)
    with mock.patch.object(Supplier, "next_job", return_value=None):
        leader(writer).exchange.catch_up._start(catch_up.Mode.MERGES, [source])
        asker.start()
        world.run(1.5)
    assert stored(asker, "k") == b"old"
    world.run(2)
    assert stored(asker, "k") == b"new"


@pytest.mark.usefixtures("entries_without_results")
def test_two_datacenters_that_have_skipped_a_rename_do_not_undo_it_while_its_writer_is_absent():
    world, writer, *others = datacenters(3, limits=SHORT_LOG)
    write(writer, "SET {k}new new", "SET k old")
    settled(world)
    with mock.patch.object(leader(writer).exchange, "release", list):
        write(others[0], "SET {k}new concurrent")
        world.run(0.3)
        write(writer, "RENAME {k}new k")
        world.run(0.3)
        writer.kill()
    world.run(6)
    overflow(*others)
    writer.start()
    world.run(3)
    settled(world)
    assert stored(writer, "k") == b"new"


@pytest.mark.parametrize("count", [2, 3])
def test_keys_that_a_wrong_clock_has_expired_return_from_another_datacenter(count):
    world, one, *_ = datacenters(count)
    write(one, *(f"SET k{number} v EX 100" for number in range(20)))
    settled(world)
    one.clock_offset_us = 120_000_000
    one.store.execute([b"SCAN", b"0"], one.wall_us() // 1000)  # Redis expires keys in the background
    world.run(1)
    one.clock_offset_us = 0
    world.run(5)
    settled(world)
    assert [stored(one, f"k{number}") for number in range(20)] == [b"v"] * 20


@pytest.mark.usefixtures("entries_without_results")
def test_a_catch_up_does_not_undo_a_rename_that_its_source_has_skipped_in_a_conflict():
    world, one, other = datacenters()
    write(one, "SET {k}new later")
    settled(world)
    exchange = leader(one).exchange
    with mock.patch.object(exchange, "release", list):
        write(other, "SET k earlier")
        write(one, "RENAME {k}new k")
        world.run(0.3)
        exchange.catch_up._start(catch_up.Mode.MERGES, exchange.shippers)
        world.run(0.5)
    settled(world)
    assert stored(one, "k") == b"later"
