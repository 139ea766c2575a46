"""Three datacenters are partitioned in turn, and no later write hides a wrong merge. In the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log import renewed_keys
from tests.sim.log.datacenters import datacenter_of, datacenters, settled
from tests.sim.log.runs import partition, send
from tests.sim.log.scripts import stored
from tests.sim.log.sparse_writes import problems_of
from tests.unit.replication.log.test_catch_up import isolate, leader, write

REMOVALS = {
    "LPOP": ("RPUSH {} old kept", "LPOP {}", "RPUSH {} new"),
    "HDEL": ("HSET {} old v kept v", "HDEL {} old", "HSET {} new v"),
    "ZREM": ("ZADD {} 1 old 2 kept", "ZREM {} old", "ZADD {} 3 new"),
}


@pytest.mark.parametrize(("creation", "removal", "addition"), REMOVALS.values(), ids=REMOVALS)
def test_a_removal_that_finds_nothing_in_a_copied_value_does_not_count_as_skipped(creation, removal, addition):
    world, one, copier, third = datacenters(3)
    keys = [f"k{number}" for number in range(8)]
    write(one, *map(creation.format, keys))
    settled(world)
    heal = isolate(copier)
    write(one, "INCR other")
    world.run(0.7)
    heal()
    heal = partition(world, datacenter_of(world, one))
    write(third, *map(removal.format, keys), *map(addition.format, keys))
    world.run(3)
    heal()
    heal = partition(world, datacenter_of(world, third))
    for key in keys:
        write(one, removal.format(key))
        world.run(0.3)
    world.run(3)
    heal()
    settled(world)
    assert [sorted(stored(one, key)) for key in keys] == [[b"kept", b"new"]] * len(keys)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [35, 72, 159, 181, 204])
def test_the_latest_write_and_all_elements_remain(seed):
    assert problems_of(seed) == []


@pytest.mark.parametrize(("creation", "removal", "addition"), REMOVALS.values(), ids=REMOVALS)
def test_a_removal_that_overtakes_the_addition_of_its_element_still_counts(creation, removal, addition):
    world, adder, remover, late = datacenters(3)
    world.stall(datacenter_of(world, adder), datacenter_of(world, late), 3.5)
    write(adder, creation.format("k"))
    world.run(0.2)
    world.stall(datacenter_of(world, adder), datacenter_of(world, remover), 3.3)
    world.stall(datacenter_of(world, late), datacenter_of(world, remover), 6)
    write(remover, removal.format("k"))
    assert world.run(10, lambda: stored(late, "k"))
    world.run(0.2)
    assert list(stored(late, "k")) == [b"kept"]
    settled(world)


def renewed_counters(machine):
    """Return keys that are renewed every second, and a function that takes their deadlines away."""
    keys, is_renewing = [f"k{number}" for number in range(40)], True

    def renew():
        for key in keys if is_renewing else ():
            send(machine, (b"PEXPIRE", key.encode(), b"3500"), "DC_QUORUM", lambda *_: None)
        machine.world.at(1_000_000, renew)

    def stop():
        nonlocal is_renewing
        is_renewing = False
        write(machine, *(f"PERSIST {key}" for key in keys))

    write(machine, *(f"INCRBY {key} 1000" for key in keys))
    renew()
    machine.world.run(0.5)
    return keys, stop


def increment_each(machine, keys):
    for key in keys:
        write(machine, f"INCR {key}")
        machine.world.run(0.025)
    machine.world.run(2)


@pytest.mark.parametrize("heals_after_s", [0.2, 0.5])
def test_a_key_that_is_created_again_during_a_catch_up_keeps_its_renewed_value(heals_after_s, monkeypatch):
    world, renewer, other, absent = datacenters(3)
    keys, stop = renewed_counters(renewer)
    heal, _ = (partition(world, [renewer.member], [one.member]) for one in (other, absent))
    world.run(2.3)
    write(absent, "INCR other")
    world.run(0.2)
    heal_all = partition(world, [absent.member])
    world.run(2.2)
    own = leader(renewer).exchange.catch_up  # its catch-up begins at once, so the source's entries wait for that
    monkeypatch.setattr(own, "is_absent", lambda place: not own._shippers[place].status)
    world.at(heals_after_s * 1e6, heal)
    increment_each(other, keys)
    stop()
    heal_all()
    settled(world)
    assert [stored(other, key) for key in keys] == [b"1001"] * len(keys)


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("heals_after_s", [0.2, 0.5])
def test_a_renewed_value_also_survives_if_the_other_log_has_dropped_earlier_entries(count, heals_after_s):
    world, renewer, other, *_ = datacenters(count, limits=Limits(log_bytes=200_000, recent_bytes=1500))
    keys, stop = renewed_counters(renewer)
    heal = isolate(renewer)
    write(other, *[f"SET filler {'x' * 10_000}"] * 30)
    world.run(2.2)
    world.at(heals_after_s * 1e6, heal)
    increment_each(other, keys)
    stop()
    settled(world)
    assert [stored(other, key) for key in keys] == [b"1001"] * len(keys)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, 6, 8, 17, 21, 29, 183])
def test_a_renewed_key_keeps_the_additions_of_its_renewer(seed):
    assert renewed_keys.problems_of(seed) == []
