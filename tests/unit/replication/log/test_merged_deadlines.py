"""Both sides of a partition write keys and change their deadlines, and the partition outlasts some of those."""

from random import Random

import pytest

from dynomite_mp.replication.log import hand_over
from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Transaction
from tests.sim.log import merge_histories
from tests.sim.log.runs import ask, differences, partition, send, settle, started
from tests.sim.log.scripts import leader_first, partitioned, stored
from tests.sim.log.world import UNIX_START_US

KEYS, TURNS = 12, 9
TURN_MS = 4000  # at most


class Key:
    """A list or a set whose elements are unique."""

    def __init__(self, name, rng):
        self.name, self.rng, self.adds = name, rng, rng.choice(("RPUSH", "SADD"))
        self.events, self.added = [], {}  # when each element was added
        self.last_seen_ms = {}  # of each element, on any side
        self.changes = []  # when, the side, and the deadline or 0
        self.rates = [(rng.choice((0, 0.3, 1)), rng.choice((0, 0, 0.3, 1))) for _ in range(3)]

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

    def expired_ms(self, holder, end_ms):
        """Return the last deadline that neither its own side nor the holder of a value has replaced in time."""
        passed = [0]
        for at, (_, side, deadline) in enumerate(self.changes):
            later = (when for when, own, _ in self.changes[at + 1 :] if own in (side, holder))
            passed += [deadline] if deadline <= min(end_ms, next(later, end_ms)) else []
        return max(passed)


def now_ms(machine):
    return (UNIX_START_US + machine.world.now_us) // 1000


def problems_of(seed):
    rng, world = Random(seed), started()
    sides = rng.sample(leader_first(world), 2 + seed % 2)
    keys = [Key(f"k{number}", rng) for number in range(KEYS)]
    for key in keys:
        for step in (key.add, key.change)[: rng.randrange(3)]:
            step(sides[0], None)
    heals = [partition(world, [one.member]) for one in sides[1:]]
    world.run(2)
    for _ in range(TURNS):
        for key, side in ((key, side) for key in keys for side in rng.sample(range(len(sides)), len(sides))):
            key.last_seen_ms |= dict.fromkeys(key.at(sides[side]), now_ms(sides[side]))
            for step, rate in zip((key.add, key.change), key.rates[side], strict=True):
                if rng.random() < rate:
                    step(sides[side], side)
        world.run(0.9)
    held = {key: [key.at(machine) for machine in sides] for key in keys}
    for heal in heals:
        heal()
    settle(world)
    yield from differences(world)
    for key in keys:
        found, alive = key.at(sides[0]), {one for own in held[key] for one in own}
        due = set()
        for side, own in enumerate(held[key]):  # a value stays whole if it is younger than that deadline
            due.update(own if own and min(map(key.added.get, own)) > key.expired_ms(side, now_ms(sides[0])) else ())
        oldest_ms = min(map(key.added.get, alive), default=now_ms(sides[0]))
        returned = [one for one in found if key.last_seen_ms.get(one, key.added[one]) + TURN_MS < oldest_ms]
        if not due <= set(found) or len(set(found)) < len(found) or returned:
            yield "\n".join(
                [f"seed {seed}: {key.name} is {found}; the sides had {held[key]}; {returned=}", *key.events]
            )


@pytest.mark.parametrize("seed", range(20))
def test_only_a_deadline_that_nobody_has_replaced_deletes_writes(seed):
    assert list(problems_of(seed)) == []


COMMON = "PEXPIRE @ #", "PEXPIRE @ #", "PERSIST @", "DEL @"
COMMANDS = (
    ("INCR @", "INCR @", "SET @ 5", "SET @ 7 PX #", "SET @ 9 NX PX #", "APPEND @ 1", *COMMON),
    (*("RPUSH @ $", "LPOP @") * 3, *COMMON),
    (*("HSET @ f $", "HDEL @ f") * 2, "HINCRBY @ f 1", "HSETNX @ f 3", *COMMON),
)


