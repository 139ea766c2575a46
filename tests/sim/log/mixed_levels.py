"""The faults of disasters.py, mostly during partitions, while clients write at DC_ONE and at DC_QUORUM.

A run asserts:

    order      no DC_ONE write undoes a quorum SET or DEL that began after its reply
    merging    a quorum push is kept or saved, if a DC_ONE write changes the same list
    survival   a DC_ONE write without a conflict is kept or saved, unless a fault has damaged a machine that had it
"""

import itertools
import traceback

from dynomite_mp.protocol.log.entries import COMMAND
from tests.kit.operations import Outcome, Transaction

from . import runs
from .damages import DAMAGES, flipped_entry
from .disasters import LINKS, Disaster
from .ledger import Fact

FAULTS = (*LINKS, *DAMAGES, "rotten_entry", "interrupted_sync")
THINK_US, LATER_US = 120_000, (30_000, 300_000, 1_500_000)


class MixedLevels(Disaster):
    def __init__(self, seed, faults=FAULTS):
        super().__init__(seed, faults)
        self.level, self.is_slow, self._numbers = "DC_QUORUM", False, itertools.count()
        self._alone, self._damages = [], 0  # each DC_ONE fact with its coordinator
        self._lists = []

    def _write_once(self):
        pass

    def _client(self, machine):
        if self._is_over:
            return
        rng, key, damages = self.rng, b"{%d}" % next(self._numbers), self._damages
        old = b"<old %b>" % key
        renamed = Transaction(((b"SET", key + b"t", old), (b"RENAME", key + b"t", key)))
        request = rng.choice([renamed, *((one, key, old) for one in (b"SET", b"SET", b"GETSET", b"RPUSH", b"APPEND"))])
        if is_shared := bool(self._lists) and rng.random() < 0.2:
            request = b"RPUSH", self._lists.pop(rng.randrange(len(self._lists))), old
        elif rng.random() < 0.3:
            self._lists.append(key + b"l")
            fact = Fact(key + b"l", b"<pushed %b>" % key)
            self._send_quorum((b"RPUSH", fact.key, fact.value), fact)

        def done(outcome, _reply):
            outcome = None if is_shared else outcome
            if outcome is Outcome.REPLY and rng.random() < 0.6:
                self.world.at(rng.choice(LATER_US), self._overwrite, key)
            elif outcome is Outcome.REPLY and damages == self._damages:
                self._alone.append((Fact(key, old), machine))
            self.world.at(rng.expovariate(1 / THINK_US), self._client, machine)

        runs.send(machine, request, "DC_ONE", done)

    def _overwrite(self, key):
        witness = Fact(key + b"w", b"new")
        fact = Fact(key, self.rng.choice((b"new", None)), witness=witness)
        request = Transaction(((b"SET", key, b"new") if fact.value else (b"DEL", key), (b"SET", witness.key, b"new")))
        self._send_quorum(request, fact)

    def _send_quorum(self, request, fact):
        def done(outcome, _reply):
            self.ledger.facts += [fact] * (outcome is Outcome.REPLY)

        if not self._is_over:
            runs.send(self.rng.choice(list(self.world.machines.values())), request, "DC_QUORUM", done)

    def damage(self, machine, change):
        values, self._damages = machine.store.keys.values, self._damages + 1
        self._alone = [(fact, own) for fact, own in self._alone if own is not machine and not fact.holds_in(values)]
        super().damage(machine, change)

    def _lose_history(self, machine):
        """The node keeps running, and its datastore stays whole."""
        self.note("lost", name := self.rng.choice(("entry", "table", "log")), "of", machine.member)
        for replica in machine.node.replicas.values():
            if name == "table":
                replica.copy.log.changes.reset(0)
            elif name == "log":  # as on a full disk
                replica.copy.log.make_room(replica.copy.commit + 1, 0)
        if name == "entry":
            flipped_entry(self, machine)

    def _round(self):
        """A partition begins before the other faults, and ends before, during or after them."""
        machine = self.rng.choice(list(self.world.machines.values()))
        self.note("partition", machine.member)
        heal = runs.partition(self.world, [machine.member])
        self.world.run(self.rng.choice((0.3, 1.5, 2.5)))
        for _ in range(self.rng.choice((0, 0, 1, 2))):
            self._lose_history(self.rng.choice(list(self.world.machines.values())))
            self.world.run(self.rng.choice((0, 0.5)))
        if is_early := self.rng.random() < 0.5:
            self.world.at(self.rng.uniform(0, 600_000), heal)
        super()._round()
        self.world.run(0.6) if is_early else heal()

    def _judge(self):
        world, ledger = self.world, self.ledger
        files = (own for one in world.machines.values() for own in one.lost_writes.values())
        set_aside = (one[1] for one in world.counts if one[0].startswith("set aside"))
        saved = b"".join([*set_aside, *(write[COMMAND] for own in files for write in own)])
        lost = [fact for fact in ledger.lost([fact for fact, _ in self._alone]) if fact.value not in saved]
        undone = [fact for fact in ledger.lost(ledger.facts) if fact.witness or fact.value not in saved]
        self.problems += runs.differences(world)
        self.problems += [f"a quorum write of {fact.key} is undone" for fact in undone[:3]]
        self.problems += [f"a DC_ONE write of {fact.key} is lost" for fact in lost[:3]]


def problems_of(seed):
    run = MixedLevels(seed)
    try:
        run.go()
    except Exception:  # an invariant of the product
        run.problems.append(traceback.format_exc(-3))
    return [*run.problems[:3], *run.events] if run.problems else []
