"""A datacenter loses the source of its full sync, in the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.datacenters import settled
from tests.sim.log.runs import FAULTS, ask, partition, started
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import write

KEYS = [f"k{number}" for number in range(200)]


def syncing(remote, empty):
    """Return the world and its machines when the last `empty` of them have copied a part of the keys."""
    world = started(0, 1, remote=remote, delay_ms=10)
    machines = list(world.machines.values())
    write(machines[0], *(f"SET {key} v" for key in KEYS))
    settled(world)
    for end in [FAULTS["new_machine"](world, one) for one in machines[-empty:]]:
        end()
    assert world.run(5, lambda: all(map(keys_of, machines[-empty:])))
    return world, machines


def keys_of(machine):
    return {key for key in KEYS if stored(machine, key)}


def elect(machine):
    (row,) = recovery_rows(machine.node)
    assert "its full sync is unfinished" in row.reason and row.nodes == (f"{machine.datacenter}/r0/0",)
    machine.happen(machine._life, machine.node.decide, Decide(leader=machine.member))


def test_neither_side_serves_before_an_order_if_the_source_returns_empty():
    world, (source, new) = syncing([(1, 1)], 1)
    FAULTS["new_machine"](world, source)()
    world.run(6)
    copied = keys_of(new)
    assert 0 < len(copied) < len(KEYS)
    assert all("nothing was executed" in ask(one, "GET", min(copied)).text for one in (source, new))
    elect(new)
    settled(world)
    assert keys_of(source) == keys_of(new) == copied and ask(source, "INCR", "n") == 1


def test_a_source_that_has_started_empty_behind_a_cut_link_ends_the_sync_only_by_an_order():
    world, (source, new) = syncing([(1, 1)], 1)
    heal = partition(world, [source.member])
    FAULTS["new_machine"](world, source)()
    world.run(4)
    write(source, "SET later v")
    heal()
    world.run(6)
    copied = keys_of(new)
    assert 0 < len(copied) < len(KEYS) and not keys_of(source) and not stored(new, "later")
    elect(new)
    settled(world)
    assert keys_of(source) == keys_of(new) == copied and stored(source, "later") == stored(new, "later") == b"v"


def test_the_sync_continues_from_a_third_datacenter_without_an_order():
    world, (source, third, new) = syncing([(1, 1), (1, 1)], 1)
    FAULTS["new_machine"](world, source)()
    settled(world)
    assert keys_of(source) == keys_of(third) == keys_of(new) == set(KEYS)


def test_an_empty_datacenter_does_not_end_the_sync_while_the_source_is_away():
    world, (source, third, new) = syncing([(1, 1), (1, 1)], 2)
    restart = FAULTS["kill"](world, source)
    FAULTS["new_machine"](world, third)()
    world.run(6)
    assert all("nothing was executed" in ask(one, "GET", "k0").text for one in (third, new))
    restart()
    settled(world)
    assert keys_of(source) == keys_of(third) == keys_of(new) == set(KEYS)


@pytest.mark.parametrize("first", [1, 2])
def test_two_datacenters_with_a_part_of_the_keys_end_with_the_keys_of_both(first):
    world, machines = syncing([(1, 1), (1, 1)], 2)
    FAULTS["new_machine"](world, machines[0])()
    world.run(6)
    copied = keys_of(machines[1]) | keys_of(machines[2])
    assert len(copied) < len(KEYS)
    for machine in (machines[first], machines[3 - first]):
        elect(machine)
        world.run(3)
    settled(world)
    assert [keys_of(one) for one in machines] == [copied] * 3
