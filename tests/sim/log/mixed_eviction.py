"""Three datacenters write the same keys through an outage that overflows the logs. One has an eviction policy.

It evicts nothing, but the others cannot know that. Keys are often emptied, and all datacenters must end equal.
"""

import traceback

from dynomite_mp.replication.log.ports import Limits

from .datacenters import call, datacenters, remote_differences, settle_all
from .runs import partition, send

WRITES = ("SADD K a", "SADD K b", "SREM K a", "SREM K b", "SREM K a b", "DEL K", "COPY K O", "RENAME K O")
THINK_MS, GROUPS_PER_S, GROUPS = 25, 6, 8


def _run(seed):
    world, *machines = datacenters(3, limits=Limits(log_bytes=60_000, recent_bytes=1500), seed=seed)
    rng, writes, end_us = world.rng, {}, [1 << 62]
    machines[1].store.evicts = True

    def client(machine):
        if world.now_us < end_us[0]:
            prefix = f"{{{world.now_us * GROUPS_PER_S // 1_000_000 + rng.randrange(GROUPS)}}}"
            names = dict(zip("KO", (prefix + one for one in rng.choice(("ab", "ab", "ba"))), strict=True))
            words = [names.get(word, word) for word in rng.choice(WRITES[:5] * 2 + WRITES[5:]).split()]
            writes.setdefault(prefix, []).append(f"{world.now_us / 1e6:.3f} {machine.datacenter} {' '.join(words)}")
            send(machine, tuple(map(str.encode, words)), "DC_QUORUM", lambda *_: None)
            world.at(rng.expovariate(1 / THINK_MS) * 1000, client, machine)

    world.run(2)
    for machine in machines:
        client(machine)
    world.run(0.5)
    heal = partition(world, [rng.choice(machines).member])
    world.run(2.2)
    for machine in rng.sample(machines, 2):
        for _ in range(40):
            call(machine, "SET", f"filler:{machine.datacenter}", "x" * 2000)
    world.run(0.5)
    heal()
    world.run(1.5)
    end_us[0] = 0
    settle_all(world)
    return [f"{text} after {own}" for text in remote_differences(world) for one, own in writes.items() if one in text]


def problems_of(seed):
    try:
        return _run(seed)[:3]
    except Exception:  # an invariant of the product, or datacenters that do not recover
        return [traceback.format_exc(-4)]
