"""All datacenters add to the same keys, while one of them keeps evicting those keys.

The datacenters without eviction must end with every addition.
"""

import traceback
from collections import defaultdict

from .datacenters import REMOTE_FAULTS, datacenters, settle_all
from .runs import send
from .scripts import stored

KINDS, KEYS, THINK_MS, EVICT_MS = ("INCR", "SADD", "RPUSH", "HSET"), 6, 20, 30


def _run(seed):
    world, cache, *others = datacenters(2 + seed % 2, seed=seed)
    rng, added, is_over = world.rng, defaultdict(list), []
    cache.kill()
    cache.store.evicts = True
    cache.start()
    world.run(4)

    def client(machine):
        if not is_over:
            kind, unique = rng.choice(KINDS), b"%d" % sum(map(len, added.values()))
            added[key := f"{kind}{rng.randrange(KEYS)}"].append(unique)
            arguments = {"INCR": (), "HSET": (unique, b"v")}.get(kind, (unique,))
            send(machine, (kind.encode(), key.encode(), *arguments), "DC_QUORUM", lambda *_: None)
            world.at(rng.expovariate(1 / THINK_MS) * 1000, client, machine)

    def evict():
        if not is_over:
            cache.store.evict(rng.choice(sorted(added)).encode())
            world.at(rng.expovariate(1 / EVICT_MS) * 1000, evict)

    for machine in (cache, *others):
        client(machine)
    evict()
    world.run(1)
    end = REMOTE_FAULTS[rng.choice(("none", "datacenter", "stall"))](world, rng.choice((cache, *others)))
    world.run(rng.choice((0.3, 2.5)))
    end()
    world.run(1)
    is_over.append(True)
    settle_all(world)
    for key, own in added.items():
        for one in others:
            value = stored(one, key) or ()
            if value != b"%d" % len(own) if key.startswith("INCR") else sorted(value) != sorted(own):
                yield f"{one.datacenter} has {value} in {key}, after {len(own)} additions"


def problems_of(seed):
    try:
        return list(_run(seed))[:3]
    except Exception:  # an invariant of the product, or datacenters that do not recover
        return [traceback.format_exc(-4)]
