"""Writes whose survival can be read from any datastore, for runs in which a majority may lose its data.

The history checker cannot judge such a run, because the contract then allows the loss of a write. It allows that only
if a fault has left no whole replica with the write. So each fault excuses exactly those writes, and every other write
must be there at the end.
"""

import itertools
from collections import Counter
from dataclasses import dataclass

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log.stored_state import record_in
from tests.kit.operations import Outcome, Transaction

LISTS = 3
LARGE_REPEATS = 400


@dataclass
class Fact:
    """A key has this value, has this element if it is a list, or is missing if the value is None."""

    key: bytes
    value: bytes | None
    can_expire: bool = False
    witness: "Fact | None" = None
    """Was written together with it. A key is also missing in a datastore from before its time."""

    @property
    def is_written_once(self):
        return self.value is not None and b"k" in self.key

    def holds_in(self, values):
        found = values.get(self.key)
        if self.witness is not None and not self.witness.holds_in(values):
            return False
        return self.value in found if isinstance(found, list) else found == self.value


class Ledger:
    def __init__(self, world):
        self._world = world
        self._numbers = itertools.count()
        self.facts, self.excused = [], []
        self._strings = []  # facts about keys that may be renamed or deleted next
        self._written = set()
        self._refused = set()
        self.inexact = set()  # the tags of transactions that a merge may have split

    def next_write(self, kind=None):
        """Return a request, and the function that takes its outcome."""
        rng, number = self._world.rng, next(self._numbers)
        value = b"v%d" % number
        kind = kind or rng.choice(("push", "push", "both", "set", "expiring", "rename", "delete"))
        if kind in ("rename", "delete") and self._strings:
            old = self._strings.pop(rng.randrange(len(self._strings)))
            was_kept = old in self.facts
            self.facts = [one for one in self.facts if one is not old]
            new = Fact(old.key + b":renamed", old.value)
            request = b"RENAME", old.key, new.key
            if kind == "delete":
                new = Fact(old.key[:3], value)
                request = Transaction(((b"DEL", old.key), (b"RPUSH", new.key, value)))
            return request, self._taker([Fact(old.key, None, witness=new)] if was_kept else [], value)
        tag = b"{%d}" % rng.randrange(LISTS)
        if kind == "push":
            return (b"RPUSH", tag, value), self._taker([Fact(tag, value)], value)
        if kind == "both":
            pushes = Transaction(((b"INCR", tag + b"n"), *((b"RPUSH", tag + end, value) for end in (b"a", b"b"))))
            return pushes, self._taker([Fact(tag + end, value) for end in (b"a", b"b")], value)
        value *= rng.choice((1, 1, 1, LARGE_REPEATS))
        fact = Fact(b"%bk%d" % (tag, number), value, kind == "expiring")
        words = (b"SET", fact.key, value, b"NX", *((b"PX", b"100000") if fact.can_expire else ()))
        return words, self._taker([fact], value, is_string=not fact.can_expire)

    def _taker(self, facts, value=None, *, is_string=False):
        self._written.add(value)

        def take(outcome, reply):
            if outcome is Outcome.REFUSED:
                self._refused.add(value)
            elif outcome is Outcome.REPLY and isinstance(reply, int | bytes | list):
                self.facts += facts
                self._strings += facts if is_string else []

        return take

    def keep(self, key, value):
        """Return the function that takes the outcome of a SET whose key no client writes again."""
        return self._taker([Fact(key, value)], value)

    def excuse(self, is_excused):
        self.excused += filter(is_excused, self.facts)
        self.facts = [one for one in self.facts if not is_excused(one)]

    def excuse_unheld(self, without=()):
        """To be called after a fault has destroyed something. `without`: machines that no longer count."""
        world, holders = self._world, {}
        for shard in world.shards:
            machines = [world.machines[one] for one in shard.members if world.machines[one] not in without]
            holders[shard] = [one.store.keys.values for one in machines if is_whole(one, shard)]
        self.excuse(
            lambda fact: not any(map(fact.holds_in, holders[world.shards[world.shard_index(fact.key)]]))
        )

    def _final_values(self):
        leaders = [(self._world.keys_in(shard), self._world.leader_of(shard)) for shard in self._world.shards]
        return {key: one for owns, own in leaders for key, one in own.store.keys.values.items() if owns(key)}

    def lost(self, facts):
        values = self._final_values()
        return [fact for fact in facts if not fact.holds_in(values)]

    def wrong_values(self, *, is_exact):
        """`is_exact`: no write may have been applied twice or in part."""
        found, values = [], self._final_values()
        for key, value in values.items():
            is_atomic = is_exact and key[:3] not in self.inexact
            if key.endswith(b"}n") and is_atomic and int(value) != len(values.get(key[:-1] + b"a", ())):
                found.append(f"{key!r} is {value!r}, which is not the number of its transactions")
            if key.startswith(RESERVED) or key.endswith(b"}n"):
                continue
            elements = Counter(value if isinstance(value, list) else [value])
            if wrong := [one for one in elements if one not in self._written or one in self._refused]:
                found.append(f"{key!r} has {wrong[0]!r:.60}, which was refused or never written")
            if is_exact and max(elements.values()) > 1:
                found.append(f"{key!r} has {elements.most_common(1)[0]}")
            if is_atomic and key.endswith(b"}a") and value != values.get(key[:-1] + b"b"):
                found.append(f"{key!r} has only a part of a transaction")
        return found


def is_whole(machine, shard):
    stored = machine.store.keys.values.get(RESERVED + shard.name.encode())
    record = record_in(stored)
    return bool(record) and record.contents == Contents.EXACT and not record.dirty
