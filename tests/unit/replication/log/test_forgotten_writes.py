"""Only one datacenter writes a key. Another one has missed a deadline or has lost its history. In the simulator."""

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import leader, write
from tests.unit.replication.log.test_deferrals import LOG, overflow


def deliver_late(writer, late, before, after, meanwhile=lambda: None):
    """The key expires at `late` before it gets these writes. The writer is then partitioned."""
    world = writer.world
    write(writer, "RPUSH k old", "PEXPIRE k 1000")
    world.run(0.4)
    world.stall([writer.member], [late.member], 1.0)
    write(writer, *before)
    world.run(0.7)
    write(writer, *after)
    world.run(0.25)
    meanwhile()
    others = [one for one in world.machines if one != writer.member]
    world.cut |= {(one, writer.member) for one in others}
    world.run(0.3)
    return partition(world, [writer.member])


@pytest.mark.parametrize("last", ["DEL k", "LPOP k", "RPUSH k last"])
def test_the_answer_of_another_datacenter_counts_as_no_write_of_it(last):
    world, late, other, writer = datacenters(3, limits=LOG)
    heal = deliver_late(writer, late, ["RPUSH k old2"], ["RPUSH k new"])
    write(writer, last)
    expected = list(stored(writer, "k") or ())
    for machine in (other, late, writer, late, other):
        overflow(machine)
    (marks,) = leader(late).exchange._positions.marks_of([b"k"]).values()
    assert not marks.request and list(marks.writes) == [leader(writer).exchange.origin]
    world.cut.clear()
    heal()
    settled(world)
    assert list(stored(writer, "k") or ()) == expected


@pytest.mark.parametrize("renewal", ["PERSIST k", "PEXPIRE k 900000"])
@pytest.mark.parametrize("after", [(), ("RPUSH k new",)], ids=["renewed", "and changed"])
def test_an_incomplete_value_stays_incomplete_when_its_log_overflows(renewal, after):
    world, late, other, writer = datacenters(3, limits=LOG)
    deliver_late(writer, late, [renewal], after, lambda: world.cut.add((late.member, other.member)))
    expected = list(stored(writer, "k"))
    overflow(late)
    world.cut.remove((late.member, other.member))
    world.run(8)
    assert [list(stored(one, "k") or ()) for one in (late, other)] == [expected] * 2


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("is_cut", [False, True], ids=["linked", "cut"])
@pytest.mark.parametrize("first", ["SET k 5 PX 300", "SET k 5 NX PX 300"])
@pytest.mark.parametrize("again", ["INCR k", "SET k 1 NX", "SET k 1 NX EX 900", "MSETNX k 1", "APPEND k 1"])
def test_a_key_that_has_expired_by_its_writers_clock_begins_anew_everywhere(again, first, is_cut, count):
    world, writer, *_ = datacenters(count)
    writer.clock_offset_us += 2_000_000
    world.run(8)
    heal = partition(world, [writer.member]) if is_cut else lambda: None
    write(writer, first)
    world.run(0.5)
    write(writer, again)
    heal()
    world.run(4)
    settled(world)
    assert stored(writer, "k") == b"1"


def test_a_hash_that_has_expired_by_its_writers_clock_takes_the_new_value_of_its_field():
    world, writer, _ = datacenters()
    writer.clock_offset_us += 2_000_000
    world.run(8)
    write(writer, "HSET k f old", "PEXPIRE k 300")
    world.run(0.5)
    write(writer, "HSETNX k f new")
    world.run(4)
    settled(world)
    assert stored(writer, "k") == {b"f": b"new"}
