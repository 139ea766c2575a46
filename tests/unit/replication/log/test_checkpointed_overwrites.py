"""A SET survives a second failover although the first new leader had only its effect, and no entry for it."""

import pytest

from tests.sim.log.runs import ask, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored
from tests.unit.replication.log.test_sets_after_an_overflow import overflow


def cut_off(world, machine, others):
    world.cut |= {pair for one in others for pair in ((machine.member, one.member), (one.member, machine.member))}


@pytest.mark.parametrize("restarts", [False, True], ids=["elected", "isolated"])
@pytest.mark.parametrize("seed", range(3))
def test_a_set_that_is_confirmed_before_its_checkpointed_key_commits_is_handed_over(seed, restarts):
    world = started(seed)
    leader, *others = leader_first(world)
    assert ask(leader, "INCR", "n") == 1
    world.run(1)
    cut_off(world, leader, others)
    assert ask(leader, "SET", "longest log", 1) == b"OK"
    world.run(0.01)
    last = replica_of(leader).copy.log.last
    assert ask_until_stored(leader) == last
    for machine in world.machines.values():
        machine.kill()
    world.run(0.1)
    world.cut.clear()
    leader.start()
    others[0].start()
    assert world.run(10, lambda: getattr(replica_of(leader).role, "is_elected", False), every_us=0)
    cut_off(world, leader, others)
    others[1].start()
    assert world.run(1, lambda: replica_of(leader).copy.log.last > last, every_us=0)
    if restarts:
        leader.kill()
        leader.start()
    world.run(5)
    assert ask(leader, "INCR", "k") == 11
    assert ask(others[0], "INCR", "n", level="DC_QUORUM") == 2
    world.cut.clear()
    world.run(2)
    settle(world)
    assert [stored(one, "k") for one in (leader, *others)] == [b"11"] * 3


def ask_until_stored(leader):
    """Return the end of the log at the moment when the datastore has executed the SET."""
    leader.pause_store(True)
    assert ask(leader, "SET", "k", 10) == b"OK"
    leader.pause_store(False)
    assert leader.world.run(1, lambda: stored(leader, "k"), every_us=0)
    return replica_of(leader).copy.log.last


def with_checkpointed_value(command):
    """Return the leader, and functions that deliver the outboxes with the old SET and the new command."""
    world = started()
    leader, *others = leader_first(world)
    nodes = dict(zip(("old", "new"), others, strict=True))
    ask(leader, "INCR", "n")
    world.run(1)
    delay_overwrites(nodes["old"])
    assert ask(nodes["old"], "SET", "k", "old") == b"OK"
    world.run(0.1)
    world.cut |= {(leader.member, one.member) for one in others}
    assert ask(leader, "SET", "longest log", 1) == b"OK"
    world.run(0.01)
    send(nodes["new"], [command, b"k", b"new"], "DC_ONE", lambda *_: None)
    assert world.run(1, lambda: stored(leader, "k"), every_us=0)
    for machine in world.machines.values():
        machine.kill()
    del nodes["old"].send
    world.run(0.1)
    world.cut.clear()
    leader.start()
    cut_off(world, nodes["old"], [nodes["new"]])  # a relayed request would not be delayed
    deliver = {}
    for name, machine in nodes.items():
        machine.start()
        deliver[name] = delay_overwrites(machine)
        assert world.run(10, lambda: getattr(replica_of(leader).role, "is_elected", False))
    return leader, deliver


@pytest.mark.parametrize("overflows_before", [None, "old", "new"])
@pytest.mark.parametrize("arrivals", ["old new", "new old", "old"])
def test_an_older_set_meets_a_checkpointed_value(arrivals, overflows_before):
    """Without the newer SET, the unlogged request is one whose outcome is unknown."""
    leader, deliver = with_checkpointed_value(b"SET" if "new" in arrivals else b"APPEND")
    world = leader.world
    for name in arrivals.split():
        for _ in range(2):
            world.run(4)
            ask(leader, "INCR", "n")
        if name == overflows_before:
            overflow(replica_of(leader).copy.log)
        assert replica_of(leader).copy.log.acknowledged_after == 0
        deliver[name]()
    world.run(4)
    assert {stored(one, "k") for one in world.machines.values()} == {b"new" if "new" in arrivals else b"old"}


@pytest.mark.parametrize("overflows", [False, True])
@pytest.mark.parametrize(("command", "key", "value"), [("APPEND k er", "k", b"newer"), ("RENAME k t", "t", b"new")])
def test_an_older_set_never_replaces_a_checkpointed_one(command, key, value, overflows):
    leader, deliver = with_checkpointed_value(b"SET")
    ask(leader, *command.split())
    for name in ("old", "new"):
        deliver[name]()
        leader.world.run(4)
        assert stored(leader, key) == value
        if overflows:
            overflow(replica_of(leader).copy.log)


def test_a_checkpointed_set_is_not_executed_again():
    world = started()
    leader, follower, other = leader_first(world)
    ask(leader, "INCR", "n")
    world.run(1)
    world.cut |= {(leader.member, one.member) for one in (follower, other)}
    leader.pause_store(True)
    assert ask(leader, "SET", "longest log", 1) == b"OK"
    for command in (b"SET k 10", b"SET j 10", b"INCR j"):
        send(follower, command.split(), "DC_ONE", lambda *_: None)
    world.run(0.01)
    leader.pause_store(False)
    assert world.run(1, lambda: stored(leader, "j") == b"11", every_us=0)
    for machine in world.machines.values():
        machine.kill()
    world.run(0.1)
    world.cut.clear()
    leader.start()
    other.start()
    world.run(4)
    assert ask(leader, "INCR", "j") == 12
    assert ask(leader, "SET", "k", 20) == b"OK"
    follower.start()
    world.run(4)
    assert {(stored(one, "k"), stored(one, "j")) for one in world.machines.values()} == {(b"20", b"12")}
