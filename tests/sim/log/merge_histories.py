"""Merges random histories of sets with deadlines, which both sides of a partition write in turn.

Each member is added once. If its own side still has it when the partition heals, and a single Redis with all writes has
it too, then it must be in the merged set or be set aside.
"""

from functools import partial
from random import Random

from tests.kit.operations import Transaction

from .merge_matrix import LOSSES, heal_with, lose_entries, saved_in
from .runs import ask, partition, send, settle, started
from .scripts import leader_first, stored
from .store import Store

KEYS, ROUNDS, ROUNDS_BEFORE_DEADLINE = 150, 6, 4
KINDS = ("remove", "empty", "empty", "soon", "far", "persist", "delete")


class Histories:
    def __init__(self, seed):
        self._rng, self._world, self._single = Random(seed), started(), Store()
        self._loss = self._rng.choice((*LOSSES, *[""] * len(LOSSES)))
        self._leader, self._alone, self._follower = leader_first(self._world)
        self._soon_ms = self._leader.wall_us() // 1000 + 6000
        self._share, self._kinds = self._rng.choice((0.2, 0.4)), ["add", "add", "soon", *self._rng.sample(KINDS, 3)]
        self._steps = {b"k%d" % number: [] for number in range(KEYS)}

    def _command(self, kind, key, members):
        """Return a write. `members` are those that the side has, and follow the write."""
        if kind == "add":
            members.add(member := b"<%d>" % self._rng.getrandbits(40))
            return b"SADD", key, member
        if kind in ("remove", "empty") and members:
            return b"SREM", key, *sorted(members)[: 1 if kind == "remove" else None]
        if kind == "far" or (kind == "soon" and self._leader.wall_us() < 1000 * self._soon_ms):
            return b"PEXPIREAT", key, b"%d" % (self._soon_ms + 900_000 * (kind == "far"))
        return b"DEL" if kind == "delete" else b"PERSIST", key

    def _note(self, side, commands, _, replies):
        for words, reply in zip(commands, replies, strict=True):
            if reply or words[0] == b"DEL":  # else it is no write
                self._single.execute(list(words), self._leader.wall_us() // 1000)
        self._steps[commands[0][1]].append(f"{side} {[(one[0], *one[2:]) for one in commands]} {replies}")

    def _write(self, side, machine, share, kinds):
        level = "DC_ONE" if machine is self._alone else "DC_QUORUM"
        for key in (one for one in self._steps if self._rng.random() < share):
            members = set(stored(machine, key.decode()) or ())
            drawn = self._rng.choices(kinds, k=1 if side == "before" else self._rng.choice((1, 1, 2, 3)))
            commands = tuple(self._command(kind, key, members) for kind in drawn)
            send(machine, Transaction(commands), level, partial(self._note, side, commands))
        ask(machine, "INCR", f"steps of {machine.member}", level=level)
        self._world.run(0.05)

    def _members(self, machine):
        return {key: set(stored(machine, key.decode()) or ()) for key in self._steps}

    def problems(self):
        world, leader, alone = self._world, self._leader, self._alone
        for kinds in (["add"], ["soon", "soon", "far", "persist", "delete"]):
            self._write("before", leader, 1, kinds)
        settle(world)
        shared, heal = self._members(leader), partition(world, [alone.member])
        world.run(1.5)
        lossy_round = self._rng.randrange(ROUNDS)
        for number in range(ROUNDS):
            world.run(6 * (number == ROUNDS_BEFORE_DEADLINE))
            for side, machine in self._rng.sample([("majority", leader), ("minority", alone)], 2):
                self._write(f"{number} {side}", machine, self._share, self._kinds)
            lose_entries(leader, self._follower, alone, self._loss if number == lossy_round else "")
        ours, theirs = self._members(leader), self._members(alone)
        heal_with(heal, leader, self._follower, alone, self._loss)
        self._single.keys.now_ms, saved, found = leader.wall_us() // 1000, saved_in(world), []
        for key, merged in self._members(leader).items():
            alive = (ours[key] | theirs[key]) - shared[key] | ours[key] & theirs[key]
            if lost := [one for one in alive & set(self._single.keys.get(key) or ()) - merged if one not in saved]:
                found.append(f"{self._loss}: {key} has lost {lost} after {self._steps[key]}")
        return found


def problems_of(seed):
    return Histories(seed).problems()
