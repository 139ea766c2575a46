"""Datacenters that are lost, replaced, restored, or partitioned for longer than their logs reach, in the simulator."""

import copy
from random import Random

import pytest

from dynomite_mp.datastore.redis import store
from dynomite_mp.protocol.log.framing import compressed
from dynomite_mp.protocol.log.messages import REMOTE, Decide
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.replication.datacenters import supplier
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.datacenters import call, datacenter_of, datacenters, settled
from tests.sim.log.runs import FAULTS, ask, partition, send, started
from tests.sim.log.scripts import stored
from tests.sim.log.world import UNIX_START_US, World

SHORT_LOG = Limits(log_bytes=6000, recent_bytes=1500)


def write(machine, *texts):
    for text in texts:
        assert isinstance(call(machine, *text.split()), bytes | int), text


def isolate(machine):
    """Until a leader notices that, it keeps the entries that it sends in memory."""
    heal = partition(machine.world, datacenter_of(machine.world, machine))
    machine.world.run(2.3)
    return heal


def leader(machine):
    (replica,) = machine.node.replicas.values()
    return replica.role


def overflow(*machines):
    for machine in machines:
        first = machine.node.replicas[machine.node.shards[0].name].copy.log.last
        write(machine, *[f"SET filler:{machine.datacenter} {'x' * 500}"] * 20)
        machine.world.run(2.2)
        assert machine.node.replicas[machine.node.shards[0].name].copy.log.first > first


