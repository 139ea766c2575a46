"""A shard loses an epoch of which another datacenter has the entries, in the simulator."""

import pytest

from tests.sim.log.runs import ask, partition, send, settle
from tests.sim.log.scripts import stored
from tests.sim.log.world import World
from tests.unit.replication.log.test_recovery import QUORUM, replace_disk


def started(racks, datacenters):
    world = World(1, racks, remote=[(1, 1)] * (datacenters - 1), delay_ms=10)
    world.start()
    settle(world)
    return world, world.leader_of(world.shards[0])


def values(world, key):
    return {stored(one, key) for one in world.machines.values()}


@pytest.mark.parametrize("datacenters", [2, 3])
@pytest.mark.parametrize("writes_alone", [False, True])
def test_the_survivor_of_a_partition_sends_the_writes_that_only_it_has(datacenters, writes_alone):
    world, survivor = started(3, datacenters)
    lost = [one for one in world.machines.values() if one.datacenter == "dc1" and one is not survivor]
    assert ask(survivor, "INCR", "both", **QUORUM) == 1
    settle(world)
    partition(world, [survivor.member], [one for one in world.machines if one != survivor.member], is_one_way=True)
    send(lost[0], (b"INCR", b"retried"), "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: stored(survivor, "retried"))
    partition(world, [survivor.member])
    send(survivor, (b"INCR", b"uncommitted"), "DC_ONE", lambda *_: None)
    world.run(3)
    if writes_alone:
        assert [ask(survivor, "INCR", key, level="DC_ONE") for key in ("alone", "both")] == [1, 2]
    assert [ask(lost[0], "INCR", key, **QUORUM) for key in ("majority", "both")] == [1, 2]
    world.run(1)
    for machine in lost:
        replace_disk(machine)
    world.cut.clear()
    for machine in lost:
        machine.start()
    world.run(5)
    settle(world)
    assert values(world, "uncommitted") == values(world, "majority") == values(world, "retried") == {b"1"}
    assert (values(world, "alone"), values(world, "both")) == (({b"1"}, {b"3"}) if writes_alone else ({None}, {b"2"}))


@pytest.mark.parametrize("datacenters", [2, 3])
@pytest.mark.parametrize("rounds", [1, 4])
def test_a_leader_that_has_lost_its_log_repeats_no_delivered_write_and_sends_its_new_ones(datacenters, rounds):
    world, survivor = started(2, datacenters)
    other = next(one for one in world.machines.values() if one.datacenter == "dc1" and one is not survivor)
    for count in range(1, rounds + 1):
        assert ask(survivor, "INCR", "delivered", **QUORUM) == count
        settle(world)
        other.kill()
        world.run(3)
        assert ask(survivor, "INCR", f"alone:{count}", level="DC_ONE") == 1
        survivor.kill()
        survivor.disks = {}
        other.start()
        replace_disk(other)
        for machine in survivor, other:
            machine.start()
        world.run(5)
        assert ask(survivor, "INCR", "later", **QUORUM) == count
        world.run(5)
        settle(world)
        assert values(world, "delivered") == values(world, "later") == {b"%d" % count}
        assert values(world, f"alone:{count}") == {b"1"}
