"""A shard whose followers' datastores hang says so."""

from dynomite_mp.workers.io.log.report import replica_rows
from tests.sim.log.runs import ask, settle, started
from tests.sim.log.scripts import leader_first, replica_of


def test_recover_names_the_followers_whose_datastores_hang():
    world = started()
    leader, *followers = leader_first(world)
    for machine in followers:
        machine.pause_store(True)
    assert ask(leader, "INCR", "n", level="DC_QUORUM") != 1
    world.run(5)
    stuck = replica_of(leader).diagnosis()
    assert sorted(stuck.waits_for) == sorted(one.member for one in followers) and not stuck.choices
    for machine in followers:
        rows = replica_rows(machine.node, machine.member, {one: one for one in world.machines}, ())
        assert [row.role for row in rows if row.address == machine.member] == ["no datastore"]
        machine.pause_store(False)
    settle(world)
    assert replica_of(leader).diagnosis() is None
