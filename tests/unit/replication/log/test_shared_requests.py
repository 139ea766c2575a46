"""A request reaches the elected leader as a partition begins, and its reply does not return."""

import pytest

from tests.kit.operations import Outcome, Transaction
from tests.sim.log.runs import ask, differences, partition, send, settle, started
from tests.sim.log.scripts import conflicts_in, leader_first, replica_of, stored

POP_SOME = Transaction(((b"LRANGE", b"k", b"0", b"0"), (b"LREM", b"k", b"1", b"j2")))


def unanswered(request, *, before=(), between=(), alone=()):
    """Return the world after the merge, the leader, and the request's outcome. Only the majority has `between`."""
    world, outcomes = started(), []
    leader, minority, third = leader_first(world)
    for command in before:
        ask(leader, *command.split(), level="DC_QUORUM")
    settle(world)
    partition(world, [leader.member, third.member], [minority.member], is_one_way=True)
    for command in between:
        ask(leader, *command.split(), level="DC_QUORUM")
    send(minority, request, "DC_ONE", lambda *outcome: outcomes.append(outcome))
    world.run(0.02)
    partition(world, [minority.member])
    world.run(3)
    for command in alone:
        ask(minority, *command.split())
    world.cut.clear()
    settle(world)
    assert differences(world) == []
    return world, leader, *outcomes


@pytest.mark.parametrize("asked", [(b"LPOP", b"k"), POP_SOME])
def test_a_write_whose_result_depends_on_the_data_runs_on_one_side_only(asked):
    """The minority would reply j1, although the request has taken j2."""
    _, leader, (outcome, _) = unanswered(asked, before=["RPUSH k j1 j2 j3"], between=["LPOP k"])
    assert (outcome, stored(leader, "k")) == (Outcome.UNKNOWN, [b"j3"])


@pytest.mark.parametrize(("asked", "value"), [("INCR k", b"1"), ("RPUSH k a", [b"a"]), ("HSET k f v", {b"f": b"v"})])
def test_any_other_write_is_answered_and_applied_once(asked, value):
    world, leader, outcome = unanswered(tuple(asked.encode().split()))
    assert (outcome, stored(leader, "k"), conflicts_in(world)) == ((Outcome.REPLY, 1), value, b"")


def test_an_acknowledged_write_is_merged_although_it_has_failed_at_the_majority():
    world, leader, outcome = unanswered((b"INCR", b"k"), between=["RPUSH k x"])
    assert outcome == (Outcome.REPLY, 1)
    assert stored(leader, "k") == b"1" and b"RESTORE" in conflicts_in(world).upper()


def test_a_write_that_has_failed_for_its_client_is_not_merged():
    """The former leader has executed it, and its successor has answered."""
    world, outcomes = started(), []
    old, follower, _ = leader_first(world)
    ask(old, "SET", "k", "majority", level="DC_QUORUM")
    partition(world, [old.member], is_one_way=True)
    send(old, (b"DEL", b"k"), "DC_QUORUM", lambda *_: None)
    world.run(0.01)
    send(follower, (b"SET", b"k", b"refused", b"NX"), "DC_ONE", lambda *outcome: outcomes.append(outcome))
    world.run(0.01)
    assert stored(old, "k") == b"refused"
    partition(world, [old.member])
    world.run(3)
    assert ask(old, "INCR", "alone") == 1
    world.cut.clear()
    settle(world)
    assert (outcomes, stored(old, "k")) == ([(Outcome.REPLY, None)], b"majority")
    assert b"refused" not in b"".join(replica_of(follower).copy.log.read(1))


def test_a_pop_survives_the_crash_of_the_leader_of_two_racks():
    world, outcomes = started(racks=2), []
    leader, follower = leader_first(world)
    ask(leader, "RPUSH", "k", "j1", "j2", level="DC_QUORUM")
    send(follower, (b"LPOP", b"k"), "DC_ONE", lambda *outcome: outcomes.append(outcome))
    leader.kill()
    world.run(3)
    assert outcomes == [(Outcome.REPLY, b"j1")]
