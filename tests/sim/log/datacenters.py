"""Runs of the replication log in several datacenters, with delay between them, and clients in all of them.

Clients write a few keys of every type at the same time. At the end all replicas of all datacenters must be equal,
without any repair. Counters must have every acknowledged increment once, and a job must be popped or still be queued.
"""

from collections import Counter
from dataclasses import dataclass, field

from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Outcome

from .runs import FAULTS, SETTLE_S, described, partition, send, started
from .world import Link

KEYS = 3  # of each kind


def datacenter_of(world, machine):
    return [member for member, other in world.machines.items() if other.datacenter == machine.datacenter]


def _two_datacenters(world, machine):
    other = world.rng.choice([one for one in world.machines.values() if one.datacenter != machine.datacenter])
    return partition(world, datacenter_of(world, machine), datacenter_of(world, other))


def _stall(world, machine):
    world.stall(datacenter_of(world, machine), world.machines.keys() - datacenter_of(world, machine), 0.5)
    return lambda: None


REMOTE_FAULTS = {
    **FAULTS,
    "none": lambda world, machine: lambda: None,
    "datacenter": lambda world, machine: partition(world, datacenter_of(world, machine)),
    "two_datacenters": _two_datacenters,
    "stall": _stall,
}
WRITES = {
    "counter": lambda rng, key, unique: ("INCR", key),
    "register": lambda rng, key, unique: rng.choice([("SET", key, unique)] * 3 + [("DEL", key)]),
    "queue": lambda rng, key, unique: rng.choice([("LPUSH", key, unique)] * 2 + [("RPOP", key)]),
    "hash": lambda rng, key, unique: rng.choice([("HSET", key, rng.randrange(4), unique), ("HDEL", key, 0)]),
    "set": lambda rng, key, unique: (rng.choice(("SADD", "SREM")), key, rng.randrange(5)),
    "limiter": lambda rng, key, unique: rng.choice([("INCR", key)] * 3 + [("PEXPIRE", key, rng.choice((50, 400)))]),
    "lock": lambda rng, key, unique: ("SET", key, unique, "NX", "PX", rng.choice((50, 300, 60_000))),
    "any": lambda rng, key, unique: rng.choice([
        ("SET", key, 5), ("SET", key, 7, "PX", 200), ("INCR", key), ("APPEND", key, 1), ("DEL", key), ("PERSIST", key),
        ("HSET", key, "f", unique), ("RPUSH", key, unique), ("LPOP", key), ("PEXPIRE", key, 60_000),
    ]),
}  # fmt: skip
ANY_TYPE = (
    "PEXPIRE K -1", "PEXPIRE K 20", "PEXPIRE K 150", "PEXPIRE K 60000", "PERSIST K", "DEL K", "DEL K O", "RENAME K O",
    "COPY K O", "COPY K O REPLACE", "SET K 7", "SET K 8 PX 100",
)  # fmt: skip
BY_TYPE = {
    "string": (
        "SET K V NX", "SET K 1 NX PX 60", "MSETNX K 1 O 2", "MSETNX K 3 K 4", "MSET K 1 O 2", "INCR K", "APPEND K 3",
        "SET K 5 KEEPTTL",
    ),
    "list": ("RPUSH K V a", "LPUSH K a", "LPOP K", "RPOP K", "LREM K 1 a"),
    "hash": ("HSET K f 1 g V", "HSET K V 1", "HSETNX K f 5", "HINCRBY K f 1", "HDEL K f"),
    "set": ("SADD K V", "SADD K a", "SREM K a", "SUNIONSTORE K K O", "SUNIONSTORE K O"),
    "zset": ("ZADD K 1 m", "ZADD K 2 V", "ZINCRBY K 1 m", "ZREM K m"),
}  # fmt: skip
"""Templates of `bursts`. K and O are two keys, and V is a unique value."""


