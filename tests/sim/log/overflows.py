"""Runs in which only one datacenter writes each key, and does not wait for the others to have its last write.

Links fail, all logs overflow, and datacenters lose their tables of changed keys, also during a catch-up. A datacenter
may be replaced if it writes nothing. No write has a conflict, so every key must end exact. If two sides no longer know
what they have written, an operator chooses one, and only its keys are judged.
"""

import traceback
from random import Random
from unittest import mock

from dynomite_mp.protocol.log.messages import CatchingUp, Decide
from dynomite_mp.replication.datacenters import rounds, supplier
from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Outcome

from . import runs
from .datacenters import REMOTE_FAULTS, datacenter_of, settled
from .world import Link

SHAPES = [(1, 1)] * 4 + [(1, 2), (3, 1)]
KEYS, ROUNDS, SETTLE_S = 12, 2, 90
LIMITS = Limits(log_bytes=30_000, recent_bytes=1500)


def _changed(name, value, rng, unique):
    """Return a write, and the value after it."""
    kind, text = name[:1], b"%d" % unique
    if value is not None and rng.random() < 0.15:
        return (b"DEL", name), None
    if value and kind == b"l" and rng.random() < 0.6:
        return (b"LPOP", name), value[1:] or None
    if value and kind == b"s" and rng.random() < 0.6:
        return (b"SREM", name, min(value)), value - {min(value)} or None
    if kind == b"n":
        return (b"INCRBY", name, text), b"%d" % (int(value or 0) + unique)
    if kind == b"l":
        return (b"RPUSH", name, text), [*(value or ()), text]
    if kind == b"s":
        return (b"SADD", name, text), {*(value or ()), text}
    return ((b"APPEND", name, text), (value or b"") + text) if unique % 3 else ((b"SET", name, text), text)


def _writer_of(name):
    return name.split(b":")[1].decode()


