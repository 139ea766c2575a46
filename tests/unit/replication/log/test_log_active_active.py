"""Common programs that run in several distant datacenters at once, in the simulator.

tests/e2e/log/test_log_distant_datacenters.py has the cases that need real processes.
"""

from collections import Counter

import pytest

from dynomite_mp.datastore.redis import store
from dynomite_mp.replication.datacenters import arrivals
from dynomite_mp.replication.log.leader import Leader
from tests.sim.log.datacenters import call, datacenter_of, datacenters, settled
from tests.sim.log.merge_rules import KINDS, READS, RulesRun
from tests.sim.log.runs import FAULTS, partition
from tests.sim.log.scripts import stored
from tests.sim.log.world import Link


def leader_in(world, machine):
    members = (world.machines[member] for member in datacenter_of(world, machine))
    return next(one for one in members if any(isinstance(own.role, Leader) for own in one.node.replicas.values()))


def test_workers_in_both_datacenters_run_every_job():
    world, *sides = datacenters(delay_ms=40)
    done = []
    for number in range(200):
        call(sides[number % 3 % 2], "LPUSH", "jobs", number)
        done.append(call(sides[number % 2], "RPOP", "jobs"))
        world.run(0.01)
    settled(world)
    while job := call(sides[0], "RPOP", "jobs"):
        done.append(job)
    assert set(done) - {None} == {b"%d" % number for number in range(200)}


def test_every_counter_of_a_rate_limiter_expires():
    world, *sides = datacenters(delay_ms=100)
    keys = [f"limit:{number}" for number in range(100)]
    for key in keys:
        for machine in world.rng.sample(sides * 2, 4):
            if call(machine, "INCR", key) == 1:
                call(machine, "PEXPIRE", key, 60_000)
            world.run(world.rng.choice((0, 0.03, 0.09)))
    settled(world)
    assert {(call(machine, "GET", key), call(machine, "PTTL", key) > 0) for key in keys for machine in sides} == {
        (b"4", True)
    }


def test_a_counter_that_both_sides_create_has_all_increments():
    world, *sides = datacenters(delay_ms=40)
    for machine, increments in zip(sides, (5, 1), strict=True):
        assert call(machine, "SET", "n", 0, "NX") == b"OK"
        for _ in range(increments):
            call(machine, "INCR", "n")
    settled(world)
    assert stored(sides[0], "n") == b"6"


def test_keys_that_one_side_renews_during_a_partition_return_whole_at_the_other():
    world, one, other = datacenters(delay_ms=40)
    keys = [f"session:{number}" for number in range(30)]
    for key in keys:
        call(one, "HSET", key, "user", key)
        call(one, "PEXPIRE", key, 4000)
    world.run(0.3)
    heal = partition(world, datacenter_of(world, one))
    for second in range(8):
        for key in keys:
            call(one, "HSET", key, "seen", second)
            call(one, "PEXPIRE", key, 4000 if second < 7 else 60_000)
        world.run(1)
    assert not any(stored(other, key) for key in keys)
    heal()
    settled(world)
    assert [stored(other, key) for key in keys] == [{b"user": key.encode(), b"seen": b"7"} for key in keys]


@pytest.mark.parametrize(
    ("before", "earlier", "later", "expected"),
    [
        ("SET k old", "SET k new", "PEXPIRE k 60000", b"new"),
        ("SET k old", "DEL k", "PEXPIRE k 60000", None),
        ("HSET k user old", "DEL k", "PEXPIRE k 60000", None),
        ("HSET k user old", "DEL k", "HSET k seen 1", {b"seen": b"1"}),
    ],
)
def test_a_write_during_a_stall_does_not_bring_an_old_value_back(before, earlier, later, expected):
    world, one, other = datacenters(delay_ms=40)
    call(one, *before.split())
    world.run(0.3)
    world.stall([other.member], [one.member], 0.5)
    call(other, *earlier.split())
    world.run(0.2)
    assert call(one, *later.split()) == 1
    settled(world)
    assert stored(one, "k") == expected


