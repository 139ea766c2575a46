"""A replica starts from a copy of its disk that has writes which it had answered without a majority."""

import copy

import pytest

from tests.sim.log.runs import FAULTS, ask, differences, partition, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.unit.replication.log.test_recovery import QUORUM, SHORT_LOG


def isolate(world, machine):
    heal = partition(world, [machine.member])
    world.run(3)
    return heal


def snapshot(machine):
    """Return the function that restarts the machine from its present files and keys."""
    files, store = machine.files(), copy.deepcopy(machine.store)

    def restore():
        machine.kill()
        machine.restore(files)
        machine.store = store
        machine.start()

    return restore


@pytest.mark.parametrize("is_old", [False, True])
def test_writes_from_before_and_after_a_restore_are_merged_once(is_old):
    world = started(limits=SHORT_LOG) if is_old else started()
    leader, other, victim = leader_first(world)
    heal = isolate(world, victim)
    assert ask(victim, "INCR", "n") == 1
    restore = snapshot(victim)
    for _ in range(5):
        ask(victim, "INCR", "n")
    heal()
    settle(world)
    for _ in range(40 * is_old):  # the leader forgets the origin and the entries of that hand-over
        FAULTS["kill"](world, other)()
        settle(world)
        ask(other, "INCR", "restarts", **QUORUM)
    heal = isolate(world, victim)
    restore()
    world.run(3)
    assert ask(victim, "INCRBY", "n", 100) == 101
    heal()
    settle(world)
    assert stored(leader, "n") == b"106" and differences(world) == []


@pytest.mark.parametrize("overflows", [False, True])
def test_a_replica_that_moves_to_another_disk_during_a_partition_keeps_its_writes(overflows):
    world = started(limits=SHORT_LOG)
    leader, _, victim = leader_first(world)
    heal = isolate(world, victim)
    assert ask(victim, "INCR", "n") == 1
    snapshot(victim)()
    for _ in range(80 * overflows):
        ask(leader, "INCR", "other")
    world.run(3)
    assert (replica_of(leader).copy.log.first > replica_of(victim).copy.log.last) == overflows
    heal()
    settle(world)
    assert stored(leader, "n") == b"1" and differences(world) == []


def test_a_copied_value_does_not_replace_the_result_of_its_own_merge():
    world = started(limits=SHORT_LOG)
    leader, _, victim = leader_first(world)
    heal = isolate(world, victim)
    assert ask(leader, "INCRBY", "n", 10) == 10
    world.run(1)
    assert ask(victim, "INCR", "n") == 1
    restore = snapshot(victim)
    heal()
    settle(world)
    heal = isolate(world, victim)
    for _ in range(80):  # the merge moves from the log to the table of changed keys
        ask(leader, "INCR", "other")
    restore()
    world.run(3)
    heal()
    settle(world)
    assert stored(leader, "n") == b"11" and differences(world) == []


@pytest.mark.parametrize("is_rival_whole", [False, True])
def test_an_old_datastore_ranks_by_its_own_position_although_its_log_has_unmerged_writes(is_rival_whole):
    """No log reaches back to the snapshots. The replica with the longest log has the older one."""
    world = started(limits=SHORT_LOG)
    older, newer, third = machines = leader_first(world)
    snapshots = {older: older.store.snapshot(), third: third.store.snapshot()}
    ask(older, "SET", "k", "v", **QUORUM)
    settle(world)
    snapshots[newer] = newer.store.snapshot()
    for machine in newer, third:
        for _ in range(80):
            ask(older, "INCR", "filler", **QUORUM)
        isolate(world, machine)
    for machine in (older, third) if is_rival_whole else machines:
        assert ask(machine, "INCR", f"alone at {machine.member}") == 1
    for machine in machines:
        machine.kill()
        machine.store.keys = snapshots[machine]
    world.cut.clear()
    world.run(0.1)
    world.start()
    settle(world)
    assert stored(older, "k") == b"v" and differences(world) == []
    assert replica_of(newer).copy.ballot.has_lost_writes