@dataclass
class RemotePlan:
    sizes: tuple[tuple[int, int], ...] = ((3, 1), (3, 1))
    """Of each datacenter: its racks, and the nodes in each."""
    level: str = "DC_QUORUM"
    faults: tuple[str, ...] = (
        "none", "datacenter", "two_datacenters", "kill", "term", "pause", "store_kill", "store_hangup", "partition",
    )  # fmt: skip
    rounds: int = 3
    delay_ms: int = 80
    link: Link = field(default_factory=Link)
    think_ms: float = 60
    kinds: tuple[str, ...] = tuple(WRITES)
    limits: Limits = field(default_factory=Limits)
    may_lose: bool = False
    """The faults lose data, so only equality is checked."""


def datacenters(count=2, racks=1, limits=None, seed=0, **others):
    """Return a settled world, and one machine of each of its datacenters."""
    world = started(seed, racks, 1, limits, remote=[(racks, 1)] * (count - 1), **others)
    settle_all(world)
    machines = world.machines.values()
    return world, *(next(one for one in machines if one.datacenter == name) for name in world.shards_by_datacenter)


def call(machine, *words, level="DC_QUORUM"):
    """Like runs.ask, but the world stops within a millisecond of the reply, long before another datacenter knows."""
    return replied(machine, tuple(str(word).encode() for word in words), level)


def replied(machine, asked, level="DC_QUORUM"):
    """Like `call`, for the words of a command or for a Transaction."""
    replies = []
    send(machine, asked, level, lambda _, reply: replies.append(reply))
    for _ in range(10_000):
        machine.world.run(0.001)
        if replies:
            return replies[0]
    raise AssertionError(f"no reply to {asked}")


def remote_differences(world):
    held = {}
    for shard in world.shards:
        for member, contents in world.contents(shard).items():
            held.setdefault(member.split("/")[0] + member.partition("@")[2], {}).update(contents)
    keys = sorted({key for contents in held.values() for key in contents})
    each = {key: {rack: contents.get(key) for rack, contents in held.items()} for key in keys}
    return [f"racks differ in {key!r}: {own}" for key, own in each.items() if differ(list(own.values()))]


def differ(values):
    return any(value != values[0] for value in values)


def settle_all(world):
    """A merge can ask for a value, so all shards must be quiet for longer than a round trip."""

    def last_entries():
        return [one.copy.log.last for machine in world.machines.values() for one in machine.node.replicas.values()]

    for _ in range(SETTLE_S):
        assert world.run(SETTLE_S, world.is_settled), "the replicas do not settle:\n" + described(world)
        before = last_entries()
        world.run(0.5 + 2 * world.delay_us / 1e6)
        if last_entries() == before and world.is_settled():
            return
    raise AssertionError("the datacenters never stop writing:\n" + described(world))


def settled(world):
    settle_all(world)
    assert remote_differences(world) == []


def bursts(seed, count, groups=60, last_nodes=1):
    """Each pair of keys gets a burst of a few kinds of writes and is then left alone, so no later write hides a
    difference between the datacenters. Returns the differences, each with the writes of its keys.

    `last_nodes`: the last datacenter has so many shards."""
    world = started(seed, 1, 1, remote=[(1, 1)] * (count - 2) + [(1, last_nodes)])
    settle_all(world)
    rng, sent, machines = world.rng, {}, list(world.machines.values())

    def write(machine, prefix, words):
        sent.setdefault(prefix, []).append(f"{world.now_us // 1000} {machine.datacenter} {' '.join(words)}")
        send(machine, tuple(map(str.encode, words)), "DC_QUORUM", lambda *_: None)

    for number in range(groups):
        kind, span_us = rng.choice(list(BY_TYPE)), rng.choice((100_000, 300_000, 800_000))
        templates = rng.sample(BY_TYPE[kind], rng.randint(1, 3)) + rng.sample(ANY_TYPE, rng.randint(0, 3))
        prefix, swapped_share = f"{kind}:{number}:", rng.choice((0, 0.3))
        for unique in range(rng.randint(3, 20)):
            key, other = "ba" if rng.random() < swapped_share else "ab"
            values = {"K": prefix + key, "O": prefix + other, "V": f"v{unique}"}
            words = [values.get(word, word) for word in rng.choice(templates).split()]
            able = machines[: count - 1] if last_nodes > 1 and values["O"] in words else machines
            world.at(rng.random() * span_us, write, rng.choice(able), prefix, words)
    world.run(rng.random() * 0.3)
    fault = rng.choice(("none", "none", "datacenter", "two_datacenters", "stall", "kill"))
    end = REMOTE_FAULTS[fault](world, machines[0])
    world.run(1)
    end()
    settle_all(world)
    return [(text, own) for text in remote_differences(world) for prefix, own in sent.items() if f"'{prefix}" in text]


