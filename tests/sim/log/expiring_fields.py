"""Runs in which the deadlines of keys and of hash fields are about as short as the delay between datacenters.

Each key gets one burst of writes, so no later write hides a wrong value. The first letter of a key tells its kind:

    s    One datacenter writes it. Its replies and the final value are those of a single server.
    c    All increment an expiring field and a permanent one. The first expires, and the second has the sum.
    r    One datacenter renews the key in time, and another one writes expiring fields. The permanent field stays.
    m    All write anything. The datacenters end equal.
"""

import traceback
from random import Random
from unittest import mock

from dynomite_mp.protocol.redis.replies import is_error

from . import runs
from .datacenters import REMOTE_FAULTS, settle_all, settled
from .store import Store
from .store_commands import Keys, deadline_of
from .world import UNIX_START_US

KEYS = {"s": 30, "c": 4, "r": 8, "m": 20}
STEP_MS = 20  # writes are sent at these steps, and deadlines lie between them
SPAN_MS, LONG_MS = 2000, 5_000_000
FIELD_WRITES = (
    "HSET F V", "HINCRBY F 1", "HINCRBY F 1", "HSETNX F 7", "HDEL F", "HPEXPIREAT SOON FIELDS 1 F",
    "HPEXPIREAT SOON FIELDS 1 F", "HSETEX PXAT SOON FIELDS 1 F V", "HSETEX PXAT SOON FIELDS 1 F V",
    "HPERSIST FIELDS 1 F", "HPEXPIREAT LATE FIELDS 1 F",
)  # fmt: skip
MEMBER_WRITES = (("SADD F", "SREM a", "SREM b"), ("ZADD V F", "ZINCRBY 1 F", "ZREM F"), ("RPUSH F", "LPOP", "LREM 1 F"))
KEY_WRITES = ("PEXPIREAT SOON", "PEXPIREAT SOON", "PEXPIREAT LATE", "PERSIST", "DEL", "INCR", "RPUSH V", "SET 1 NX")


def state_of(keys, name):
    value = keys.get(name)
    if isinstance(value, dict):
        value = {field: (bytes(one), deadline_of(one)) for field, one in value.items()}
    return value, keys.expiries.get(name)


