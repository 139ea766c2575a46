"""A coordinator learns the reply to a write that it has given up."""

import pytest

from dynomite_mp.protocol.log.messages import AT_MAJORITY, READ, WRITE
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.recalls import GivenUp
from dynomite_mp.replication.log.stream import Pending
from tests.sim.log.runs import ask, differences, partition, send, settle, started
from tests.sim.log.scripts import leader_first, stored

QUORUM = {"level": "DC_QUORUM"}
POP = ("RPOP", b"jobs")


def recalled(world, machine, ask_leader):
    answers = []
    machine.happen(machine._life, ask_leader, answers.append)
    world.run(1)
    (answer,) = answers
    return answer


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
@pytest.mark.parametrize("is_one_way", [True, False], ids=["replies are lost", "requests are lost"])
def test_the_recalled_replies_are_exactly_the_jobs_that_are_gone(place, is_one_way):
    world = started(place)
    machines = leader_first(world)
    victim, witness = machines[place], machines[2]
    assert ask(witness, "RPUSH", "jobs", "a", "b", "c", **QUORUM) == 3
    others = [one.member for one in machines if one is not victim]
    heal = partition(world, others, [victim.member], is_one_way=is_one_way)
    outcomes = []
    for _ in range(2):
        send(victim, POP, "DC_QUORUM", lambda _, reply: outcomes.append(reply))
    while len(outcomes) < 2:
        world.run(0.1)
    assert all("outcome unknown" in one.text for one in outcomes)
    claims = [victim.node.recall(request(*POP)) for _ in range(3)]
    assert claims.pop() is None and recalled(world, victim, claims[0]) is None
    heal()
    settle(world)
    for _ in range(2):  # a recall can be repeated
        replies = sorted(reply for one in claims for reply in recalled(world, victim, one))
        assert replies == ([b"$1\r\nb\r\n", b"$1\r\nc\r\n"] if is_one_way else [])
    settle(world)
    assert stored(witness, "jobs") == ([b"a"] if is_one_way else [b"a", b"b", b"c"]) and differences(world) == []


def test_only_recent_writes_can_be_claimed():
    given_up = GivenUp()
    for number, (kind, payload) in enumerate([(WRITE, b"x"), (WRITE, [b"y", b"x"]), (READ, b"z")]):
        given_up.note(Pending(kind, AT_MAJORITY, 2, payload, number=number), now_ms=number)
    given_up.forget(before_ms=1)
    assert [given_up.claim(one) for one in (b"x", b"x", b"z")] == [(1, 0, 1), None, None]
    given_up.forget(before_ms=2)
    assert given_up.claim(b"y") is None
