"""A reply from another datacenter is lost, and the later requests of the same stream are answered."""

from tests.sim.log.datacenters import call, datacenters, settle_all
from tests.sim.log.runs import partition, send, started
from tests.unit.replication.log.test_catch_up import leader


def keep_writing(machine, key, value):
    send(machine, (b"SET", key, value), "DC_ONE", lambda *_: None)
    machine.world.at(50_000, keep_writing, machine, key, value)


def lose_replies(sender, receiver, seconds=0.15):
    """The link is back before either side takes the other for unreachable."""
    connect = partition(sender.world, [sender.member], [receiver.member], is_one_way=True)
    sender.world.run(seconds)
    connect()


def test_a_later_reply_confirms_the_earlier_entries():
    world, one, other = datacenters(2)
    keep_writing(one, b"load", b"v")
    world.run(0.5)
    lose_replies(other, one)
    last = leader(one)._copy.log.last
    assert world.run(5, lambda: leader(one).exchange.confirmed >= last)
    assert call(one, "INCR", "n", level="DC_EACH_SAFE_QUORUM") == 1


def test_a_write_that_has_failed_over_is_sent_again_although_later_ones_are_answered():
    world = started(0, 1, 2, remote=[(1, 1)], delay_ms=40)
    settle_all(world)
    first, second, remote = world.machines.values()
    load, key, *_ = (one for number in range(20) if world.shard_index(one := b"k%d" % number) == 1)
    second.kill()
    keep_writing(first, load, b"v")
    world.run(1)
    replies = []
    send(first, (b"INCR", key), "DC_QUORUM", lambda _, reply: replies.append(reply))
    lose_replies(remote, first)
    assert world.run(10, lambda: replies) and replies == [1]
