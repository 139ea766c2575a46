"""Runs of the replication log under random faults, with clients at all nodes; the history checker judges them.

Throughout a run these invariants are checked as well: an epoch has one leader, and a committed entry never changes.
At the end the replicas must be equal, without any repair.
"""

import itertools
from dataclasses import dataclass, field

import hiredis

from dynomite_mp.protocol.log.messages import AT_ANY, AT_EVERY_DATACENTER, AT_MAJORITY
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.checked_records import entries_in
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.links.peer_link import BACKOFF_MAX_MS
from tests.kit import history, redis_model
from tests.kit.operations import Conditions, Error, Operation, Outcome, Period, Transaction, key_of, outcome_of
from tests.kit.workloads import KINDS, Workloads

from .world import UNIX_START_US, World

SETTLE_S = 30
LEVELS = {"DC_ONE": AT_ANY, "DC_EACH_SAFE_QUORUM": AT_EVERY_DATACENTER}
EXPIRING_MS = 20  # a key with no more time left may be gone at some replicas
DEADLINE_TOLERANCE_MS = 5000  # of a transaction, whose relative expiry the datastore resolves after a pause


class Asker:
    """One request of a client; called with its reply, None if its node died, or False if there was no node."""

    numbers = itertools.count()

    def __init__(self, done):
        self._done = done
        self._number = next(self.numbers)
        self.is_direct = True

    def __lt__(self, other):
        return self._number < other._number

    def __call__(self, reply):
        self._done(reply)


def parsed(reply):
    reader = hiredis.Reader(replyError=lambda text: ValueError(text))
    reader.feed(reply)
    return _plain(reader.gets())


def _plain(value):
    if isinstance(value, list):
        return [_plain(one) for one in value]
    return Error(str(value)) if isinstance(value, Exception) else value


def send(machine, asked, level, done):
    """`done(outcome, reply)`."""
    if isinstance(asked, Transaction):
        keys = list(dict.fromkeys(key for words in asked.commands for key in frame_keys(request(*words)).keys))
        command, is_write = (
            transactions.wrap(keys, transactions.PLAIN, [request(*words) for words in asked.commands]),
            True,
        )
    else:
        keys, command, is_write = [key_of(asked)], request(*asked), asked[0] not in redis_model.READS

    def answered(reply):
        if not reply:
            done(Outcome.REFUSED if reply is False else Outcome.UNKNOWN, None)
        else:
            done(outcome_of(asked, parsed(reply)), parsed(reply))

    machine.ask(command, keys, is_write, LEVELS.get(level, AT_MAJORITY), Asker(answered))


def ask(machine, *words, level="DC_ONE"):
    """One request of a scripted test; runs the world until its reply has come."""
    replies = []
    asked = words[0] if isinstance(words[0], Transaction) else tuple(str(word).encode() for word in words)
    send(machine, asked, level, lambda _, reply: replies.append(reply))
    assert machine.world.run(10, lambda: replies), f"no reply to {words}"
    return replies[0]


def started(seed=0, racks=3, nodes_per_rack=1, limits=None, **others):
    world = World(seed, racks, nodes_per_rack, limits, **others)
    world.start()
    settle(world)
    return world


def settle(world):
    assert world.run(SETTLE_S, world.is_settled), "the replicas do not settle:\n" + described(world)


def described(world):
    return "\n".join(
        f"{member} {name} log {replica.copy.log.first}..{replica.copy.log.last} {type(replica.role).__name__} "
        f"{replica.status()} {replica.trouble}"
        for member, machine in world.machines.items()
        for name, replica in (machine.node.replicas.items() if machine.node else ())
    )


def differences(world):
    found = []
    for shard in world.shards:
        contents = world.contents(shard)
        for key in sorted({key for own in contents.values() for key in own}):
            values = [own.get(key, (None, None)) for own in contents.values()]
            deadlines = [deadline or 0 for _, deadline in values]
            soon_ms = (UNIX_START_US + world.now_us) // 1000 + EXPIRING_MS
            if all(value is None or 0 < (deadline or 0) < soon_ms for value, deadline in values):
                continue
            is_apart = max(deadlines) - min(deadlines) > DEADLINE_TOLERANCE_MS
            if is_apart or any(value != values[0][0] for value, _ in values):
                found.append(f"replicas differ in {key!r}: {dict(zip(contents, values, strict=True))}")
    return found


def partition(world, side, others=None, *, is_one_way=False):
    others = [member for member in world.machines if member not in side] if others is None else others
    pairs = {(one, other) for one in side for other in others}
    pairs |= set() if is_one_way else {(other, one) for one, other in pairs}
    world.cut |= pairs
    return lambda: world.cut.difference_update(pairs)