@pytest.mark.parametrize("is_flipped", [False, True])
def test_the_later_field_or_score_wins_after_a_partition(is_flipped):
    world, *sides = datacenters(delay_ms=40)
    heal = partition(world, datacenter_of(world, sides[0]))
    for machine, value in zip(reversed(sides) if is_flipped else sides, (9, 2), strict=True):
        call(machine, "HSET", "hash", "f", value)
        call(machine, "ZADD", "scores", value, "m")
        world.run(5)
    heal()
    settled(world)
    assert (stored(sides[0], "hash"), stored(sides[0], "scores")) == ({b"f": b"2"}, {b"m": 2})


def test_a_change_is_not_undone_by_the_write_that_it_changed():
    world, one, two, three = datacenters(3, delay_ms=40)
    heal = partition(world, [one.member], [three.member])
    changes = [
        ("SET K old", "SET K new", b"new"), ("SET K old", "DEL K", None), ("RPUSH K a b", "LPOP K", [b"b"]),
        ("HSET K f old", "HSET K f new", {b"f": b"new"}), ("SADD K a b", "SREM K a", {b"b"}),
        ("SET K 5", "INCR K", b"6"),
    ] * 10  # fmt: skip
    for at, machine in enumerate((three, two)):
        for number, commands in enumerate(changes):
            call(machine, *commands[at].replace("K", str(number)).split())
        world.run(0.1)
    world.run(5)
    heal()
    settled(world)
    assert [stored(one, str(number)) for number in range(len(changes))] == [change[2] for change in changes]


@pytest.mark.parametrize("conflict", [("HSET", "k", "f", 7), ("HINCRBY", "k", "f", 1), ("HSETNX", "k", "f", 7)])
def test_a_conflict_is_settled_while_writes_to_another_field_continue(conflict):
    world, *sides = datacenters(delay_ms=40)
    call(sides[0], "HSET", "k", "f", 1)
    call(sides[1], *conflict)
    for number in range(100):
        call(sides[number % 2], "HSET", "k", "busy", number)
        world.run(0.01)
    assert stored(sides[0], "k")[b"f"] == stored(sides[1], "k")[b"f"]


