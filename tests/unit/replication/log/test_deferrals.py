"""Keys that two datacenters have written, when both logs have overflowed. In the simulator."""

from collections import Counter
from itertools import combinations, permutations
from random import Random

import pytest

from dynomite_mp.replication.datacenters.catch_up import CatchUp
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import call, datacenters, settled
from tests.sim.log.runs import FAULTS, send
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, leader, write

LOG = Limits(log_bytes=30_000, recent_bytes=1500)


def overflow(machine):
    log = leader(machine)._copy.log
    last = log.last
    write(machine, *[f"SET filler:{machine.datacenter} {'x' * 2000}"] * 30)
    machine.world.run(2.2)
    assert log.first > last


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("sides", [(0,), (1,), (0, 1)], ids=["dc1", "dc2", "both"])
@pytest.mark.parametrize("seed", range(3))
def test_writes_that_are_still_in_one_log_are_repeated_whichever_side_merges_first(seed, sides, count):
    world, one, *others = datacenters(count, limits=LOG, seed=seed)
    pairs = [((one, others[0])[side], (others[0], one)[side], f"n{side}", f"s{side}") for side in sides]
    for _, late, counter, _ in pairs:
        write(late, f"INCR {counter}")
    settled(world)
    heal = isolate(one)
    for early, _, counter, members in pairs:
        write(early, *[f"INCR {counter}"] * 10, f"SADD {members} early")
    overflow(one)
    overflow(others[0])
    for _, late, counter, members in pairs:
        write(late, f"INCR {counter}", f"SADD {members} late")
    heal()
    settled(world)
    for machine in (one, *others):
        for _, _, counter, members in pairs:
            assert stored(machine, counter) == b"12"
            assert call(machine, "SCARD", members) == 2


def test_the_later_value_wins_if_neither_log_has_the_writes():
    world, one, other = datacenters(2, limits=LOG)
    heal = isolate(one)
    write(one, "INCRBY n 10")
    world.run(0.1)
    write(other, "INCR n")
    overflow(one)
    overflow(other)
    heal()
    settled(world)
    assert stored(one, "n") == stored(other, "n") == b"1"


@pytest.mark.parametrize("has_created", [False, True], ids=["new keys", "it has created the keys"])
@pytest.mark.parametrize("seed", range(3))
def test_a_datacenter_that_has_copied_one_side_leaves_the_conflict_to_the_writers(seed, has_created):
    world, *machines = datacenters(3, limits=LOG, seed=seed)
    pairs = [(early, late, f"{early.datacenter}-{late.datacenter}") for early, late in permutations(machines, 2)]
    for early, late, key in pairs if has_created else ():
        write(next(one for one in machines if one not in (early, late)), f"SET {key} 0")
    settled(world)
    heals = list(map(isolate, machines))
    for early, _, key in pairs:
        write(early, f"INCRBY {key} 10")
    for machine in machines:
        overflow(machine)
    for _, late, key in pairs:
        write(late, f"INCR {key}")
    for heal in heals:
        heal()
    settled(world)
    assert {stored(machine, key) for machine in machines for _, _, key in pairs} == {b"11"}


def outage_of_one_log(before, ours, theirs, *, restarts):
    """Return the key's value after an outage in which only the log with `ours` has overflowed."""
    world, one, other = datacenters(2, limits=LOG)
    write(one, *before)
    settled(world)
    heal = isolate(one)
    write(one, *ours[:1])
    world.run(0.1)
    write(other, *theirs)
    world.run(0.1)
    write(one, *ours[1:])
    overflow(one)
    write(other, *[f"SET large{number} {'x' * 500}" for number in range(20)])
    world.run(5)
    if restarts:
        FAULTS["kill"](world, one)()
        world.run(2.5)
    heal()
    settled(world)
    return stored(one, "k")


def entries_first(monkeypatch):
    """A shard asks for a page only after the source has merged its entries."""
    ask = CatchUp.next_job

    def next_job(catch_up):
        is_merged = all(one.confirmed >= catch_up._copy.commit for one in catch_up._shippers.values())
        return ask(catch_up) if is_merged else None

    monkeypatch.setattr(CatchUp, "next_job", next_job)


@pytest.mark.parametrize("is_page_late", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("expiry", [(), ("EXPIRE k 6",)], ids=["persistent", "expiring"])
@pytest.mark.parametrize(
    ("later", "fields"),
    [("EXPIRE k 900", None), ("PERSIST k", None), ("HDEL k other", None), ("HSET k new 1", {b"new": b"1"})],
)
def test_a_later_write_brings_no_deleted_value_back(monkeypatch, later, fields, expiry, restarts, is_page_late):
    if is_page_late:
        entries_first(monkeypatch)
    assert outage_of_one_log(["HSET k old 1 other 1", *expiry], ["DEL k"], [later], restarts=restarts) == fields


@pytest.mark.parametrize("is_page_late", [False, True])
@pytest.mark.parametrize("renewal", ["EXPIRE k 900", "PERSIST k"])
def test_a_renewed_key_survives_a_copy_from_a_datacenter_where_it_has_expired(monkeypatch, renewal, is_page_late):
    if is_page_late:
        entries_first(monkeypatch)
    fields = outage_of_one_log(["HSET k old 1", "EXPIRE k 6"], ["HSET k a 1", "HSET k b 1"], [renewal], restarts=False)
    assert b"old" in fields


@pytest.mark.parametrize("seed", [0, 2, 4, 5])
def test_four_datacenters_repeat_the_logged_writes_that_a_copied_value_had_too(seed):
    world, *machines = datacenters(4, seed=seed)
    rng, counts = Random(seed), Counter()
    for groups, count in (("0 1 2 3", 50), ("02 13", 50), ("01 23", 50), ("0123", 20)):
        for (one, first), (other, second) in combinations(enumerate(machines), 2):
            pairs = {(first.member, second.member), (second.member, first.member)}
            if any(str(one) in group and str(other) in group for group in groups.split()):
                world.at(rng.randrange(1, 1_500_000), world.cut.difference_update, pairs)
            else:
                world.cut |= pairs
        for _ in range(count):
            counts[key := f"n{rng.randrange(3)}"] += 1
            send(rng.choice(machines), (b"INCR", key.encode()), "DC_QUORUM", lambda *_: None)
            world.run(0.1)
    world.run(3)
    settled(world)
    assert {key: int(stored(machines[0], key)) for key in counts} == counts
