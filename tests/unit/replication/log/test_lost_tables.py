"""A leader has lost its table of changed keys while another datacenter's writes are due, in the simulator."""

import pytest

from dynomite_mp.replication.datacenters import supplier
from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.merger import WHOLE
from dynomite_mp.replication.log.entry_log import UNLIMITED
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import FAULTS, send, started
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, leader, overflow, write


def test_a_later_catch_up_does_not_hide_that_a_fill_has_lost_its_marks():
    world = started(0, 1, remote=[(1, 1), (1, 1)], delay_ms=10)
    source, writer, new = world.machines.values()
    write(source, *(f"SET k{number} v" for number in range(20)))
    settled(world)
    world.delay_us = 80_000
    FAULTS["new_machine"](world, new)()
    assert world.run(3, lambda: leader(new) and leader(new).exchange.catch_up.holds_entries)
    world.run(0.07)
    world.stall([writer.member], [new.member], 1.5)
    for number in range(100):
        world.at(number * 2000, send, writer, (b"INCR", b"counter"), "DC_QUORUM", lambda *_: None)
    exchange, (replica,) = leader(new).exchange, new.node.replicas.values()
    assert exchange.catch_up.source == "dc1" and world.run(1, lambda: not exchange.is_filling)
    replica.copy.log.trim(replica.copy.log.last + 1, 0, 1)
    replica.copy.log.changes.reset(replica.copy.log.last)  # as at an overflow
    exchange.history.reset()
    logged = {leader(one).exchange.origin: UNLIMITED for one in (source, writer)}
    exchange.catch_up._start(Mode.MERGES, exchange.shippers[:1], logged)  # as after a notice
    world.run(2)
    settled(world)
    assert stored(new, "counter") == b"100"


def test_a_leader_without_the_backlog_hands_over_to_a_replica_that_has_it():
    world = started(0, 3, 1, SHORT_LOG, remote=[(3, 1)], delay_ms=10)
    firsts = [world.machines[shard.members[0]] for shard in world.shards]
    heal = isolate(firsts[0])
    for shard, machine in zip(world.shards, firsts, strict=True):
        write(machine, f"INCR {machine.datacenter}")
        overflow(machine)
        FAULTS["new_machine"](world, machine)()
        world.run(2)
        world.at(1e6, FAULTS["kill"](world, world.leader_of(shard)))
        world.run(2)
        assert world.leader_of(shard) is machine
    heal()
    world.run(7)
    settled(world)
    assert [stored(machine, key) for machine in firsts for key in ("dc1", "dc2")] == [b"1"] * 4


@pytest.mark.parametrize("later", [0, 1000])
@pytest.mark.parametrize("is_trimmed", [False, True])
@pytest.mark.usefixtures("entries_without_results")
def test_a_value_that_waits_for_a_skipped_write_does_not_undo_it_at_the_writer(is_trimmed, later):
    world = started(0, 1, remote=[(1, 1)], delay_ms=10)
    writer, other = world.machines.values()
    write(writer, "SET {a}old v", "SET {a}new stale")
    settled(world)
    exchange, (replica,) = leader(other).exchange, other.node.replicas.values()
    for shipper in exchange.shippers:  # its request for the result stays behind, as in a backlog
        shipper.ship = lambda *_: None
    send(other, (b"SET", b"{a}old", b"concurrent"), "DC_QUORUM", lambda *_: None)
    write(writer, "RENAME {a}old {a}new")
    assert world.run(1, lambda: b"{a}new" in replica.copy.missing.keys)
    for number in range(later):
        replica.copy.missing.add(b"later%d" % number, exchange.shippers[0].remote.place, replica.copy.log.last)
    replica.copy.log.index(replica.copy.log.last)
    replica.copy.log.changes.reset(replica.copy.log.last)  # as at an overflow
    if is_trimmed:
        replica.copy.log.trim(replica.copy.log.last + 1, 0, 1)
    write(other, "SET filler v")
    theirs = leader(writer).exchange
    theirs.catch_up._start(Mode.MERGES, theirs.shippers)
    world.run(2)
    assert stored(writer, "{a}new") == b"v"
    for shipper in exchange.shippers:
        del shipper.ship
    settled(world)
    assert stored(other, "{a}new") == b"v"