class RemoteRun:
    def __init__(self, plan, seed):
        self.plan = plan
        self.world = started(seed, *plan.sizes[0], plan.limits, remote=plan.sizes[1:], delay_ms=plan.delay_ms)
        self.world.link = plan.link
        self.events, self.problems, self.history = [], [], []
        self._is_over = False
        self._asking = self._asked = 0

    def _client(self, machine):
        if self._is_over:
            return
        rng, self._asked, self._asking = self.world.rng, self._asked + 1, self._asking + 1
        kind = rng.choice(self.plan.kinds)
        words = WRITES[kind](rng, f"{kind}:{rng.randrange(KEYS)}", f"v{self._asked}")
        words = tuple(str(word).encode() for word in words)

        def done(outcome, reply):
            self._asking -= 1
            self.history.append((words, outcome, reply, machine.member, self.world.now_us))
            self.world.at(rng.expovariate(1 / self.plan.think_ms) * 1000, self._client, machine)

        send(machine, words, self.plan.level, done)

    def go(self):
        world, rng = self.world, self.world.rng
        machines = list(world.machines.values())
        for machine in machines:
            self._client(machine)
        for _ in range(self.plan.rounds):
            world.run(rng.random() * 0.6)
            name, leader = rng.choice(self.plan.faults), world.leader_of(rng.choice(world.shards))
            machine = leader if leader and rng.random() < 0.7 else rng.choice(machines)
            self.events.append(f"{world.now_us / 1e6:.3f} {name} {machine.member}")
            end = REMOTE_FAULTS[name](world, machine)
            world.run(rng.choice((0.05, 0.7, 2.5)))
            end()
            world.run(rng.choice((0.3, 1.5)))
        self._is_over = True
        assert world.run(SETTLE_S, lambda: not self._asking), "a request has no reply:\n" + described(world)
        settle_all(world)
        self.problems += remote_differences(world)
        if not self.plan.may_lose:
            self._check_values()
        return self

    def _check_values(self):
        world, held = self.world, {}
        for shard in world.shards_by_datacenter["dc1"]:
            held |= {key: value for key, (value, _) in world.contents(shard)[shard.members[0]].items()}
        counts = Counter((words[:2], outcome) for words, outcome, *_ in self.history)
        for key in (b"counter:%d" % number for number in range(KEYS)):
            least = counts[(b"INCR", key), Outcome.REPLY]
            if not least <= int(held.get(key, 0)) <= least + counts[(b"INCR", key), Outcome.UNKNOWN]:
                self.problems.append(f"{key!r} is {held.get(key)} after {least} acknowledged increments")
        for key in (b"queue:%d" % number for number in range(KEYS)):
            replied = [(words, reply) for words, outcome, reply, *_ in self.history if outcome is Outcome.REPLY]
            pushed = {words[2] for words, _ in replied if words[:2] == (b"LPUSH", key)}
            popped = {reply for words, reply in replied if words == (b"RPOP", key)}
            left = list(held.get(key, ()))
            if len(lost := pushed - popped - set(left)) > counts[(b"RPOP", key), Outcome.UNKNOWN]:
                self.problems.append(f"{key!r} has lost the jobs {sorted(lost)}")
            # With a third datacenter, a pop can arrive before the push of its job.
            again = [job for job in left if left.count(job) > 1 or (job in popped and len(self.plan.sizes) == 2)]
            if again:
                self.problems.append(f"{key!r} has the jobs {again} again")
