"""Runs in which three datacenters are partitioned in turn, while all of them add to the same counters, sets and lists.

No log overflows and no disk fails. So every acknowledged write must survive once, although the partitions are long
enough for catch-ups from a third datacenter, and interrupt those catch-ups.
"""

import traceback
from collections import Counter
from random import Random

from tests.kit.operations import Outcome

from .datacenters import datacenter_of, remote_differences, settle_all
from .runs import FAULTS, SETTLE_S, partition, send, started

SHAPES = [(1, 1)] * 6 + [(1, 2), (2, 1)]
ROUNDS, THINK_MS = 6, 150
WRITES = {
    b"n": lambda key, unique: (b"INCR", key),
    b"s": lambda key, unique: (b"SADD", key, unique),
    b"l": lambda key, unique: (b"RPUSH", key, unique),
}


class RollingPartitions:
    def __init__(self, seed):
        rng = Random(f"rolling {seed}")
        shapes = [rng.choice(SHAPES) for _ in range(3)]
        self.world = started(seed, *shapes[0], remote=shapes[1:], delay_ms=rng.choice((20, 80, 150)))
        self.keys, self.kinds = rng.choice((3, 8)), (rng.choice((b"n", b"l")), b"s")
        self.kill_share = rng.choice((0, 0, 0.3))
        self.events, self.problems = [f"{shapes} {self.kinds}"], []
        self.outcomes = Counter()  # by the words of a write, and its outcome
        self._members = {}  # by replica and key
        self._is_over, self._asking, self._asked = False, 0, 0

    def _client(self, machine):
        if self._is_over:
            return
        rng, self._asked = self.world.rng, self._asked + 1
        number = rng.randrange(self.keys)
        for words in (WRITES[kind](b"%b%d" % (kind, number), b"%d" % self._asked) for kind in self.kinds):

            def done(outcome, _reply, words=words):
                self._asking -= 1
                self.outcomes[words, outcome] += 1

            self._asking += 1
            send(machine, words, "DC_QUORUM", done)
        self.world.at(rng.expovariate(1 / THINK_MS) * 1000, self._client, machine)

    def _isolate(self, machine, seconds):
        """Each link returns by itself, as TCP connections do. A stall loses no frame, and a cut loses all."""
        world, rng = self.world, self.world.rng
        self.events.append(f"{world.now_us / 1e6:.3f} {machine.datacenter} for {seconds:.1f} s")
        own, late_s = datacenter_of(world, machine), rng.choice((0, 0.4, 1.5))
        for name in sorted(world.shards_by_datacenter.keys() - {machine.datacenter}):
            other = [member for member, one in world.machines.items() if one.datacenter == name]
            until_s = seconds + rng.random() * late_s
            if rng.random() < 0.5:
                world.stall(own, other, until_s)
                world.stall(other, own, until_s + rng.random() * late_s)
            else:
                world.at(until_s * 1e6, partition(world, own, other))
        world.run(seconds)
        if rng.random() < self.kill_share:
            victim = rng.choice(list(world.machines.values()))
            self.events.append(f"kill {victim.member}")
            world.at(300_000, FAULTS["kill"](world, victim))

    def _watch(self):
        """A later merge can hide a loss, so no set may lose a member even for a moment."""
        for member, machine in self.world.machines.items():
            for key, value in machine.store.keys.values.items():
                if key.startswith(b"s"):
                    if lost := self._members.get((member, key), set()).difference(value):
                        self.problems.append(f"{self.world.now_us / 1e6:.3f}: {key!r} at {member} has lost {lost}")
                    self._members[member, key] = set(value)
        self.world.at(40_000, self._watch)

    def _judge(self):
        world, held = self.world, {}
        for shard in world.shards_by_datacenter["dc1"]:
            held |= {key: value for key, (value, _) in world.contents(shard)[shard.members[0]].items()}
        for words in dict.fromkeys(words for words, _ in self.outcomes):
            _, key, *element = words
            count = list(held.get(key, ())).count(*element) if element else int(held.get(key, 0))
            least = self.outcomes[words, Outcome.REPLY]
            if not least <= count <= least + self.outcomes[words, Outcome.UNKNOWN]:
                self.problems.append(f"{words} was acknowledged {least} times, and counts {count} times")

    def _end(self):
        """The last links return while the clients still write."""
        self.world.run(2.5)
        self._is_over = True

    def go(self):
        world, rng = self.world, self.world.rng
        machines = list({one.datacenter: one for one in world.machines.values()}.values())
        for machine in machines:
            self._client(machine)
        if not self.kill_share:  # a replica rolls back its uncommitted entries
            self._watch()
        for _ in range(ROUNDS):
            machine = rng.choice([one for one in machines if one is not machine])
            self._isolate(machine, rng.choice((0.7, 1.2, 2.2, 2.4, 3, 4.3)) + rng.random() * 0.4)
        self._end()
        assert world.run(SETTLE_S, lambda: not self._asking), "a request has no reply"
        settle_all(world)
        self.problems += remote_differences(world)
        self._judge()


def problems_of(seed, kind=RollingPartitions):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = kind(seed)
    try:
        run.go()
    except Exception:  # an invariant of the product
        run.problems.append(traceback.format_exc(-4))
    return [*run.problems[:3], *run.events] if run.problems else []