@pytest.mark.parametrize(
    ("fill", "writes"),
    [
        ("HSET k big", ["HSET k N v"]),
        ("HSET k big", ["HINCRBY k n 1"]),
        ("HSET k big", ["HSET k N v", "HINCRBY k n 1", "PEXPIRE k 600000"]),
        ("SADD k", ["SADD k N"]),
        ("ZADD k 1", ["ZADD k N m", "ZINCRBY k 1 n"]),
        ("RPUSH k", ["RPUSH k N"]),
    ],
)
def test_small_writes_to_a_large_key_from_both_sides_do_not_send_the_key_again(fill, writes):
    world, *sides = datacenters(delay_ms=40)
    size_bytes = 2_000_000
    call(sides[0], *fill.split(), world.rng.randbytes(size_bytes // 2).hex())
    settled(world)
    before = world.remote_bytes
    for number in range(240):
        words = writes[number // 2 % len(writes)].split()
        call(sides[number % 2], *(number if word == "N" else word for word in words))
        world.run(0.02)
    settled(world)
    assert world.remote_bytes - before < 3 * before, "the key has crossed the link more than twice"


def test_a_slow_link_with_jitter_and_loss_delays_writes_and_loses_none():
    world, one, other = datacenters(delay_ms=100)
    world.link = Link(jitter_ms=30, loss=0.05, bytes_per_s=100_000)
    began_us = world.now_us
    for _ in range(100):
        call(one, "RPUSH", "k", world.rng.randbytes(2000).hex())
    assert world.run(30, lambda: len(stored(other, "k") or ()) == 100)
    assert world.now_us - began_us > 2e6
    settled(world)


@pytest.mark.parametrize("kind", KINDS)
def test_three_datacenters_end_as_the_model_of_the_rules_says(kind):
    assert RulesRun(1, (kind,), writes=60).go().problems == []


@pytest.mark.parametrize("kind", READS)
def test_keys_that_expire_in_two_datacenters_stay_within_the_bounds_of_the_model(kind):
    assert [problem for seed in range(4) for problem in RulesRun(seed, (kind,), 40, count=2).go().problems] == []


@pytest.mark.parametrize(("count", "seed"), [(2, 112), (2, 163), (3, 10), (3, 15), (3, 69), (3, 79), (3, 187)])
def test_a_key_that_expires_in_one_datacenter_keeps_what_another_has_renewed(count, seed):
    assert RulesRun(seed, tuple(READS), count=count).go().problems == []


def test_a_write_survives_the_deadline_of_a_change_that_has_lost():
    assert RulesRun(652).go().problems == []


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("last", ["1 HSET k last 1", "2 HSET k last 1", "1 PEXPIRE k 90000", "2 PEXPIRE k 90000"])
@pytest.mark.parametrize("fails_over", [False, True])
def test_a_key_that_has_expired_and_was_created_again_gets_its_renewed_fields_back(count, last, fails_over):
    world, *sides = datacenters(count, racks=3 if fails_over else 1, delay_ms=40)
    call(sides[0], "HSET", "k", "old", 1)
    call(sides[0], "PEXPIRE", "k", 1000)
    world.run(0.3)
    heal = partition(world, datacenter_of(world, sides[0]))
    call(sides[0], "PEXPIRE", "k", 60_000)
    world.run(3)
    assert call(sides[1], "HSET", "k", "new", 1) == 1 and call(sides[1], "HLEN", "k") == 1
    call(sides[1], "PEXPIRE", "k", 70_000)
    place, *words = last.split()
    call(sides[int(place) - 1], *words)
    for side in sides if fails_over else ():
        restart = FAULTS["kill"](world, leader_in(world, side))
        world.run(3)
        restart()
    heal()
    settled(world)
    assert stored(sides[0], "k").keys() == {b"old", b"new", *([b"last"] if "last" in last else ())}
    assert call(sides[1], "PTTL", "k") > 30_000


def test_a_conflict_with_the_latest_possible_deadline_is_merged():
    world, one, other = datacenters(delay_ms=40)
    call(one, "HSET", "k", "f", 1)
    call(other, "HSET", "k", "g", 1)
    assert call(one, "PEXPIREAT", "k", 2**63 - 1) == 1
    settled(world)
    assert stored(other, "k").keys() == {b"f", b"g"} and call(other, "PTTL", "k") > 2**62


def test_a_key_that_was_emptied_and_created_again_outlives_its_earlier_deadline():
    world, one, other = datacenters(delay_ms=40)
    heal = partition(world, datacenter_of(world, one))
    for line in ("SADD k a", "PEXPIRE k 500", "SREM k a", "SADD k b", "SADD k c"):
        call(one, *line.split())
    world.run(3)
    call(other, "SADD", "k", "d")
    heal()
    settled(world)
    assert stored(other, "k") == {b"b", b"c", b"d"}


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        (["1 SET k 5 PX 600", "2 INCR k"], None),
        (["1 SET k 5 PX 600", "2 INCR k", "2 PEXPIRE k 60000"], b"6"),
        (["1 SET k 5 PX 100", "1 PEXPIRE k 60000", "2 INCR k"], b"6"),
        (["1 PEXPIRE k 100", "pause", "2 INCR k"], None),
        (["1 PEXPIRE k 100", "2 PEXPIRE k 60000", "pause", "1 INCR k"], b"101"),
        (["2 PEXPIRE k 100", "1 PEXPIRE k 200", "pause", "2 INCR k"], b"1"),
    ],
)
def test_a_deadline_that_passes_during_a_partition_deletes_exactly_the_writes_before_it(steps, expected):
    """Each write begins with the number of its datacenter."""
    world, *sides = datacenters(delay_ms=40)
    call(sides[0], "SET", "k", 100)
    world.run(0.3)
    heal = partition(world, datacenter_of(world, sides[0]))
    for place, *words in map(str.split, steps):
        if words:
            call(sides[int(place) - 1], *words)
        world.run(0.01 if words else 0.5)
    world.run(1)
    heal()
    settled(world)
    assert stored(sides[0], "k") == expected


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        (["2 DEL k", "1 SET k a NX", "2 SET k b NX"], b"a"),
        (["3 SET k 1", "2 SET k 400", "1 INCRBY k 30", "1 INCRBY k 5", "2 INCRBY k 2000"], b"2435"),
        (["1 INCRBY k 5", "2 SET k 100 NX", "3 SET k 200 NX"], b"105"),
        (["1 INCRBY k 5", "2 DEL k", "2 SET k 100 NX"], b"100"),
        (["1 HINCRBY k f 5", "2 HSETNX k f 100", "3 HSETNX k f 200"], {b"f": b"105"}),
        (["1 HSET k f a", "2 HSETNX k f b"], {b"f": b"a"}),
        (["1 SET k a", "2 DEL k", "3 SET k b NX"], b"b"),
        (["2 DEL k", "3 HSET k f a", "1 HSET k f b", "3 HSET k g c", "3 HDEL k f"], {b"g": b"c"}),
    ],
)
@pytest.mark.parametrize("slow", [0, 1, 2])
def test_concurrent_writes_give_one_result_in_any_order_of_arrival(writes, expected, slow):
    """Each write begins with the number of its datacenter."""
    world, *machines = datacenters(3, delay_ms=100)
    world.stall([machines[slow].member], world.machines.keys() - {machines[slow].member}, 0.3)
    for place, *words in map(str.split, writes):
        call(machines[int(place) - 1], *words)
    settled(world)
    assert stored(machines[0], "k") == expected


