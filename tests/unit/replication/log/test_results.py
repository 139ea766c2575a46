"""Commands whose keys another datacenter has in different shards, in the simulator."""

import pytest

from dynomite_mp.protocol.log.entries import KIND, WANTED, WRITES, entry_of
from tests.sim.log.datacenters import bursts, call, settle_all, settled
from tests.sim.log.runs import ask, started


def unequal():
    """Return a world, its machines, and a key of each shard of dc2."""
    world = started(0, 1, 1, remote=[(1, 2)])
    settle_all(world)
    keys = (next(key for key in map(str, range(99)) if world.shard_index(key.encode(), "dc2") == at) for at in (0, 1))
    return world, list(world.machines.values()), *keys


@pytest.mark.parametrize(
    "commands",
    [["RENAME OLD NEW"], ["COPY OLD NEW", "DEL OLD"], ["SUNIONSTORE NEW OLD", "DEL OLD"]],
    ids=lambda commands: commands[0].split()[0],
)
def test_a_value_under_a_new_name_survives_the_loss_of_its_datacenter(commands):
    world, (one, *others), old, new = unequal()
    assert ask(one, "SADD", old, "precious") == 1
    settled(world)
    for command in commands:
        assert call(one, *command.replace("OLD", old).replace("NEW", new).split()) in (b"OK", 1)
    world.run(0.12)  # the entries have arrived, and no request of dc2 has
    one.kill()
    world.run(3)
    assert others[0].store.keys.get(old.encode()) is None
    assert list(others[1].store.keys.get(new.encode()) or ()) == [b"precious"]


def test_the_result_crosses_the_link_once():
    world, (one, *others), old, new = unequal()
    assert (ask(one, "SET", old, "v", "PX", "90000"), ask(one, "RENAME", old, new)) == (b"OK", b"OK")
    settled(world)
    logs = [replica.copy.log for machine in others for replica in machine.node.replicas.values()]
    entries = [entry_of(packed) for log in logs for packed in log.read(log.first)]
    writes = [write for entry in entries for operation in entry.operations for write in operation[WRITES]]
    assert writes and WANTED not in [write[KIND] for write in writes]


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_bursts_of_concurrent_writes_leave_all_datacenters_equal(seed, count):
    assert bursts(seed, count, last_nodes=2) == []
