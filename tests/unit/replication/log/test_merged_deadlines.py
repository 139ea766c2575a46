"""Both sides of a partition write keys and change their deadlines, and the partition outlasts some of those."""

from random import Random

import pytest

from tests.sim.log.runs import ask, differences, partition, settle, started
from tests.sim.log.scripts import leader_first, stored
from tests.sim.log.world import UNIX_START_US

KEYS, TURNS = 12, 9
TURN_MS = 3000  # at most


class Key:
    """A list or a set whose elements are unique."""

    def __init__(self, name, rng):
        self.name, self.rng, self.adds = name, rng, rng.choice(("RPUSH", "SADD"))
        self.events, self.added = [], {}  # when each element was added
        self.last_seen_ms = {}  # of each element, on any side
        self.changes = []  # when, the side, and the deadline or 0
        self.rates = [(rng.choice((0, 0.3, 1)), rng.choice((0, 0, 0.3, 1))) for _ in range(2)]

    def add(self, machine, side):
        self.added[element := b"%d" % len(self.added)] = now_ms(machine)
        self.run(machine, side, self.adds, element.decode())

    def change(self, machine, side):
        left_ms = self.rng.choice((1500, 3500, 3500, 3500, 6500, 600_000, 0))
        if self.run(machine, side, *(("PEXPIRE", str(left_ms)) if left_ms else ("PERSIST",))):
            self.changes.append((now_ms(machine), side, machine.store.keys.expiries.get(self.name.encode(), 0)))

    def run(self, machine, side, name, *arguments):
        reply = ask(machine, name, self.name, *arguments)
        self.events.append(f"{now_ms(machine) % 100_000} side {side}: {name} {arguments} {reply}")
        return reply

    def at(self, machine):
        machine.store.keys.now_ms = now_ms(machine)
        return list(stored(machine, self.name) or ()) if machine.store.keys.get(self.name.encode()) else []

    def deadlines_that_count(self, end_ms):
        """Those that have passed, and that no side had replaced by then."""
        for at, (_, _, deadline) in enumerate(self.changes):
            later = self.changes[at + 1 :]
            if 0 < deadline <= end_ms and not any(when < deadline for when, _, _ in later):
                yield deadline


def now_ms(machine):
    return (UNIX_START_US + machine.world.now_us) // 1000


def problems_of(seed):
    rng, world = Random(seed), started()
    sides = leader_first(world)[2], leader_first(world)[seed % 2]
    keys = [Key(f"k{number}", rng) for number in range(KEYS)]
    for key in keys:
        for step in (key.add, key.change)[: rng.randrange(3)]:
            step(sides[0], None)
    heal = partition(world, [sides[1].member])
    world.run(2)
    for _ in range(TURNS):
        for key, side in ((key, side) for key in keys for side in rng.sample(range(2), 2)):
            key.last_seen_ms |= dict.fromkeys(key.at(sides[side]), now_ms(sides[side]))
            for step, rate in zip((key.add, key.change), key.rates[side], strict=True):
                if rng.random() < rate:
                    step(sides[side], side)
        world.run(0.9)
    held = {key: [key.at(machine) for machine in sides] for key in keys}
    heal()
    settle(world)
    yield from differences(world)
    for key in keys:
        found, alive = key.at(sides[0]), {one for own in held[key] for one in own}
        passed = list(key.deadlines_that_count(now_ms(sides[0])))
        expired_ms = max(passed, default=0)
        # A side's value stays whole if it is younger than the last deadline that nobody has replaced.
        due = {one for own in held[key] if own and min(map(key.added.get, own)) > expired_ms for one in own}
        oldest_ms = min(map(key.added.get, alive), default=now_ms(sides[0]))
        returned = [one for one in found if key.last_seen_ms.get(one, key.added[one]) + TURN_MS < oldest_ms]
        if not due <= set(found) or len(set(found)) < len(found) or returned:
            yield "\n".join(
                [f"seed {seed}: {key.name} is {found}; the sides had {held[key]}; {returned=}", *key.events]
            )


@pytest.mark.parametrize("seed", range(20))
def test_only_a_deadline_that_nobody_has_replaced_deletes_writes(seed):
    assert list(problems_of(seed)) == []