def differences_from_the_only_writer(seed):
    rng, world = Random(seed), started()
    minority, events = leader_first(world)[seed % 2], {b"k%d" % number: [] for number in range(30)}

    def write(count):
        for _ in range(count):
            number = rng.randrange(len(events))
            texts = [
                text.replace("#", str(rng.choice((300, 1500, 4000, 600_000)))).replace("$", str(rng.randrange(999)))
                for text in rng.choices(COMMANDS[number % len(COMMANDS)], k=rng.choice((1, 1, 2, 3)))
            ]
            events[b"k%d" % number].append((now_ms(minority) % 100_000, *texts))
            commands = tuple(tuple(text.replace("@", f"k{number}").encode().split()) for text in texts)
            send(minority, Transaction(commands) if commands[1:] else commands[0], "DC_ONE", lambda *_: None)
            world.run(0.03)

    write(50)
    heal = partition(world, [minority.member])
    world.run(2)
    write(200)
    world.run(rng.choice((0.1, 2, 5)))
    before = world.contents(world.shards[0])[minority.member]
    heal()
    settle(world)
    yield from differences(world)
    after = world.contents(world.shards[0])[minority.member]
    for key, own in events.items():
        (value, deadline), (merged, merged_deadline) = (one.get(key, (None, None)) for one in (before, after))
        if (
            deadline
            and deadline < now_ms(minority) + 5
            and (merged is None or abs(deadline - (merged_deadline or 0)) <= 5)
        ):
            continue
        if value != merged or abs((deadline or 0) - (merged_deadline or 0)) > 5:
            yield f"seed {seed}: {key} was {before.get(key)}, and is {after.get(key)} after {own}"


@pytest.mark.parametrize("seed", range(20))
def test_a_key_that_only_the_minority_has_written_ends_as_it_was_there(seed, monkeypatch):
    if seed % 4 > 1:
        monkeypatch.setattr(hand_over, "BYTES_IN_FLIGHT", 1)  # so that the merge takes several transactions
    assert list(differences_from_the_only_writer(seed)) == []


@pytest.mark.parametrize(
    ("first", "ours", "theirs", "merged"),
    [("RPUSH k old", "RPUSH k new", "LPOP k", [b"new"]), ("SET k old", "SET k new", "PEXPIRE k 700000", b"new")],
)
def test_a_renewed_value_does_not_replace_one_that_the_majority_has_created_since(first, ours, theirs, merged):
    world = started()
    majority, _, minority = leader_first(world)
    ask(majority, *first.split()), ask(majority, "PEXPIRE", "k", 3000)
    heal = partition(world, [minority.member])
    for machine, text in (minority, "PEXPIRE k 600000"), (majority, ours), (minority, theirs):
        world.run(2)
        assert ask(machine, *text.split())
    heal()
    settle(world)
    assert stored(minority, "k") == merged


def test_a_trimmed_log_of_the_majority_costs_no_renewed_write():
    world = started(limits=Limits(log_bytes=6000, recent_bytes=500))
    majority, _, minority = leader_first(world)
    ask(majority, "SET", "theirs", 100), ask(majority, "SET", "ours", 100, "PX", 4000)
    heal = partition(world, [minority.member])
    world.run(2)
    ask(majority, "PEXPIRE", "theirs", 1000), ask(majority, "PERSIST", "ours")
    assert ask(minority, "INCR", "theirs") == ask(minority, "INCR", "ours") == 101
    ask(minority, "PEXPIRE", "theirs", 600_000)
    for _ in range(200):
        ask(majority, "INCR", "other")
    world.run(3)
    heal()
    settle(world)
    assert stored(minority, "theirs") == b"101"
    assert world.counts["set aside", b"*2\r\n$4\r\nINCR\r\n$4\r\nours\r\n"] == 1


@pytest.mark.parametrize("seed", range(10))
def test_a_member_that_its_side_still_has_is_merged_or_set_aside(seed):
    assert merge_histories.problems_of(seed) == []


@pytest.mark.parametrize(
    ("before", "minority", "majority", "last", "expected"),
    [
        ("PERSIST k", "SREM k a", "PEXPIRE k 900000;SREM k a;SADD k q", "PTTL k", {b"q"}),
        ("PERSIST k", "PEXPIRE k 900000", "PEXPIRE k 2000;SADD k q", "PTTL k", None),
        ("PEXPIRE k 5000", "SADD k b;PEXPIRE k 2000;SREM k a b", "SREM k a;SADD k q", "SADD k x", {b"q", b"x"}),
    ],
    ids=["withdrawn by the majority", "shortened by the majority", "withdrawn by the minority"],
)
def test_a_deadline_that_a_transaction_ends(before, minority, majority, last, expected):
    world, leader, alone, heal = partitioned("SADD k a", before)
    for machine, script in ((alone, minority), (leader, majority)):
        send(machine, Transaction([one.encode().split() for one in script.split(";")]), "DC_ONE", lambda *_: None)
        world.run(0.1)
    world.run(6)
    ask(alone, *last.split())
    heal()
    settle(world)
    assert stored(leader, "k") == expected and b"k" not in leader.store.keys.expiries
