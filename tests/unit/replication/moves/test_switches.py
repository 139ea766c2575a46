"""What a switch must carry from the old logs into the new ones. In the simulator."""

import errno

import pytest

from dynomite_mp.ipc.bulletin import LOSS
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.moves.status import status_of
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log import runs
from tests.sim.log.disk import MemoryDisk
from tests.sim.log.moves import MovingWorld, described
from tests.unit.replication.moves.test_last_copies import accept_loss


def started(nodes_per_rack):
    world = MovingWorld(1, 2, nodes_per_rack)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    return world


def warning_at(world):
    return {one.address for one in world.members if any(row.state == LOSS for row in recovery_rows(one.node))}


def test_the_warning_about_lost_writes_follows_the_keys_until_it_is_accepted():
    world = started(2)
    (replica,) = world.members[0].node.replicas.values()
    replica.copy.promise(has_lost_writes=True)
    for _ in range(2):
        shard = world.map.layout.shards["dc1"][0]
        world.change(add=[("dc1", "r0"), ("dc1", "r1")], remove=[one.address for one in world.replicas_of(shard)])
        assert world.run(30, world.is_settled), described(world)
        assert warning_at(world) == {one.address for one in world.replicas_of(world.map.layout.shards["dc1"][0])}
    accept_loss(world)
    assert warning_at(world) == set()


@pytest.mark.parametrize(("racks", "remote"), [(2, []), (1, [(1, 1)])], ids=["racks", "datacenters"])
@pytest.mark.parametrize(("is_paused", "persists"), [(False, True), (True, True), (False, False)])
def test_the_last_node_with_a_right_clock_is_not_removed(racks, remote, is_paused, persists):
    world = MovingWorld(1, racks, limits=Limits(is_cache=not persists), remote=remote, delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    ahead, right = world.machines.values()
    assert runs.ask(right, "SET", "k", "v", "PX", "100000", level="DC_QUORUM") == b"OK"
    world.run(2)
    if is_paused:
        world.change(remove=[right.address])
        assert world.run(10, lambda: ahead.mover.map.is_paused, every_us=0)
    ahead.clock_offset_us = 120_000_000
    ahead.store.execute([b"SCAN", b"0"], ahead.wall_us() // 1000)  # Redis expires keys in the background
    if not is_paused:
        world.run(2)
        world.change(remove=[right.address])
    world.run(8)
    assert f"its clock is ahead of that of {right.address}" in str(status_of(right.mover))
    ahead.clock_offset_us = 0
    assert world.run(60, world.is_settled), described(world)
    assert world.members == [ahead] and b"k" in ahead.store.keys.values


def test_no_switch_is_decided_while_the_clock_cannot_be_stored(monkeypatch):
    def refuse(*_):
        raise OSError(errno.EIO, "Input/output error")

    world = started(1)
    with monkeypatch.context() as failing:
        failing.setattr(MemoryDisk, "note_clock", refuse)
        world.change(add=[("dc1", "r9")])
        assert world.run(30, lambda: world.map.pauses >= 2 or not world.map.target), described(world)
        assert world.map.generation == 0
    assert world.run(60, world.is_settled), described(world)
    assert world.map.generation == 1
