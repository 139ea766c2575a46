"""A datacenter loses the source of its full sync, in the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import node_id_of, recovery_rows
from tests.sim.log.damages import empty_datastore, new_disk
from tests.sim.log.datacenters import settled
from tests.sim.log.runs import FAULTS, ask, partition, started
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import leader, write

KEYS = [f"k{number}" for number in range(200)]
TINY_TABLE = Limits(log_bytes=2000, recent_bytes=500)


def syncing(remote, empty):
    """Return the world and its machines when the last `empty` of them have copied a part of the keys."""
    world = started(0, 1, remote=remote, delay_ms=10)
    machines = list(world.machines.values())
    write(machines[0], *(f"SET {key} v" for key in KEYS))
    settled(world)
    for end in [FAULTS["new_machine"](world, one) for one in machines[-empty:]]:
        end()
    assert world.run(5, lambda: all(map(keys_of, machines[-empty:])))
    return world, machines


def keys_of(machine):
    return {key for key in KEYS if stored(machine, key)}


def elect(machine):
    (row,) = recovery_rows(machine.node)
    assert "its full sync is unfinished" in row.reason and row.nodes == (node_id_of(machine.member),)
    machine.happen(machine._life, machine.node.decide, Decide(leader=machine.member))


def test_neither_side_serves_before_an_order_if_the_source_returns_empty():
    world, (source, new) = syncing([(1, 1)], 1)
    FAULTS["new_machine"](world, source)()
    world.run(6)
    copied = keys_of(new)
    assert 0 < len(copied) < len(KEYS)
    assert all("nothing was executed" in ask(one, "GET", min(copied)).text for one in (source, new))
    assert [row.nodes for row in recovery_rows(source.node)] == [(node_id_of(new.member),)]
    elect(new)
    settled(world)
    assert keys_of(source) == keys_of(new) == copied and ask(source, "INCR", "n") == 1


def test_a_source_that_has_started_empty_behind_a_cut_link_ends_the_sync_only_by_an_order():
    world, (source, new) = syncing([(1, 1)], 1)
    heal = partition(world, [source.member])
    FAULTS["new_machine"](world, source)()
    world.run(4)
    write(source, "SET later v")
    heal()
    world.run(6)
    copied = keys_of(new)
    assert 0 < len(copied) < len(KEYS) and not keys_of(source) and not stored(new, "later")
    elect(new)
    settled(world)
    assert keys_of(source) == keys_of(new) == copied and stored(source, "later") == stored(new, "later") == b"v"


def test_the_sync_continues_from_a_third_datacenter_without_an_order():
    world, (source, third, new) = syncing([(1, 1), (1, 1)], 1)
    FAULTS["new_machine"](world, source)()
    settled(world)
    assert keys_of(source) == keys_of(third) == keys_of(new) == set(KEYS)


def test_an_empty_datacenter_does_not_end_the_sync_while_the_source_is_away():
    world, (source, third, new) = syncing([(1, 1), (1, 1)], 2)
    restart = FAULTS["kill"](world, source)
    FAULTS["new_machine"](world, third)()
    world.run(6)
    assert all("nothing was executed" in ask(one, "GET", "k0").text for one in (third, new))
    restart()
    settled(world)
    assert keys_of(source) == keys_of(third) == keys_of(new) == set(KEYS)


@pytest.mark.parametrize("first", [1, 2])
def test_two_datacenters_with_a_part_of_the_keys_end_with_the_keys_of_both(first):
    world, machines = syncing([(1, 1), (1, 1)], 2)
    FAULTS["new_machine"](world, machines[0])()
    world.run(6)
    copied = keys_of(machines[1]) | keys_of(machines[2])
    assert len(copied) < len(KEYS)
    for machine in (machines[first], machines[3 - first]):
        elect(machine)
        world.run(3)
    settled(world)
    assert [keys_of(one) for one in machines] == [copied] * 3


def test_an_empty_shard_waits_for_the_one_of_two_source_shards_that_has_a_part_of_its_keys():
    world, (source, whole, new) = syncing([(1, 2)], 1)
    FAULTS["new_machine"](world, source)()
    world.run(6)
    copied = keys_of(new)
    assert "nothing was executed" in ask(source, "GET", min(copied)).text
    assert ask(source, "GET", min(keys_of(whole))) == b"v"
    elect(new)
    settled(world)
    assert keys_of(source) == copied | keys_of(whole) < set(KEYS)


def emptied_without_its_source(racks, times):
    """Return the world, the dead source, what restarts it, and the machines that have lost their part of the keys."""
    world, (source, *new) = syncing([(racks, 1)], racks)
    restart = FAULTS["kill"](world, source)
    world.run(1)
    for _ in range(times):
        for machine in new:
            machine.kill()
            machine.stop_store()
            empty_datastore(None, machine)
        for machine in new:
            machine.is_store_up = True
            machine.start()
        world.run(6)
        for machine in new:
            assert all("nothing was executed" in ask(machine, command, "k0").text for command in ("GET", "DEL"))
    return world, source, restart, new


@pytest.mark.parametrize(("racks", "times"), [(1, 1), (1, 2), (2, 1), (3, 1), (3, 4)])
def test_a_shard_that_loses_its_datastore_during_the_sync_serves_nothing_until_its_source_returns(racks, times):
    world, _, restart, _ = emptied_without_its_source(racks, times)
    restart()
    settled(world)
    assert all(keys_of(one) == set(KEYS) for one in world.machines.values())


def test_a_follower_with_an_empty_log_knows_that_the_sync_is_unfinished():
    world, _, restart, new = emptied_without_its_source(3, 1)
    follower = next(one for one in new if one.member not in (own.leader for own in one.node.replicas.values()))
    for machine in new:
        machine.kill()
        machine.stop_store()
    for machine in new:
        (empty_datastore if machine is follower else new_disk)(None, machine)
        machine.is_store_up = True
        machine.start()
    world.run(6)
    assert all("nothing was executed" in ask(one, "GET", "k0").text for one in new)
    restart()
    settled(world)
    assert all(keys_of(one) == set(KEYS) for one in world.machines.values())


def test_such_a_shard_serves_if_its_source_returns_empty():
    world, source, _, (new,) = emptied_without_its_source(1, 1)
    FAULTS["new_machine"](world, source)()
    settled(world)
    assert ask(new, "INCR", "n") == 1


def test_such_a_shard_serves_once_its_source_is_declared_lost():
    world, source, _, (new,) = emptied_without_its_source(1, 1)
    assert any("its full sync from another datacenter is unfinished" in row.reason for row in recovery_rows(new.node))
    new.happen(new._life, new.node.decide, Decide([source.member]))
    world.run(1)
    assert ask(new, "INCR", "n") == 1


@pytest.mark.parametrize("racks", [1, 3])
def test_a_shard_waits_if_its_source_fails_before_the_first_page(racks, caplog):
    world = started(0, 1, remote=[(racks, 1)], delay_ms=40)
    source, *new = world.machines.values()
    write(source, "SET k0 v")
    settled(world)
    caplog.set_level("INFO")
    caplog.clear()
    for end in [FAULTS["new_machine"](world, one) for one in new]:
        end()
    assert world.run(5, lambda: "a catch-up from dc1 begins" in caplog.text)
    restart = FAULTS["kill"](world, source)
    world.run(6)
    assert not any(map(keys_of, new))
    assert all("nothing was executed" in ask(one, "GET", "k0").text for one in new)
    assert any("is unfinished" in row.reason for one in new for row in recovery_rows(one.node))
    restart()
    settled(world)
    assert all(keys_of(one) == {"k0"} for one in new)


@pytest.mark.parametrize("remote", [[(1, 1)], [(1, 2)], [(2, 1)], [(1, 1), (1, 1)], [(1, 3), (1, 2)]], ids=str)
def test_no_datacenter_waits_if_all_datastores_restart_empty_at_once(remote):
    world = started(0, 1, remote=remote, delay_ms=10)
    machines = list(world.machines.values())
    write(machines[0], "SET k0 v")
    settled(world)
    for machine in machines:
        FAULTS["store_empty"](world, machine)()
    world.run(6)
    assert all(ask(one, "SET", key, "v") == b"OK" for one in machines for key in KEYS[:10])
    settled(world)


def with_one_new_machine(racks):
    """Return the world, dc1's machine, the only one that runs in dc2, and what restarts a whole replica there."""
    world = started(0, 1, remote=[(racks, 1)], delay_ms=10)
    source, new, *others = world.machines.values()
    write(source, "SET k0 v")
    settled(world)
    restarts = [FAULTS["kill"](world, one) for one in others]
    FAULTS["new_machine"](world, new)()
    world.run(4)
    return world, source, new, restarts[0]


