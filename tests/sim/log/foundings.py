"""The faults of disasters.py during the first start of a log, whose replicas already have keys.

No entry has the first leader's keys, and clients write few of them. A run asserts that the cluster keeps each such key
that no fault has destroyed in all datastores, unless a node has saved it or an operator has given it up. A client
deletes some others, which must not return unless an election was unclean.

Each third seed has deadlines and wrong clocks. If no replica with a right clock can lead, keys count as expired, and
a write may replace them.
"""

import traceback
from random import Random

from dynomite_mp.protocol.log.entries import COMMAND

from . import runs
from .damages import DAMAGES, empty_datastore
from .disasters import LINKS, SETTLE_S, Disaster
from .world import UNIX_START_US

FAULTS = (*LINKS, *DAMAGES)
DEADLINE_MS = UNIX_START_US // 1000 + 110_000  # after the run, and within a clock's jump


class Founding(Disaster):
    def __init__(self, seed, faults=FAULTS):
        super().__init__(seed, faults)
        rng, world = Random(f"founding {seed}"), self.world
        self._owed, self._deleted, self._rounds = set(), set(), rng.choice((1, 1, 2, 3))
        self._expiring, self._pushed = set(), set()
        self.faults += ["clock"] * len(self.faults) * (seed % 3 == 0)
        for shard in world.shards:
            sizes = [60, *rng.choices((0, 0, 5, 60), k=len(shard.members) - 1)]
            for member, size in zip(rng.sample(shard.members, len(sizes)), sizes, strict=True):
                self.note(member, "has", size)
                for key in filter(world.keys_in(shard), (f"<{member} {one}>".encode() for one in range(size))):
                    world.machines[member].store.execute([b"RPUSH", key, b"old" + key], 0)
                    self._owed.add(key)
                    if "clock" in self.faults and rng.random() < 0.5:
                        world.machines[member].store.execute([b"PEXPIREAT", key, b"%d" % DEADLINE_MS], 0)
                        self._expiring.add(key)

    def _held(self):
        stored = (item for one in self.world.machines.values() for item in one.store.keys.values.items())
        return {key for key, value in stored if key.startswith(b"<") and b"old" + key in value}

    def _push(self):
        if self._owed and not self._is_over:
            machine, key = self.rng.choice(list(self.world.machines.values())), self.rng.choice(sorted(self._owed))
            self._pushed.add(key)
            runs.send(machine, (b"RPUSH", key, b"new"), self.level, lambda *_: None)

    def damage(self, machine, change):
        before = self._held()
        super().damage(machine, change)
        self._owed -= before - self._held()

    def _begin(self, name, machines):
        if name == "clock":
            before = self._held()
            for machine in machines:
                machine.store.execute([b"SCAN", b"0"], DEADLINE_MS + 1)
            self._owed -= before - self._held()
        return super()._begin(name, machines)

    def _delete(self):
        if self._owed and not self._is_over:
            self._owed.remove(key := self.rng.choice(sorted(self._owed)))
            machine = self.rng.choice(list(self.world.machines.values()))
            runs.send(machine, (b"DEL", key), "DC_QUORUM", lambda _, reply: reply == 1 and self._deleted.add(key))

    def _lead_up(self):
        """A first start takes only milliseconds here, so the copies and the faults closely follow an election."""
        world, elections = self.world, self.world.counts["log_elections"]
        world.run(0.5, lambda: world.counts["log_elections"] > elections, every_us=0)
        world.run(self.rng.expovariate(100))
        for machine in world.machines.values() if self.rng.random() < 0.6 else ():
            self.copies[machine].append((machine.store.snapshot(), machine.files()))
        for _ in range(3):
            world.at(self.rng.randrange(10_000), self._write_once)
            for write in self._delete, self._push, self._push:
                world.at(self.rng.expovariate(1 / self.rng.choice((5000, 1e6))), write)
        world.run(self.rng.expovariate(100))
        return list(world.machines.values())

    def _operate(self):
        for machine in self.world.machines.values():
            if any("FLUSHALL" in replica.trouble for replica in machine.node.replicas.values()):
                self.note("the operator imports and empties", machine.member)
                self._owed.difference_update(machine.store.keys.values)
                self.switch_off(machine)
                self.damage(machine, empty_datastore)
                self.switch_on(machine)
                return
        super()._operate()

    def _saved(self):
        files = (own for one in self.world.machines.values() for own in one.lost_writes.values())
        set_aside = (one[1] for one in self.world.counts if one[0].startswith("set aside"))
        return b"".join([*set_aside, *(write[COMMAND] for own in files for write in own)])

    def go(self):
        world = self.world
        for machine in world.machines.values():
            self.copies[machine].append((machine.store.snapshot(), {}))
        world.start()
        for _ in range(self._rounds):
            self._round()
        self._is_over = True
        for _ in range(SETTLE_S):
            if world.run(1, world.is_settled):
                break
            if not self._empties_other_cluster():
                self._operate()
        world.run(1)  # an isolated leader that is still merging looks settled
        runs.settle(world)
        self.problems += runs.differences(world)
        saved = self._saved()
        if self.has_wrong_clocks or world.counts["accepted expiries"]:
            self._owed -= self._expiring & self._pushed
        lost = sorted(key for key in self._owed - self._held() if b"old" + key not in saved)
        if lost and not self._has_chosen_leader:
            self.problems.append(f"{len(lost)} keys from before the log are lost, such as {lost[0]}")
        may_forget = world.counts["log_unclean_elections"] or "older_machine" in self.faults
        if (back := self._deleted & self._held()) and not may_forget:
            self.problems.append(f"deleted keys have returned: {back}")
        return self


def problems_of(seed):
    run = Founding(seed)
    try:
        run.go()
    except Exception:  # an invariant of the product
        run.problems.append(traceback.format_exc(-3))
    return [*run.problems[:3], *run.events] if run.problems else []