# ---- faults: each begins, and returns what ends it


def _restarted(machine, change=lambda: None, how="kill"):
    getattr(machine, how)()

    def end():
        if machine.node is not None:
            machine.kill()
        change()
        machine.start()

    return end


def _paused(pause):
    pause(True)
    return lambda: pause(False)


def _suspended(world, machine):
    """A suspended virtual machine receives nothing. So it does not learn that the others have stopped hearing it."""
    heal = partition(world, [machine.member])
    machine.pause(True)

    def end():
        machine.pause(False)
        heal()

    return end


def _store_restarted(machine, keys=None):
    machine.stop_store()

    def end():
        if keys is not None:
            machine.store.keys = keys
        machine.start_store()

    return end


def _new_machine(world, machine):
    machine.stop_store()

    def change():
        machine.disks, machine.store.keys, machine.is_store_up = {}, type(machine.store.keys)(), True

    return _restarted(machine, change)


def _power_failure(world, machine):
    """The datastore and the log each lose what they wrote in the last moment, or not."""
    keys, disks = machine.store.snapshot(), machine.files()
    world.run(world.rng.random() * 0.2)
    machine.stop_store()

    def change():
        if world.rng.random() < 0.7:
            machine.store.keys = keys
        for name, disk in machine.disks.items():
            disk.table.reset(0)
            if world.rng.random() < 0.7 and "entries" in disk.logs:
                disk.logs["entries"], disk.files = disks[name].logs["entries"], disks[name].files | disk.synced
        machine.has_crashed = machine.is_store_up = True

    return _restarted(machine, change)


def _older_datastore(world, machine):
    keys = machine.store.snapshot()
    world.run(world.rng.random() * 0.3)
    return _store_restarted(machine, keys)


def _full_disk(world, machine):
    def fill(room_bytes):
        for disk in machine.disks.values():
            disk.fill(room_bytes)

    fill(world.rng.choice((0, 4096)))
    return lambda: fill(None)


def _clock_jump(world, machine):
    machine.clock_offset_us = world.rng.choice((-3e6, 3e6, -86400e6, 86400e6)).__trunc__()
    return lambda: setattr(machine, "clock_offset_us", 0)


def _rack_of(world, machine):
    return [member for member in world.machines if member.split("/")[0] == machine.member.split("/")[0]]


def _other(world, machine):
    return [world.rng.choice([member for member in world.machines if member != machine.member])]


FAULTS = {
    "kill": lambda world, machine: _restarted(machine),
    "term": lambda world, machine: _restarted(machine, how="leave"),
    "pause": lambda world, machine: _paused(machine.pause),
    "store_pause": lambda world, machine: _paused(machine.pause_store),
    "store_kill": lambda world, machine: _store_restarted(machine),
    "store_hangup": lambda world, machine: machine.close_store_connections() or (lambda: None),
    "store_older": _older_datastore,
    "store_empty": lambda world, machine: _store_restarted(machine, type(machine.store.keys)()),
    "disk_full": _full_disk,
    "new_machine": _new_machine,
    "power": _power_failure,
    "partition": lambda world, machine: partition(world, [machine.member]),
    "rack_partition": lambda world, machine: partition(world, _rack_of(world, machine)),
    "one_way": lambda world, machine: partition(world, [machine.member], is_one_way=True),
    "partial": lambda world, machine: partition(world, [machine.member], _other(world, machine)),
    "clock": _clock_jump,
}
ALL_FAULTS = {**FAULTS, "suspend": _suspended}
"""A plan has the faults beyond FAULTS only if it names them."""
LOSING = frozenset({"store_older", "store_empty", "new_machine", "power", "clock"})
"""A replica forgets writes. The contract allows that for a minority, so the cluster recovers before the next one."""
SPLITTING = frozenset({"partition", "rack_partition", "one_way"})


@dataclass
class Plan:
    level: str = "DC_QUORUM"
    racks: int = 3
    nodes_per_rack: int = 1
    faults: tuple[str, ...] = tuple(FAULTS)
    overlap: int = 2
    """So many faults at once, at most."""
    rounds: int = 4
    clients_per_node: int = 2
    think_ms: float = 40
    kinds: tuple[str, ...] = tuple(KINDS)
    limits: Limits = field(default_factory=Limits)
    allows_errors: bool = True


