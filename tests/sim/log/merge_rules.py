"""Random writes of all types in three datacenters, checked against the reference model of the merge rules.

Writes follow each other within milliseconds, at random datacenters, so most are concurrent with many others. Each is
answered before the next is sent, so their order here is the order of their timestamps. Only links between datacenters
fail, and so every write has a known outcome.
"""

from collections import defaultdict
from collections.abc import Mapping
from random import Random

from tests.kit.operations import Error
from tests.models import merge_model

from .datacenters import REMOTE_FAULTS, call, datacenters, remote_differences, settle_all
from .world import UNIX_START_US, Link

KEYS = 2  # of each kind
TTL_STEP_MS = 10_000_000  # much longer than a run, so a deadline tells which write has set it
LINK_FAULTS = ("none", "datacenter", "two_datacenters", "two_datacenters", "stall")
# kind: its commands. K is the key, N a number, F one of three fields, U a unique value and T a unique time to live.
KINDS = {
    "register": ("SET K U", "SET K U", "SET K U PX T", "DEL K"),
    "counter": ("INCRBY K N",),
    "reset-counter": ("INCRBY K N",) * 4 + ("SET K N", "SET K N NX", "DEL K"),
    "lock": ("SET K U NX", "SET K U NX", "DEL K"),
    "expiry": ("INCRBY K N", "PEXPIRE K T", "PEXPIRE K T", "PERSIST K", "SET K N PX T"),
    "hash": ("HSET K F U", "HSET K F U", "HDEL K F"),
    "counting-hash": ("HINCRBY K F N",) * 3 + ("HSET K F N", "HSETNX K F N", "HDEL K F"),
    "deleted-hash": ("HSET K F U",) * 5 + ("HDEL K F", "DEL K"),
    "set": ("SADD K F", "SADD K F", "SREM K F"),
    "zset": ("ZADD K N F", "ZINCRBY K N F", "ZINCRBY K N F", "ZREM K F"),
    "list": ("LPUSH K U", "RPUSH K U", "LPUSH K U", "LPOP K", "RPOP K"),
}


class RulesRun:
    def __init__(self, seed, kinds=tuple(KINDS), writes=150, count=3):
        self._rng = rng = Random(seed)
        self._kinds, self._writes = rng.sample(kinds, min(len(kinds), 3)), writes
        self.world, *self._machines = datacenters(count, seed=seed, delay_ms=rng.choice((40, 100)))
        self.world.link = Link(rng.choice((0, 20)), rng.choice((0, 0.01)), rng.choice((0, 200_000)))
        self.history = defaultdict(list)  # by key: the words, the reply, the datacenter and the time of each write
        self.events, self.problems = [], []

    def go(self):
        world, rng, end = self.world, self._rng, lambda: None
        for number in range(1, self._writes + 1):
            if rng.random() < 0.04:
                end()
                name, machine = rng.choice(LINK_FAULTS), rng.choice(self._machines)
                self.events.append(f"{world.now_us / 1e6:.3f} {name} {machine.datacenter}")
                end = REMOTE_FAULTS[name](world, machine)
            self._write(number)
            world.run(0.001 + rng.expovariate(1 / rng.choice((0.005, 0.005, 0.1))))
        end()
        settle_all(world)
        self._compare()
        self.problems += remote_differences(world)
        return self

    def _write(self, number):
        rng = self._rng
        kind, machine = rng.choice(self._kinds), rng.choice(self._machines)
        key = f"{kind}:{rng.randrange(KEYS)}"
        values = {"K": key, "N": rng.randint(1, 999), "F": rng.choice("abc"), "U": f"v{number}"}
        values["T"] = number * TTL_STEP_MS
        words = tuple(str(values.get(word, word)).encode() for word in rng.choice(KINDS[kind]).split())
        reply = call(machine, *(word.decode() for word in words))
        assert not isinstance(reply, Error), f"{words} at {machine.datacenter}: {reply}"
        self.history[key.encode()].append((words, reply, machine.datacenter, self.world.now_us))

    def _compare(self):
        held = [contents for shard in self.world.shards for contents in self.world.contents(shard).values()]
        for key, writes in self.history.items():
            expected = merge_model.final((words, reply) for words, reply, *_ in writes)
            found = [as_modelled(*contents.get(key, (None, None))) for contents in held]
            if any(one != expected for one in found):
                told = [
                    f"{at / 1e6:.3f} {dc} {b' '.join(words).decode()} -> {reply}" for words, reply, dc, at in writes
                ]
                self.problems.append("\n    ".join([f"{key!r} is {found}, but the rules give {expected}", *told]))


def as_modelled(value, deadline_ms):
    if isinstance(value, Mapping):
        value = {field: b"%d" % one if isinstance(one, int) else one for field, one in value.items()}
    elif isinstance(value, list) and len(set(value)) == len(value):
        value = frozenset(value)
    steps = None if deadline_ms is None else (deadline_ms - UNIX_START_US // 1000) // TTL_STEP_MS
    return merge_model.Key(value, steps and steps * TTL_STEP_MS)
