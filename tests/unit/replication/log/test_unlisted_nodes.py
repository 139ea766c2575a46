"""Nodes with keys do not list an empty node, in the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import Role
from tests.sim.log.runs import FAULTS, started


@pytest.mark.parametrize("learns_late", [False, True])
def test_an_unlisted_node_is_no_isolated_leader(learns_late):
    world = started(0, 2)
    old, new = world.machines.values()
    old.kill()
    FAULTS["new_machine"](world, new)()
    (replica,) = new.node.replicas.values()
    if learns_late:
        assert world.run(3, lambda: replica.status().role is Role.ISOLATED_LEADER)
    new.node.set_unlisted(True)
    world.run(2)
    assert replica.role is None
    new.node.set_unlisted(False)
    assert world.run(3, lambda: replica.status().role is Role.ISOLATED_LEADER)