@pytest.mark.parametrize("keys", [1, 20])
def test_a_merge_after_a_long_partition_pauses_while_it_reads_the_concurrent_writes(monkeypatch, keys):
    """Otherwise the supervisor takes the io worker for hung, and restarts it before it has merged anything."""
    monkeypatch.setattr(arrivals, "WRITES_READ_PER_PAUSE", 20)
    world, *sides = datacenters(delay_ms=40)
    heal = partition(world, datacenter_of(world, sides[0]))
    for number in range(200):
        for machine in sides:
            call(machine, "INCR", number % keys)
    world.run(3)
    noted_us = []

    class Timed(store.KeyConflicts):
        def note(self, *arguments):
            noted_us.append(world.now_us)
            super().note(*arguments)

    monkeypatch.setattr(store, "KeyConflicts", Timed)
    heal()
    settled(world)
    assert stored(sides[0], "0") == b"%d" % (400 // keys)
    assert len(noted_us) >= 400 and max(Counter(noted_us).values()) <= 60


@pytest.mark.parametrize("delay_s", [-0.02, 0.02])
@pytest.mark.parametrize(
    ("create", "remove", "add"),
    [
        (("SADD", "a"), ("SREM", "a"), ("SADD", "b")),
        (("HSET", "a", 1), ("HDEL", "a"), ("HSET", "b", 1)),
        (("ZADD", 1, "a"), ("ZREM", "a"), ("ZADD", 1, "b")),
        (("RPUSH", "a"), ("LPOP",), ("RPUSH", "b")),
    ],
)
def test_deadlines_end_equal_if_one_datacenter_empties_a_key_and_another_adds_to_it(create, remove, add, delay_s):
    world, first, second = datacenters(delay_ms=100)
    call(first, create[0], "key", *create[1:])
    call(first, "PEXPIRE", "key", 3_600_000)
    settled(world)
    for machine, (name, *words) in ((first, remove), (second, add))[:: 1 if delay_s > 0 else -1]:
        call(machine, name, "key", *words)
        world.run(abs(delay_s))
    settled(world)
    assert len(stored(first, "key")) == 1
    assert first.store.keys.expiries.get(b"key") == second.store.keys.expiries.get(b"key")
