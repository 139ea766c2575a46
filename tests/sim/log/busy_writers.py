"""Runs in which no writes are concurrent, while clients write throughout every outage, overflow and catch-up.

Each pair of keys has one writing datacenter at a time. The datacenters' clocks differ. Each pair gets few writes, so a
wrong merge is usually final. Rule: every key ends as on a single server with its writer's clock.
"""

import traceback
from dataclasses import dataclass, field
from itertools import combinations, product
from random import Random
from unittest import mock

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.kit.operations import Outcome, Transaction

from .damages import replica_disks
from .datacenters import BY_TYPE, call, datacenter_of, remote_differences, settle_all
from .expiring_fields import state_of
from .runs import SETTLE_S, send, started
from .store_commands import Keys, deadline_of

MARGIN_MS = 100  # no write comes so close to its key's deadline
MOVING_FROM = 1000  # from this seed on, keys also change their writers during the faults
SHORT_MS = (300, 700, 1500, 3000, 6000)
SHAPES = ((1, 1), (1, 1), (1, 1), (1, 2), (3, 1))
ANY_TYPE = (
    *["PEXPIREAT K T"] * 2, "PEXPIREAT K L", "PERSIST K", "DEL K", "DEL K O", "RENAME K O", "COPY K O REPLACE",
)  # fmt: skip
STRING = (
    "SET K V", "SET K V PXAT T", "SET K V NX", "SET K V NX PXAT T", "SET K V XX", "SET K V KEEPTTL", "MSETNX K V",
    "MSETNX K V O V", "MSET K V O V", "INCR K", "APPEND K V", "GETEX K PXAT T",
)  # fmt: skip
FIELDS = (
    "HPEXPIREAT K T FIELDS 1 f", "HSETEX K PXAT T FIELDS 1 f V", "HSETEX K PXAT T FIELDS 1 f 0",
    "HPERSIST K FIELDS 1 f", *BY_TYPE["hash"], "HSET K f V",
)  # fmt: skip
TEMPLATES = {**BY_TYPE, "string": STRING, "counter": ("INCR K", "INCR K", "SET K V NX PXAT T", "SET K V PXAT T")}


@dataclass
class Pair:
    prefix: str
    writer: str
    templates: list
    model: Keys = field(default_factory=Keys)
    is_busy: bool = False
    written: tuple[int, int] = (0, 0)
    """An origin and a number in it that cover the last write."""
    is_known: bool = True
    """False: a write has an unknown outcome, or has come close to a deadline."""

    @property
    def keys(self):
        return [f"{self.prefix}{one}".encode() for one in "ab"]

    def is_near_deadline(self, first_ms, last_ms):
        fields = [one for value in self.model.values.values() if isinstance(value, dict) for one in value.values()]
        return any(first_ms < one < last_ms for one in (*self.model.expiries.values(), *map(deadline_of, fields)))


