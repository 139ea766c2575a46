"""All replicas lose power while clients renew keys. Each datastore returns to any of its transactions, each log to
any of its entries, and the machines start after the former deadlines.

The replicas must end equal. Unless they report a loss, they have whole transactions and every member of every set
that some datastore had kept without a deadline.
"""

from random import Random

from tests.kit.operations import Transaction

from . import runs
from .scripts import leader_first, replica_of
from .store_commands import Keys

KEYS = (b"{k}1", b"{k}2", b"{k}3")


def _write(world, rng, leader, followers):
    for number in range(rng.randint(2, 9)):
        key, other = rng.sample(KEYS, 2)
        persist, add = (b"PERSIST", key), (b"SADD", key, b"%d" % number)
        commands = rng.choice((
            [persist], [persist, add], [add], [(b"INCR", b"{k}a"), (b"INCR", b"{k}b")],
            [(b"SUNIONSTORE", key, key, other)],
        ))  # fmt: skip
        followers[0].pause(rng.random() < 0.4)  # it then applies several entries in one transaction
        runs.send(leader, Transaction(tuple(commands)), "DC_QUORUM", lambda *_: None)
        world.run(0.02)
    world.run(rng.choice((0, 0, 0, 1.2)))  # a paused follower applies the renewals too late
    followers[0].pause(False)
    world.run(0.02)


def _cut(machine, rng, first):
    store, entries = machine.store, machine.disk(machine.world.shards[0]).logs["entries"]
    store.keys, store.states = rng.choice(store.states) if rng.random() < 0.9 else Keys(), None
    if rng.random() < 0.75:  # otherwise only its datastore has failed
        machine.has_crashed = True
        entries.truncate(rng.choice((entries.last, *[rng.randint(first - 1, entries.last)] * 2)))
    if rng.random() < 0.1:
        entries.items[rng.randrange(len(entries.items))] = b"damaged", 1


def problems_of(seed):
    rng, world = Random(f"power cut {seed}"), runs.started(seed)
    machines = leader, *followers = leader_first(world)
    for key in KEYS:
        runs.ask(leader, Transaction(((b"SADD", key, key), (b"PEXPIRE", key, b"1200"))), level="DC_QUORUM")
    runs.settle(world)
    first, events, kept = replica_of(leader).copy.log.last, [], {key: set() for key in KEYS}
    for machine in machines:
        machine.store.states = [machine.store.snapshot()]
    _write(world, rng, leader, followers)
    for machine in machines:
        machine.kill()
    world.run(1.2)
    for machine in machines:
        _cut(machine, rng, first)
        for key in kept.keys() & machine.store.keys.values.keys() - machine.store.keys.expiries.keys():
            kept[key] |= machine.store.keys.values[key] if key in machine.store.keys.values[key] else set()
    for machine in rng.sample(machines, len(machines)):
        machine.start()
        world.run(rng.choice((0, 0, 0.1, 0.8)))
        events.append(f"{machine.member} {replica_of(machine).status()[4:9]} {replica_of(machine).copy.dirty}")
        if rng.random() < 0.2:
            events.append(f"a write alone: {runs.ask(machine, 'INCR', 'alone')}")
    if rng.random() < 0.4:  # a kill during the recovery
        victim = rng.choice(machines)
        victim.store.states, count = [], rng.randint(1, 4)
        world.run(1, lambda: len(victim.store.states) >= count, every_us=-1)
        victim.kill()
        world.run(rng.choice((0.01, 0.7)))
        victim.start()
    runs.settle(world)
    problems, get = runs.differences(world), leader.store.keys.get
    if not any(replica_of(one).copy.ballot.has_lost_writes for one in machines):
        problems += [f"{key} has {get(key)} of {own}" for key, own in kept.items() if not own <= (get(key) or set())]
        problems += ["a transaction is applied in part"] * (get(b"{k}a") != get(b"{k}b"))
    elif not any(str(name[0]).startswith("set aside") for name in world.counts):
        problems += [f"{key} is deleted, and not set aside" for key, own in kept.items() if own and not get(key)]
    return problems and [*problems, *events]
