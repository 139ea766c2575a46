"""Leaders and deadlines while the clocks step one by one."""

import pytest

from dynomite_mp.protocol.log.entries import AT_ONE, Entry
from dynomite_mp.replication.datacenters.write_times import EntryClock
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY
from tests.sim.log.runs import ask, started
from tests.sim.log.scripts import leader_first, replica_of
from tests.unit.replication.log.test_recovery import QUORUM


@pytest.mark.parametrize("step_s", [120, -120])
def test_a_datacenter_whose_clocks_all_step_keeps_one_leader_and_counts_by_its_clock(step_s):
    world = started(racks=2, remote=[(2, 1)])
    world.run(1)
    machines = [world.machines[one] for one in world.shards[0].members]
    for machine in machines:
        machine.clock_offset_us = step_s * 1_000_000
        world.run(2)
    world.run(3)
    elections = world.counts["log_elections"]
    world.run(6)
    assert world.counts["log_elections"] == elections
    assert [ask(one, "INCR", "n", **QUORUM) for one in machines] == [1, 2]
    assert [replica_of(one).clock_ahead_ms() for one in machines] == [0, 0]


@pytest.mark.parametrize("step_s", [120, -120])
def test_the_leader_that_executes_a_set_makes_its_deadline_while_clocks_differ(step_s):
    world = started()
    leader, first, second = leader_first(world)
    first.clock_offset_us = step_s * 1_000_000
    world.run(2)
    second.clock_offset_us = first.clock_offset_us
    assert world.run(2, lambda: not replica_of(leader).status().can_lead, every_us=0)
    assert ask(first, "SET", "k", "v", "PX", 100_000) == b"OK"
    leader.clock_offset_us = first.clock_offset_us
    world.run(2)
    assert 90_000 < ask(first, "PTTL", "k", **QUORUM) <= 100_000


def test_an_entry_clock_that_is_ahead_loses_no_time_and_no_step_with_a_new_leader():
    now_us = 10**15
    old, new = (EntryClock(lambda: now_us, lambda: now_us - 10**15, is_cache=True) for _ in range(2))
    clock = old.read(now_us + 120_000_000)
    entry = Entry(1, 7, 0, [], clock=clock, seen=old.note(clock, 7))
    assert (old.unseen_step(6), old.unseen_step(7)) == (7, 0)
    now_us += 20_000_000
    new.resume(entry)
    assert new.read(0) == old.read(0) == clock + 10_000_000
    assert new.step == 7 and new.wall_time_of(new.read(0)) == now_us
    for number, late_us in (8, 1000), (9, 5_000_000):
        new.note(new.read(0), number, [(1, 1, now_us - late_us, BLIND_REPLY, [], AT_ONE)])
        assert (new.step == number) is (late_us > 1000)
