"""Most replicas lose their datastores while another one lags. Their logs supply its writes, or the loss is reported."""

import errno

import pytest

from dynomite_mp.datastore.interface import FUNCTIONS
from dynomite_mp.protocol.log.entries import KEYS
from tests.sim.log.runs import ask, partition, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.store import Store


def emptied_majority(*writes):
    world = started()
    machines = *majority, behind = leader_first(world)
    ask(behind, "SET", "k", "old", level="DC_QUORUM")
    world.run(1)
    behind.kill()
    for words in writes:
        ask(majority[0], *words, level="DC_QUORUM")
    assert ask(majority[0], "APPEND", "k", "er", level="DC_QUORUM") == 5
    for machine in majority:
        machine.kill()
        machine.store = Store()
    return world, machines


def reports_loss(machines):
    return any(replica_of(one).copy.ballot.has_lost_writes for one in machines)


@pytest.mark.parametrize("has_new_disk", [False, True])
@pytest.mark.parametrize("count", [0, 20])
def test_the_lagging_replica_applies_their_entries_before_it_leads(has_new_disk, count):
    world, machines = emptied_majority(*[("APPEND", "large", "x" * 50_000)] * count)
    if has_new_disk:
        machines[1].disks = {}
    world.start()
    settle(world)
    assert [stored(one, "k") for one in machines] == [b"older"] * 3
    assert [len(stored(one, "large") or "") for one in machines] == [50_000 * count] * 3
    assert not reports_loss(machines)


def test_a_replica_that_has_yet_to_copy_the_function_libraries_fetches_entries():
    world, machines = emptied_majority()
    machines[2].start()
    world.run(0.1)
    replica_of(machines[2]).copy.mark_dirty([FUNCTIONS], 1)  # as on a new disk, so it has no position
    for machine in machines[:2]:
        machine.start()
    settle(world)
    assert [stored(one, "k") for one in machines] == [b"older"] * 3


def test_no_late_replay_outranks_an_absent_replica_that_has_a_renewed_key():
    world = started()
    machines = emptied, whole, behind = leader_first(world)
    world.run(1)
    behind.kill()
    ask(emptied, "SET", "k", "v", "PX", "900", level="DC_QUORUM")
    ask(emptied, "PERSIST", "k", level="DC_QUORUM")
    whole.kill()
    send(emptied, (b"INCR", b"uncommitted"), "DC_QUORUM", lambda *_: None)
    world.run(0.01)
    emptied.kill()
    emptied.store, whole.has_crashed = Store(), True
    world.run(2)
    emptied.start()
    behind.start()
    world.run(3)
    assert ask(behind, "INCR", "count", level="DC_ONE") == 1
    whole.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "count")) for one in machines] == [(b"v", b"1")] * 3


def test_a_whole_replica_applies_the_longer_log_of_an_isolated_leader_that_has_replayed_it_late():
    world = started()
    machines = late, whole, third = leader_first(world)
    world.run(1)
    snapshot = late.store.snapshot()
    ask(late, "SET", "k", "v", "PX", "900", level="DC_QUORUM")
    ask(late, "PERSIST", "k", level="DC_QUORUM")
    whole.kill()
    assert ask(late, "INCR", "count", level="DC_QUORUM") == 1
    late.kill()
    third.kill()
    late.store.keys, third.store, third.disks = snapshot, Store(), {}
    world.run(2)
    late.start()
    world.run(3)
    assert ask(late, "INCR", "count", level="DC_ONE") == 2
    whole.start()
    third.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "count")) for one in machines] == [(b"v", b"2")] * 3
    assert not reports_loss(machines)


def test_writes_of_an_emptied_isolated_leader_are_merged_afterwards():
    world, machines = emptied_majority()
    machines[1].disks = {}
    machines[0].start()
    world.run(3)
    assert ask(machines[0], "INCR", "count", level="DC_ONE") == 1
    for machine in machines[1:]:
        machine.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "count")) for one in machines] == [(b"older", b"1")] * 3


def test_keys_that_have_expired_meanwhile_do_not_stop_the_replay():
    world, machines = emptied_majority(("SET", "brief", "1", "PX", "2000"), ("INCR", "brief"))
    world.run(5)
    world.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "brief")) for one in machines] == [(b"older", None)] * 3
    assert not reports_loss(machines)