def test_the_floor_has_the_last_write_that_an_overflowed_table_has_lost():
    world = started(0, 1, remote=[(1, 1)], delay_ms=10)
    writer, other = world.machines.values()
    settled(world)
    other.kill()
    write(writer, "INCR earlier", "INCR count")
    exchange = leader(writer).exchange
    log, (shipper,) = exchange._copy.log, exchange.shippers
    log.index(log.last)
    log.changes.reset(log.last)  # as at an overflow
    assert exchange._positions.floor(shipper.remote.place)[exchange.origin] == log.number_of(log.last)


def lose_table(machine, *, is_trimmed):
    log = leader(machine)._copy.log
    log.index(log.last)
    log.changes.reset(log.last)  # as at an overflow
    if is_trimmed:
        log.trim(log.last + 1, 0, 1)


@pytest.mark.parametrize("page_keys", [2, 512])
@pytest.mark.parametrize("is_lost_early", [True, False], ids=["before the receiver asks", "after it has asked"])
def test_a_deleted_key_that_is_created_again_behind_the_scan_replaces_the_stale_one(
    monkeypatch, is_lost_early, page_keys
):
    monkeypatch.setattr(supplier, "PAGE_KEYS_FIRST", page_keys)
    world = started(0, 1, remote=[(1, 1)], delay_ms=40)
    source, other = world.machines.values()
    names = range(5)
    write(source, *(text for n in names for text in (f"SET c{n} 1000", f"RPUSH l{n} old", f"SET gone{n} v")))
    write(source, "SET kept v")
    settled(world)
    heal = isolate(other)
    write(source, *(f"DEL c{n} l{n} gone{n}" for n in names), "SET filler v")
    lose_table(source, is_trimmed=True)
    catch_up = leader(other).exchange.catch_up
    heal()
    assert world.run(3, lambda: catch_up._round and catch_up._round.passes and catch_up._round.passes[0].is_own)
    write(source, *(text for n in names for text in (f"INCR c{n}", f"RPUSH l{n} new")))
    assert is_lost_early or world.run(3, lambda: not catch_up._round.passes[0].is_own)
    lose_table(source, is_trimmed=False)
    settled(world)
    for machine in (source, other):
        found = [[stored(machine, f"{name}{n}") for name in ("c", "l", "gone")] for n in names]
        assert found == [[b"1", [b"new"], None]] * len(names)
        assert stored(machine, "kept") == b"v"


def skipping(count):
    """The second datacenter skips the first one's modifying writes, and its requests for the values stay behind."""
    world = started(0, 1, remote=[(1, 1)] * (count - 1), delay_ms=10)
    writer, other, *_ = machines = list(world.machines.values())
    write(writer, "SET count 1", "RPUSH list done")
    settled(world)
    exchange = leader(other).exchange
    exchange._positions.may_have_copied = lambda *_: True
    exchange.shippers[0].ship = lambda *_: None
    return world, exchange, *machines


