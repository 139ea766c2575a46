"""Commands such as RENAME reach other datacenters as overwrites, in the simulator."""

import pytest

from dynomite_mp.protocol.log.entries import KIND, WANTED, WRITES, entry_of
from dynomite_mp.replication.datacenters import shipper
from dynomite_mp.replication.datacenters.results import is_result
from tests.kit.operations import Transaction
from tests.sim.log.datacenters import bursts, call, datacenters, replied, settle_all, settled
from tests.sim.log.runs import ask, differences, partition, send, started
from tests.sim.log.scripts import leader_first, stored
from tests.sim.log.store import SimulatedRedis
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, overflow, write


@pytest.fixture(params=["one command", "several commands"])
def both_forms(request, monkeypatch, portable_values):
    if request.param == "several commands":
        monkeypatch.delattr(SimulatedRedis, "for_any_version")
    return request.param


def logged_writes(machines):
    logs = [replica.copy.log for machine in machines for replica in machine.node.replicas.values()]
    entries = [entry_of(packed) for log in logs for packed in log.read(log.first)]
    return [write for entry in entries for operation in entry.operations for write in operation[WRITES]]


def unequal():
    """Return a world, its machines, and a key of each shard of dc2."""
    world = started(0, 1, 1, remote=[(1, 2)])
    settle_all(world)
    keys = (next(key for key in map(str, range(99)) if world.shard_index(key.encode(), "dc2") == at) for at in (0, 1))
    return world, list(world.machines.values()), *keys


@pytest.mark.parametrize(
    "commands",
    [["RENAME OLD NEW"], ["COPY OLD NEW", "DEL OLD"], ["SUNIONSTORE NEW OLD", "DEL OLD"]],
    ids=lambda commands: commands[0].split()[0],
)
def test_a_value_under_a_new_name_survives_the_loss_of_its_datacenter(commands):
    world, (one, *others), old, new = unequal()
    assert ask(one, "SADD", old, "precious") == 1
    settled(world)
    for command in commands:
        assert call(one, *command.replace("OLD", old).replace("NEW", new).split()) in (b"OK", 1)
    world.run(0.12)  # the entries have arrived, and no request of dc2 has
    one.kill()
    world.run(3)
    assert others[0].store.keys.get(old.encode()) is None
    assert list(others[1].store.keys.get(new.encode()) or ()) == [b"precious"]


def test_the_result_crosses_the_link_once():
    world, (one, *others), old, new = unequal()
    assert (ask(one, "SET", old, "v", "PX", "90000"), ask(one, "RENAME", old, new)) == (b"OK", b"OK")
    settled(world)
    writes = logged_writes(others)
    assert writes and WANTED not in [write[KIND] for write in writes]


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_bursts_of_concurrent_writes_leave_all_datacenters_equal(seed, count):
    assert bursts(seed, count, last_nodes=2) == []


@pytest.mark.parametrize("earlier", ["SET {k} earlier", "APPEND {k} x", "EXPIRE {k}new 900", "SET {k}new earlier"])
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.usefixtures("both_forms")
def test_a_rename_that_conflicts_survives_the_loss_of_its_datacenter(count, earlier):
    world, one, *others = datacenters(count)
    write(one, "SET {k}new new")
    settled(world)
    partition(world, [machine.member for machine in others], [one.member], is_one_way=True)
    write(others[0], earlier)
    world.run(0.01)
    replied(one, Transaction(((b"RENAME", b"{k}new", b"{k}"), (b"SET", b"{k}done", b"1"))))
    assert world.run(1, lambda: stored(others[0], "{k}done"))
    one.kill()
    world.run(8)
    assert {(stored(machine, "{k}new"), stored(machine, "{k}")) for machine in others} == {(None, b"new")}


@pytest.mark.parametrize("is_rename_later", [False, True])
@pytest.mark.parametrize("overflowing", [(), (0,), (1,)], ids=["no log", "the log with the RENAME", "the other log"])
def test_a_rename_merges_as_an_overwrite_after_an_outage(overflowing, is_rename_later):
    world, *machines = datacenters(2, limits=SHORT_LOG)
    write(machines[0], "SET {k} 1", "SET {k}new 70")
    settled(world)
    heal = isolate(machines[0])
    steps = [(machines[1], "INCR {k}"), (machines[0], "RENAME {k}new {k}")]
    for machine, command in steps if is_rename_later else reversed(steps):
        write(machine, command)
        world.run(0.1)
    overflow(*(machines[at] for at in overflowing))
    heal()
    settled(world)
    if is_rename_later:
        assert {stored(machine, "{k}") for machine in machines} == {b"70"}
    else:  # a catch-up does not repeat an increment that only a whole value has
        assert {stored(machine, "{k}") for machine in machines} == {b"2" if overflowing == (1,) else b"71"}


