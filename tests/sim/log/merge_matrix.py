"""Merges pairs of writes after a partition, with complete logs and with logs that have lost entries.

A merge with less history may be less exact, but never silently. So each key must end as after the complete merge, or
as in a single Redis that has executed both sides' writes, by time or with the minority's last. A key that is missing on
both sides may stay missing. Any other result needs a conflict, and something must be set aside for it.
"""

from functools import lru_cache, partial
from itertools import product
from random import Random
from typing import NamedTuple

from .runs import ask, partition, send, settle, started
from .scripts import leader_first, replica_of, stored
from .store import Store

LONG, SHORT = "PEXPIRE K 900000", "PEXPIRE K 2000"
TYPES = {
    "string": ("SET K 1", ("INCRBY K {}", "APPEND K {}", "SET K {} NX", "GETSET K {}", "DEL K;INCRBY K {}")),
    "list": ("RPUSH K a", ("RPUSH K {}", "LPOP K", "DEL K", "RPUSH T {};RENAME T K")),
    "set": ("SADD K a", ("SADD K {}", "SREM K a", "SREM K a;SADD K {}")),
    "hash": ("HSET K a 1", ("HSET K {} 1", "HINCRBY K a {}", "HDEL K a")),
}
EARLIER, LATER, LOGGED = range(3)
"""When the majority writes: before the minority, after it, or also after the loss of its history."""
CASES_PER_SEED = 200
MISSING = None, False
LOSSES = ("leader's log", "leader's table", "minority's log", "both logs", "log during the merge", "leader")


class Case(NamedTuple):
    before: str
    minority: str
    majority: str
    when: int


def cases_of(name):
    first, writes = TYPES[name]
    befores = ("", first, f"{first};PEXPIRE K 500000", f"{first};PEXPIRE K 6000")
    sides = [f"{write};{deadline}" for write in ("", *writes) for deadline in ("", LONG, SHORT, "PERSIST K")]
    found = product(befores, sides[1:], sides, (EARLIER, LATER, LOGGED))
    return [Case(before, ours.format(20), theirs.format(300), when) for before, ours, theirs, when in found]


def _drop_entries(machine, *, has_table):
    log = replica_of(machine).copy.log
    while has_table and not log.index(log.last):
        pass
    log.make_room(log.last + 1, 0)


def _interrupt(leader, loss):
    if loss == "leader":
        leader.kill()
        leader.start()
    leader.world.run(1.5)
    _drop_entries(leader.world.leader_of(leader.world.shards[0]), has_table=True)


def lose_entries(leader, follower, alone, loss):
    if loss in ("leader's log", "leader's table", "both logs", "leader"):
        for machine in (leader, follower):
            _drop_entries(machine, has_table=loss != "leader's table")
    if loss in ("minority's log", "both logs"):
        _drop_entries(alone, has_table=True)


def heal_with(heal, leader, follower, alone, loss):
    world = leader.world
    heal()
    if loss in ("log during the merge", "leader"):
        assert world.run(5, lambda: stored(follower, f"steps of {alone.member}"), every_us=0)
        heal = partition(world, [alone.member])
        _interrupt(leader, loss)
        heal()
    settle(world)


def saved_in(world):
    return b"".join(name[1] for name in world.counts if name[0].startswith("set aside"))


def _single_store(executed):
    store = Store()
    for _, now_ms, words in executed:
        store.execute(words, now_ms)
    return store


@lru_cache(2)
def _merged(cases, loss):
    """Return how the keys end, the other ends that are allowed, and the commands that were set aside."""
    world, executed = started(), []
    leader, alone, follower = leader_first(world)

    def note(machine, words, _, reply):
        if reply or words[0] not in (b"PERSIST", b"PEXPIRE", b"SET"):  # else it has changed nothing
            executed.append((machine is alone, machine.wall_us() // 1000, words))

    def ends_in(store):
        store.keys.now_ms, keys = leader.wall_us() // 1000, (b"{%d}K" % at for at in range(len(cases)))
        return [(store.keys.get(key), bool(store.keys.expiries.get(key))) for key in keys]

    def write(machine, level, scripts):
        for step in range(3):
            commands = [(at, one.split()) for at, script in scripts for one in script.split(";")[step:][:1] if one]
            for at, words in commands:
                words = [f"{{{at}}}{one}".encode() if one in ("K", "T") else one.encode() for one in words]
                send(machine, tuple(words), level, partial(note, machine, words))
            ask(machine, "INCR", f"steps of {machine.member}", level=level)
            world.run(0.02)

    def write_majority(when):
        write(leader, "DC_QUORUM", [(at, one.majority) for at, one in enumerate(cases) if one.when == when])

    write(leader, "DC_QUORUM", [(at, one.before) for at, one in enumerate(cases)])
    settle(world)
    heal = partition(world, [alone.member])
    world.run(1.5)
    write_majority(EARLIER)
    write(alone, "DC_ONE", [(at, one.minority) for at, one in enumerate(cases)])
    write_majority(LATER)
    lose_entries(leader, follower, alone, loss)
    write_majority(LOGGED)
    world.run(7)
    sides = zip(ends_in(leader.store), ends_in(alone.store), strict=True)
    gone = [MISSING if one == other == MISSING else None for one, other in sides]
    heal_with(heal, leader, follower, alone, loss)
    assert all(ends_in(one.store) == ends_in(leader.store) for one in world.machines.values()), "the replicas differ"
    serial = [ends_in(_single_store(order)) for order in (executed, sorted(executed, key=lambda one: one[0]))]
    return ends_in(leader.store), [*serial, gone], saved_in(world)


def silent_differences(cases, loss):
    """Return each case that breaks the rule, with its result and the allowed ones."""
    exact, others, _ = _merged(tuple(cases), "")
    found, _, saved = _merged(tuple(cases), loss)
    differences = []
    for at, (case, end, *allowed) in enumerate(zip(cases, found, exact, *others, strict=True)):
        may_conflict = case.majority != ";" or loss == "leader's table"
        if end not in allowed and not (may_conflict and b"{%d}K" % at in saved):
            differences.append((case, end, allowed))
    return differences


def problems_of(seed):
    """Return what is wrong with a sample of the cases under one of the losses."""
    cases = Random(seed).sample([one for name in TYPES for one in cases_of(name)], CASES_PER_SEED)
    loss = LOSSES[seed % len(LOSSES)]
    return [f"{loss}: {case} ends as {end}, not in {allowed}" for case, end, allowed in silent_differences(cases, loss)]
