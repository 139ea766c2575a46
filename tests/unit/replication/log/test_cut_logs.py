"""A replica whose log has lost entries that only it had, in the simulator."""

import pytest

from tests.sim.log.runs import ask, partition, settle, started
from tests.sim.log.scripts import leader_first, stored
from tests.unit.replication.log.test_recovery import QUORUM


@pytest.mark.parametrize("lost", [1, 3, 6])
@pytest.mark.parametrize("alone_s", [0, 3])
def test_a_minority_whose_log_has_lost_its_end_sets_those_keys_aside(lost, alone_s):
    world = started()
    a, _, c = leader_first(world)
    ask(a, "MSET", "deleted", 1, "changed", 1, **QUORUM)
    heal = partition(world, [c.member])
    world.run(3)
    for number in range(6):
        assert ask(c, "INCR", f"k{number}", level="DC_ONE") == 1
    ask(a, "DEL", "deleted", **QUORUM)
    ask(a, "INCR", "changed", **QUORUM)
    c.kill()
    c.disk(world.shards[0]).records("entries").items[-lost:] = [(b"damaged", 1)]
    c.start()
    world.run(alone_s)
    heal()
    settle(world)
    assert [stored(a, f"k{number}") for number in range(6)] == [b"1"] * (6 - lost) + [None] * lost
    assert world.counts["log_incomplete_merges"]
    aside = sorted(name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside")
    assert aside == [b"k%d" % number for number in range(6 - lost, 6)]
    assert (stored(c, "deleted"), stored(c, "changed")) == (None, b"2")
