"""An outbox's SET reaches the leader after a catch-up from another datacenter. In the simulator."""

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import ask
from tests.sim.log.scripts import delay_overwrites, stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, leader, overflow, write


@pytest.mark.parametrize("has_table", [False, True], ids=["all keys", "changed keys"])
def test_a_set_is_set_aside_if_a_catch_up_hides_its_order(has_table):
    world, one, other = datacenters(racks=3, limits=SHORT_LOG)
    one, other = (
        next(own for own in world.machines.values() if own.member == replica.leader)
        for machine in (one, other)
        for replica in machine.node.replicas.values()
    )
    follower = next(own for own in world.machines.values() if own.datacenter == one.datacenter and own is not one)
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
    saved = b"".join(own[1] for own in world.counts if own[0] == "set aside")
    assert [key for key in keys if key in saved] == keys[has_table:-1]
    assert stored(other, "quiet") == (b"10" if has_table else b"old")
    assert (stored(other, "deleted"), stored(other, "replaced")) == (None, b"new")
