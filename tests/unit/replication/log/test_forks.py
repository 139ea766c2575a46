"""A datacenter is rolled back, and writes before it notices that. In the simulator."""

import math
from copy import deepcopy
from unittest import mock

import pytest

from dynomite_mp.replication.datacenters import catch_up
from dynomite_mp.replication.datacenters.exchange import Peering
from tests.kit.operations import Transaction
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import FAULTS, send
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, write

pytestmark = pytest.mark.usefixtures("both_kinds_of_entries")


def rename_to(machine, key, value):
    """If the entry has no result, each other datacenter asks for it."""
    commands = (b"SET", b"{%b}new" % key, value), (b"RENAME", b"{%b}new" % key, key)
    send(machine, Transaction(commands), "DC_QUORUM", lambda *_: None)


def copy_of(machine):
    return machine.store.snapshot(), machine.files()


def start_new_history(one, copy, holder):
    """Start a killed machine from the copy while the holder of its lost writes is partitioned. Return `heal`."""
    world = one.world
    heal = isolate(holder)
    one.store.keys, one.disks = copy
    one.start()
    world.run(2.3)
    write(one, *(f"SET new{number} v" for number in range(15)))
    world.run(1)
    return heal


def heal_slowly(world, heal, *, is_late):
    """`is_late`: the entries arrive long before any shard looks at another one's changed keys."""
    with mock.patch.object(catch_up, "has_notice", (lambda *_: False) if is_late else catch_up.has_notice):
        heal()
        world.run(2)
    world.run(2)
    settled(world)


@pytest.mark.parametrize("is_late", [False, True])
def test_the_answer_to_a_request_from_the_lost_history_deletes_no_key(is_late):
    world, one, other, holder = datacenters(3)
    settled(world)
    isolate(other)
    copy = copy_of(one)
    rename_to(one, b"key", b"lost")
    assert world.run(1, lambda: stored(holder, "key"))
    world.cut.clear()
    one.kill()
    heal = start_new_history(one, copy, holder)
    heal_slowly(world, heal, is_late=is_late)
    assert [stored(machine, "key") for machine in (one, other, holder)] == [b"lost"] * 3


@pytest.mark.parametrize("is_late", [False, True])
def test_a_whole_value_of_the_new_history_undoes_no_lost_write(is_late):
    world, one, other, holder = datacenters(3)
    settled(world)
    isolate(other)
    rename_to(one, b"key", b"old")
    world.run(1)
    copy = copy_of(one)
    write(one, "SET key lost")
    world.run(1)
    one.kill()
    world.cut.clear()
    heal = start_new_history(one, copy, holder)
    assert stored(other, "key") == b"old"
    heal_slowly(world, heal, is_late=is_late)
    assert [stored(machine, "key") for machine in (one, other, holder)] == [b"lost"] * 3


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("is_same_epoch", [False, True])
@pytest.mark.parametrize("new_writes", [3, 30])
def test_a_rollback_is_noticed_after_the_shard_has_taken_a_new_origin(count, is_same_epoch, new_writes):
    world, one, *others = datacenters(count)
    settled(world)
    copy = copy_of(one)
    if is_same_epoch:
        FAULTS["kill"](world, one)()
    write(one, *(f"SET lost{number} v" for number in range(10)))
    settled(world)
    one.kill()
    heal = isolate(one)
    one.store.keys, one.disks = copy
    one.start()
    world.run(2.3)
    write(one, *(f"SET new{number} v" for number in range(new_writes)))
    restart = FAULTS["kill"](world, one)
    for disk in one.disks.values():
        disk.is_copy = True
    restart()
    world.run(2.3)
    heal()
    world.run(2)
    settled(world)
    assert {stored(machine, key) for machine in (one, *others) for key in ("lost0", "lost9", "new0", "new2")} == {b"v"}


@pytest.mark.parametrize("is_restored", [False, True], ids=["lost", "restored"])
@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.parametrize("new_writes", [3, 30])
def test_the_receivers_notice_a_rollback_of_a_datacenter_that_never_does(is_restored, restarts, new_writes):
    world, one, other, holder = datacenters(3)
    write(one, "SET gone v")
    settled(world)
    copy, second_copy = copy_of(one), copy_of(one)
    isolate(other)
    for _ in range(restarts):
        FAULTS["kill"](world, one)()
    write(one, "DEL gone", *(f"SET lost{number} v" for number in range(10)))
    assert world.run(3, lambda: stored(holder, "lost9"))
    one.kill()
    world.cut.clear()
    heal = isolate(holder)
    one.store.keys, one.disks = copy
    one.start()
    world.run(2.3)
    write(one, *(f"SET new{number} v" for number in range(new_writes)))
    assert world.run(3, lambda: stored(other, f"new{new_writes - 1}"))
    one.kill()
    heal()
    if is_restored:
        one.store.keys = second_copy[0]
        one.restore(second_copy[1])
        one.start()
    world.run(8)
    for machine in (other, holder, one)[: 2 + is_restored]:
        assert [stored(machine, key) for key in ("gone", "lost0", "lost9", "new0", "new2")] == [None, *[b"v"] * 4]


def roll_back(machine, copy):
    machine.kill()
    machine.store.keys, machine.disks = deepcopy(copy)
    machine.start()


@pytest.mark.parametrize("is_same_epoch", [False, True])
@pytest.mark.parametrize("new_writes", [0, 5])
def test_an_entry_of_the_lost_history_arrives_after_the_first_comparison(is_same_epoch, new_writes):
    """With new writes, it arrives just before them, so no heartbeat has named it yet."""
    world, one, other = datacenters(2)
    settled(world)
    copy = copy_of(one)
    if is_same_epoch:
        roll_back(one, copy)
    delayed, hold = [], Peering.hold

    def holding(exchange, asked):
        is_lost = asked.sender == one.member and asked.request.timestamp <= lost_us
        if is_lost or (delayed and asked.sender == one.member):
            delayed.append((exchange, asked))
        else:
            hold(exchange, asked)

    lost_us = math.inf
    with mock.patch.object(Peering, "hold", holding):
        write(one, "INCR lost")
        world.run(1)
        lost_us = max(asked.request.timestamp for _, asked in delayed)
        roll_back(one, copy)
        world.run(0.5)
        write(one, *["INCR new"] * new_writes)
        world.run(0.5)
    for exchange, asked in delayed:
        if new_writes or asked.request.timestamp <= lost_us:
            hold(exchange, asked)
    world.run(3)
    settled(world)
    assert [stored(machine, "lost") for machine in (one, other)] == [b"1"] * 2
    assert [int(stored(machine, "new") or 0) for machine in (one, other)] == [new_writes] * 2


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("rollbacks", [1, 2])
def test_a_write_is_merged_once_if_a_rollback_undoes_the_renewal_of_its_origin(count, rollbacks):
    world, one, *others = datacenters(count)
    settled(world)
    copy = copy_of(one)
    write(one, "RPUSH list lost")
    settled(world)
    for number in range(rollbacks + 1):
        heal = isolate(one)
        roll_back(one, copy)
        world.run(2.3)
        write(one, "INCR counter", f"RPUSH list{number} v")
        copy = copy_of(one)
        heal()
        world.run(3)
        write(one, "INCR later")
        settled(world)
    for machine in (one, *others):
        assert [stored(machine, key) for key in ("list", "list0", "list1")] == [[b"lost"], [b"v"], [b"v"]]
        assert [int(stored(machine, key)) for key in ("counter", "later")] == [rollbacks + 1] * 2