@pytest.mark.parametrize("racks", [2, 3])
def test_a_new_machine_without_a_majority_fails_over(racks):
    _, source, new, _ = with_one_new_machine(racks)
    assert ask(new, "GET", "k0") == b"v"
    assert ask(new, "APPEND", "k0", "w") == 2 and stored(source, "k0") == b"vw"


def test_a_new_machine_takes_no_write_before_the_other_datacenter_can_answer():
    world, source, new, _ = with_one_new_machine(2)
    heal = partition(world, [source.member])
    FAULTS["new_machine"](world, new)()
    world.at(800_000, heal)
    world.run(0.6)
    assert ask(new, "APPEND", "k0", "w") == 2


@pytest.mark.parametrize("first_write", [("SET", "own", "1"), ("INCR", "own")], ids=str)
def test_a_new_machine_that_has_written_alone_fails_over_for_all_other_keys(first_write):
    world = started(0, 1, remote=[(2, 1)], delay_ms=10)
    source, new, other = world.machines.values()
    write(source, "SET k0 v", "SET k1 v")
    settled(world)
    restart, heal = FAULTS["kill"](world, other), partition(world, [source.member])
    FAULTS["new_machine"](world, new)()
    world.run(4)
    assert ask(new, *first_write) in (b"OK", 1) and ask(new, "GET", "k0") is None
    heal()
    world.run(2)
    assert ask(new, "GET", "k0") == b"v" and ask(new, "APPEND", "k0", "w") == 2 and ask(new, "INCR", "own") == 2
    assert ask(new, "SET", "k1", "new") == b"OK" and stored(source, "k1") == b"new"
    assert ask(new, "MGET", "k0", "own", "k1") == [b"vw", b"2", b"new"]
    assert "nothing was executed" in ask(new, "MSETNX", "own", "0", "k2", "0").text
    restart()
    settled(world)
    assert [stored(source, key) for key in ("k0", "k1", "own", "k2")] == [b"vw", b"new", b"2", None]


