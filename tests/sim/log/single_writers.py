"""Runs in which each key has one datacenter that writes it, while links fail, logs overflow and one log is lost.

Rule: a key without a conflict ends as on a single server. That also holds if it has expired in other datacenters.
"""

import traceback
from itertools import combinations, product
from random import Random

from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Transaction

from .damages import replica_disks
from .datacenters import call, datacenter_of, replied, settle_all
from .runs import started
from .store_commands import Keys
from .world import UNIX_START_US

KEYS = 4  # of each type and datacenter
MARGIN_MS = 100  # no write comes so close to its key's deadline
SHORT_MS = (700, 1500, 3000)
SHAPES = ((1, 1), (1, 1), (1, 2), (3, 1))
EXPIRY = ("PEXPIRE K T", "PEXPIRE K T", "PEXPIRE K T", "PERSIST K", "PERSIST K", "PEXPIRE K 900000")
BY_TYPE = {
    "hash": ("HSET K V 1", "HSET K V 1", "HINCRBY K f 1", "HDEL K f"),
    "counter": ("INCR K", "INCR K", "INCR K", "SET K V PX T"),
    "list": ("RPUSH K V", "RPUSH K V", "RPUSH K V", "LPOP K"),
}
REFILLS = {
    "hash": ("HDEL K f", "HINCRBY K f 1"),
    "counter": ("DEL K", "INCR K"),
    "list": ("LPOP K", "RPUSH K V"),
}