class BusyWriters:
    def __init__(self, seed):
        self.rng = rng = Random(f"busy writers {seed}")
        limits = Limits(log_bytes=rng.choice((30_000, 30_000, 60_000, 1 << 30)), recent_bytes=1500)
        count, delay_ms = rng.choice((2, 2, 3, 3, 3, 4)), rng.choice((2, 20, 80))
        first, *remote = rng.choices(SHAPES, k=count) if seed % 3 == 1 else [(1, 1)] * count
        self.world = world = started(seed, *first, limits, remote=remote, delay_ms=delay_ms)
        self.names = list(world.shards_by_datacenter)
        ahead_ms = {name: rng.choice((0, 0, 200, 1000)) if seed % 2 else 0 for name in self.names}
        for machine in world.machines.values():
            machine.clock_offset_us = ahead_ms[machine.datacenter] * 1000
        settle_all(world)
        self.events = [f"{[first, *remote]} {limits.log_bytes=} {delay_ms=} {ahead_ms=}"]
        self.pairs = [self._new_pair(number) for number in range(rng.choice((12, 30)) * count)]
        self._think_ms, self._paused = rng.choice((20, 60)), set()
        self._moving_share = 0.3 if seed >= MOVING_FROM else 0
        self._forgetful = rng.choice(self.names)  # two datacenters without a table wait for an operator

    def _new_pair(self, number):
        rng = self.rng
        kind, own = rng.choice([*TEMPLATES.items(), *[("fields", FIELDS)] * 6 * Keys.has_field_deadlines])
        templates = rng.sample(own, rng.randint(1, 4)) * 2 + rng.sample(ANY_TYPE, rng.randint(0, 4))
        return Pair(f"{{{kind}:{number}}}", self.names[number % len(self.names)], templates)

    def _machines(self, name):
        return [one for one in self.world.machines.values() if one.datacenter == name]

    def _note(self, *words):
        self.events.append(" ".join(map(str, (f"{self.world.now_us / 1e6:.3f}", *words))))

    def _client(self):
        rng, pair = self.rng, self.rng.choice(self.pairs)
        self.world.at(rng.expovariate(len(self.names) / self._think_ms) * 1000, self._client)
        if rng.random() < self._moving_share and not pair.is_busy:
            self._move(pair, rng.choice(self.names))
        machine = rng.choice(self._machines(pair.writer))
        now_ms = machine.wall_us() // 1000
        if pair.writer in self._paused or pair.is_busy or pair.is_near_deadline(now_ms - MARGIN_MS, now_ms + MARGIN_MS):
            return
        key, other = (pair.prefix + one for one in ("ba" if rng.random() < 0.2 else "ab"))
        names = {"K": key, "O": other, "V": len(self.events), "T": now_ms + rng.choice(SHORT_MS), "L": now_ms + 900_000}
        templates = rng.choices(pair.templates, k=rng.choice((1, 1, 1, 2, 3)))
        commands = [tuple(str(names.get(word, word)).encode() for word in one.split()) for one in templates]

        def done(outcome, reply):
            self._note(pair.writer, b"; ".join(map(b" ".join, commands)).decode(), "->", reply)
            pair.is_busy, pair.written = False, self._position(pair)
            has_run = outcome is Outcome.REPLY or "no such key" in repr(reply)
            pair.is_known &= has_run and machine.wall_us() // 1000 < now_ms + MARGIN_MS
            for words in commands:
                pair.model.execute(words, now_ms, 2)

        pair.is_busy = True
        send(machine, Transaction(commands) if commands[1:] else commands[0], "DC_QUORUM", done)

    def _leader(self, pair, name):
        """Return the machine that leads the pair's shard in that datacenter, and its replica."""
        shard = self.world.shards_by_datacenter[name][self.world.shard_index(pair.prefix.encode(), name)]
        replicas = ((one, one.node and one.node.replicas.get(shard.name)) for one in self._machines(name))
        return next(((one, own) for one, own in replicas if own and getattr(own.role, "exchange", None)), (None, None))

    def _position(self, pair):
        _, replica = self._leader(pair, pair.writer)
        return (replica.role.exchange.origin, replica.copy.log.number_of(replica.copy.log.last)) if replica else (0, 1)

    def _move(self, pair, name):
        """Another datacenter may write the keys once it has merged their last write, and a client can read it there."""
        (machine, replica), (origin, number) = self._leader(pair, name), pair.written
        if replica is None or machine.clock_offset_us != self._machines(pair.writer)[0].clock_offset_us:
            return
        store = machine.store.keys
        store.now_ms = pair.model.now_ms = machine.wall_us() // 1000
        is_equal = all(state_of(store, key) == state_of(pair.model, key) for key in pair.keys)
        if is_equal and replica.copy.origins.get(origin, 0) >= number:
            pair.writer = name

    def _change_links(self, share=None):
        """Cut that share of the links, and restore the others."""
        share = self.rng.choice((0, 0.4, 0.7, 1)) if share is None else share
        for one, other in combinations(self.names, 2):
            ours, theirs = (datacenter_of(self.world, self._machines(name)[0]) for name in (one, other))
            links = {*product(ours, theirs), *product(theirs, ours)}
            if self.rng.random() < share:
                self._note("cut", one, other)
                self.world.cut |= links
            elif links <= self.world.cut:
                self._note("link", one, other)
                self.world.cut -= links

    def _overflow(self):
        name = self.rng.choice(self.names)
        self._note("overflow", name)
        for number in range(40):
            call(self._machines(name)[0], "SET", f"filler:{name}:{number % 2}", "x" * 2000)

    def _restart(self, name=None, *, loses_log=False):
        name = name or self.rng.choice(self.names)
        self._paused.add(name)  # its requests would fail over, and the key would have two writers
        self.world.run(0.05)
        machine = self.rng.choice(self._machines(name))
        self._note("lost log" if loses_log else "restart", machine.member)
        machine.kill()
        self.world.run(0.01)
        for disk in replica_disks(machine) if loses_log else ():
            del machine.disks[disk]
        machine.start()
        self.world.run(2.5)
        self._paused.remove(name)

    def _lose_log(self):
        self._restart(self._forgetful, loses_log=True)

    def _heal(self):
        """End with no write in flight, and with all short deadlines passed or far away."""
        self._change_links(0)
        self.world.run(self.rng.choice((0, 0.3, 1, 2)))
        self._paused.update(self.names)
        self.world.run(1 + max(SHORT_MS) / 1000)
        for _ in self.names:
            if not self.world.run(SETTLE_S, self.world.is_settled):
                self._choose_side()
        settle_all(self.world)

    def _choose_side(self):
        """Two tables may have overflowed. An operator then gives up one side, and the keys need only end equal."""
        choices = ((one, row) for one in self.world.machines.values() for row in recovery_rows(one.node) if row.nodes)
        machine, row = next(choices, (None, None))
        if row is not None:
            self._note("recover", row.nodes)
            datacenter, _, member = row.nodes[0].partition("/")
            chosen = next(one for one in self._machines(datacenter) if one.member.partition("@")[0] == member)
            machine.happen(machine._life, machine.node.decide, Decide(leader=chosen.member))
            for pair in self.pairs:
                pair.is_known = False

    def run(self):
        """Return the keys that differ from the model."""
        rng = self.rng
        self._client()
        for _ in range(rng.randint(1, 2)):
            self._paused.clear()
            self.world.run(1)
            for _ in range(rng.randint(2, 6)):
                rng.choice((*[self._change_links] * 4, *[self._overflow] * 3, self._restart, self._lose_log))()
                self.world.run(rng.choice((0, 0.1, 0.5, 2.3)))
            self._heal()
            if found := [*self._differences(), *remote_differences(self.world)]:
                return found
            for pair in self.pairs:
                pair.writer = rng.choice(self.names)
        return []

    def _differences(self):
        world = self.world
        for pair in (one for one in self.pairs if one.is_known):
            shards = world.shards_by_datacenter[pair.writer]
            pair.model.now_ms = self._machines(pair.writer)[0].wall_us() // 1000
            for key in pair.keys:
                store = world.machines[next(one for one in shards if world.keys_in(one)(key)).members[0]].store.keys
                store.now_ms = pair.model.now_ms
                found, expected = state_of(store, key), state_of(pair.model, key)
                if found != expected:
                    yield f"{key.decode()} is {found} at its writer {pair.writer}, instead of {expected}"


def problems_of(seed):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    with mock.patch.object(Keys, "has_field_deadlines", seed % 4 > 1):
        run = BusyWriters(seed)
        try:
            found = run.run()
        except Exception:  # an invariant of the product, or datacenters that do not recover
            found = [traceback.format_exc(-4)]
    return [*found[:3], *run.events] if found else []
