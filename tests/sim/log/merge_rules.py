"""Random writes of all types in three datacenters, checked against the reference model of the merge rules.

Writes follow each other within milliseconds, at random datacenters, so most are concurrent with many others. Each is
answered before the next is sent, so their order here is the order of their timestamps. Only links between datacenters
fail, and so every write has a known outcome.
"""

from collections import defaultdict
from collections.abc import Mapping
from random import Random

from dynomite_mp.protocol.redis.expiry import absolute
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in
from tests.kit.operations import Error, Transaction
from tests.models import merge_model
from tests.sim.log.store_commands import Stream

from .datacenters import REMOTE_FAULTS, datacenters, remote_differences, replied, settle_all
from .scripts import stored
from .world import UNIX_START_US, Link

KEYS = 2  # of each kind
TTL_STEP_MS = 10_000_000  # much longer than a run, so a deadline tells which write has set it
SHORT_TTLS_MS = (30, 150, 600, 2500)
UNSURE_MS = 5  # a write is executed within this time; none is sent so shortly before a deadline of its key
LINK_FAULTS = ("none", "datacenter", "two_datacenters", "two_datacenters", "stall")
# kind: its commands. K is the key, N a number, F one of three fields and U a unique value. T is a unique time to live
# beyond the run, S one within it, I the id of an earlier entry, and B a unique power of two.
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
    "hyperloglog": ("PFADD K U",) * 3 + ("PFADD K F",) * 3 + ("DEL K",),
    "stream": ("XADD K * f U",) * 3 + ("XDEL K I",),
    "homeless-stream": ("XADD K * f U",),
    "expiring-register": ("SET K U", "SET K U PX S", "SET K U PX S", "SET K U PX T"),
    "expiring-lock": ("SET K U PX S NX",) * 8 + ("SET K U PX T NX", "DEL K"),
    "expiring-counter": ("INCRBY K B",) * 4 + ("PEXPIRE K S", "PEXPIRE K S", "PEXPIRE K T", "SET K B PX S"),
    "expiring-hash": ("HSET K U 1",) * 3 + ("PEXPIRE K S", "PEXPIRE K S", "PEXPIRE K T", "PERSIST K"),
}
READS = {"expiring-counter": b"GET", "expiring-hash": b"HGETALL"}  # these are checked against merge_model.bounds
BITS_MOST = 56


