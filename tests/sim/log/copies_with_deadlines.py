"""Three datacenters exchange keys with far deadlines while the clock of one is an hour ahead.

Clients write only where the clock is right. The other datacenters are partitioned, replaced or restored meanwhile, but
one always keeps its disk. Once the clock is set, every datacenter must have every key.
"""

import copy
import traceback

from dynomite_mp.replication.log.ports import Limits

from .damages import DAMAGES
from .datacenters import call, datacenters, remote_differences, settle_all
from .runs import partition
from .scripts import stored

AHEAD_US, LIFE_MS = 3_600_000_000, 1_000_000


def _run(seed):
    world, *machines = datacenters(3, limits=Limits(log_bytes=60_000, recent_bytes=1500), seed=seed)
    rng, events, keys = world.rng, [], []
    ahead, keeper, other = rng.sample(machines, 3)
    older = copy.deepcopy((other.disks, other.store.keys))

    def wait(*choices):
        world.run(rng.choice(choices))
        ahead.store.execute([b"SCAN", b"0"], ahead.wall_us() // 1000)  # Redis expires keys in the background

    def write(machine):
        keys.append(key := f"k{len(keys)}")
        if rng.random() < 0.5:
            call(machine, "SET", key, "v", "PX", LIFE_MS)
        else:
            call(machine, "SET", f"{{{key}}}old", "v", "PX", LIFE_MS)
            call(machine, "RENAME", f"{{{key}}}old", key)

    def outage():
        heal = partition(world, [rng.choice(machines).member])
        wait(0.3, 2.5)
        write(keeper)
        for _ in range(rng.choice((0, 40))):
            call(keeper, "SET", "filler", "x" * 2000)
        wait(0.3, 2.5)
        heal()

    def replace():
        machine = rng.choice((other, other, ahead))
        machine.kill()
        wait(0.1, 2.5)
        if machine is other and rng.random() < 0.4:
            machine.disks, machine.store.keys = copy.deepcopy(older)
        else:
            DAMAGES["new_disk"](world, machine)
        heal = partition(world, [keeper.member])
        machine.start()
        wait(0, 0.1, 1.5)
        heal()

    write(keeper)
    write(other)
    wait(1)
    ahead.clock_offset_us = AHEAD_US
    for step in rng.choices((outage, replace), k=3):
        wait(0.2, 3, 7)
        events.append(f"{world.now_us / 1e6:.3f} {step.__name__}")
        write(keeper)
        step()
    wait(0.2, 7)
    ahead.clock_offset_us = 0
    world.run(8)
    settle_all(world)
    lost = [f"{one.datacenter} is missing {key}" for one in machines for key in keys if stored(one, key) != b"v"]
    problems = [*lost, *remote_differences(world)][:3]
    return problems and [*problems, f"ahead: {ahead.datacenter}, writer: {keeper.datacenter}", *events]


def problems_of(seed):
    try:
        return _run(seed)
    except Exception:  # an invariant of the product, or datacenters that do not recover
        return [traceback.format_exc(-4)]