@pytest.mark.parametrize("has_new_disk", [False, True])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_the_loss_of_the_last_entry_is_reported_if_the_logs_have_diverged(has_new_disk, has_crashed):
    world, machines = emptied_majority()
    machines[0].has_crashed = machines[1].has_crashed = has_crashed
    if has_new_disk:
        machines[1].disks = {}
    machines[2].start()
    world.run(3)
    assert ask(machines[2], "INCR", "count", level="DC_ONE") == 1
    for machine in machines[:2]:
        machine.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "count")) for one in machines] == [(b"old", b"1")] * 3
    assert reports_loss(machines)
    assert saved_keys(machines[0]) == [b"k"] and not saved_keys(machines[2])


def saved_keys(machine):
    return [write[KEYS][0] for writes in machine.lost_writes.values() for write in writes]


def test_lost_writes_are_saved_once_and_without_those_that_are_merged():
    world, machines = emptied_majority(*[("APPEND", "large", "x" * 50_000)] * 20)
    for machine in machines[::2]:
        machine.start()
        world.run(3)
        assert ask(machine, "INCR", "count", level="DC_ONE") == 1
        machine.kill()
    world.start()
    settle(world)
    assert [stored(one, "count") for one in machines] == [b"2"] * 3
    assert saved_keys(machines[0]) == saved_keys(machines[1]) == [b"large"] * 20 + [b"k"]


def outdated_majority():
    """Two datastores return from before the start of their logs."""
    world = started()
    machines = *majority, behind = leader_first(world)
    world.run(1)
    snapshots = [one.store.snapshot() for one in majority]
    for value in ("first", "old"):
        ask(behind, "SET", "k", value, level="DC_QUORUM")
    world.run(1)
    behind.kill()
    assert ask(majority[0], "APPEND", "k", "er", level="DC_QUORUM") == 5
    for machine, snapshot in zip(majority, snapshots, strict=True):
        log = replica_of(machine).copy.log
        log.trim(log.last, 0, 1 << 30)
        assert log.first == log.last
        machine.kill()
        machine.store.keys = snapshot
    return world, machines


@pytest.mark.parametrize("starts", [0, 2])
def test_a_log_outlasts_a_snapshot_that_cannot_replay_it(starts):
    world, machines = outdated_majority()
    for machine in machines[:2] * starts:
        machine.start()
        world.run(3)
        machine.close_store_connections()
        world.run(3)
        machine.kill()
    world.start()
    settle(world)
    assert [stored(one, "k") for one in machines] == [b"older"] * 3
    assert not reports_loss(machines) and not any(map(saved_keys, machines))


def test_no_write_at_dc_one_replaces_the_last_log():
    world, machines = outdated_majority()
    machines[1].store, machines[1].disks, machines[0].has_crashed = Store(), {}, True
    machines[0].start()
    world.run(3)
    assert "nothing was executed" in ask(machines[0], "INCR", "count", level="DC_ONE").text
    assert replica_of(machines[0]).diagnosis().waits_for
    for machine in machines[1:]:
        machine.start()
    settle(world)
    assert [(stored(one, "k"), stored(one, "count")) for one in machines] == [(b"older", None)] * 3


def test_a_candidate_without_room_uses_no_epochs_and_resumes_its_file(monkeypatch):
    def save_one_page(name, writes, *, is_first):
        if not is_first:
            raise OSError(errno.ENOSPC, "No space left on device")
        begun.append(name)
        save(name, writes, is_first=True)

    world, machines = emptied_majority(*[("APPEND", "large", "x" * 5000)] * 100)
    save, begun, elections = machines[0].save_lost_writes, [], world.counts["log_elections"]
    for machine in machines[1:]:
        machine.store, machine.disks = Store(), {}
    with monkeypatch.context() as patch:
        patch.setattr(machines[0], "save_lost_writes", save_one_page)
        world.start()
        world.run(10)
    assert (len(begun), world.counts["log_elections"], saved_keys(machines[0])) == (1, elections, [])
    settle(world)
    assert saved_keys(machines[0]) == [b"k", *[b"large"] * 100, b"k"]


