"""A follower's datastore returns to an earlier transaction, and its log keeps all entries."""

import pytest

from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, differences, settle
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.world import World

RENEWALS = (["PERSIST {k}"], ["PERSIST {k}", "SADD {k} b"], ["SUNIONSTORE {k}copy {k}", "PERSIST {k}"])


def write(machine, commands):
    for text in commands:
        assert ask(machine, *text.split(), level="DC_QUORUM") > 0


def renewed_too_late(commands, *, is_killed, later_writes):
    """Return a follower whose key has expired before those commands, and the states of its datastore from then on."""
    world = World(1, 3, limits=Limits(recent_bytes=2000))
    world.start()
    settle(world)
    leader, follower, _ = leader_first(world)
    write(leader, ["SADD {k} a", "PEXPIRE {k} 1000"])
    world.run(0.2)
    follower.pause(True)
    write(leader, commands)
    world.run(1)
    states = follower.store.states = []
    follower.pause(False)
    if is_killed:
        assert world.run(1, lambda: states, every_us=-1)
        follower.kill()
        follower.start()
    settle(world)
    follower.store.states = None
    write(leader, [f"INCR n{number}" for number in range(later_writes)])
    world.run(2)
    return follower, states


@pytest.mark.parametrize("later_writes", [0, 3, 60], ids=["at the end", "replayed", "trimmed"])
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("commands", RENEWALS, ids=", ".join)
def test_a_follower_reloads_a_renewed_key_from_every_earlier_state(commands, is_killed, later_writes):
    _, states = renewed_too_late(commands, is_killed=is_killed, later_writes=later_writes)
    assert len(states) > 2
    for at in range(len(states)):
        follower, states = renewed_too_late(commands, is_killed=is_killed, later_writes=later_writes)
        follower.stop_store()
        follower.store.keys = states[at]
        follower.start_store()
        follower.world.run(1)
        settle(follower.world)
        assert b"a" in (stored(follower, "{k}") or ()), at
        assert not differences(follower.world)


@pytest.mark.parametrize("lost_writes", [0, 2])
def test_a_follower_stays_whole_if_it_has_checked_its_last_transaction(lost_writes):
    world = World(1, 3)
    world.start()
    settle(world)
    machines = leader, follower, _ = leader_first(world)
    states = follower.store.states = []
    for _ in range(3):
        write(leader, ["INCR n"])
        settle(world)
    for machine in machines:
        machine.kill()
    follower.store.keys = states[-1 - lost_writes]
    follower.start()
    world.run(0.2)
    copy = replica_of(follower).copy
    assert (copy.contents, copy.dirty, stored(follower, "n")) == (Contents.EXACT, {}, b"3")
