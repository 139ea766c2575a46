"""A replica applies entries after their keys have expired, and has no leader from which it could reload them."""

import pytest

from tests.kit.operations import Transaction
from tests.sim.log.runs import ask, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.store import Store

QUORUM = {"level": "DC_QUORUM"}
WRITES = {
    "renewed": (["RENAME {k}new {k}", "PERSIST {k}"], True),
    "computed": (["SUNIONSTORE {k} {k}new"], True),
    "computed and expired": (["SUNIONSTORE {k} {k}new", "PEXPIRE {k} 1000"], False),
    "not renewed": (["RENAME {k}new {k}"], False),
}


def with_uncommitted(commands):
    """Return stopped machines. The first has a log with those commands, and a datastore from before them."""
    world = started()
    machines = leader, *others = leader_first(world)
    for text in ("SADD {k} old", "SADD {k}new new", "PEXPIRE {k}new 2000"):
        assert ask(leader, *text.split(), **QUORUM) == 1
    world.run(0.1)
    snapshot, last = leader.store.snapshot(), replica_of(leader).copy.log.last
    world.stall([leader.member], [one.member for one in others], 1)
    send(leader, Transaction(tuple(tuple(text.encode().split()) for text in commands)), "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: replica_of(leader).copy.log.last > last)
    for machine in machines:
        machine.kill()
    leader.store.keys, leader.has_crashed = snapshot, True
    world.run(3)
    return world, machines


@pytest.mark.parametrize("is_fetched", [False, True])
@pytest.mark.parametrize(("commands", "is_wrong"), WRITES.values(), ids=WRITES)
def test_a_value_is_set_aside_before_an_uncommitted_write_spoils_it(commands, is_wrong, is_fetched):
    world, machines = with_uncommitted(commands)
    machines[1].has_crashed = True
    if is_fetched:
        machines[0].store = Store()
    world.start()
    settle(world)
    assert [stored(one, "{k}") for one in machines] == [None] * 3
    assert any(name[0] == "set aside as a conflict" and b"old" in name[1] for name in world.counts) == is_wrong
    assert not is_wrong or any(replica_of(one).copy.ballot.has_lost_writes for one in machines)


def test_a_transaction_with_an_expired_source_keeps_the_members_of_its_other_sources():
    world, machines = with_uncommitted(["SADD {k}more more", "SUNIONSTORE {k} {k} {k}more {k}new", "DEL {k}more"])
    machines[1].has_crashed = True
    world.start()
    settle(world)
    assert [stored(one, "{k}") for one in machines] == [{b"old", b"more"}] * 3


def test_a_whole_replica_stands_before_one_with_dirty_keys_and_unmerged_writes():
    world, machines = with_uncommitted(["PEXPIRE {k} 1000", "PERSIST {k}"])
    machines[0].start()
    world.run(3)
    assert ask(machines[0], "INCR", "count", level="DC_ONE") == 1
    for machine in machines[1:]:
        machine.start()
    settle(world)
    assert [(stored(one, "{k}"), stored(one, "count")) for one in machines] == [({b"old"}, b"1")] * 3


def test_a_follower_sets_aside_a_renewed_key_that_its_leader_has_lost():
    world = started()
    late, whole, third = leader_first(world)
    world.run(1)
    snapshot = late.store.snapshot()
    ask(late, "SET", "renewed", "v", "PX", "900", **QUORUM)
    ask(late, "PERSIST", "renewed", **QUORUM)
    whole.kill()
    ask(late, "INCR", "count", **QUORUM)
    late.kill()
    third.kill()
    late.store.keys, third.store, third.disks = snapshot, Store(), {}
    whole.start()
    world.run(3)
    assert ask(whole, "INCR", "own", level="DC_ONE") == 1  # so it can no longer apply the other log
    late.start()
    third.start()
    settle(world)
    assert [stored(third, key) for key in ("count", "own")] == [b"1", b"1"]
    assert replica_of(late).copy.ballot.has_lost_writes
    assert any(name[0] == "set aside" and b"renewed" in name[1] for name in world.counts)
