"""A large reply on a slow link delays no other reply."""

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, send, started
from tests.sim.log.scripts import leader_first, stored


def test_replies_overtake_a_large_one_which_outlasts_the_timeout_and_is_sent_once():
    world, replies, value = started(limits=Limits(part_bytes=1024)), [], "v" * 700_000
    leader, coordinator, _ = leader_first(world)
    ask(leader, "SET", "large", value, level="DC_QUORUM")
    world.run(1)
    world.local_bytes_per_s, executed, count = 100_000, world.counts["log_executed_requests"], 0
    send(coordinator, (b"GET", b"large"), "DC_QUORUM", lambda _, reply: replies.append(reply))
    while not replies:
        count += 1
        assert ask(coordinator, "INCR", "n", level="DC_QUORUM") == count
    assert count > 10
    assert replies == [value.encode()]
    assert world.counts["log_executed_requests"] == executed + count + 1


def test_small_replies_survive_a_failover_although_they_travelled_with_large_ones():
    world, replies = started(), []
    leader, coordinator, other = leader_first(world)
    for key in "ab":
        ask(leader, "SET", key, "v" * 600_000, level="DC_QUORUM")
    world.run(1)
    world.cut.add((leader.member, coordinator.member))
    for command in (b"GETSET a 1", b"INCR n", b"GETSET b 1"):
        send(coordinator, command.split(), "DC_QUORUM", lambda _, reply: replies.append(reply))
    assert world.run(1, lambda: stored(other, "b") == b"1")
    world.run(0.01)
    leader.kill()
    assert world.run(10, lambda: len(replies) == 3)
    assert replies[1] == 1 and "outcome unknown" in str(replies[0])[:200]
