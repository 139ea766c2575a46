"""Slow heartbeats between nodes that share no shard, in the simulator."""

from collections import Counter

import pytest

from tests.sim.log.runs import ask, partition, started
from tests.sim.log.scripts import timed
from tests.sim.log.world import Machine


@pytest.fixture(params=range(2))
def world(request):
    world = started(request.param, nodes_per_rack=2)
    world.run(2 + 1.27 * request.param)
    return world


def cast(world):
    """Return the shard of the key k, its leader, and a node that is no replica of it."""
    shard = world.shards[world.shard_index(b"k")]
    outsider = next(machine for member, machine in world.machines.items() if member not in shard.members)
    return shard, world.leader_of(shard), outsider


def test_only_replicas_get_fast_heartbeats_also_under_writes(world, monkeypatch):
    (shard, leader, outsider), frames, send = cast(world), Counter(), Machine.send

    def counted(machine, member, frame):
        frames[machine.member, member] += 1
        send(machine, member, frame)

    monkeypatch.setattr(Machine, "send", counted)
    for _ in range(4):
        ask(leader, "INCR", "k")
        world.run(1)
    first, second = (member for member in shard.members if member != leader.member)
    assert frames[first, second] >= 35
    assert 0 < frames[leader.member, outsider.member] <= 5 and 0 < frames[outsider.member, leader.member] <= 5


@pytest.mark.parametrize("fault", ["pause", "partition", "link", "requests", "replies", "links to all replicas"])
def test_a_request_at_another_node_waits_no_longer_than_at_a_replica(world, fault):
    shard, leader, outsider = cast(world)
    {
        "pause": lambda: leader.pause(True),
        "partition": lambda: partition(world, [leader.member]),
        "link": lambda: partition(world, [outsider.member], [leader.member]),
        "requests": lambda: partition(world, [outsider.member], [leader.member], is_one_way=True),
        "replies": lambda: partition(world, [leader.member], [outsider.member], is_one_way=True),
        "links to all replicas": lambda: partition(world, [outsider.member], shard.members),
    }[fault]()
    reply, took_s = timed(outsider, "INCR", "k", level="DC_QUORUM")
    assert reply == 1 and took_s < 0.75


def test_all_nodes_soon_notice_a_partitioned_node_and_so_does_it(world):
    _, leader, outsider = cast(world)
    heal = partition(world, [leader.member])
    assert world.run(0.85, lambda: not leader.node.peers.routes and leader.member not in outsider.node.peers.routes)
    heal()
    assert world.run(0.3, lambda: len(leader.node.peers.routes) == len(world.machines) - 1)


def test_an_unused_link_that_fails_gets_a_relay(world):
    _, leader, outsider = cast(world)
    partition(world, [outsider.member], [leader.member])
    assert world.run(3, lambda: outsider.node.peers.routes.get(leader.member, leader.member) != leader.member)


def test_a_clock_that_jumps_is_reported(world):
    _, leader, outsider = cast(world)
    outsider.clock_offset_us += 60_000_000
    assert world.run(0.2, lambda: leader.node.clock_skews_us().get(outsider.member))


@pytest.mark.parametrize("step_ms", [800, -800])
def test_overwrites_keep_their_order_after_a_step_of_the_leaders_clock_within_the_skew_limit(world, step_ms):
    shard, leader, _ = cast(world)
    outsiders = [machine for member, machine in world.machines.items() if member not in shard.members]
    leader.clock_offset_us += step_ms * 1000
    for number, machine in enumerate([leader, *outsiders] * 20):
        timed(machine, "SET", "k", number)
        world.run(0.02)
        assert timed(leader, "GET", "k")[0] == b"%d" % number