def test_a_new_machine_fails_over_to_a_datacenter_with_one_dead_node():
    world = started(0, 1, 2, remote=[(2, 1)], delay_ms=10)
    source, dead, new, other = world.machines.values()
    write(source, *(f"SET {key} v" for key in KEYS[:20]))
    settled(world)
    dead.kill()
    other.kill()
    FAULTS["new_machine"](world, new)()
    world.run(4)
    assert ask(new, "GET", min(keys_of(source))) == b"v"
    assert "nothing was executed" in ask(new, "GET", min(keys_of(dead))).text


def test_an_empty_shard_still_waits_after_the_last_replica_with_its_keys_has_restarted():
    world = started(0, 3, remote=[(1, 1)], delay_ms=10)
    survivor, *dead, new = world.machines.values()
    write(survivor, "SET k0 v")
    settled(world)
    for machine in dead:
        machine.kill()
    FAULTS["new_machine"](world, new)()
    world.run(4)
    restart = FAULTS["kill"](world, survivor)
    world.run(4)
    assert "nothing was executed" in ask(new, "GET", "k0").text
    restart()
    world.run(4)
    assert ask(new, "GET", "k0") == b"v"
    assert any(row.is_remote and "have no majority" in row.reason for row in recovery_rows(new.node))


def test_a_new_machine_without_writes_yields_to_a_whole_replica():
    world, source, new, restart = with_one_new_machine(3)
    FAULTS["kill"](world, source)
    restart()
    world.run(4)
    assert ask(new, "GET", "k0") == b"v"


