"""Keys and hash fields with far deadlines, while the clock of one datacenter is an hour ahead.

Each key has one writing datacenter. All write before the clock steps, and afterwards only those with right clocks do.
Partitions outlast the logs meanwhile. Once the clock is set, every datacenter must have what a single server would.
"""

import traceback
from unittest import mock

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.report import recovery_rows

from .datacenters import REMOTE_FAULTS, call, datacenters, remote_differences, settle_all
from .expiring_fields import state_of
from .store import Store
from .store_commands import Keys
from .world import UNIX_START_US

AHEAD_US, LIFE_MS, PAIRS = 3_600_000_000, 1_000_000, 4
OF_HASHES = (
    "HSET K F V", "HINCRBY K F 1", "HDEL K F", "HPEXPIREAT K T FIELDS 2 a b", "HSETEX K PXAT T FIELDS 1 F V",
    "HSETEX K PXAT T FIELDS 1 F V", "HPERSIST K FIELDS 1 F",
)  # fmt: skip
OF_STRINGS = "SET K V", "INCR K", "SET K V PXAT T", "APPEND K 1"
OF_LISTS = "RPUSH K V", "RPUSH K V V", "LPOP K"
OF_ANY = "DEL K", "RENAME K O", "COPY K O REPLACE", "PEXPIREAT K T", "PEXPIREAT K T", "PERSIST K"
TEMPLATES = OF_HASHES, OF_HASHES, OF_STRINGS, OF_LISTS


class Run:
    def __init__(self, seed):
        limits = Limits(log_bytes=60_000, recent_bytes=1500)
        self.world, *self.machines = datacenters(2 if seed % 4 == 3 else 3, limits=limits, seed=seed)
        self.rng, self.single, self.sent, self.events = self.world.rng, Store(), {}, []
        self.ahead = self.rng.choice(self.machines)

    @property
    def _now_ms(self):
        return (UNIX_START_US + self.world.now_us) // 1000

    def _note(self, text):
        self.events.append(f"{self.world.now_us / 1e6:.3f} {text}")

    def _write(self, machine, count):
        rng = self.rng
        for pair in rng.choices(range(PAIRS), k=count):
            key, other = (f"{{{machine.datacenter}.{pair}}}{one}" for one in rng.sample("xy", 2))
            values = {"K": key, "O": other, "F": rng.choice("ab"), "V": rng.randrange(100), "T": self._now_ms + LIFE_MS}
            words = [str(values.get(word, word)) for word in rng.choice(TEMPLATES[pair] * 2 + OF_ANY).split()]
            self.single.execute([word.encode() for word in words], self._now_ms)
            call(machine, *words)
            for name in (key, other):
                own = self.sent.setdefault(name.encode(), [])
                own += [f"{self.world.now_us / 1e6:.1f} {' '.join(words)}"] * (name in words)

    def _wait(self, *choices):
        self.world.run(self.rng.choice(choices))
        self.ahead.store.execute([b"SCAN", b"0"], self.ahead.wall_us() // 1000)  # Redis expires keys in the background

    def _outage(self):
        rng, fault = self.rng, self.rng.choice(("datacenter", "datacenter", "two_datacenters", "none", "kill"))
        writers = [one for one in self.machines if one is not self.ahead]
        machine = self.ahead if fault == "kill" else rng.choice(self.machines)
        self._note(f"{fault} {machine.datacenter}")
        end = REMOTE_FAULTS[fault](self.world, machine)
        self._wait(0.1, 2.5)
        for one in writers:
            self._write(one, rng.choice((0, 3, 12)))
        for one in writers if fault == "kill" else self.machines:
            for _ in range(rng.choice((0, 40, 40))):
                call(one, "SET", f"filler {one.datacenter}", "x" * 2000)
        self._wait(0.3, 2.5)
        end()
        self._wait(*(2,) if fault == "kill" else (0, 0, 0.3, 3))

    def _wrong_keys(self):
        for keys in (self.single.keys, *(one.store.keys for one in self.machines)):
            keys.now_ms = self._now_ms
        for name, own in sorted(self.sent.items()):
            expected, states = state_of(self.single.keys, name), [state_of(o.store.keys, name) for o in self.machines]
            if any(state != expected for state in states):
                yield f"{name!r} must be {expected}: {states} after {own[-4:]}"

    def _step(self):
        self.ahead.clock_offset_us = AHEAD_US
        self._note(f"{self.ahead.datacenter} is ahead")
        self._wait(0.2, 3, 7)
        for _ in range(self.rng.randint(1, 3)):
            self._outage()
        if self.rng.random() < 0.3:  # no value goes back and forth while it expires at once on one side
            self._settle()
        self.ahead.clock_offset_us = 0
        self._note("the clock is set")
        if self.rng.random() < 0.5:
            self._outage()

    def _settle(self):
        """If a table has overflowed, an operator keeps the keys that the other side may have expired early."""
        for _ in range(3):
            self.world.run(6)
            for machine in self.machines:
                if any("expired keys early" in row.reason for row in recovery_rows(machine.node)):
                    self._note(f"{machine.datacenter} keeps its keys")
                    machine.happen(machine._life, machine.node.decide, Decide(leader=machine.member))
        settle_all(self.world)

    def go(self):
        for machine in self.machines:
            self._write(machine, 30)
        if self.rng.random() < 0.5:
            settle_all(self.world)
        self.world.run(0.6)
        for _ in range(self.rng.choice((1, 1, 2))):
            self._step()
        self._settle()
        problems = [*self._wrong_keys(), *remote_differences(self.world)][:3]
        return problems and [*problems, ", ".join(self.events)]


@mock.patch.object(Keys, "has_field_deadlines", True)
def problems_of(seed):
    try:
        return Run(seed).go()
    except Exception:  # an invariant of the product, or datacenters that do not recover
        return [traceback.format_exc(-4)]