class SingleWriters:
    """`is_varied`: the datacenters have unequal shapes, and nodes restart while the links return."""

    def __init__(self, seed, *, is_varied=False, has_transactions=False):
        self._is_varied, self._has_transactions = is_varied, has_transactions
        self.rng = rng = Random(f"single writers {seed}")
        limits = Limits(log_bytes=rng.choice((6000, 30_000, 1 << 30)), recent_bytes=1500)
        count, delay_ms = rng.choice((2, 3, 3, 3, 4)), rng.choice((2, 20, 80))
        first, *remote = rng.choices(SHAPES, k=count) if is_varied else [(1, 1)] * count
        self.world = started(seed, *first, limits, remote=remote, delay_ms=delay_ms)
        settle_all(self.world)
        self.machines = list({one.datacenter: one for one in self.world.machines.values()}.values())
        self.model, self.events = Keys(), [f"{[first, *remote]} {limits.log_bytes=}"]
        # Two datacenters without a table wait for an operator. A copy of all keys can overflow a small table.
        self._forgetful, self._may_lose_log = rng.choice(self.machines), limits.log_bytes > 6000

    @property
    def _now_ms(self):
        return (UNIX_START_US + self.world.now_us) // 1000

    def _note(self, *words):
        self.events.append(" ".join(map(str, (f"{self.world.now_us / 1e6:.3f}", *words))))

    def _write(self):
        rng, machine, kind = self.rng, self.rng.choice(self.machines), self.rng.choice(list(BY_TYPE))
        key = f"{machine.datacenter}:{kind}:{rng.randrange(KEYS)}"
        templates = rng.choices((*BY_TYPE[kind] * 2, *EXPIRY, "DEL K"), k=rng.randint(1, 3))
        if self._has_transactions and rng.random() < 0.5:
            self._execute(machine, key, rng.choice((templates, REFILLS[kind])))
        else:
            for template in templates:
                self._execute(machine, key, [template])

    def _execute(self, machine, key, templates):
        if abs(self.model.expiries.get(key.encode(), 0) - self._now_ms) > MARGIN_MS:
            names = {"K": key, "V": str(len(self.events)), "T": str(self.rng.choice(SHORT_MS))}
            commands = [tuple(names.get(word, word).encode() for word in one.split()) for one in templates]
            reply = replied(machine, Transaction(commands) if commands[1:] else commands[0])
            self._note(b"; ".join(map(b" ".join, commands)).decode(), "->", reply)
            for words in commands:
                self.model.execute(words, self._now_ms, 2)

    def _create_elsewhere(self):
        """Let any datacenter create each key. Its writer has seen that before it writes."""
        for machine, kind, number in product(self.machines, BY_TYPE, range(KEYS)):
            key = f"{machine.datacenter}:{kind}:{number}"
            self._execute(self.rng.choice(self.machines), key, [REFILLS[kind][-1], "PEXPIRE K 3000"])
        self.world.run(0.3)

    def _change_links(self, share, spread_s):
        """Cut that share of the links, and restore the others."""
        for one, other in combinations(self.machines, 2):
            ours, theirs = datacenter_of(self.world, one), datacenter_of(self.world, other)
            pairs = {*product(ours, theirs), *product(theirs, ours)}
            if self.rng.random() < share:
                self._note("cut", one.datacenter, other.datacenter)
                self.world.cut |= pairs
            elif pairs <= self.world.cut:
                delay_s = self.rng.random() * spread_s
                self._note("link", one.datacenter, other.datacenter, f"in {delay_s:.3f} s")
                self.world.at(int(delay_s * 1e6), self.world.cut.difference_update, pairs)

    def _overflow(self):
        machine = self.rng.choice(self.machines)
        self._note("overflow", machine.datacenter)
        for _ in range(20):
            call(machine, "SET", f"filler:{machine.datacenter}", "x" * 2000)

    def _lose_log(self):
        self._restart(self._forgetful, loses_log=True)

    def _restart(self, machine, *, loses_log=False):
        self._note("lost log" if loses_log else "restart", machine.datacenter)
        machine.kill()
        self.world.run(0.01)
        for name in replica_disks(machine) if loses_log else ():
            del machine.disks[name]
        machine.start()
        self.world.run(2.5)

    def run(self):
        """Return the keys that differ from the model."""
        rng = self.rng
        if self._has_transactions:
            self._create_elsewhere()
        for _ in range(rng.randint(1, 3)):
            for step in range(2):
                for _ in range(rng.choice((10, 40))):
                    self._write()
                    self.world.run(rng.choice((0, 0, 0.03)))
                if not step:
                    self.world.run(0.2)
                    self._change_links(rng.choice((0.5, 1)), 0.5)
            for _ in range(rng.randrange(3)):
                self.world.run(rng.choice((0, 2.3)))
                rng.choice((self._overflow, self._lose_log if self._may_lose_log else self._overflow))()
            self.world.run(rng.choice((0, 3.2)))
            self._change_links(rng.choice((0, 0, 0.4)), rng.choice((0, 0.2, 3)))
            if self._is_varied:
                self.world.run(rng.choice((0.01, 0.1, 0.3, 1)))
                self._restart(rng.choice(list(self.world.machines.values())))
            self.world.run(rng.choice((0, 0.3, 3.2)))
        self.world.run(3.2)
        self._change_links(0, 0.2)
        self.world.run(0.3)
        settle_all(self.world)
        return list(self._differences())

    def _differences(self):
        self.model.now_ms, keys = self._now_ms, self.model
        expected = {key: (keys.get(key), key in keys.expiries) for key in list(keys.values) if keys.get(key)}
        for shard in self.world.shards:
            owns = self.world.keys_in(shard)
            for member, contents in self.world.contents(shard).items():
                found = {key: (value, bool(deadline)) for key, (value, deadline) in contents.items()}
                for key in sorted(key for key in {*expected, *found} if key.startswith(b"dc") and owns(key)):
                    if found.get(key) != expected.get(key):
                        yield f"{key.decode()} is {found.get(key)} at {member}, instead of {expected.get(key)}"


def problems_of(seed):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = SingleWriters(seed, is_varied=seed % 4 == 1, has_transactions=seed % 3 > 0)
    try:
        found = run.run()
    except Exception:  # an invariant of the product, or datacenters that do not recover
        found = [traceback.format_exc(-4)]
    return [*found[:3], *run.events] if found else []
