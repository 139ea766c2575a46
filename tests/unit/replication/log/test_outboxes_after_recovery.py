"""An outbox returns to a log that has lost entries, or that its leader has started anew."""

from copy import deepcopy
from itertools import permutations

import pytest

from tests.sim.log.runs import ask, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.store import Store

LARGE_MSET = (b"MSET", *(word for number in range(11) for word in (b"many%d" % number, b"1")))
with_datacenters = pytest.mark.parametrize("remote", [(), [(1, 1)]], ids=["one datacenter", "two"])


@pytest.fixture(autouse=True)
def _few_checkpointed_keys(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.log.rebase.CHECKPOINTED_KEYS_MOST", 10)


def with_stale_replica(seed, remote=()):
    world = started(seed, remote=remote)
    leader, follower, stale, *_ = leader_first(world)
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


@with_datacenters
def test_a_set_survives_a_leader_that_is_killed_in_a_large_transaction(remote):
    world, leader, follower, stale = with_stale_replica(0, remote)
    assert ask(leader, "SET", "many1", "older", level="DC_EACH_SAFE_QUORUM") == b"OK"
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
    assert {stored(one, key) for one in world.machines.values() for key in ("many0", "many1")} == {b"1"}


@with_datacenters
def test_a_set_that_only_the_datastore_of_a_rebased_leader_has_is_handed_over(remote):
    world, leader, follower, stale = with_stale_replica(0, remote)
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
    assert {stored(one, "k") for one in world.machines.values()} == {b"11"}


@pytest.mark.parametrize("restarts", [False, True], ids=["paused", "killed"])
@pytest.mark.parametrize(("new_disks", "elections"), [(3, 0), (2, 0), (2, 10)])
def test_a_set_undoes_no_write_after_the_replicas_have_forgotten_its_epoch(new_disks, elections, restarts):
    world = started(0, nodes_per_rack=2)
    shard = world.shards[world.shard_index(b"k")]
    stale, coordinator = world.leader_of(shard), world.machines[min(world.machines.keys() - set(shard.members))]
    replicas = sorted(map(world.machines.get, shard.members), key=lambda one: one is stale)
    if new_disks < 3:
        stale.kill()
    for _ in range(30):
        ask(coordinator, "INCR", "k", level="DC_QUORUM")
    world.leader_of(shard).pause(True)
    assert ask(coordinator, "SET", "k", "earlier") == b"OK"
    coordinator.kill() if restarts else coordinator.pause(True)
    for machine in replicas[:new_disks]:
        machine.kill()
        machine.disks, machine.store = {}, Store()
    world.run(1)
    for machine in replicas:
        machine.start()
    world.run(3)
    assert ask(stale, "SET", "k", "later", level="DC_QUORUM") == b"OK"
    for _ in range(elections):
        world.leader_of(shard).close_store_connections()
        world.run(1)
    coordinator.start() if restarts else coordinator.pause(False)
    settle(world)
    assert [stored(one, "k") for one in replicas] == [b"later"] * 3


@pytest.mark.parametrize("seed", range(6))
def test_a_set_undoes_no_write_after_a_second_restore_of_the_same_copies(seed):
    world = started(seed, nodes_per_rack=2)
    shard = world.shards[world.shard_index(b"k")]
    coordinator = world.machines[min(world.machines.keys() - set(shard.members))]
    copies = {one: deepcopy((one.store.keys, one.disks)) for one in map(world.machines.get, shard.members)}

    def restore():
        for machine in copies:
            machine.kill()
        world.run(1)
        for machine, kept in copies.items():
            machine.store.keys, disks = deepcopy(kept)
            machine.restore(disks)
            machine.start()
        world.run(3)

    restore()
    for _ in range(30):
        ask(coordinator, "INCR", "k", level="DC_QUORUM")
    world.leader_of(shard).pause(True)
    assert ask(coordinator, "SET", "k", "earlier") == b"OK"
    coordinator.kill()
    restore()
    assert ask(world.leader_of(shard), "SET", "k", "later", level="DC_QUORUM") == b"OK"
    coordinator.start()
    settle(world)
    assert [stored(one, "k") for one in copies] == [b"later"] * 3
