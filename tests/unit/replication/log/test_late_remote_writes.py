"""A write that reaches its leader late does not undo a later write in another datacenter."""

import pytest

from tests.sim.log.datacenters import call, datacenter_of, datacenters, settled
from tests.sim.log.runs import partition
from tests.sim.log.scripts import delay_overwrites, stored

LATER = [("INCR k", b"11"), ("SET k 7", b"7"), ("DEL k", None), ("APPEND k 3", b"103")]


def with_followers(count):
    world, *_ = datacenters(count, racks=3)
    leaders = [world.leader_of(shard) for shard in world.shards]
    followers = {one.datacenter: one for one in world.machines.values() if one not in leaders}
    call(leaders[0], "SET", "k", 1)
    settled(world)
    return world, followers["dc1"], followers["dc2"]


@pytest.mark.parametrize(("count", "delay_s"), [(2, 0.005), (3, 0.005), (2, 0.15)])
@pytest.mark.parametrize(("later", "value"), LATER)
def test_a_set_from_an_outbox(count, delay_s, later, value):
    world, near, remote = with_followers(count)
    end = delay_overwrites(near)
    call(near, "SET", "k", 10, level="DC_ONE")
    world.run(0.002)
    call(remote, *later.split())
    world.run(delay_s)
    end()
    settled(world)
    assert stored(near, "k") == value


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("gap_s", [0.005, 0.15])
def test_two_late_sets_keep_the_order_of_their_replies(order, gap_s):
    world, *machines = with_followers(3)
    ends = [delay_overwrites(one) for one in machines]
    for one in machines:
        call(one, "SET", "k", one.datacenter, level="DC_ONE")
        world.run(0.003)
    for end in ends[::order]:
        end()
        world.run(gap_s)
    settled(world)
    assert stored(machines[0], "k") == b"dc2"


@pytest.mark.parametrize(("later", "value"), LATER)
def test_a_write_from_an_isolated_node(later, value):
    world, near, remote = with_followers(2)
    others = [one for one in datacenter_of(world, near) if one != near.member]
    end_link = partition(world, datacenter_of(world, near))
    end_isolation = partition(world, [near.member], others)
    world.run(3)
    call(near, "SET", "k", 10, level="DC_ONE")
    call(remote, *later.split())
    end_isolation()
    world.run(3)
    end_link()
    settled(world)
    assert stored(near, "k") == value


def test_a_set_replaces_what_it_has_seen_of_a_datacenter_whose_clock_is_ahead():
    world, near, remote = with_followers(2)
    for member in datacenter_of(world, remote):
        world.machines[member].clock_offset_us += 600_000
    world.run(3)
    for number in range(100):
        call(remote, "SET", "k", number)
    world.run(0.3)
    call(near, "SET", "k", "last", level="DC_ONE")
    settled(world)
    assert stored(remote, "k") == b"last"


@pytest.mark.parametrize("levels", [("DC_QUORUM", "DC_QUORUM"), ("DC_QUORUM", "DC_ONE"), ("DC_ONE", "DC_QUORUM")])
def test_the_later_write_wins_after_all_clocks_were_set_back(levels):
    world, busy, quiet = datacenters(2)
    call(busy, "SET", "k", 1)
    settled(world)
    for machine in (busy, quiet):
        machine.clock_offset_us -= 120_000_000
    world.run(3)
    end = partition(world, [busy.member])
    for _ in range(20):
        call(busy, "INCR", "other")
    for machine, level in zip((busy, quiet), levels, strict=True):
        call(machine, "SET", "k", machine.datacenter, level=level)
        world.run(1)
    end()
    settled(world)
    assert stored(busy, "k") == b"dc2"


@pytest.mark.parametrize("order", [1, -1])
def test_the_whole_value_of_a_conflict_does_not_undo_an_isolated_nodes_write(order):
    world, near, _ = with_followers(2)
    leaders = [world.leader_of(shard) for shard in world.shards]
    end = partition(world, [near.member])
    world.run(3)
    call(near, "RPUSH", "list", "isolated", level="DC_ONE")
    for leader in leaders[::order]:
        call(leader, "RPUSH", "list", leader.datacenter)
    world.run(1)
    end()
    settled(world)
    assert sorted(stored(near, "list")) == [b"dc1", b"dc2", b"isolated"]