class Run:
    def __init__(self, seed):
        rng = Random(f"expiring fields {seed}")
        count, delay_ms = rng.choice((2, 2, 3)), rng.choice((40, 150, 300))
        self.world = world = runs.started(seed, 1, 1, remote=[(1, 1)] * (count - 1), delay_ms=delay_ms)
        settle_all(world)
        self.rng, self.machines = world.rng, list(world.machines.values())
        self.single, self.sent, self.problems = Store(), {}, []
        self.start_ms = self._now_ms
        self.events = [f"{count} datacenters, {delay_ms} ms"]

    @property
    def _now_ms(self):
        return (UNIX_START_US + self.world.now_us) // 1000

    def _plan(self, at_ms, machine, name, template, soon_ms=0):
        rng, at_ms = self.rng, at_ms // STEP_MS * STEP_MS
        soon_ms = self.start_ms + at_ms + (soon_ms or rng.choice((60, 160, 400))) - STEP_MS // 4
        values = {"F": rng.choice("aab"), "V": 100 * rng.randrange(9), "SOON": soon_ms, "LATE": soon_ms + LONG_MS}
        command, *rest = (str(values.get(word, word)).encode() for word in template.split())
        self.world.at(at_ms * 1000, self._write, machine, (command, name, *rest))

    def _write(self, machine, words):
        name = words[1]
        self.sent.setdefault(name, []).append(f"{self._now_ms} {machine.datacenter} {b' '.join(words).decode()}")
        expected = self.single.execute(list(words), self._now_ms)

        def done(_outcome, reply):
            if name.startswith(b"s") and not is_error(expected) and reply != runs.parsed(expected):
                self.problems.append(f"{words} returns {reply}, and not {expected}: {self.sent[name]}")

        runs.send(machine, words, "DC_QUORUM", done)

    def _times(self, first_ms, span_ms, most):
        steps = range(first_ms, first_ms + span_ms, STEP_MS)
        return self.rng.choices(steps, k=self.rng.randint(2, most))  # writes of one step often share an entry

    def _burst(self, kind, name):
        rng, first_ms = self.rng, 1000 + self.rng.randrange(SPAN_MS)
        writer, other = rng.sample(self.machines, 2)
        templates = rng.sample(FIELD_WRITES, rng.randint(2, 6)) + rng.sample(KEY_WRITES, rng.randint(0, 3))
        first = "HSET a 1 keep 1" if kind in "cr" else "HSET a 1"
        if kind in "sm" and rng.random() < 0.3:
            first, *_ = members = rng.choice(MEMBER_WRITES)
            templates = [*members, *rng.sample(KEY_WRITES, rng.randint(0, 2))]
        if kind in "cr" or rng.random() < 0.7:
            self._plan(0, writer, name, first)
        if kind in "sm" and rng.random() < 0.4:
            self._plan(STEP_MS, writer, name, "PEXPIREAT LATE")
        if kind == "c":
            self._plan(STEP_MS, writer, name, "HPEXPIREAT SOON FIELDS 1 a", first_ms // STEP_MS * STEP_MS + 400)
            for at_ms in self._times(first_ms, 400, 10):
                self._plan(at_ms, rng.choice(self.machines), name, rng.choice(("HINCRBY a 1", "HINCRBY keep 1")))
        elif kind == "r":
            self._plan(STEP_MS, writer, name, "PEXPIREAT SOON", first_ms // STEP_MS * STEP_MS + 400)
            self._plan(first_ms + rng.randrange(400), other, name, "PEXPIREAT LATE")
            for at_ms in self._times(first_ms, 400, 8):
                self._plan(at_ms, writer, name, rng.choice(FIELD_WRITES))
        else:
            for at_ms in self._times(first_ms, rng.choice((300, 1000)), 12):
                self._plan(at_ms, writer if kind == "s" else rng.choice(self.machines), name, rng.choice(templates))

    def _cut(self, seconds):
        machine, name = self.rng.choice(self.machines), self.rng.choice(("datacenter", "two_datacenters"))
        self.events.append(f"{self._now_ms} {name} {machine.member} for {seconds} s")
        self.world.at(seconds * 1e6, REMOTE_FAULTS[name](self.world, machine))

    def _check(self, name):
        for keys in (self.single.keys, *(one.store.keys for one in self.machines)):
            keys.now_ms = self._now_ms
        states = [state_of(one.store.keys, name) for one in self.machines]
        expected = state_of(self.single.keys, name) if name[:1] in b"sc" else states[0]
        if any(state != expected for state in states) or (name[:1] == b"r" and b"keep" not in (states[0][0] or ())):
            self.problems.append(f"{name!r} must be {expected}: {states} after {self.sent[name]}")

    def go(self):
        world, rng = self.world, self.rng
        for kind, count in KEYS.items():
            for number in range(count):
                self._burst(kind, b"%b%d" % (kind.encode(), number))
        if rng.random() < 0.4:
            world.at((1000 + rng.randrange(SPAN_MS)) * 1000, self._cut, rng.choice((0.3, 1, 2.5)))
        world.run(SPAN_MS / 1000 + 5)
        settle_all(world)
        world.run(2)
        for name in self.sent:
            self._check(name)
        if not self.problems:
            settled(world)
        return self.problems


@mock.patch.object(Keys, "has_field_deadlines", True)
def problems_of(seed):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = Run(seed)
    try:
        found = run.go()
    except Exception:  # an invariant of the product, or datacenters that do not recover
        found = [traceback.format_exc(-4)]
    return [*found[:3], *run.events] if found else []
