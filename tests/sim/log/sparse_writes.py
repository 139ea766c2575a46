"""Three datacenters are partitioned in turn, while they write many keys only a few times each.

A hot key hides a wrong merge, because its next write asks for the whole value again. Here most merges are final.
Every element that was added and not removed must remain. Of a string, the latest write must remain.
"""

from collections import defaultdict
from functools import partial

from tests.kit.operations import Outcome

from . import rolling_partitions
from .datacenters import settle_all
from .runs import send

THINK_MS, SKEW_US = 50, 20_000
FIRST = b"i0", b"i1", b"i2"
CREATIONS = {
    b"queue": (b"RPUSH", *FIRST),
    b"hash": (b"HSET", *(word for field in FIRST for word in (field, b"v"))),
    b"small": (b"SET", b"i"),
    b"large": (b"SET", b"i" * 5000),
    b"replaced": (b"SET", b"i"),
}
WRITES = {
    b"queue": lambda unique, _: [(b"RPUSH", unique), (b"LPOP",)],
    b"hash": lambda unique, fields: [(b"HSET", unique, b"v"), (b"HDEL", next(iter(fields), b"none"))],
    b"small": lambda unique, _: [(b"APPEND", unique)],
    b"large": lambda unique, _: [(b"APPEND", unique)],
    b"replaced": lambda unique, _: [(b"APPEND", unique), (b"SET", unique)],
}


class SparseWrites(rolling_partitions.RollingPartitions):
    def __init__(self, seed):
        super().__init__(seed)
        self.kill_share, self.keys, self.writes = 0, self.world.rng.choice((25, 60)), defaultdict(list)
        first = next(iter(self.world.machines.values()))
        for kind, (name, *arguments) in CREATIONS.items():
            for number in range(self.keys):
                send(first, (name, b"%b:%d" % (kind, number), *arguments), "DC_QUORUM", lambda *_: None)
        self.world.run(1)
        settle_all(self.world)

    def _client(self, machine):
        if self._is_over:
            return
        world, self._asked = self.world, self._asked + 1
        kind = world.rng.choice(list(WRITES))
        key = b"%b:%d" % (kind, world.rng.randrange(self.keys))
        name, *arguments = world.rng.choice(WRITES[kind](b"<%d>" % self._asked, machine.store.keys.values.get(key, ())))

        def done(outcome, reply):
            self._asking -= 1
            assert outcome is Outcome.REPLY
            self.writes[key].append((world.now_us, machine.datacenter, name, arguments[:1] or [reply], reply))

        self._asking += 1
        send(machine, (name, key, *arguments), "DC_QUORUM", done)
        world.at(world.rng.expovariate(1 / THINK_MS) * 1000, self._client, machine)

    def _watch(self):
        """Elements may be removed at any time."""

    def _judge(self):
        world, held = self.world, {}
        for shard in world.shards_by_datacenter["dc1"]:
            held |= {key: value for key, (value, _) in world.contents(shard)[shard.members[0]].items()}
        for key, writes in self.writes.items():
            is_right = _has_elements if key.startswith((b"queue", b"hash")) else _has_latest
            if not is_right(held.get(key, b""), writes):
                self.problems.append(f"{key!r} ends as {str(held.get(key))[-200:]} after {writes}")


def _has_elements(value, writes):
    added = {*FIRST, *(element for _, _, name, (element,), _ in writes if name in (b"RPUSH", b"HSET"))}
    removed = {element for _, _, name, (element,), reply in writes if name in (b"LPOP", b"HDEL") and reply}
    return sorted(value) == sorted(added - removed)


def _has_latest(value, writes):
    latest = [unique for at_us, _, _, (unique,), _ in writes if at_us > writes[-1][0] - SKEW_US]
    return any(one in value for one in latest) and all(value.count(one) <= 1 for _, _, _, (one,), _ in writes)


problems_of = partial(rolling_partitions.problems_of, kind=SparseWrites)
