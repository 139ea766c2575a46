"""An unclean election reports the acknowledged writes that it gives up."""

import pytest

from tests.sim.log.runs import ask, settle, started
from tests.sim.log.scripts import leader_first, replica_of
from tests.sim.log.store import Store


@pytest.mark.parametrize("has_new_disk", [False, True])
def test_the_loss_of_only_the_last_committed_entry_is_reported(has_new_disk):
    world = started()
    machines = *majority, behind = leader_first(world)
    ask(behind, "SET", "k", "old", level="DC_QUORUM")
    world.run(1)
    behind.kill()
    assert ask(majority[0], "APPEND", "k", "er", level="DC_QUORUM") == 5
    for machine in majority:
        machine.kill()
        machine.store = Store()
    if has_new_disk:
        majority[1].disks = {}
    world.start()
    settle(world)
    assert any(replica_of(one).copy.ballot.has_lost_writes for one in machines)
