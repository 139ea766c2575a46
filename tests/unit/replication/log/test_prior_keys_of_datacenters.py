"""Three datacenters begin their logs with different keys."""

from dynomite_mp.replication.datacenters.catch_up import CatchUp
from tests.sim.log.datacenters import settled
from tests.sim.log.world import World

KEYS = {b"k%d" % number for number in range(12)}


def test_they_end_equal_although_two_have_added_each_others_keys(monkeypatch):
    world = World(1, 1, remote=[(1, 2), (1, 1)], delay_ms=20)
    first, half, other_half, third = world.machines.values()
    allowed, start = [], CatchUp._start

    def start_if_allowed(self, mode, sources, logged=None):
        if (self._env.me, sources[0].target.leader) in allowed:
            start(self, mode, sources, logged)

    monkeypatch.setattr(CatchUp, "_start", start_if_allowed)
    for machine in (half, third, other_half, first):  # the earlier one's values stay
        (shard,) = (one for one in world.shards if machine.member in one.members)
        for key in filter(world.keys_in(shard), sorted(KEYS)):
            machine.store.execute([b"SET", key, machine.datacenter.encode()], 0)
        machine.start()
        world.run(1.5)
    for receiver, source in (
        (third, other_half), (third, first), (half, first), (first, half), (first, third), (half, third), (third, half),
    ):  # fmt: skip
        allowed[:] = [(receiver.member, source.member)]
        world.run(1)
    monkeypatch.undo()
    settled(world)
    assert world.contents(world.shards[0])[first.member].keys() == KEYS