@pytest.mark.parametrize("fault", [outdated_majority, emptied_majority])
def test_a_leader_saves_its_log_if_no_datastore_can_replay_it(fault):
    world, machines = fault()
    for machine in machines[1:]:
        machine.store, machine.disks = Store(), {}
    world.start()
    settle(world)
    assert reports_loss(machines) and b"k" in saved_keys(machines[0])


def test_a_full_disk_removes_no_entry_that_is_being_saved(monkeypatch):
    def refuse(*_arguments, **_options):
        raise OSError(errno.ENOSPC, "No space left on device")

    world, machines = emptied_majority(*[("APPEND", "large", "x" * 500)] * 20)
    machines[2].start()
    world.run(3)
    assert ask(machines[2], "INCR", "count", level="DC_ONE") == 1
    with monkeypatch.context() as patch:
        patch.setattr(machines[0], "save_lost_writes", refuse)
        patch.setattr(world, "limits", world.limits._replace(log_bytes=1000))
        for machine in machines[:2]:
            machine.start()
        world.run(5)
    settle(world)
    assert saved_keys(machines[0]) == [b"large"] * 20 + [b"k"]


def test_a_winner_reports_and_saves_the_unmerged_writes_that_it_cannot_replay():
    world = started()
    machines = survivor, *others = leader_first(world)
    ask(survivor, "SET", "k", "old", level="DC_QUORUM")
    world.run(1)
    snapshot = survivor.store.snapshot()
    for _ in range(2):
        ask(survivor, "APPEND", "k", "er", level="DC_QUORUM")
    log = replica_of(survivor).copy.log
    log.trim(log.last, 0, 1 << 30)
    for machine in others:
        machine.kill()
        machine.store, machine.disks = Store(), {}
    world.run(3)
    assert ask(survivor, "INCR", "count", level="DC_ONE") == 1
    survivor.kill()
    survivor.store.keys = snapshot
    world.start()
    settle(world)
    assert reports_loss(machines) and saved_keys(survivor) == [b"k", b"count"]


def test_followers_save_the_entries_that_an_empty_winner_no_longer_has():
    world = started()
    machines = leader_first(world)
    for key in "ab":
        ask(machines[0], "SET", key, "v", level="DC_QUORUM")
    world.run(1)
    for machine in machines:
        log = replica_of(machine).copy.log
        log.trim(0 if machine is machines[2] else log.last, 0, 1 << 30)
        machine.kill()
        machine.store = Store()
    world.start()
    settle(world)
    assert saved_keys(machines[2]) == [b"a", b"b"]


def test_a_replica_without_a_position_sets_aside_the_values_whose_entries_it_has_dropped():
    world = started()
    machines = *majority, alone = leader_first(world)
    heal = partition(world, [alone.member], [one.member for one in majority])
    world.run(3)
    assert ask(alone, "INCR", "early", level="DC_ONE") == 1
    snapshot = alone.store.snapshot()
    for key in ("dropped", "late"):
        assert ask(alone, "INCR", key, level="DC_ONE") == 1
    log = replica_of(alone).copy.log
    log.trim(log.last, 0, 1 << 30)
    alone.kill()
    alone.store.keys = snapshot
    alone.start()
    heal()
    settle(world)
    assert reports_loss(machines) and stored(alone, "late") == b"1"
    assert any(one[0] == "set aside" and b"early" in one[1] for one in world.counts)


@pytest.mark.parametrize("is_copy", [False, True])
def test_an_emptied_replica_saves_its_writes_if_a_merge_needs_whole_values(is_copy):
    world = started()
    machines = *majority, alone = leader_first(world)
    heal = partition(world, [alone.member], [one.member for one in majority])
    world.run(3)
    assert ask(alone, "INCR", "a", level="DC_ONE") == 1
    assert ask(alone, "RENAME", "a", "b", level="DC_ONE") == b"OK"
    alone.kill()
    alone.store = Store()
    if is_copy:
        alone.restore(alone.files())
        for _ in range(3):
            ask(majority[0], "INCR", "other", level="DC_QUORUM")
        log = replica_of(majority[0]).copy.log
        assert log.index(log.last)
        log._records.trim(log.last, 0, 1 << 30)
    alone.start()
    heal()
    settle(world)
    assert reports_loss(machines) and saved_keys(alone) == [b"a", b"a"]
