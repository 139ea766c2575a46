"""An outbox returns to a log that has lost entries, or that its leader has started anew."""

from itertools import permutations

import pytest

from tests.sim.log.runs import ask, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored

LARGE_MSET = (b"MSET", *(word for number in range(11) for word in (b"many%d" % number, b"1")))


@pytest.fixture(autouse=True)
def _few_restated_keys(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.log.leader.RESTATED_KEYS_MOST", 10)


def with_stale_replica(seed):
    world = started(seed)
    leader, follower, stale = leader_first(world)
    stale.kill()
    for _ in range(20):
        ask(follower, "INCR", "n", level="DC_QUORUM")
    return world, leader, follower, stale


def set_in_outbox(leader, follower):
    leader.pause(True)
    assert [ask(follower, "SET", key, 10) for key in ("overwritten", "incremented", "untouched")] == [b"OK"] * 3
    leader.kill()


def write_later(machine):
    assert ask(machine, "GETSET", "overwritten", "later") is None
    assert ask(machine, "INCR", "incremented") == 1


def assert_merged(world):
    world.run(2)
    settle(world)
    for machine in world.machines.values():
        assert [stored(machine, key) for key in ("overwritten", "incremented", "untouched")] == [b"later", b"11", b"10"]


@pytest.mark.parametrize("restarts", [False, True], ids=["paused", "killed"])
@pytest.mark.parametrize("is_elected", [False, True], ids=["isolated", "elected"])
def test_a_set_undoes_no_write_whose_sequence_number_was_used_before(is_elected, restarts):
    world, leader, follower, stale = with_stale_replica(0)
    set_in_outbox(leader, follower)
    follower.kill() if restarts else follower.pause(True)
    stale.start()
    world.run(2)
    if is_elected:
        replica_of(stale).decide([leader.member, follower.member])
        world.run(2)
    else:
        follower.stop_store()
    write_later(stale)
    follower.start() if restarts else follower.pause(False)
    world.run(3)
    assert [stored(stale, key) for key in ("overwritten", "incremented")] == [b"later", b"11"]
    follower.start_store()
    leader.start()
    assert_merged(world)


def test_a_set_survives_a_leader_that_is_killed_in_a_large_transaction():
    world, leader, follower, stale = with_stale_replica(0)
    send(leader, LARGE_MSET, "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: stored(leader, "many0"), every_us=0)
    set_in_outbox(leader, follower)
    follower.kill()
    world.run(1)
    leader.start()
    stale.start()
    world.run(3)
    write_later(leader)
    follower.start()
    assert_merged(world)
    assert [stored(one, "many0") for one in (leader, follower, stale)] == [b"1"] * 3


def test_a_set_that_only_the_datastore_of_a_rebased_leader_has_is_handed_over():
    world, leader, follower, stale = with_stale_replica(0)
    leader.pause_store(True)
    send(leader, (b"INCR", b"n"), "DC_QUORUM", lambda *_: None)
    world.run(0.01)
    assert ask(leader, "SET", "k", 10) == b"OK"
    send(leader, LARGE_MSET, "DC_QUORUM", lambda *_: None)
    world.run(0.01)
    leader.pause_store(False)
    assert world.run(1, lambda: stored(leader, "k"), every_us=0) and stored(leader, "many0")
    leader.kill()
    follower.kill()
    world.run(1)
    leader.start()
    stale.start()
    assert world.run(10, lambda: getattr(replica_of(leader).role, "is_elected", False), every_us=0)
    world.cut |= {pair for one in (follower, stale) for pair in permutations((leader.member, one.member))}
    follower.start()
    world.run(5)
    assert replica_of(leader).copy.log.first > 1 and leader.node.coordinators[0].is_idle
    assert ask(follower, "INCR", "k", level="DC_QUORUM") == 1
    world.cut.clear()
    world.run(2)
    settle(world)
    assert [stored(one, "k") for one in (leader, follower, stale)] == [b"11"] * 3