def test_a_result_has_the_other_writes_of_its_entry_once():
    world, one, other = datacenters(2)
    commands = "INCR {k}a", "RENAME {k}a {k}b", "INCR {k}b", "MSET {k}a 5 {k}c 6", "COPY {k}c {k}d", "INCR {k}c"
    send(one, Transaction(tuple(tuple(text.encode().split()) for text in commands)), "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: stored(other, "{k}a"))
    assert [stored(other, "{k}" + name) for name in "abcd"] == [b"5", b"2", b"7", b"6"]


@pytest.mark.parametrize(
    ("later", "on_top", "alone"), [("INCR {k}", b"201", b"101"), ("APPEND {k} +", b"200+", b"100+")]
)
def test_a_later_write_does_not_come_between_the_commands_of_a_result(later, on_top, alone, both_forms):
    world, one, other = datacenters(2)
    write(one, "SET {k} 100", "SET {k}new 200")
    settled(world)
    write(one, "RENAME {k}new {k}")
    world.run(0.005)
    write(other, later)
    settled(world)
    assert stored(one, "{k}") == stored(other, "{k}") == (on_top if both_forms == "one command" else alone)


@pytest.mark.parametrize("fillers", [0, 20], ids=["whole log", "trimmed log"])
@pytest.mark.parametrize("is_leader", [False, True])
def test_the_results_of_an_isolated_leader_are_merged(is_leader, fillers):
    world, one, other = datacenters(2, racks=3, limits=SHORT_LOG)
    write(one, "SET {k}old 7")
    settled(world)
    alone = leader_first(world)[0 if is_leader else 1]
    heal = partition(world, [alone.member])
    world.run(1.5)
    for command in ("RENAME {k}old {k}a", "INCR {k}a", "COPY {k}a {k}b", *[f"SET filler {'x' * 500}"] * fillers):
        assert isinstance(ask(alone, *command.split()), bytes | int)
    world.run(1)
    heal()
    settled(world)
    assert [stored(other, "{k}" + name) for name in ("old", "a", "b")] == [None, b"8", b"8"]
    assert not differences(world)


def test_a_rename_of_an_isolated_leader_takes_its_increments_along():
    world, _, other = datacenters(2, racks=3)
    leader, alone, *_ = leader_first(world)
    heal = partition(world, [alone.member])
    world.run(2)
    assert (ask(alone, "INCRBY", "{k}", 100), ask(alone, "RENAME", "{k}", "{k}new")) == (100, b"OK")
    world.run(0.1)
    write(leader, "INCR {k}")
    heal()
    settled(world)
    assert (stored(other, "{k}"), stored(other, "{k}new")) == (b"1", b"100")


@pytest.mark.parametrize("fault", ["none", "overflow", "loss"])
@pytest.mark.parametrize("earlier", ["EXPIRE {k} 900", "SET {k} earlier EX 900"])
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("most_bytes", [0, shipper.RESULT_BYTES], ids=["large", "small"])
@pytest.mark.usefixtures("both_forms")
def test_a_result_does_not_get_an_earlier_deadline(count, earlier, fault, most_bytes, monkeypatch):
    monkeypatch.setattr(shipper, "RESULT_BYTES", most_bytes)
    world, one, *others = datacenters(count, limits=SHORT_LOG)
    write(one, "SET {k} old", "SET {k}new new")
    settled(world)
    heal = isolate(others[0]) if fault == "overflow" else None
    write(others[0], earlier)
    world.run(0.005)
    write(one, "RENAME {k}new {k}")
    if heal:
        overflow(one)
        heal()
    world.run(0.1 if most_bytes else 0.5)
    if fault == "loss":
        one.kill()
    world.run(8)
    assert {(stored(other, "{k}"), other.store.keys.expiries.get(b"{k}")) for other in others} == {(b"new", None)}


@pytest.mark.parametrize(("level", "has_result"), [("DC_QUORUM", False), ("DC_EACH_SAFE_QUORUM", True)])
def test_only_a_write_for_every_datacenter_waits_for_a_large_result(level, has_result, monkeypatch):
    monkeypatch.setattr(shipper, "RESULT_BYTES", 50)
    world, one, other = datacenters(2)
    write(one, f"SET {{k}}new {'x' * 100}")
    assert call(one, "RENAME", "{k}new", "{k}", level=level) == b"OK"
    assert any(map(is_result, logged_writes([one]))) == has_result
    settled(world)
    assert stored(other, "{k}") == b"x" * 100


@pytest.mark.parametrize(
    ("later", "expected"),
    [((), None), (("PERSIST k",), {b"new": b"1"}), (("PEXPIRE k 900000", "HSET k f 1"), {b"new": b"1", b"f": b"1"})],
    ids=["expired", "persisted", "renewed"],
)
@pytest.mark.parametrize("before", ["", "shared", "concurrent"])
@pytest.mark.parametrize("command", ["COPY source k REPLACE", "RENAME source k"])
@pytest.mark.parametrize(("count", "has_result"), [(2, True), (3, True), (2, False), (3, False)])
@pytest.mark.usefixtures("both_forms")
def test_no_older_value_replaces_a_result_that_has_expired_on_its_way(
    count, has_result, command, before, later, expected, monkeypatch
):
    monkeypatch.setattr(shipper, "RESULT_BYTES", shipper.RESULT_BYTES * has_result)
    world, one, *others = datacenters(count)
    write(one, *["HSET k old 1"] * bool(before))
    settled(world)
    heal = isolate(one)
    write(others[0], *["HSET k earlier 1"] * (before == "concurrent"))
    world.run(0.1)
    write(one, "HSET source new 1", "PEXPIRE source 2000", command, *later)
    world.run(3)
    heal()
    settled(world)
    assert stored(one, "k") == expected