def with_one_lost_source(limits=None):
    """Return the world, a source shard that is copied, a dead one of which a part is copied, and the receiver."""
    world = started(0, 1, 2, limits or Limits(), remote=[(1, 1)], delay_ms=10)
    *sources, new = world.machines.values()
    write(new, *(f"SET {key} v" for key in KEYS))
    settled(world)
    FAULTS["new_machine"](world, new)()
    assert world.run(5, lambda: all(keys_of(new) & keys_of(one) for one in sources))
    lost, kept = sorted(sources, key=lambda one: keys_of(one) <= keys_of(new))
    lost.kill()
    world.run(3)
    assert not keys_of(lost) <= keys_of(new)
    return world, kept, lost, new


def forget_deletion(machine, key):
    """Delete a key, and overflow the machine's log and its table of changed keys."""
    world, (shard,) = machine.world, (one.shard for one in machine.node.replicas.values())
    fillers = filter(world.keys_in(shard), (b"filler:%d" % number for number in range(400)))
    write(machine, f"DEL {key}", *(f"SET {one.decode()} v" for one in fillers))
    world.run(8)


@pytest.mark.parametrize("is_replaced", [True, False])
def test_the_deletions_of_a_source_shard_stay_if_the_sync_goes_on_without_the_other_one(is_replaced):
    world, kept, lost, new = with_one_lost_source(TINY_TABLE)
    expected = keys_of(new) - {key := min(keys_of(kept))}
    forget_deletion(kept, key)
    if not is_replaced:
        (row,) = recovery_rows(new.node)
        assert row.reason.startswith("its full sync is unfinished")
        new.happen(new._life, new.node.decide, Decide([lost.member]))
        world.run(3)
    FAULTS["new_machine"](world, lost)()
    world.run(3)
    if is_replaced:
        elect(new)
    settled(world)
    assert keys_of(new) == keys_of(kept) | keys_of(lost) == expected


def test_a_source_shard_that_forgets_a_deletion_just_after_such_a_sync_does_not_get_the_key_back():
    world, kept, lost, new = with_one_lost_source(TINY_TABLE)
    expected = keys_of(new) - {key := min(keys_of(kept))}
    new.happen(new._life, new.node.decide, Decide([lost.member]))
    assert world.run(3, lambda: not leader(new).exchange.is_filling, every_us=0)
    heal = partition(world, [new.member])
    forget_deletion(kept, key)
    heal()
    FAULTS["new_machine"](world, lost)()
    settled(world)
    assert keys_of(new) == keys_of(kept) | keys_of(lost) == expected


def test_the_order_survives_a_restart_during_the_rest_of_the_sync():
    world, _, lost, new = with_one_lost_source()
    pages = world.counts["log_synced_keys"]
    new.happen(new._life, new.node.decide, Decide([lost.member]))
    assert world.run(3, lambda: world.counts["log_synced_keys"] > pages)
    world.run(0.005)
    assert leader(new).exchange.is_filling
    FAULTS["kill"](world, new)()
    world.run(4)
    assert ask(new, "GET", min(keys_of(new) & keys_of(lost))) == b"v"


@pytest.mark.parametrize("is_restored", [True, False], ids=["restored source", "lagging third datacenter"])
def test_older_values_replace_copied_ones_without_marks_only_by_an_order(is_restored):
    world = started(0, 1, 1, TINY_TABLE, remote=[(1, 1)] * (2 - is_restored), delay_ms=10)
    source, *third, new = world.machines.values()
    write(source, *(f"SET {key} old" for key in KEYS[:100]))
    settled(world)
    keys, disks = source.store.snapshot(), source.files()
    restarts = [FAULTS["kill"](world, one) for one in third]
    write(source, *(f"SET {key} new" for key in KEYS))
    world.run(8)
    FAULTS["new_machine"](world, new)()
    assert world.run(5, lambda: len(keys_of(new)) > 60)
    source.kill()
    world.run(0.5)
    copied, source.store.keys = keys_of(new), keys
    source.restore(disks)
    (source.start if is_restored else restarts[0])()
    world.run(8)
    assert keys_of(new) == copied and {stored(new, key) for key in copied} == {b"new"}
    if is_restored:
        elect(new)
    else:
        new.happen(new._life, new.node.decide, Decide([source.member]))
        world.run(5)
        FAULTS["new_machine"](world, source)()
    settled(world)
    assert keys_of(source) == keys_of(new) == copied | set(KEYS[:100])
