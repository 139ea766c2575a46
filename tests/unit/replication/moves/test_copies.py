"""What a move gains from the copier, and what `topology status` says while a copy waits."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.status import status_of
from dynomite_mp.replication.moves.transfer import Transfer
from tests.sim.log import runs
from tests.sim.log.move_disasters import MovingDisaster
from tests.sim.log.moves import MovingWorld, described
from tests.sim.log.store import Store
from tests.sim.log.world import Link

KEYS, LARGE_BYTES = 100, 2_000_000
SMALL = Limits(recent_bytes=500, part_bytes=1024)


def filled(limits=SMALL, remote=()):
    world = MovingWorld(1, 3, limits=limits, remote=remote)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    for number in range(KEYS):
        assert runs.ask(world.members[0], "SET", f"k{number}", "v", level="DC_QUORUM") == b"OK"
    return world


def add_rack(world, rate=10_000):
    """Return the new machine and its source, once the copy has begun."""
    world.change(add=[("dc1", "r9")], rate=rate)
    new = list(world.machines.values())[-1]
    assert world.run(5, lambda: new.mover.steps._intake and new.mover.steps._intake._sources[0].pull, every_us=0)
    return new, world.machines[new.mover.steps._intake._sources[0].nodes[0].address]


def waits_for(new):
    return next(row["waits_for"] for row in status_of(new.mover)["nodes"] if row["address"] == new.address)


def finish(world, count=KEYS):
    assert world.run(60, world.is_settled), described(world)
    first, *others = world.contents(None).values()
    assert len(first) == count
    assert others == [first] * 3


def test_a_large_value_resumes_after_a_lost_connection(monkeypatch, caplog):
    monkeypatch.setattr("dynomite_mp.replication.pager.PUT_BYTES", 1000)  # the answer is several messages
    world = filled()
    assert runs.ask(world.members[0], "SET", "large", "x" * LARGE_BYTES, level="DC_QUORUM") == b"OK"
    assert world.run(10, world.is_settled)
    world.local_bytes_per_s, world.local_bytes = 250_000, 0  # it takes longer than a request's timeout
    new, source = add_rack(world, rate=0)
    assert world.run(10, lambda: world.local_bytes > LARGE_BYTES / 2)
    assert waits_for(new) == f"it is receiving large values from {source.address}"
    heal = runs.partition(world, [new.name], [source.name])
    world.run(1)
    heal()
    assert world.run(10, lambda: b"large" in new.store.keys.values)
    assert world.local_bytes < 1.4 * LARGE_BYTES
    finish(world, KEYS + 1)
    assert "again" not in caplog.text


def test_the_source_keeps_its_log_while_the_future_owner_stalls(caplog):
    world = filled()
    new, _ = add_rack(world)
    world.run(0.3)
    heal = runs.partition(world, [new.name], [one.name for one in world.members])
    for number in range(20):
        assert runs.ask(world.members[0], "SET", f"k{number}", "w" * 100, level="DC_QUORUM") == b"OK"
    world.run(2)
    heal()
    finish(world)
    assert "again" not in caplog.text


def test_the_status_says_why_the_source_sends_no_keys():
    world = filled()
    new, source = add_rack(world)
    source.stop_store()
    world.run(2)
    assert waits_for(new) == f"its source {source.address} cannot send keys: the datastore is not connected"
    source.start_store()
    finish(world)


def test_a_wrong_clock_at_the_future_owner_costs_no_key():
    world = filled()
    assert runs.ask(world.members[0], "SET", "expiring", "v", "EX", 100, level="DC_QUORUM") == b"OK"
    new, _ = add_rack(world)
    assert world.run(10, lambda: b"expiring" in new.store.keys.values, every_us=0)
    new.clock_offset_us = 200_000_000
    new.store.execute([b"SCAN", b"0", b"COUNT", b"1000"], new.wall_us() // 1000)  # as Redis expires keys by itself
    assert world.run(2, lambda: "its clock differs" in waits_for(new))
    new.clock_offset_us = 0
    finish(world, KEYS + 1)


def test_a_future_owner_of_the_last_release_gets_each_answer_as_one_frame(monkeypatch):
    pull = Transfer.pull
    monkeypatch.setattr(Transfer, "pull", lambda *given, **named: pull(*given, **named)._replace(scan=0, skip=()))
    monkeypatch.setattr("dynomite_mp.replication.moves.answers.Answers.on_part", None)
    world = filled()
    assert runs.ask(world.members[0], "SET", "large", "x" * LARGE_BYTES, level="DC_QUORUM") == b"OK"
    add_rack(world, rate=0)
    finish(world, KEYS + 1)


SLOW_SEEDS = (842, 1033, 1067, 1582, 1653, 1681, 1744, 3603, 3606, 3822)
SLOW = [pytest.param(seed, marks=pytest.mark.slow) for seed in SLOW_SEEDS]


@pytest.mark.parametrize("seed", [19, 36, 915, 1017, 1414, *SLOW])
def test_a_change_survives_disasters(seed):
    assert MovingDisaster(seed).go().problems == []


def test_a_machine_that_is_restored_from_before_a_switch_is_synced():
    world = filled()
    machine = world.members[1]
    world.change(add=[("dc1", "r9")], rate=50_000)
    world.run(0.1)
    keys, disks, stored = machine.store.snapshot(), machine.files(), machine.stored
    assert stored.map.target
    finish(world)
    machine.kill()
    machine.restore(disks)
    machine.store.keys, machine.stored = keys, stored
    machine.start()
    world.run(1)
    finish(world)
    assert world.misplaced() == []


def test_an_older_datastore_without_keys_of_its_new_shards_deletes_the_others():
    world = filled()
    machine = world.members[1]
    keys = machine.store.snapshot()
    world.change(add=[("dc1", "r1")], rate=0)
    assert world.run(60, world.is_settled)
    for key in machine.store.keys.values:
        keys.delete(key)
    machine.stop_store()
    machine.store.keys = keys
    machine.start_store()
    world.run(3)
    assert world.run(60, world.is_settled)
    assert world.misplaced() == []


def test_a_node_that_loses_its_data_dir_at_the_switch_deletes_the_keys_that_it_has_given_away():
    world = filled()
    machine = world.members[1]
    world.change(add=[("dc1", "r1")], rate=0)
    assert world.run(20, lambda: machine.stored.awaits_others, every_us=0)
    machine.kill()
    machine.disks, machine.stored = {}, Stored()
    machine.start()
    assert world.run(60, world.is_settled), described(world)
    assert world.misplaced() == []
    assert [len(keys) for keys in world.contents(None).values()] == [KEYS] * 3


@pytest.mark.parametrize("case", ["own key", "moved key", "clock behind", "lost datastore", "damaged entry"])
def test_a_new_disk_sets_aside_the_writes_that_it_has_answered_before_it_knew_the_map(case):
    world = filled()
    machine = world.members[1]
    world.change(add=[("dc1", "r1")], rate=0)
    assert world.run(60, world.is_settled)
    owns = machine.host.keys_in(world.map.layout.ranges_of(machine.stored.id))
    key = next(key for key in map("new{}".format, range(99)) if owns(key.encode()) != (case == "moved key"))
    machine.kill()
    machine.disks, machine.stored, machine.store = {}, Stored(), Store()
    machine.clock_offset_us = -600_000_000 * (case == "clock behind")
    heal = runs.partition(world, [machine.name], [one.name for one in world.members if one is not machine])
    machine.start()
    world.run(0.1)
    for member in machine.node.peers.all:
        machine.node.on_link(member, False)
    world.run(2)
    assert runs.ask(machine, "RPUSH", key, "precious") == 1
    machine.clock_offset_us = 0
    if case == "damaged entry":
        assert runs.ask(machine, "INCR", "later") == 1
        (replica,) = machine.node.replicas.values()
        machine.disks[replica.shard.name].logs["entries"].items[0] = b"damaged", 0
    if case == "lost datastore":
        machine.kill()
        machine.store = Store()
        machine.start()
    heal()
    world.run(3)
    assert world.run(60, world.is_settled), described(world)
    assert any(name[0].startswith("set aside") and b"precious" in name[1] for name in world.counts)
    assert world.misplaced() == []


@pytest.mark.parametrize("remote", [(), ((1, 1),)])
def test_a_prepared_position_is_void_if_its_node_has_lost_the_map_and_taken_writes(remote):
    world = filled(remote=remote)
    machine = world.members[1]
    world.change(add=[("dc1", "r0")], rate=0)
    assert world.run(20, lambda: world.map.generation, every_us=0)
    machine.kill()
    machine.disks, machine.stored = {}, Stored()
    heal = runs.partition(world, [machine.name], [one.name for one in world.members if one is not machine])
    machine.start()
    world.run(2)
    assert runs.ask(machine, "RPUSH", "new", "precious") == 1
    heal()
    world.run(3)
    assert world.run(60, world.is_settled), described(world)
    assert {b"new" in keys for keys in world.contents(None).values()} == {bool(remote)}
    assert remote or any(name[0].startswith("set aside") and b"precious" in name[1] for name in world.counts)


def test_the_switch_waits_until_a_datacenter_has_its_early_expired_keys_again(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.datacenters.catch_up.has_expired_keys", lambda *_: False)
    world = filled(remote=[(1, 1)])
    first, *_, remote = world.members
    assert runs.ask(first, "SET", "expiring", "v", "EX", 100, level="DC_QUORUM") == b"OK"
    assert world.run(10, world.is_settled)
    world.change(add=[("dc1", "r9")], rate=0)
    assert world.run(10, lambda: remote.mover.map.is_paused, every_us=0)
    remote.clock_offset_us = 120_000_000
    remote.store.execute([b"SCAN", b"0"], remote.wall_us() // 1000)
    world.run(0.11)
    remote.clock_offset_us = 0
    world.run(4)
    monkeypatch.undo()  # the reload begins late
    assert world.run(60, world.is_settled), described(world)
    assert all(b"expiring" in keys for keys in world.contents(None).values())


@pytest.mark.parametrize(("keys", "size"), [(300, 8000), (4, 600_000)], ids=["small", "large"])
@pytest.mark.parametrize("rate", [0, 100_000])
def test_a_new_datacenter_gets_each_value_once_over_a_slow_link(keys, size, rate, caplog):
    world = MovingWorld(1, 3, delay_ms=40)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    for number in range(keys):
        assert runs.ask(world.members[0], "SET", f"k{number}", "v" * size, level="DC_QUORUM") == b"OK"
    world.link = Link(bytes_per_s=200_000)
    world.change(add=[("dc9", "r0")], rate=rate)
    assert world.run(2 * keys * size / (rate or 200_000), world.has_changed), described(world)
    assert world.remote_bytes < 1.3 * keys * size and "again" not in caplog.text
    assert world.run(30, world.is_settled), described(world)
    assert all(len(one) == keys for one in world.contents(None).values())


def test_the_term_of_an_isolated_leader_sets_no_copy_aside():
    world = MovingWorld(1, 2, limits=SMALL)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    for number in range(KEYS):
        assert runs.ask(world.members[0], "SET", f"k{number}", "v", level="DC_QUORUM") == b"OK"
    new, source = add_rack(world, rate=5000)
    assert world.run(5, lambda: len(new.store.keys.values) > 10)
    (survivor,) = (one for one in world.members if one is not source)
    source.kill()
    world.run(2)
    assert runs.ask(survivor, "INCR", "n", level="DC_ONE") == 1
    source.start()
    assert world.run(60, world.is_settled), described(world)
    assert not new.has_set_aside and [len(keys) for keys in world.contents(None).values()] == [KEYS + 1] * 3