@pytest.mark.parametrize("shapes", [[(1, 1), (1, 1)], [(1, 2), (1, 3)]], ids=["equal", "unequal"])
@pytest.mark.parametrize("limits", [None, SHORT_LOG], ids=["whole logs", "trimmed logs"])
def test_a_replaced_machine_is_filled_while_two_other_datacenters_count(shapes, limits):
    world = started(0, 1, 1, limits, remote=shapes)
    new, one, *_, other = world.machines.values()
    for machine in (new, one, other):
        write(machine, *(f"INCR k{number}" for number in range(30)))
    world.run(2.5)
    counts = [3] * 30

    def count(machine, number):
        counts[number % 30] += 1
        send(machine, (b"INCR", b"k%d" % (number % 30)), "DC_QUORUM", lambda *_: None)

    for number in range(100):
        world.at(number * 15_000, count, (one, other)[number % 2], number // 2)
    FAULTS["new_machine"](world, new)()
    assert int(ask(new, "GET", "k29")) >= 3
    world.run(1.5)
    settled(world)
    assert [int(stored(new, f"k{number}")) for number in range(30)] == counts


@pytest.mark.parametrize("writer", [0, 1])
def test_writes_without_a_conflict_survive_an_overflow_of_both_logs(writer):
    world, *sides = datacenters(limits=SHORT_LOG)
    write(sides[0], "SET text old", "SET count 1", "SADD set a", *(f"SET gone{number} v" for number in range(100)))
    settled(world)
    heal = isolate(sides[0])
    write(sides[writer], "SET text new", "INCR count", "SADD set b", *(f"DEL gone{number}" for number in range(100)))
    overflow(*sides)
    heal()
    settled(world)
    assert [stored(sides[1 - writer], key) for key in ("text", "count", "set")] == [b"new", b"2", {b"a", b"b"}]
    assert not any(key.startswith(b"gone") for machine in sides for key in machine.store.keys.values)


@pytest.mark.parametrize("overflowing", [(0,), (1,), (0, 1)])
def test_of_concurrent_overwrites_the_later_wins_after_an_overflow(overflowing):
    world, *sides = datacenters(limits=SHORT_LOG)
    heal = isolate(sides[0])
    for machine, text in zip(sides * 2, ("SET a earlier", "SET b earlier", "SET b later", "SET a later"), strict=True):
        write(machine, text)
    overflow(*(sides[at] for at in overflowing))
    heal()
    settled(world)
    assert [stored(sides[0], key) for key in "ab"] == [b"later", b"later"]


def test_increments_of_both_sides_are_added_if_one_log_still_has_its_own():
    world, one, other = datacenters(limits=SHORT_LOG)
    heal = isolate(one)
    write(one, "INCRBY n 10")
    write(other, "INCR n", "INCR n")
    overflow(one)
    heal()
    settled(world)
    assert stored(one, "n") == b"12"


def test_a_value_that_has_all_writes_wins_although_its_clock_was_behind():
    world, one, other = datacenters(limits=SHORT_LOG)
    one.clock_offset_us = 900_000
    write(one, "SET k first")
    world.run(0.2)
    heal = isolate(one)
    write(other, "SET k second")
    overflow(one, other)
    heal()
    settled(world)
    assert stored(one, "k") == b"second"


@pytest.mark.parametrize("limits", [None, SHORT_LOG], ids=["whole logs", "trimmed logs"])
@pytest.mark.parametrize("is_noticed", [True, False], ids=["copied files", "snapshot"])
@pytest.mark.parametrize("is_isolated", [False, True], ids=["linked", "isolated"])
def test_a_restored_datacenter_gets_its_own_writes_back_and_sends_its_new_ones(is_isolated, is_noticed, limits):
    world, one, other = datacenters(limits=limits)
    write(one, "SET kept v", "SET gone v", "INCR n")
    settled(world)
    restart = FAULTS["kill"](world, one)
    keys, disks = one.store.snapshot(), one.files()
    restart()  # so both histories have the same epoch
    write(one, "DEL gone", *(f"SET later{number} v" for number in range(10)), "INCR n")
    settled(world)
    restart, heal = FAULTS["kill"](world, one), isolate(one) if is_isolated else lambda: None
    one.store.keys = keys
    one.restore(copy.deepcopy(disks))
    for disk in one.disks.values():
        disk.is_copy = is_noticed
    restart()
    write(one, *(f"SET new{number} v" for number in range(15)), "INCR n")
    heal()
    settled(world)
    assert [stored(other, key) for key in ("kept", "gone", "later9", "new0", "n")] == [b"v", None, b"v", b"v", b"3"]


@pytest.mark.parametrize("shapes", [[(1, 1), (1, 1)], [(1, 2), (1, 3)]], ids=["equal", "unequal"])
def test_the_survivors_of_a_lost_datacenter_become_equal_without_a_repair(shapes):
    world = started(0, 1, 1, remote=shapes)
    one, other, *_, lost = world.machines.values()
    write(lost, *(f"SET gone{number} v" for number in range(10)))
    settled(world)
    partition(world, datacenter_of(world, lost), datacenter_of(world, other))
    write(lost, *(text for number in range(10) for text in (f"DEL gone{number}", f"SET new{number} v", "INCR n")))
    world.run(0.2)
    for member in datacenter_of(world, lost):
        world.machines[member].kill()
    for _ in range(40):
        write(one, "INCR n")
        write(other, "INCR n")
        world.run(0.15)
    world.run(1)
    for machine in (one, other):
        assert [ask(machine, "GET", f"{kind}{at}") for kind in ("gone", "new") for at in range(10)] == (
            [None] * 10 + [b"v"] * 10
        )
        assert ask(machine, "GET", "n") == b"90"


def test_memory_does_not_grow_while_a_datacenter_is_down_nor_when_it_returns():
    world, one, other, absent = datacenters(3, limits=Limits(history_bytes=20_000))
    heal, sizes = isolate(absent), []

    def watch():
        sizes.extend(leader(machine).exchange.history.window.size_bytes for machine in (one, other, absent))
        world.at(5000, watch)

    watch()
    for number in range(150):
        for machine in (one, other, absent):
            write(machine, f"SET k{number % 10} {machine.datacenter}{'x' * 1000}", f"INCR n{number % 3}")
        world.run(0.03)
    heal()
    settled(world)
    assert max(sizes) < 40_000, "450 kB were written"
    assert (stored(one, "k9")[:3], stored(one, "n0")) == (b"dc3", b"150")


def test_a_large_frame_is_compressed_only_if_that_saves_much():
    frame = b"".join(bytes(50) + Random(number).randbytes(1000) for number in range(100))
    assert compressed(frame) is frame
    assert len(compressed(frame.hex().encode())) < 1.3 * len(frame)


def test_nothing_is_merged_if_both_tables_overflow_until_an_operator_chooses():
    world, one, other = datacenters(limits=Limits(log_bytes=2000, recent_bytes=500))
    heal = isolate(one)
    for machine in (one, other):
        write(machine, *(f"SET {machine.datacenter}:{number} v" for number in range(150)))
    world.run(8)
    heal()
    world.run(8)
    assert (stored(one, "dc2:0"), stored(other, "dc1:0")) == (None, None)
    (row,) = recovery_rows(one.node)
    assert (row.nodes, row.gives_up) == (("dc2/r0/0",), "writes of dc1 that dc2 lacks")
    one.happen(one._life, one.node.decide, Decide(leader=other.member))
    settled(world)
    assert [stored(other, key) for key in ("dc2:0", "dc1:0")] == [b"v", None]
    assert recovery_rows(one.node) == recovery_rows(other.node) == ()


def test_a_shard_with_a_part_of_the_keys_serves_only_when_its_source_is_declared_lost():
    world, one, other = datacenters()
    write(one, *(f"SET k{number} v" for number in range(200)))
    settled(world)
    FAULTS["new_machine"](world, other)()
    assert world.run(5, lambda: world.counts["log_synced_keys"])
    one.kill()
    world.run(5)
    assert "nothing was executed" in ask(other, "GET", "k0").text
    assert [row.nodes for row in recovery_rows(other.node)] == [("dc1/r0/0",)]
    other.happen(other._life, other.node.decide, Decide([one.member]))
    assert ask(other, "INCR", "n") == 1


def test_datacenters_with_different_values_end_equal_when_they_first_meet():
    world = World(0, 1, remote=[(1, 1), (1, 2)])
    for machine in world.machines.values():
        for key in ("both", machine.datacenter):
            if machine.member in world.shards_by_datacenter[machine.datacenter][
                world.shard_index(key.encode(), machine.datacenter)
            ].members:  # fmt: skip
                machine.store.execute([b"SET", key.encode(), machine.member.encode()], UNIX_START_US // 1000)
    world.start()
    settled(world)
    assert all(stored(next(iter(world.machines.values())), key) for key in ("both", "dc1", "dc2", "dc3"))


@pytest.mark.usefixtures("entries_without_results")
def test_a_rename_survives_the_return_of_a_datacenter_that_has_lost_its_log():
    """That datacenter cannot repeat the RENAME, so its values are stale while the other one copies them."""
    world, one, other = datacenters()
    write(one, "SET {k}old v", "SET filler v")
    settled(world)
    other.kill()
    other.disks = {}
    write(one, "RENAME {k}old {k}new")
    other.start()
    world.run(3)
    settled(world)
    assert [stored(side, key) for side in (one, other) for key in ("{k}old", "{k}new")] == [None, b"v"] * 2


@pytest.mark.usefixtures("portable_values")
def test_an_older_datastore_has_every_value_when_its_catch_up_ends(monkeypatch):
    world, one, other = datacenters(limits=SHORT_LOG)
    keys = [f"k{number}" for number in range(60)]
    write(one, *(f"RPUSH {key} {'a' * 500}" for key in keys))
    settled(world)
    execute = type(other.store).execute

    def refusing(own, words, now_ms):
        is_refused = own is other.store and words[0] == b"RESTORE"
        return b"-ERR DUMP payload version or checksum are wrong\r\n" if is_refused else execute(own, words, now_ms)

    monkeypatch.setattr(type(other.store), "execute", refusing)
    FAULTS["new_machine"](world, other)()
    assert world.run(20, lambda: getattr(leader(other), "exchange", None) and leader(other).readable)
    assert all(stored(other, key) for key in keys)
    heal = isolate(one)
    write(one, *(f"RPUSH {key} b" for key in keys))
    write(other, "RPUSH k0 c")
    overflow(one)
    heal()
    settled(world)
    assert [len(stored(other, key)) for key in keys] == [3] + [2] * 59


@pytest.mark.usefixtures("portable_values")
def test_datacenters_that_first_meet_exchange_values_that_are_too_large_for_restore(monkeypatch):
    monkeypatch.setattr(store, "LARGEST_BYTES", 100)
    world = World(0, 1, remote=[(1, 1)])
    for machine in world.machines.values():
        for key in (b"both", machine.datacenter.encode()):
            machine.store.execute([b"RPUSH", key, machine.member.encode(), b"x" * 90], UNIX_START_US // 1000)
    world.start()
    settled(world)
    assert [len(stored(machine, key)) for key in ("both", "dc1", "dc2")] == [2, 2, 2]


def test_a_page_stays_small_where_large_values_follow_small_ones(monkeypatch):
    sizes, next_page_keys = [], supplier.next_page_keys

    def noting(count, page, *limits):
        sizes.append(sum(len(write[3]) for write in page))
        return next_page_keys(count, page, *limits)

    monkeypatch.setattr(supplier, "next_page_keys", noting)
    world, one, _ = datacenters(limits=SHORT_LOG)
    heal = isolate(one)
    write(one, *(f"SET a{number} v" for number in range(16)), *(f"SET b{at} {'x' * 600_000}" for at in range(12)))
    overflow(one)
    heal()
    settled(world)
    assert 600_000 < max(sizes) < 3 << 20


def test_a_rollback_that_only_the_slower_of_two_receivers_knows_of_leaves_all_equal():
    world, one, knowing, other = datacenters(3)
    write(one, "SET first v")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    restart = FAULTS["kill"](world, other)
    write(one, "SET lost v")
    world.run(0.3)
    one.kill()
    one.store.keys, one.disks = keys, disks
    world.stall([knowing.member], [one.member, other.member], 0.7)
    restart()
    one.start()
    world.run(5)
    settled(world)
    assert [stored(side, "lost") for side in (one, knowing, other)] == [b"v"] * 3


@pytest.mark.parametrize("has_conflict", [False, True])
@pytest.mark.usefixtures("entries_without_results")
def test_a_rename_survives_an_earlier_value_that_only_a_catch_up_delivers(has_conflict, monkeypatch):
    world, one, other = datacenters(limits=SHORT_LOG)
    write(other, "SET {k}new earlier", "RENAME {k}new k")
    assert world.run(1, lambda: stored(one, "k"))
    world.run(0.05)  # it has asked for the result, and the partition holds up the answer
    heal = isolate(one)
    write(other, *["SET k concurrent"] * has_conflict)
    write(one, "SET {k}new later", "RENAME {k}new k")
    overflow(other)
    with monkeypatch.context() as slow:  # the RENAME arrives before the page is read
        slow.setattr(supplier.Supplier, "next_job", lambda *_: None)
        heal()
        world.run(1.5)
    settled(world)
    assert stored(one, "k") == b"later"


@pytest.mark.parametrize("restarts", [0, 1, 2], ids=["later epoch", "same epoch", "earlier epoch"])
@pytest.mark.parametrize("limits", [None, SHORT_LOG], ids=["whole logs", "trimmed logs"])
def test_a_rollback_that_only_an_unreachable_receiver_knows_of_leaves_all_equal(restarts, limits):
    world, one, knowing, other = datacenters(3, limits=limits)
    write(one, "SET gone v")
    settled(world)
    keys, disks = one.store.snapshot(), one.files()
    restart = FAULTS["kill"](world, other)
    for _ in range(restarts):
        FAULTS["kill"](world, one)()
        world.run(1.5)
    write(one, "SET lost v", "DEL gone", "INCR before", "SET both earlier")
    world.run(0.3)
    one.kill()
    heal = isolate(knowing)
    one.store.keys, one.disks = keys, disks
    restart()
    one.start()
    write(one, "SET both later", *["INCR after"] * 9)
    assert world.run(5, lambda: stored(other, "after") == b"9")
    heal()
    world.run(5)
    settled(world)
    values = [stored(other, key) for key in ("lost", "gone", "before", "both", "after")]
    assert values == [b"v", None, b"1", b"later", b"9"]


@pytest.mark.parametrize("racks", [1, 3])
@pytest.mark.parametrize("is_last_entry", [False, True])
@pytest.mark.usefixtures("entries_without_results")
def test_a_rename_survives_if_the_shard_that_has_skipped_it_loses_its_log(racks, is_last_entry):
    world = started(0, 1, 1, remote=[(racks, 1)])
    one, *others = world.machines.values()
    write(one, "SET {k}new new", "SET k old")
    settled(world)
    heal = partition(world, datacenter_of(world, others[0]), [one.member], is_one_way=True)
    write(others[0], "SET {k}new concurrent")
    write(one, "RENAME {k}new k")
    world.run(0.2)
    write(others[0], *["SET filler v"] * (not is_last_entry))
    assert stored(others[0], "k") == b"old"
    for machine in others:
        machine.kill()
        machine.disks = {}
    heal()
    for machine in others:
        machine.start()
    world.run(5)
    settled(world)
    assert stored(one, "k") == b"new"


@pytest.mark.usefixtures("portable_values")
def test_racks_that_first_meet_merge_values_that_are_too_large_for_restore(monkeypatch):
    monkeypatch.setattr(store, "LARGEST_BYTES", 100)
    world = World(0, 3)
    for machine in world.machines.values():
        for key in (b"both", machine.member.encode()):
            machine.store.execute([b"RPUSH", key, machine.member.encode(), b"x" * 90], UNIX_START_US // 1000)
    world.start()
    keys = ("both", *world.machines)
    assert world.run(20, lambda: all(stored(one, key) for one in world.machines.values() for key in keys))
    settled(world)
    assert stored(machine, "both") == [world.leader_of(world.shards[0]).member.encode(), b"x" * 90]


def test_two_entries_do_not_wait_for_each_other_because_of_one_that_is_never_sent():
    world, one, *others = datacenters(3)
    settled(world)
    exchange, (first, second) = leader(one).exchange, (leader(other).exchange.origin for other in others)
    merged = exchange.status().origins
    for origin, step, seen in ((first, 2, {second: merged[second] + 1}), (second, 1, {first: merged[first] + 1})):
        request = merged[origin] + step, REMOTE, 0, merged[origin], ([], {}, (), seen, None, {}), 0, 0
        exchange.hold(Asked("", origin, Request(*request)))
    assert [asked.origin for asked in exchange.release()] == [second]


@pytest.mark.parametrize("has_table", [False, True])
def test_a_log_that_has_lost_its_terms_still_knows_that_it_has_dropped_writes(has_table):
    world, one, other = datacenters(limits=SHORT_LOG)
    settled(world)
    heal = isolate(other)
    write(one, "SET dropped v")
    overflow(one)
    if not has_table:
        leader(one)._copy.log.changes.reset(0)
    restart = FAULTS["kill"](world, one)
    for disk in one.disks.values():
        del disk.files["terms"]
    restart()
    world.run(3)
    heal()
    settled(world)
    assert stored(other, "dropped") == b"v"


def test_requests_fail_over_to_the_datacenter_that_has_their_earlier_writes():
    world, apart, one, equal = datacenters(3, limits=Limits(log_bytes=2000, recent_bytes=500))
    heal = isolate(apart)
    for machine in (apart, one):
        write(machine, *(f"SET {machine.datacenter}:{number} 1" for number in range(150)))
    world.run(8)
    heal()
    world.run(8)
    assert (stored(apart, "dc2:0"), stored(equal, "dc2:0")) == (None, b"1")
    one.pause_store(True)
    ask(one, "GET", "dc2:1")
    world.run(5)
    assert ask(one, "INCR", "dc2:0") == 2
