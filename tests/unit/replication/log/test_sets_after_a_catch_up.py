"""An outbox's SET reaches the leader after whole values from another datacenter. In the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import CatchingUp
from dynomite_mp.replication.datacenters.origins import UNNAMED_SEQ
from tests.sim.log.caches import cache_world
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import ask, settle
from tests.sim.log.scripts import delay_overwrites, stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, leader, overflow, write


def three_racks(limits=SHORT_LOG):
    """Return a world, its two leaders, and a follower of the first."""
    world, one, other = datacenters(racks=3, limits=limits)
    one, other = (
        next(own for own in world.machines.values() if own.member == replica.leader)
        for machine in (one, other)
        for replica in machine.node.replicas.values()
    )
    follower = next(own for own in world.machines.values() if own.datacenter == one.datacenter and own is not one)
    return world, one, other, follower


def set_aside_in(world):
    return b"".join(own[1] for own in world.counts if own[0] == "set aside")


def test_a_set_is_set_aside_if_the_whole_value_of_an_earlier_conflict_arrives_first():
    world, one, other, follower = three_racks()
    heal = isolate(other)
    write(one, "APPEND key a")
    write(other, "APPEND key b")
    world.run(0.5)
    delay_overwrites(follower)
    assert ask(follower, "SET", "key", "late") == b"OK"
    follower.kill()
    del follower.send
    heal()
    world.run(3)
    follower.start()
    world.run(3)
    settled(world)
    assert b"late" in set_aside_in(world)


def test_a_set_during_a_copy_of_all_keys_counts():
    world, one, other, follower = three_racks(None)
    write(one, *(f"SET k{number} v" for number in range(100)))
    settled(world)
    heal = isolate(other)
    write(other, "SET dropped v", "SET kept v")
    log = leader(other)._copy.log
    log.trim(log.last, 0, 1 << 30)
    heal()
    assert world.run(10, lambda: UNNAMED_SEQ in leader(one)._copy.origins, every_us=0)
    world.run(0.005)
    deliver = delay_overwrites(follower)
    assert ask(follower, "SET", "fresh", "v") == b"OK"
    assert leader(one).exchange.catch_up.state is CatchingUp.COPIES
    world.run(3)
    deliver()
    settled(world)
    assert (stored(other, "fresh"), set_aside_in(world)) == (b"v", b"")


@pytest.mark.parametrize("has_table", [False, True], ids=["all keys", "changed keys"])
def test_a_set_is_set_aside_if_a_catch_up_hides_its_order(has_table):
    world, one, other, follower = three_racks()
    write(one, "SET quiet old")
    settled(world)
    heal, keys = isolate(other), [b"quiet", b"earlier", b"deleted", b"counted", b"replaced"]
    write(other, "SET earlier v")
    delay_overwrites(follower)
    assert [ask(follower, "SET", key.decode(), "10") for key in keys] == [b"OK"] * len(keys)
    follower.kill()
    del follower.send
    write(other, "SET deleted v", "DEL deleted", "INCR counted")
    overflow(other)
    if not has_table:
        leader(other)._copy.log.changes.reset(0)
    heal()
    assert world.run(10, lambda: stored(one, "counted"))
    world.run(1)
    write(one, "SET replaced new")
    follower.start()
    world.run(3)
    settled(world)
    assert [key for key in keys if key in set_aside_in(world)] == keys[has_table:-1]
    assert stored(other, "quiet") == (b"10" if has_table else b"old")
    assert (stored(other, "deleted"), stored(other, "replaced")) == (None, b"new")


def test_a_cache_keeps_no_item_whose_order_a_copy_of_all_keys_hides():
    world = cache_world(0, 3, log_bytes=SHORT_LOG.log_bytes, recent_bytes=SHORT_LOG.recent_bytes)
    world.start()
    settle(world)
    *own, other = world.machines.values()
    (replica,) = own[0].node.replicas.values()
    one, follower, _ = sorted(own, key=lambda machine: machine.member != replica.leader)
    write(one, "SET quiet old", "SET deleted old")
    settle(world)
    heal = isolate(other)
    delay_overwrites(follower)
    assert [ask(follower, "SET", key, "late") for key in ("quiet", "deleted")] == [b"OK"] * 2
    world.run(0.1)
    follower.kill()
    del follower.send
    write(other, "DEL deleted")
    overflow(other)
    leader(other)._copy.log.changes.reset(0)
    heal()
    assert world.run(10, lambda: not stored(one, "deleted"))
    world.run(1)
    follower.start()
    world.run(3)
    settle(world)
    assert {stored(machine, key) for machine in world.machines.values() for key in ("quiet", "deleted")} == {None}
