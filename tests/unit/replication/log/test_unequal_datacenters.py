"""Recovery between datacenters of unequal shapes, in the simulator."""

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.datacenters import settled
from tests.sim.log.runs import ask, started
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, write
from tests.unit.replication.log.test_restored_datacenters import (
    NUMBERS,
    apart,
    changed,
    empty,
    expected,
    settle,
    start,
    stop,
)


def keys_at(machine, keys):
    (replica,) = machine.node.replicas.values()
    return {key: value for key, value in keys.items() if machine.keys_in(replica.shard)(key)}


def test_a_shard_that_has_followed_the_lost_log_gets_no_deleted_key_back():
    world, copies = changed((1, 1))
    whole, emptied = (one for one in world.members if one.datacenter == "dc1")
    wanted = keys_at(whole, expected(changed=b"new")) | keys_at(emptied, expected(deleted=b"old", changed=b"old"))
    restored = stop(world, "dc2")
    emptied.kill()
    emptied.stop_store()
    start([emptied], empty([emptied]), with_files=False)
    start(restored, copies, with_files=False)
    assert settle(world) == wanted


def test_writes_from_before_it_learns_the_map_reach_the_other_shards_of_a_restored_datacenter():
    world, copies = changed((1, 1))
    (restored, added), (remote,) = sorted(stop(world, "dc1"), key=lambda one: one not in copies), stop(world, "dc2")
    heal = apart(world, [restored])
    start([restored], copies, with_position=True)
    start([added, remote], empty([added, remote]), with_files=False)
    world.run(3)
    for number in NUMBERS:
        assert ask(restored, "INCR", f"count{number}", level="DC_QUORUM") == 1
    heal()
    world.run(5)
    for machine in world.members:  # `recover --accept-loss`
        for replica in machine.node.replicas.values():
            machine.happen(machine.life, replica.accept_loss)
    assert settle(world).items() >= expected(count=b"1").items()


def test_one_choice_settles_an_overflow_with_all_shards_of_the_chosen_datacenter():
    world = started(0, 1, 1, Limits(log_bytes=2000, recent_bytes=500), remote=[(1, 2)])
    one, other, _ = world.machines.values()
    settled(world)
    heal = isolate(one)
    for machine in (one, other):
        write(machine, *(f"SET {machine.datacenter}:{number} v" for number in range(250)))
    world.run(8)
    heal()
    world.run(8)
    assert recovery_rows(one.node)
    one.happen(one._life, one.node.decide, Decide(leader=other.member))
    settled(world)
    assert [stored(one, f"dc2:{number}") for number in range(250)] == [b"v"] * 250
    assert [stored(one, f"dc1:{number}") for number in range(20)] == [None] * 20
