"""A datacenter that took writes while it knew of no other must not drop them, nor hide the other's, when they meet."""

import copy

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.datacenters import settled
from tests.sim.log.runs import partition
from tests.sim.log.scripts import conflicts_in, stored
from tests.sim.log.world import Machine, World
from tests.unit.replication.log.test_catch_up import write


class Sites:
    """dc1 has three racks, and may be started without dc2 in its seeds."""

    def __init__(self, limits=None):
        self.world = world = World(1, 3, remote=[(1, 1)], delay_ms=10, limits=limits)
        *self.near, self.far = world.machines.values()
        self._all = world.shards_by_datacenter
        self._heal = None

    def start(self, *, lists_far, backup=None):
        world = self.world
        for machine in self.near:
            if machine.node is not None:
                machine.kill()
        for machine, (keys, disks) in zip(self.near, copy.deepcopy(backup or ()), strict=False):
            machine.store.keys = keys
            machine.restore(disks)
        if self._heal:
            self._heal()
        self._heal = None if lists_far else partition(world, [self.far.member], [one.member for one in self.near])
        world.shards_by_datacenter = self._all if lists_far else {"dc1": self._all["dc1"]}
        for machine in self.near:
            machine._link_to = lambda other, own=machine: other is self.far or Machine._link_to(own, other)
            if lists_far:
                del machine._link_to
            machine.start()
        world.run(5)

    def start_far(self):
        self.world.shards_by_datacenter = self._all
        self.far.start()

    def backup(self):
        self.world.run(1)
        return [(one.store.snapshot(), one.files()) for one in self.near]

    def values(self, *keys):
        found = {tuple(stored(machine, key) for key in keys) for machine in (*self.near, self.far)}
        assert len(found) == 1
        return list(found.pop())


def restored_from_before_dc2(limits=None):
    sites = Sites(limits)
    sites.start(lists_far=False)
    write(sites.near[0], "SET base v", "SET deleted v", "INCR count")
    backup = sites.backup()
    sites.start_far()
    sites.start(lists_far=True)
    settled(sites.world)
    write(sites.near[0], "SET later v", "INCR count")
    write(sites.far, "SET far v")
    settled(sites.world)
    return sites, backup


@pytest.mark.parametrize("count", [1, 30], ids=["fewer entries than were lost", "more"])
def test_the_writes_of_a_restored_datacenter_that_has_omitted_the_other_reach_it(count):
    sites, backup = restored_from_before_dc2()
    sites.start(lists_far=False, backup=backup)
    write(sites.near[0], "DEL deleted", *(f"SET new{number} v" for number in range(count)))
    sites.start(lists_far=True)
    settled(sites.world)
    assert sites.values("base", "deleted", "count", "later", "far", "new0") == [b"v", None, b"2", b"v", b"v", b"v"]


@pytest.mark.parametrize("omits_first", [False, True])
def test_a_restored_datacenter_without_new_writes_needs_no_operator(omits_first):
    sites, backup = restored_from_before_dc2(Limits(recent_bytes=500))
    write(sites.far, "DEL deleted", *(f"SET far{number} v" for number in range(50)))
    settled(sites.world)
    sites.start(lists_far=not omits_first, backup=backup)
    sites.start(lists_far=True)
    settled(sites.world)
    assert sites.values("base", "deleted", "count", "later", "far49") == [b"v", None, b"2", b"v", b"v"]


def test_an_operator_chooses_if_neither_side_can_name_its_writes():
    sites, backup = restored_from_before_dc2(Limits(recent_bytes=500))
    for number in range(50):
        write(sites.far, f"SET far{number} v")
        write(sites.near[0], f"SET later{number} v")
        sites.world.run(0.1)
    settled(sites.world)
    sites.start(lists_far=False, backup=backup)
    write(sites.near[0], "SET new v")
    sites.start(lists_far=True)
    sites.world.run(8)
    (leader,) = (one for one in sites.near if recovery_rows(one.node))
    assert (stored(leader, "new"), stored(sites.far, "later0")) == (b"v", b"v")
    leader.happen(leader._life, leader.node.decide, Decide(leader=sites.far.member))
    settled(sites.world)
    assert sites.values("new", "later0", "far0") == [None, b"v", b"v"] and b"new" in conflicts_in(sites.world)


def test_an_empty_datacenter_that_had_a_leader_alone_meets_the_other_without_an_operator():
    sites = Sites()
    sites.start(lists_far=False)
    sites.start_far()
    sites.world.run(5)
    write(sites.far, "SET far v")
    sites.start(lists_far=True)
    settled(sites.world)
    assert sites.values("far") == [b"v"]


def test_the_writes_of_a_new_log_that_has_omitted_the_other_datacenter_reach_it():
    sites = Sites()
    sites.start(lists_far=False)
    write(sites.near[0], "SET near v")
    sites.start_far()
    sites.world.run(5)
    write(sites.far, "SET far v")
    sites.start(lists_far=True)
    settled(sites.world)
    assert sites.values("near", "far") == [b"v", b"v"]
