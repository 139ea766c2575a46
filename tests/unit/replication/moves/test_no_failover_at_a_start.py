"""A datacenter of one rack fails over only after a fault. A switch or a coordinator's restart is none."""

import pytest

from tests.sim.log.moves import MovingWorld
from tests.sim.log.runs import send

KEYS = [b"k%d" % number for number in range(4)]


def settled_world(seed, delay_ms):
    world = MovingWorld(seed, 1, 2, remote=[(1, 1)], delay_ms=delay_ms)
    for machine in world.machines.values():
        machine.start()
    assert world.run(10, world.is_settled)
    return world, [one for one in world.members if one.datacenter == "dc1"]


class Clients:
    """Each increments one key. Only a write in another datacenter can repeat a reply."""

    def __init__(self, world, machines, keys=KEYS):
        self.world, self.replies, self.is_running = world, {key: [] for key in keys}, True
        for machine in machines:
            for key in keys:
                self._send(machine, key)

    def _send(self, machine, key):
        def done(_outcome, reply):
            if isinstance(reply, int):
                self.replies[key].append(reply)
            self.world.at(2000, self._send, machine, key)

        if self.is_running:
            send(machine, (b"INCR", key), "DC_QUORUM", done)

    def have_unique_replies(self):
        self.is_running = False
        assert self.world.run(20, self.world.is_settled)
        return all(own and len(own) == len(set(own)) for own in self.replies.values())


@pytest.mark.parametrize("delay_ms", [1, 40, 150])
@pytest.mark.parametrize("place", ["dc1", "dc2"])
@pytest.mark.parametrize("seed", range(2))
def test_a_switch_lets_no_write_fail_over(seed, place, delay_ms):
    world, near = settled_world(seed, delay_ms)
    clients = Clients(world, near)
    world.change(add=[(place, "r0")])
    assert world.run(30, world.has_changed)
    assert clients.have_unique_replies()


@pytest.mark.parametrize("seed", range(4))
def test_a_restarted_node_does_not_fail_over_before_it_can_have_heard_the_owner(seed):
    world, (restarted, owner) = settled_world(seed, 1)
    (replica,) = owner.node.replicas.values()
    clients = Clients(world, [restarted, owner], list(filter(world.keys_in(replica.shard), KEYS)))
    world.run(0.1)
    restarted.leave()
    world.run(0.5)
    restarted.start()
    world.run(1)
    assert clients.replies and clients.have_unique_replies()
