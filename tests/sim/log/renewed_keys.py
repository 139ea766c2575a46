"""Three datacenters are partitioned in turn. Each renews its own keys, and the others add to those keys now and then.

A key never expires in the datacenter that renews it, but it does in the others. It must end with all additions of
that datacenter. The manual lists the loss of another one that expires before it gets there.
"""

from collections import defaultdict
from functools import partial

from tests.kit.operations import Outcome

from . import rolling_partitions
from .runs import send

KEYS, RENEWS_US, TTL_MS, THINK_MS = 10, 1_000_000, 3000, 400


class RenewedKeys(rolling_partitions.RollingPartitions):
    def __init__(self, seed):
        super().__init__(seed)
        self.kill_share, self.added, self.own, self._owners = 0, defaultdict(list), defaultdict(list), {}

    def _send(self, machine, *words):
        def done(outcome, _reply):
            self._asking -= 1
            assert outcome is Outcome.REPLY

        self._asking += 1
        send(machine, words, "DC_QUORUM", done)

    def _add(self, machine, key):
        self._asked += 1
        self.added[key].append(b"<%d>" % self._asked)
        self.own[key] += self.added[key][-1:] if machine is self._owners[key] else []
        self._send(machine, b"RPUSH", key, self.added[key][-1])

    def _client(self, machine):
        for key in (b"%b:%d" % (machine.datacenter.encode(), number) for number in range(KEYS)):
            self._owners[key] = machine
            self._add(machine, key)
            self.world.at(self.world.rng.random() * RENEWS_US, self._renew, machine, key)
        self.world.at(RENEWS_US + 500_000, self._write, machine)

    def _renew(self, machine, key):
        self._send(machine, b"PEXPIRE", key, b"%d" % (1_000_000 if self._is_over else TTL_MS))
        if not self._is_over:
            self.world.at(RENEWS_US, self._renew, machine, key)

    def _write(self, machine):
        if not self._is_over:
            self._add(machine, self.world.rng.choice(list(self._owners)))
            self.world.at(self.world.rng.expovariate(1 / THINK_MS) * 1000, self._write, machine)

    def _watch(self):
        """A key may be incomplete until its whole value arrives."""

    def _end(self):
        super()._end()
        self.world.run(RENEWS_US / 1e6)

    def _judge(self):
        for shard in self.world.shards_by_datacenter["dc1"]:
            held = self.world.contents(shard)[shard.members[0]]
            for key in filter(self.world.keys_in(shard), self.added):
                value, _ = held.get(key, ([], None))
                if len(set(value)) < len(value) or not set(self.own[key]) <= set(value):
                    self.problems.append(f"{key!r} ends as {value} after {self.own[key]} at its renewer")


problems_of = partial(rolling_partitions.problems_of, kind=RenewedKeys)
