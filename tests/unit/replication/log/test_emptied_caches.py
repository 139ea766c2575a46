"""All replicas of a cache lose their items while another datacenter is missing their writes; see rebase.py."""

import pytest

from dynomite_mp.protocol.log.messages import Contents, Remains
from dynomite_mp.replication.log import follower, rebase
from tests.sim.log.caches import cache_world
from tests.sim.log.damages import empty_datastore, new_disk
from tests.sim.log.runs import ask, partition, settle
from tests.sim.log.scripts import replica_of, stored

QUORUM = {"level": "DC_QUORUM"}


@pytest.fixture(autouse=True)
def no_trimming(monkeypatch):
    """Every crash comes before the next trim, which also saves the origins."""
    monkeypatch.setattr(rebase, "trim", lambda *_: None)
    monkeypatch.setattr(follower, "trim", lambda *_: None)


def with_old_items(racks):
    """Return the world, the machines of its first datacenter, and the one of the second."""
    world = cache_world(0, racks)
    world.start()
    settle(world)
    *own, remote = world.machines.values()
    for key in "set", "deleted":
        ask(remote, "SET", key, "old", **QUORUM)
    settle(world)
    return world, own, remote


def restart(machines, damage):
    for machine in machines:
        machine.kill()
        machine.stop_store()
    machines[0].world.run(0.01)
    for machine in machines:
        damage(None, machine)
        machine.is_store_up = True
        machine.start()


def write_alone(machine, remote):
    partition(machine.world, [remote.member])
    assert ask(machine, "SET", "set", "new", **QUORUM)
    assert ask(machine, "DEL", "deleted", **QUORUM) == 1


def assert_writes_survive_a_crash(world, own, values=(b"new",)):
    """If no replica remembers what it has acknowledged, a write may end as a miss, but never as the old value."""
    restart(own, empty_datastore)
    world.cut.clear()
    settle(world)
    for machine in world.machines.values():
        assert stored(machine, "set") in values and stored(machine, "deleted") is None


@pytest.mark.parametrize("racks", [1, 3])
def test_a_log_that_has_just_begun_goes_on(racks):
    world, own, remote = with_old_items(racks)
    write_alone(own[0], remote)
    assert_writes_survive_a_crash(world, own)


@pytest.mark.parametrize("damage", [new_disk, empty_datastore])
def test_a_log_goes_on_just_after_its_items_were_copied(damage):
    world, own, remote = with_old_items(1)
    restart(own, damage)
    settle(world)
    write_alone(own[0], remote)
    assert_writes_survive_a_crash(world, own)


def test_a_log_goes_on_just_after_a_rebase():
    world, own, remote = with_old_items(1)
    ask(own[0], "SET", "other", 1, **QUORUM)
    settle(world)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rebase, "is_due", lambda *_: True)
        restart(own, lambda *_: None)
        settle(world)
    assert replica_of(own[0]).copy.log.first > 2
    write_alone(own[0], remote)
    assert_writes_survive_a_crash(world, own)


def test_an_isolated_leader_continues_a_log_that_has_begun_behind_a_record():
    """A topology change stores a record and no entry. The loss of all entries has the same result."""
    world, own, _ = with_old_items(3)
    for machine in own:
        partition(world, [machine.member])
    restart(own, lambda _, machine: machine.disks.clear())
    assert world.run(10, lambda: replica_of(own[0]).status().term)
    assert ask(own[0], "SET", "set", "new") and ask(own[0], "DEL", "deleted") == 1
    assert_writes_survive_a_crash(world, own, (b"new", None))


@pytest.mark.parametrize("racks", [1, 3])
def test_the_first_entry_of_an_epoch_replaces_lost_origins(racks):
    world, own, remote = with_old_items(racks)
    first = replica_of(own[0]).copy.log.last
    restart(own, lambda *_: None)
    settle(world)
    write_alone(own[0], remote)
    for machine in own:
        replica_of(machine).copy.log.trim(first, 0, 1 << 30)
        del machine.disks[world.shards[0].name].files["origins"]
    assert_writes_survive_a_crash(world, own)


def without_first_replica():
    """Stop the replica that wins a tie. The others trim their logs, so that it needs a full sync."""
    world, own, remote = with_old_items(3)
    own[0].kill()
    for _ in range(3):
        ask(own[1], "INCR", "other", **QUORUM)
    assert world.run(10, lambda: stored(remote, "other") == b"3")
    for machine in own[1:]:
        copy = replica_of(machine).copy
        copy.log.trim(copy.log.last, 0, 1 << 30)
        copy.log.save_origins(copy.origins)
    empty_datastore(None, own[0])
    return world, own, remote


def test_a_follower_continues_the_log_just_after_its_full_sync():
    world, own, remote = without_first_replica()
    own[0].start()
    settle(world)
    assert world.counts["log_full_syncs"]
    write_alone(own[1], remote)
    world.run(0.1)
    for machine in own[1:]:
        machine.kill()
        new_disk(None, machine)
    assert_writes_survive_a_crash(world, own, (b"new", None))


@pytest.mark.parametrize("is_complete", [False, True])
def test_a_follower_whose_full_sync_has_skipped_the_unsent_entries_does_not_lead(is_complete):
    world, own, remote = without_first_replica()
    write_alone(own[1], remote)
    own[0].start()
    copy = replica_of(own[0]).copy
    assert world.run(10, lambda: copy.remains is Remains.PART and copy.log.last, every_us=0)
    assert not is_complete or world.run(10, lambda: copy.contents is Contents.EXACT)
    assert_writes_survive_a_crash(world, own)
