"""A replacement at a new address is connected before the other nodes send it their statuses."""

from tests.sim.log.runs import ask, partition, settle, started
from tests.sim.log.scripts import leader_first, replica_of
from tests.unit.replication.log.test_recovery import replace_disk


def test_a_new_replica_does_not_serve_alone_while_a_connected_one_may_have_keys():
    world = started()
    leader, follower, new = leader_first(world)
    ask(leader, "SET", "k", "v")
    replace_disk(new)
    heal = partition(world, [leader.member, follower.member], is_one_way=True)
    new.start()
    world.run(5)
    assert replica_of(new).role is None
    heal()
    settle(world)
    assert ask(new, "GET", "k") == b"v"
