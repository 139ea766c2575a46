"""Runs in which a key waits for the value of its only writer, and that datacenter is unreachable.

The writer renews the key, and the renewal reaches a second datacenter after the deadline. A third one has an older
value. Rule: those two become equal without the writer, and all have the writer's value once it has returned.
"""

import traceback
from random import Random

from dynomite_mp.replication.log.ports import Limits

from .damages import replica_disks
from .datacenters import call, datacenters, settle_all
from .runs import partition
from .scripts import stored

SHORT_LOG = Limits(log_bytes=30_000, recent_bytes=1500)


class AbsentWriter:
    def __init__(self, seed):
        self._rng, self.events = Random(seed), []
        self._has_short_log = self._happens("short logs", 0.3)
        limits = SHORT_LOG if self._has_short_log else None
        self.world, self.writer, self.late, self.third = datacenters(3, limits=limits, seed=seed)

    def _happens(self, event, share=0.5):
        happens = self._rng.random() < share
        self.events += [event] * happens
        return happens

    def _lose_log(self):
        self.late.kill()
        for name in replica_disks(self.late):
            del self.late.disks[name]
        self.late.start()

    def _renew_late(self):
        """End with the writer partitioned, just when the second datacenter has asked for its value."""
        world, writer = self.world, self.writer
        call(writer, "RPUSH", "k", "a")
        if self._happens("a distant deadline"):
            call(writer, "PEXPIRE", "k", 900_000)
        settle_all(world)
        connect_third = partition(world, [self.third.member])
        if self._happens("the third writes"):
            call(self.third, "SET", "third", 1)
        call(writer, "PEXPIRE", "k", 1000)
        world.run(0.2 if self._happens("an early renewal") else 0.3)
        deliver = partition(world, [writer.member], [self.late.member], is_one_way=True)
        call(writer, "PERSIST", "k")
        call(writer, "RPUSH", "k", "b")
        world.run(1)
        deliver()
        (replica,) = self.late.node.replicas.values()
        assert world.run(5, lambda: replica.copy.missing.supplier_of(b"k"))
        connect_third()
        return partition(world, [writer.member])

    def _go_on_without_writer(self):
        world = self.world
        if self._happens("the second loses its log"):
            self._lose_log()
        if self._has_short_log and self._happens("its log overflows"):
            world.run(2.5)
            for _ in range(30):
                call(self.late, "SET", "filler", "x" * 2000)
        if self._happens("it writes"):
            world.run(2.5)
            call(self.late, "SET", "late", 1)
        world.run(self._rng.choice((0.2, 2.5, 8)))
        if self._happens("it loses its log later"):
            self._lose_log()
            world.run(3)
        if self._happens("the third writes later"):
            call(self.third, "SET", "third", 2)
        world.run(8)

    def run(self):
        """Return what is wrong."""
        connect_writer = self._renew_late()
        self._go_on_without_writer()
        if (values := [stored(one, "k") for one in (self.late, self.third)])[0] != values[1]:
            return [f"the survivors have {values}"]
        if self._happens("the writer writes"):
            call(self.writer, "SET", "writer", 1)
        connect_writer()
        settle_all(self.world)
        values = [stored(one, "k") for one in (self.writer, self.late, self.third)]
        return [] if values == [[b"a", b"b"]] * 3 else [f"the datacenters end with {values}"]


def problems_of(seed):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = AbsentWriter(seed)
    try:
        found = run.run()
    except Exception:  # an invariant of the product, or datacenters that do not recover
        found = [traceback.format_exc(-4)]
    return [*found, *run.events] if found else []
