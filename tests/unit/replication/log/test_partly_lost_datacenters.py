"""One datacenter is restored, and some or all shards of the other one have lost their keys. In the simulator."""

from tests.sim.log.runs import ask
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
