"""An election ends even if a vote takes longer than the first election timeout."""

import pytest

from dynomite_mp.replication.log.environment import COPIED_BYTES_PER_MS, LARGE_BYTES
from tests.sim.log.disk import MemoryRecords
from tests.sim.log.runs import ask
from tests.sim.log.scripts import leader_first, replica_of
from tests.sim.log.slow_disks import SlowMachine
from tests.sim.log.world import World


@pytest.mark.parametrize("delay_ms", [150, 220, 300])
def test_a_leader_is_elected_over_slow_links(delay_ms):
    world = World(delay_ms, 3)
    world.start()
    assert world.run(10, world.is_settled)
    leader, *others = leader_first(world)
    world.latency_us = lambda: delay_ms * 1000
    world.run(2)
    epoch = replica_of(leader).status().epoch
    leader.kill()
    assert world.run(20, lambda: all(replica_of(one).status().commit[0] > epoch for one in others))


def slow_world(racks):
    world = World(0, racks)
    world.machines = {member: SlowMachine(world, member) for member in world.machines}
    return world


@pytest.mark.parametrize("sync_s", [0.12, 0.4, 3, 30])
@pytest.mark.parametrize("shares", [(1, 0), (0, 1), (1, 1), (0.3, 1), (0, 1, 0.5, 1)], ids=str)
def test_a_leader_is_elected_however_long_a_ballot_takes_to_store(shares, sync_s):
    world = slow_world(len(shares) + 1)
    world.start()
    assert world.run(10, world.is_settled)
    leader, *others = leader_first(world)
    for machine, share in zip(others, shares, strict=True):
        machine.sync_us = int(share * sync_s * 1e6)
    epoch = replica_of(leader).status().epoch
    leader.kill()
    assert world.run(5 + 5 * sync_s, lambda: all(replica_of(one).status().commit[0] > epoch for one in others))


@pytest.mark.parametrize("sync_s", [0.4, 10])
@pytest.mark.parametrize("slow", [1, 3])
def test_a_log_have_voted_on_slow_disks(slow, sync_s):
    world = slow_world(3)
    for machine in world.rng.sample(list(world.machines.values()), slow):
        machine.sync_us = int(sync_s * 1e6)
    world.start()
    assert world.run(5 + 15 * sync_s, world.is_settled)


def test_a_leader_stays_while_it_reads_a_large_entry_for_a_follower(monkeypatch):
    world, peek = slow_world(3), MemoryRecords.peek
    world.start()
    assert world.run(10, world.is_settled)
    leader, away, _ = leader_first(world)
    away.kill()
    assert ask(leader, "SET", "large", "x" * 5 * LARGE_BYTES, level="DC_QUORUM") == b"OK"
    world.run(3)

    def slowly(records, *arguments):
        found = peek(records, *arguments)
        leader.block(1000 * sum(map(len, found)) // COPIED_BYTES_PER_MS)
        return found

    monkeypatch.setattr(MemoryRecords, "peek", slowly)
    elections = world.counts["log_elections"]
    away.start()
    assert world.run(20, world.is_settled) and world.counts["log_elections"] == elections