class Run:
    def __init__(self, plan, seed):
        self.plan = plan
        self.world = started(seed, plan.racks, plan.nodes_per_rack, plan.limits)
        self.world.backoff_us = BACKOFF_MAX_MS * 1000
        self.workloads = Workloads(seed, plan.kinds)
        self.events = []
        self.problems = []
        self._is_over = False
        self._asking = 0
        self._partitions, self._crashes = [], []
        self._leaders, self._committed, self._looked = {}, {}, {}

    @property
    def now_s(self):
        return self.world.now_us / 1e6

    def _client(self, number, machine, asked=None):
        if self._is_over and asked is None:
            return
        is_last, asked, start_s = asked is not None, asked or self.workloads.next_request(number), self.now_s
        self._asking += 1

        def done(outcome, reply):
            self._asking -= 1
            level = self.plan.level
            self.workloads.record(Operation(number, machine.member, asked, level, start_s, self.now_s, outcome, reply))
            if not is_last:
                self.world.at(self.world.rng.expovariate(1 / self.plan.think_ms) * 1000, self._client, number, machine)

        send(machine, asked, self.plan.level, done)

    def _look(self):
        for machine in self.world.machines.values():
            for name, replica in machine.node.replicas.items() if machine.node else ():
                copy, term = replica.copy, getattr(replica.role, "term", 0)
                if term > 0 and self._leaders.setdefault((name, term), machine.member) != machine.member:
                    self.problems.append(f"epoch {term} of shard {name} has two leaders")
                first = max(copy.log.first, min(self._looked.get((machine, name), 0), copy.commit))
                for seq in range(first, copy.commit + 1):
                    packed = entries_in([machine.disks[name].logs["entries"].items[seq - copy.log.first][0]])
                    if self._committed.setdefault((name, seq), packed) != packed:
                        self.problems.append(f"{machine.member} has committed another entry {seq} of shard {name}")
                self._looked[machine, name] = copy.commit
        self.world.at(20_000, self._look)

    def _round(self):
        world, rng, plan = self.world, self.world.rng, self.plan
        machines, start_s, ends, names = list(world.machines.values()), self.now_s, [], []
        for _ in range(rng.randint(1, plan.overlap)):
            name = rng.choice([one for one in plan.faults if not (one in LOSING and LOSING & set(names))])
            leader = world.leader_of(rng.choice(world.shards))
            machine = leader if leader in machines and rng.random() < 0.6 else rng.choice(machines)
            machines.remove(machine)
            self.events.append(f"{self.now_s:.3f} {name} {machine.member}")
            names.append(name)
            ends.append((name, machine, ALL_FAULTS[name](world, machine)))
            world.run(rng.choice((0.0, 0.002, 0.05, 0.6, 1.5)))
        world.run(rng.choice((0.01, 0.3, 1.2, 2.0)))
        rng.shuffle(ends)
        for name, machine, end in ends:
            self.events.append(f"{self.now_s:.3f} end of {name} {machine.member}")
            end()
            world.run(rng.choice((0.0, 0.01, 0.3)))
        if LOSING & set(names) or plan.level == "DC_ONE":
            self._recover()
        if len(names) > 1 or SPLITTING & set(names) or plan.racks == 2:
            self._partitions.append(Period(start_s, self.now_s + 0.2))
        if {"new_machine", "power"} & set(names):
            self._crashes.append(Period(start_s - 0.1, self.now_s))
        world.run(rng.random() * 0.5)

    def _recover(self):
        def has_recovered():
            machines = self.world.machines.values()
            replicas = [(machine, replica) for machine in machines for replica in machine.node.replicas.values()]
            return all(
                machine.readable.get(one.shard.name) and one.copy.ballot.remembers and not one.copy.ballot.unmerged_from
                and one.status().leader
                for machine, one in replicas
            )  # fmt: skip

        self.world.run(0.25)
        assert self.world.run(SETTLE_S, has_recovered), "the replicas do not recover:\n" + described(self.world)

    def go(self):
        world, plan = self.world, self.plan
        machines = list(world.machines.values())
        for number in range(plan.clients_per_node * len(machines)):
            world.at(number, self._client, number, machines[number % len(machines)])
        self._look()
        world.run(0.2)
        for _ in range(plan.rounds):
            self._round()
        self._is_over = True
        assert world.run(SETTLE_S, lambda: not self._asking), "a request has no reply:\n" + described(world)
        self._recover()
        settle(world)
        settled_s = self.now_s
        for number, words in enumerate(self.workloads.final_reads()):
            self._client(1000 + number, machines[number % len(machines)], words)
        assert world.run(SETTLE_S, lambda: not self._asking), "a read has no reply:\n" + described(world)
        self.problems += differences(world)
        conditions = Conditions(0.002, tuple(self._partitions), tuple(self._crashes), settled_s)
        self.problems += map(str, history.check(self.workloads.history, conditions))
        if not plan.allows_errors:
            self.problems += [f"an error: {op}" for op in self.workloads.history if isinstance(op.reply, Error)][:3]
        return self