def test_a_key_that_waits_for_a_value_is_not_sent_to_a_writer_that_has_found_it_missing():
    world, exchange, writer, other = skipping(2)
    write(writer, "LPOP list")
    world.run(0.1)
    del exchange._positions.may_have_copied
    write(writer, "RPUSH list new")
    world.run(0.1)
    del exchange.shippers[0].ship
    settled(world)
    assert stored(writer, "list") == stored(other, "list") == [b"new"]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_key_that_waits_for_a_value_is_not_sent_on_request(is_deleted):
    world, exchange, writer, other, third = skipping(3)
    for text in ("INCR count", "DEL count", "INCRBY count 2") if is_deleted else ("INCR count",):
        write(writer, text)
        world.run(0.1)
    theirs, place = leader(third).exchange, exchange._positions.place
    merge = theirs.merge

    def merge_and_ask(arrivals, *others):  # as after it has ignored a value of the second datacenter
        del theirs.merge
        merged = yield from merge(arrivals, *others)
        arrivals._merger.to_want[b"count"] = place, False, WHOLE
        return merged

    theirs.merge = merge_and_ask
    write(writer, "SET other v")
    world.run(0.2)
    assert "merge" not in vars(theirs) and stored(third, "count") == b"2"
    del exchange.shippers[0].ship, exchange._positions.may_have_copied
    settled(world)
    assert stored(writer, "count") == stored(other, "count") == b"2"


@pytest.mark.parametrize(
    ("before", "texts", "expected"),
    [
        ("RPUSH k a", ["PEXPIRE k 600", "LPOP k", "RPUSH k new"], ([b"new"], False)),
        ("RPUSH k a", ["EXPIRE k 5000", "LPOP k", "RPUSH k new"], ([b"new"], False)),
        ("SET k 100", ["PEXPIRE k 30", "", "INCR k", "EXPIRE k 5000"], (b"1", True)),
        ("SET k 100 PX 3200", ["INCR k", "", "INCR k"], (b"1", False)),
        ("SADD k revoked", ["PEXPIRE k 30", "", "SADD k new", "EXPIRE k 5000"], ({b"new"}, True)),
        ("SET k 100", ["INCR k"], (b"101", False)),
    ],
)
def test_a_key_stays_exact_if_only_the_other_side_has_lost_its_table(before, texts, expected):
    world = started(0, 1, remote=[(1, 1)], delay_ms=10)
    writer, other = world.machines.values()
    write(writer, before)
    assert world.run(1, lambda: stored(other, "k"))
    heal = isolate(other)
    for text in texts:
        write(writer, *filter(None, [text]))
        world.run(0 if text else 1.2)
    write(other, "SET filler v", "SET filler w")
    lose_table(other, is_trimmed=True)
    leader(writer).exchange.shippers[0].ship = lambda *_: None  # the copy comes before the writer's entries
    heal()
    assert world.run(3, lambda: stored(writer, "filler") and leader(writer).exchange.catch_up._round is None)
    del leader(writer).exchange.shippers[0].ship
    settled(world)
    assert [(stored(one, "k"), b"k" in one.store.keys.expiries) for one in (writer, other)] == [expected] * 2


@pytest.mark.parametrize("room_bytes", [0, 1000], ids=["the table has no room", "it has room"])
def test_full_disks_during_an_outage_cost_no_write(room_bytes, monkeypatch):
    world, one, other = datacenters()
    write(one, "SET deleted:dc1 v", "SET deleted:dc2 v")
    settled(world)
    heal = isolate(other)
    for machine in one, other:
        write(machine, f"INCR {machine.datacenter}", f"DEL deleted:{machine.datacenter}", *["SET filler v"] * 20)
        (disk,), log = machine.disks.values(), leader(machine)._copy.log
        first = log.first
        with monkeypatch.context() as patch:  # as in the real files, a full disk lowers the log's limit
            patch.setattr(disk.records("entries"), "first_within", lambda _, log=log: log.last)
            disk.fill(room_bytes)
            send(machine, (b"SET", b"filler", b"v"), "DC_QUORUM", lambda *_: None)
            world.run(2)
            assert (log.first > first) == bool(room_bytes)
        disk.fill(None)
        world.run(3)
    heal()
    settled(world)
    for machine in one, other:
        assert [stored(machine, key) for key in ("dc1", "dc2", "deleted:dc1", "deleted:dc2")] == [b"1"] * 2 + [None] * 2
