"""A leader whose clock was ahead gives up the keys with deadlines only if no replica can supply them."""

import pytest

from tests.sim.log.runs import ask, differences, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.store import Store


def with_expired_leader(seed):
    """All nodes are stopped. Only the last one is missing a write."""
    world = started(seed)
    machines = leader, current, behind = leader_first(world)
    for key in "kn":
        ask(leader, "SET", key, 5, "PX", 200_000, level="DC_QUORUM")
    world.run(0.5)
    behind.kill()
    ask(leader, "INCR", "other", level="DC_QUORUM")
    current.kill()
    leader.clock_offset_us = 300_000_000
    world.run(2)
    assert [ask(leader, "GET", key) for key in "kn"] == [None, None]
    leader.kill()
    leader.clock_offset_us = 0
    return world, *machines


@pytest.mark.parametrize("seed", range(3))
def test_a_replica_with_writes_to_hand_over_supplies_them(seed):
    world, leader, current, behind = with_expired_leader(seed)
    behind.start()
    world.run(2)
    assert ask(behind, "INCR", "n") == 6
    leader.start()
    world.run(3)
    assert [ask(leader, "GET", key, level="DC_QUORUM") for key in "kn"] == [b"5", b"6"]
    current.start()
    settle(world)
    assert differences(world) == []


@pytest.mark.parametrize("is_lost", [False, True], ids=["returns", "declared lost"])
def test_the_leader_waits_for_an_absent_replica_if_the_other_one_is_empty(is_lost):
    world, leader, current, behind = with_expired_leader(0)
    behind.store = Store()
    leader.start()
    behind.start()
    world.run(3)
    (choice,) = replica_of(leader).diagnosis().choices
    assert list(choice.lost) == [current.member]
    if is_lost:
        replica_of(leader).decide(choice.lost)
    else:
        current.start()
    world.run(4)
    assert ask(leader, "INCR", "other", level="DC_QUORUM") == 2
    assert {stored(one, "k") for one in (leader, behind)} == {None if is_lost else b"5"}
