"""One clock is ahead while clients renew and change keys, and nodes are killed. Every machine keeps its files.

The replicas must end equal, with every acknowledged member of each set.
"""

from random import Random

from tests.kit.operations import Outcome, Transaction

from . import runs
from .scripts import leader_first

SHORT, LONG = (b"{k}s1", b"{k}s2"), (b"{k}l1", b"{k}l2")
KEYS = SHORT + LONG


def _write(rng, machine, owed):
    keys, member = rng.sample(KEYS, rng.randint(1, 3)), b"%d" % machine.world.now_us

    def take(outcome, _):
        for key in keys if outcome is Outcome.REPLY else ():
            owed[key].add(member)

    runs.send(machine, Transaction(tuple((b"SADD", key, member) for key in keys)), "DC_QUORUM", take)
    machine.world.run(rng.choice((0.0002, 0.001, 0.01)))


def _step_ahead(machine):
    machine.clock_offset_us = 300_000_000
    machine.store.execute([b"SCAN", b"0"], machine.wall_us() // 1000)


def problems_of(seed):
    rng, world = Random(f"wrong clock {seed}"), runs.started(seed)
    machines = leader, follower, behind = leader_first(world)
    owed, wrong = {key: {key} for key in KEYS}, rng.choice((leader, follower, follower))
    for key in (*LONG, *SHORT):
        expire = b"PEXPIRE", key, b"1200" if key in SHORT else b"200000"
        runs.ask(leader, Transaction(((b"SADD", key, key), expire)), level="DC_QUORUM")
    runs.settle(world)
    behind.kill()
    for key in SHORT:
        assert runs.ask(leader, "PEXPIRE", key.decode(), 200_000, level="DC_QUORUM") == 1
    steps = [lambda: _step_ahead(wrong), *[lambda: _write(rng, leader, owed)] * rng.randint(1, 3)]
    for step in rng.sample(steps, len(steps)):
        step()
    stopped = [one for one in (leader, follower) if one is not wrong]
    stopped[0].kill()
    world.run(0.15)  # the node reads its clock
    if rng.random() < 0.4:
        wrong.kill()
        stopped.append(wrong)
    world.run(rng.choice((0, 1.2, 1.2)))
    steps = [behind.start, *(one.start for one in stopped), lambda: setattr(wrong, "clock_offset_us", 0)]
    alone = b"SADD", rng.choice(LONG), b"alone"
    steps += [lambda: runs.send(rng.choice(machines), alone, "DC_ONE", lambda *_: None)] * rng.randrange(2)
    for step in rng.sample(steps, len(steps)):
        step()
        world.run(rng.choice((0, 0.1, 1, 7)))
    world.run(1)
    runs.settle(world)
    problems, get = runs.differences(world), leader.store.keys.get
    return problems + [f"{key} has {get(key)} of {own}" for key, own in owed.items() if not own <= (get(key) or set())]