class RulesRun:
    def __init__(self, seed, kinds=tuple(KINDS), writes=150, count=3):
        self._rng = rng = Random(seed)
        self._kinds, self._writes = rng.sample(kinds, min(len(kinds), 3)), writes
        self.world, *self._machines = datacenters(count, seed=seed, delay_ms=rng.choice((40, 100)))
        self.world.link = Link(rng.choice((0, 20)), rng.choice((0, 0.01)), rng.choice((0, 200_000)))
        self.history = defaultdict(list)  # by key
        self.events, self.problems = [], []
        self._deadlines = defaultdict(list)  # by key: those within the run
        self._ids = defaultdict(dict)  # by stream: the value of each entry
        self._is_partitioned = False
        self._is_causal_order_lost = False  # as it may be once a third datacenter was unreachable

    @property
    def _now_ms(self):
        return (UNIX_START_US + self.world.now_us) / 1000

    def go(self):
        world, rng, end = self.world, self._rng, lambda: None
        for number in range(1, self._writes + 1):
            if rng.random() < 0.04:
                end()
                name, machine = rng.choice(LINK_FAULTS), rng.choice(self._machines)
                self.events.append(f"{world.now_us / 1e6:.3f} {name} {machine.datacenter}")
                end, self._is_partitioned = REMOTE_FAULTS[name](world, machine), "datacenter" in name
                self._is_causal_order_lost |= name == "datacenter" and len(self._machines) > 2
            self._write(number)
            world.run(0.001 + rng.expovariate(1 / rng.choice((0.005, 0.005, 0.1))))
        end()
        last_ms = max((one for own in self._deadlines.values() for one in own), default=0)
        world.run(max(0, last_ms - self._now_ms) / 1000)
        settle_all(world)
        self._compare()
        self.problems += remote_differences(world)
        return self

    def _write(self, number):
        rng = self._rng
        kind, machine = rng.choice(self._kinds), rng.choice(self._machines)
        if kind == "stream" and self._is_partitioned:
            machine = self._machines[0]  # the home; elsewhere the outcome could be unknown
        key = f"{kind}:{rng.randrange(KEYS)}"
        values = {"K": key, "N": rng.randint(1, 999), "F": rng.choice("abc"), "U": f"v{number}"}
        values |= {"T": number * TTL_STEP_MS, "S": rng.choice(SHORT_TTLS_MS), "I": rng.choice([*self._ids[key], "0-1"])}
        values["B"] = 1 << len(self.history[key])
        if kind == "expiring-counter" and len(self.history[key]) > BITS_MOST:
            return
        line = rng.choice(KINDS[kind]).split()
        words = tuple(str(values.get(word, word)).encode() for word in line)
        while any(abs(one - self._now_ms) < UNSURE_MS for one in self._deadlines[key]):
            self.world.run(0.001)
        at_ms, found = self._now_ms, elements_of(stored(machine, key))
        if "S" in line:
            self._deadlines[key].append(at_ms + values["S"])
        if kind.startswith("expiring"):  # a merge may come between the look at the datastore and the write
            exact = tuple(words_in(absolute(request(*words), int(at_ms))))
            found, reply = replied(machine, Transaction(((READS.get(kind, b"EXISTS"), words[1]), exact)))
            found = additions_in(found) if kind in READS else found
        else:  # in a transaction, XADD runs in the client's datacenter
            reply = replied(machine, Transaction((words,)) if kind == "homeless-stream" else words)
        if kind == "stream" and isinstance(reply, Error) and "nothing was executed" in reply.text:
            return  # a partition has only just ended
        assert not isinstance(reply, Error), f"{words} at {machine.datacenter}: {reply}"
        if kind == "stream" and line[0] == "XADD":
            self._ids[key][reply.decode()] = words[-1]
        elif kind == "stream":  # the model names an entry by its value
            words = (*words[:2], self._ids[key].get(values["I"], b""))
        self.history[key].append(merge_model.Write(words, reply, at_ms, found, machine.datacenter))

    def _compare(self):
        held = [contents for shard in self.world.shards for contents in self.world.contents(shard).values()]
        for key, writes in self.history.items():
            expected = list(map(rounded, merge_model.finals(writes, self._now_ms)))
            for value, deadline_ms in (contents.get(key.encode(), (None, None)) for contents in held):
                found = merge_model.Key(as_modelled(key, value), deadline_ms)
                if key.partition(":")[0] in READS:
                    self._check_bounds(key, additions_in(value), deadline_ms)
                elif rounded(found) not in expected:
                    self._report(key, f"is {rounded(found)}, but the rules give one of {expected}")
                elif isinstance(value, list | Stream) and (wrong := self._misplaced(key, elements_of(value))):
                    self._report(key, f"has {wrong} out of order in {elements_of(value)}")
                elif self._ids[key] and not ids_of(value).items() <= self._ids[key].items():
                    self._report(key, f"has other ids than XADD returned: {value}")

    def _misplaced(self, key, elements):
        """Without causal order, only the elements of one datacenter keep their order."""
        groups = defaultdict(list)
        for write in self.history[key]:
            groups[self._is_causal_order_lost and write.datacenter].append(write)
        wrong = []
        for writes in groups.values():
            own = {write.words[-1] for write in writes}
            wrong += merge_model.misplaced(writes, [element for element in elements if element in own])
        return wrong

    def _check_bounds(self, key, held, deadline_ms):
        required, allowed, expected_ms = merge_model.bounds(self.history[key], self._now_ms)
        if not required <= held <= allowed:
            self._report(key, f"has lost {sorted(required - held)}, and should not have {sorted(held - allowed)}")
        elif held and rounded((None, deadline_ms)) != rounded((None, expected_ms)):
            self._report(key, f"expires at {deadline_ms} instead of {expected_ms}")

    def _report(self, key, problem):
        lines = [f"{key} {problem}"]
        for words, reply, at_ms, found, datacenter in self.history[key]:
            asked = f"{at_ms / 1000 - UNIX_START_US / 1e6:.3f} {datacenter} {b' '.join(words).decode()}"
            lines.append(f"{asked} -> {reply}{'' if found else ', found no key'}")
        self.problems.append("\n    ".join(lines))


def elements_of(value):
    return [pairs[-1] for _, pairs in value.entries] if isinstance(value, Stream) else value


def ids_of(stream):
    return {f"{time_ms}-{sequence}": pairs[-1] for (time_ms, sequence), pairs in stream.entries}


def additions_in(value):
    """Return the fields of a hash, or the powers of two that a counter is the sum of."""
    if isinstance(value, bytes):
        return {b"%d" % (1 << bit) for bit in range(64) if int(value) >> bit & 1}
    return set(value[::2] if isinstance(value, list) else value or ())


def as_modelled(key, value):
    value = value.split() if value and key.startswith("hyperloglog") else elements_of(value)
    if isinstance(value, Mapping):
        return {field: b"%d" % one if isinstance(one, int) else one for field, one in value.items()}
    if isinstance(value, list) and len(set(value)) == len(value):
        return frozenset(value) or None
    return value


def rounded(key):
    """Replace the deadline by the number of the write that has set it."""
    value, deadline_ms = key
    return value, deadline_ms and int(deadline_ms - UNIX_START_US // 1000) // TTL_STEP_MS