class Overflows:
    def __init__(self, seed):
        rng = Random(f"overflows {seed}")
        first, *others = (rng.choice(SHAPES) for _ in range(rng.choice((2, 2, 3))))
        limits = LIMITS._replace(history_bytes=rng.choice((3000, 1 << 20)))
        self.world = world = runs.started(seed, *first, limits, remote=others, delay_ms=40)
        world.link = rng.choice((Link(), Link(jitter_ms=30, loss=0.02), Link(bytes_per_s=300_000)))
        self.rng, self.names = world.rng, list(world.shards_by_datacenter)
        self.writers = self.names if rng.random() < 0.5 else self.names[:1]
        keys = (b"%c:%b:%d" % (b"nlsa"[n % 4], one.encode(), n) for one in self.writers for n in range(KEYS))
        self.values = dict.fromkeys(keys)
        self.events = [f"{first} {others} {limits.history_bytes=} writers={self.writers}"]
        self._busy, self._unique, self.problems = set(), 0, []

    def _machine(self, datacenter):
        return self.rng.choice([one for one in self.world.machines.values() if one.datacenter == datacenter])

    def _check(self, name, datacenters, *, leaders_only=False):
        world = self.world
        shards = [world.shards_by_datacenter[one][world.shard_index(name, one)] for one in datacenters]
        machines = [world.machines[member] for shard in shards for member in shard.members]
        machines = filter(None, map(world.leader_of, shards)) if leaders_only else machines
        held = {one.member: one.store.keys.values.get(name) for one in machines}
        if any(value != self.values[name] for value in held.values()):
            self.problems.append(f"{world.now_us / 1e6:.3f} {name!r} must be {self.values[name]}: {held}")

    def _write(self):
        name, self._unique = self.rng.choice(list(self.values)), self._unique + 1
        if name in self._busy:
            return
        self._check(name, [_writer_of(name)], leaders_only=True)  # a later deletion would hide a wrong value
        words, value = _changed(name, self.values[name], self.rng, self._unique)

        def done(outcome, _reply):
            if outcome is not Outcome.UNKNOWN:  # otherwise the key stays busy, and is not judged
                self._busy.discard(name)
            if outcome is Outcome.REPLY:
                self.values[name] = value

        self._busy.add(name)
        runs.send(self._machine(_writer_of(name)), words, "DC_QUORUM", done)

    def _fill_log(self, datacenter):
        for number in range(8):
            words = b"SET", b"z:%b:%d" % (datacenter.encode(), number), self.rng.randbytes(2000)
            runs.send(self._machine(datacenter), words, "DC_QUORUM", lambda *_: None)

    def _leading(self, datacenter):
        leaders = ((self.world.leader_of(shard), shard) for shard in self.world.shards_by_datacenter[datacenter])
        return [leader.node.replicas[shard.name] for leader, shard in leaders if leader]

    def _lose_tables(self, datacenter):
        for log in (replica.copy.log for replica in self._leading(datacenter)):
            log.index(log.last)
            log.changes.reset(log.last)  # as at an overflow

    def _lose_during_copy(self, datacenter):
        if any(one.role.exchange.catch_up.state is CatchingUp.COPIES for one in self._leading(datacenter)):
            self._lose_tables(datacenter)

    def _load(self, seconds):
        world, rng = self.world, self.rng
        steps = [(self._write,)] * int(seconds * rng.choice((10, 50, 150)))
        steps += [(self._lose_tables, self.names[0])] * rng.choice((0, 1, 4))
        steps += [(self._lose_during_copy, one) for one in self.names for _ in range(rng.choice((0, 3, 10)))]
        steps += [(self._fill_log, one) for one in self.writers for _ in range(rng.choice((0, 3, 6)))]
        for step in steps:
            world.at(rng.random() * seconds * 1e6, *step)
        world.run(seconds)

    def _round(self):
        world, rng = self.world, self.rng
        self._load(0.5)
        machine, name = self._machine(rng.choice(self.names)), rng.choice(("datacenter", "two_datacenters"))
        self.events.append(f"{world.now_us / 1e6:.3f} {name} {machine.member}")
        heal = REMOTE_FAULTS[name](world, machine)
        world.run(2.1)  # until then, leaders keep the entries that they send in memory
        self._load(1)
        world.run(1.2)
        heal()
        if machine.datacenter not in self.writers and rng.random() < 0.3:
            self.events.append(f"{world.now_us / 1e6:.3f} replaced")
            machines = map(world.machines.get, datacenter_of(world, machine))
            for start in [runs.FAULTS["new_machine"](world, one) for one in machines]:
                start()
        self._load(rng.choice((0.5, 1.5, 3)))

    def _operate(self):
        """Choose the offered datacenter that sorts first, wherever it is offered."""
        machines = self.world.machines
        stuck = ((one, own.remote_diagnosis()) for one in machines.values() for own in one.node.replicas.values())
        offers = [(one, choice.leader) for one, own in stuck if own for choice in own.choices if choice.leader]
        chosen = min((machines[leader].datacenter for _, leader in offers), default="")
        for machine, leader in (one for one in offers if machines[one[1]].datacenter == chosen):
            self.events.append(f"the operator chooses {leader} at {machine.member}")
            machine.happen(machine._life, machine.node.decide, Decide((), leader))
            self._busy.update(name for name in self.values if _writer_of(name) != chosen)

    @mock.patch.multiple(supplier, PAGE_KEYS_FIRST=3, PAGE_KEYS_MOST=3)  # so that clients write behind the pages
    @mock.patch.object(rounds, "PAGES_AHEAD", 2)
    def go(self):
        """Return the keys that are wrong."""
        world = self.world
        for _ in range(ROUNDS):
            self._round()
        world.run(3)
        for _ in range(SETTLE_S):
            if world.run(1, world.is_settled):
                break
            self._operate()
        settled(world)
        for name in sorted(self.values.keys() - self._busy):
            self._check(name, self.names)
        return self.problems


def problems_of(seed):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = Overflows(seed)
    try:
        found = run.go()
    except Exception:  # an invariant of the product, or datacenters that do not recover
        found = [traceback.format_exc(-4)]
    return [*found[:3], *run.events] if found else []
