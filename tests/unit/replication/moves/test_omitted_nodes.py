"""A node gives way to running nodes that its seeds are missing, unless those may just be being removed."""

from contextlib import nullcontext

import pytest

from dynomite_mp.errors import TopologyError
from dynomite_mp.replication.moves.cluster_map import MapNode, layout_of
from dynomite_mp.replication.moves.pinning import abandoned, outnumbering, to_pin, with_addresses
from dynomite_mp.replication.moves.planner import check_copies
from tests.sim.log.datacenters import settled
from tests.sim.log.moves import MovingWorld
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.sim.log.world import Machine, World
from tests.unit.replication.log.test_catch_up import write


@pytest.mark.parametrize(
    ("listed", "running", "gives_way"),
    [
        ("a@near", "", False),
        ("a@near", "b@near", True),
        ("a@near", "a@far", True),
        ("a@near b@near", "c@near", False),
        ("a@near b@near", "b@near c@near", False),
        ("a@near b@near", "c@near d@near", True),
        ("a@near b@near", "a@far b@far c@far", False),
        ("a@near a@far b@far", "b@near", True),
    ],
)
def test_a_node_gives_way_to_half_of_its_datacenter(listed, running, gives_way):
    nodes = tuple(MapNode(one, one.partition("@")[2], one[0], one, 1, (0,)) for one in listed.split())
    assert bool(outnumbering(layout_of(nodes, 0), "near", running.split())) == gives_way


@pytest.mark.parametrize(
    ("pinned", "listed", "kept"),
    [
        ("a@1 b@2", "a@1", ["2"]),
        ("a@1 b@1 c@2", "a@1 b@1", []),
        ("a@1 b@2 c@3", "a@1 b@2", ["3"]),
        ("a@1 b@2 c@3", "a@1 b@2 c@4", ["3"]),
        ("a@1 b@2", "a@1 c@3", []),
    ],
)
def test_the_seeds_remove_a_datacenter_only_if_no_write_depends_on_it(pinned, listed, kept):
    def nodes_of(text):
        return tuple(MapNode(one, one[2:], one[0], one[0], 1, (0,)) for one in text.split())

    assert abandoned(nodes_of(pinned), layout_of(nodes_of(listed), 0).topology("a@1")) == kept


def test_a_datacenter_is_pinned_once_it_has_answered():
    nodes = tuple(MapNode(f"r/0@{name}", name, "r", name, 1, (0,)) for name in ("own", "down", "new", "mistyped"))
    assert to_pin(nodes, nodes[:2], ["r/0@own", "r/0@new"]) == nodes[:3]


def test_a_node_that_keeps_a_datacenter_takes_new_addresses_from_its_seeds():
    world = MovingWorld(1, 1, 2, remote=[(1, 1)])
    first, second, far = sorted(world.map.nodes, key=lambda node: node.dc)
    moved = second._replace(host="new")
    told = layout_of((first, moved), 0).topology(first.id)
    assert abandoned(world.map.nodes, told) == [far.dc]
    assert set(with_addresses(world.map.nodes, told)) == {first, moved, far}


@pytest.mark.parametrize("racks", [1, 3])
def test_a_datacenter_catches_up_with_a_leader_that_has_omitted_it(racks):
    world = World(1, racks, remote=[(1, 1)], delay_ms=10)
    world.start()
    *near, far = world.machines.values()
    write(near[0], "SET count 0", "SET deleted v")
    settled(world)
    everything = world.shards_by_datacenter

    def restart(shards):
        for machine in near:
            machine.kill()
        world.shards_by_datacenter = shards
        for machine in near:
            machine._link_to = lambda other, own=machine: other is far or Machine._link_to(own, other)
            if shards is everything:
                del machine._link_to
            machine.start()
        world.run(3)

    heal = partition(world, [far.member], [one.member for one in near])
    restart({"dc1": everything["dc1"]})
    write(near[0], "INCR count", "DEL deleted", "SET near v")
    write(far, "SET far v")
    heal()
    restart(everything)
    settled(world)
    for machine in (*near, far):
        assert [stored(machine, key) for key in ("count", "deleted", "near", "far")] == [b"1", None, b"v", b"v"]


@pytest.mark.parametrize(("racks", "remote", "is_refused"), [(2, 1, True), (3, 1, False), (2, 0, False)])
def test_a_shard_needs_a_majority_for_a_change_with_other_datacenters(racks, remote, is_refused):
    current = MovingWorld(1, racks, remote=[(1, 1)] * remote).map
    with pytest.raises(TopologyError, match="no majority") if is_refused else nullcontext():
        check_copies(current, current.nodes[:1], current.nodes[1:])
