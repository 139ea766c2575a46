"""Replicas serve DC_ONE while their shard waits for the others."""

from tests.sim.log.runs import ask, differences, settle
from tests.sim.log.scripts import conflicts_in, stored
from tests.sim.log.world import World


def waiting():
    """Return the world, the isolated leader, the other running replica, and the absent one."""
    world = World(0, 3)
    *running, absent = world.machines.values()
    for machine in running:
        machine.start()
    world.run(2)
    assert ask(running[0], "INCR", "n") == 1
    return world, *sorted(running, key=lambda one: not stored(one, "n")), absent


def test_an_isolated_leader_takes_over_again_after_its_restart():
    world, leader, other, _ = waiting()
    leader.kill()
    world.run(2)
    leader.start()
    world.run(2)
    assert ask(other, "INCR", "n") == 2


def test_the_writes_are_merged_into_the_keys_of_a_late_founder():
    world, leader, _, founder = waiting()
    assert [ask(leader, "RPUSH", "jobs", "new"), ask(leader, "SET", "k", "v")] == [1, b"OK"]
    founder.store.execute([b"RPUSH", b"jobs", b"old"], 0)
    founder.start()
    settle(world)
    assert [stored(founder, key) for key in ("n", "jobs", "k")] == [b"1", [b"old", b"new"], b"v"]
    assert not (differences(world) or world.counts["log_incomplete_merges"])


def test_a_followers_prior_value_is_kept_if_a_write_creates_its_key_at_the_leader():
    world = World(0, 3)
    empty, *founders = world.machines.values()
    empty.start()
    world.run(2)
    for number, machine in enumerate(founders):
        assert ask(empty, "RPUSH", f"jobs{number}", "new") == 1
        for key in b"jobs%d" % number, *(b"filler%d" % one for one in range(300)):
            machine.store.execute([b"RPUSH", key, b"old " + key], 0)
    for machine in founders:
        machine.start()
    settle(world)
    kept = b"".join([*stored(empty, "jobs0"), *stored(empty, "jobs1"), conflicts_in(world)])
    assert b"old jobs0" in kept and b"old jobs1" in kept and b"filler" not in kept
