"""Random histories with SETs from several outboxes, compared with one server that executes them in the order of time.

The faults delay outboxes, replace leaders, overflow logs, and kill all nodes between a datastore and its log.
"""

import itertools
import random
from dataclasses import dataclass

import pytest

from tests.sim.log.runs import Transaction, ask, differences, send, settle, started
from tests.sim.log.scripts import delay_overwrites, replica_of, stored
from tests.unit.replication.log.test_sets_after_an_overflow import overflow

KEYS = "abc"
COMMANDS = ["INCR K", "INCR K", "APPEND K 1", "DEL K", "SET K V", "RENAME K L", "RENAME K L", "COPY K L REPLACE"]
STEPS = ["write"] * 8 + ["late_set"] * 4 + ["deliver"] * 2 + ["crash", "crash", "wait", "fail_over", "overflow"]


@dataclass
class Event:
    words: list[str]
    is_late: bool = False
    is_optional: bool = False


def outcome(events):
    values = {}
    for name, key, *rest in (one.words for one in events):
        if name == "SET":
            values[key] = rest[0]
        elif name == "INCR":
            values[key] = str(int(values.get(key, 0)) + 1)
        elif name == "APPEND":
            values[key] = values.get(key, "") + rest[0]
        elif name == "DEL":
            values.pop(key, None)
        elif key in values:
            values[rest[0]] = values.pop(key) if name == "RENAME" else values[key]
    return values


class History:
    def __init__(self, seed):
        self.rng, self.world = random.Random(seed), started(seed, racks=5)
        self.events, self.trace, self.numbers = [], [], itertools.count(1000, 1000)
        self.away = {}  # by machine: what brings its outbox back, and the SETs in it

    @property
    def leader(self):
        assert self.world.run(20, lambda: self.world.leader_of(self.world.shards[0]))
        return self.world.leader_of(self.world.shards[0])

    def present(self, *others):
        return [one for one in self.world.machines.values() if one not in (*self.away, *others)]

    def event(self, text, **how):
        names = dict(zip("KL", self.rng.sample(KEYS, 2), strict=True)) | {"V": str(next(self.numbers))}
        self.events.append(Event([names.get(word, word) for word in text.split()], **how))
        self.trace.append(" ".join(self.events[-1].words))
        return self.events[-1]

    def write(self):
        words = self.event(self.rng.choice(COMMANDS)).words
        if words[0] in ("RENAME", "COPY") and stored(self.leader, words[1]) is None:
            del self.events[-1], self.trace[-1]
        else:
            asked = [Transaction([tuple(map(str.encode, words))])] if words[0] == "COPY" else words
            ask(self.rng.choice(self.present()), *asked, level=self.rng.choice(["DC_ONE", "DC_QUORUM"]))

    def late_set(self):
        if len(self.away) < 2:
            machine = self.rng.choice(self.present(self.leader))
            end = delay_overwrites(machine)
            sets = [self.event("SET K V", is_late=True) for _ in range(self.rng.choice([1, 1, 2]))]
            for one in sets:
                send(machine, list(map(str.encode, one.words)), "DC_ONE", lambda *_: None)
                self.world.run(self.rng.choice([0, 0.03]))
            self.world.run(0.03)
            self.away[machine] = end, sets
            if self.rng.random() < 0.5:
                self.kill(machine)

    def kill(self, machine):
        if machine.node is not None:
            machine.kill()
            self.away[machine][0]()
            self.away[machine] = machine.start, self.away[machine][1]

    def deliver(self):
        if self.away:
            machine = self.rng.choice(list(self.away))
            end, sets = self.away.pop(machine)
            self.trace.append(sets[0].words[2])
            was_dead = machine.node is None
            end()
            self.world.run(3 if was_dead else 0.05)

    def wait(self):
        for _ in range(2):
            self.world.run(1.5)
            ask(self.leader, "INCR", "other")

    def fail_over(self):
        self.restart([self.leader])

    def restart(self, machines):
        for machine in self.away:
            self.kill(machine)
        for machine in machines:
            machine.kill()
        self.world.run(0.1)
        self.world.cut.clear()
        for machine in machines:
            machine.start()
        self.world.run(4)

    def crash(self):
        """A replica's datastore has a SET that its log does not have."""
        machine, replica = (self.rng.choice(self.present(*others)) for others in ([self.leader], []))
        if self.rng.random() < 0.8:  # the longest log wins the election
            replica = self.leader
            self.world.cut |= {(replica.member, one.member) for one in self.world.machines.values()}
            send(replica, [b"SET", b"longest", b"log"], "DC_ONE", lambda *_: None)
            self.world.run(0.01)
        event = self.event("SET K V", is_late=True)
        send(machine, list(map(str.encode, event.words)), "DC_ONE", lambda *_: None)
        assert self.world.run(1, lambda: stored(replica, event.words[1]) == event.words[2].encode(), every_us=0)
        if len(self.away) < 2:
            machine.kill()
            self.away[machine] = machine.start, [event]
        self.restart(self.present())

    def overflow(self):
        """If the log drops a later write or copy of a SET's key, its result stays."""
        self.wait()
        for machine in self.present():
            overflow(replica_of(machine).copy.log)
        for late in (one for _, sets in self.away.values() for one in sets):
            later = self.events[self.events.index(late) + 1 :]
            late.is_optional |= any(late.words[1] in one.words for one in later)

    def allowed(self, key):
        optional = [one for one in self.events if one.is_optional]
        dropped = (part for size in range(len(optional) + 1) for part in itertools.combinations(optional, size))
        return {outcome([one for one in self.events if one not in part]).get(key) for part in dropped}


@pytest.mark.parametrize("seed", range(25))
def test_late_sets_have_the_result_of_timely_ones(seed):
    history = History(seed)
    world = history.world
    for key in KEYS:
        ask(history.leader, *history.event(f"SET {key} V").words, level="DC_QUORUM")
    for step in ["late_set", *history.rng.choices(STEPS, k=history.rng.randrange(3, 10)), "deliver", "deliver"]:
        world.run(0.05)
        history.trace.append(step)
        getattr(history, step)()
    world.run(1)
    settle(world)
    is_set_aside = any(isinstance(one, tuple) and one[0] == "set aside" for one in world.counts)
    for key in KEYS:
        value, allowed = stored(history.leader, key), history.allowed(key)
        assert (value and value.decode()) in allowed, (key, value, allowed, is_set_aside, "; ".join(history.trace))
    assert differences(world) == []
