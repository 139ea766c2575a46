"""A replica returns with its keys while its empty leader is being filled from another datacenter."""

import pytest

from tests.sim.log.datacenters import call, settled
from tests.sim.log.runs import started
from tests.sim.log.store_commands import Keys

KEYS = {b"k%d" % number for number in range(40)}


@pytest.mark.parametrize("racks", [2, 3])
def test_it_deletes_no_key_that_the_leader_has_yet_to_get(racks):
    world = started(0, racks, remote=[(1, 1)])
    empty, *others, remote = world.machines.values()
    for key in sorted(KEYS):
        assert call(remote, "SET", key.decode(), 1) == b"OK"
    settled(world)
    for machine in (empty, *others):
        machine.kill()
    empty.store.keys = Keys()
    empty.start()
    world.run(1)
    (replica,) = empty.node.replicas.values()
    replica.decide([one.member for one in others], empty.member)
    assert world.run(5, lambda: world.leader_of(replica.shard) is empty)
    for machine in others:
        machine.start()
    assert not world.run(5, lambda: any(KEYS - one.store.keys.values.keys() for one in others), every_us=0)
    settled(world)
    assert empty.store.keys.values.keys() >= KEYS and call(empty, "INCR", "k1") == 2
