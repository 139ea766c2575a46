"""Home datacenters: all writes to a key that has one are executed there, so they have one order everywhere.

A rule of the setting `homes` gives keys their first home. A move is an entry in the log of the old home. The old home
executes no such write behind that entry, and the new home none before it has merged the entry, so no write is
concurrent with another. A forced move is an entry of the new home, and gives no such promise.

Each shard's moves are kept among the origins: the generation of the move, and the datacenter. A move applies to all
keys of the shard that has logged it. If datacenters have different shards, one shard's keys can have several homes.

Invariant: only a forced move takes a key from another datacenter.
"""

import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final

from dynomite_mp.protocol.log.entries import HOME
from dynomite_mp.replication.datacenters.origins import LOG_BITS, RemoteShard, overlaps
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.shards import Shard

RULE: Final = 0  # a field of the result of `rule_of`
STREAMS: Final = "streams"
"""The rule for commands that write a stream. Its ids must rise, so only one datacenter can give them."""
NAME_BITS: Final = 32


def moves_in(origins: Mapping[int, int]) -> dict[int, int]:
    return {origin: move for origin, move in origins.items() if origin >= HOME}


class Homes:
    """For the keys of one shard."""

    def __init__(self, env: Environment, shard: Shard) -> None:
        self._commands = env.host.commands
        self._own = RemoteShard(env.datacenter, shard)
        names = sorted([env.datacenter, *env.remote])
        self.first = names[0]
        self._names = {zlib.crc32(name.encode()): name for name in names}
        self.rules = {STREAMS: self.first, **dict(env.limits.homes)}
        """Each with its first home."""
        self._tests = [(rule, _test_of(rule)) for rule, _ in env.limits.homes if rule != STREAMS]
        remote = [
            RemoteShard(name, one) for name, shards in env.remote.items() for one in shards if overlaps(shard, one)
        ]
        self._shards = [(one.place, env.host.keys_in(one.shard)) for one in (self._own, *remote)]
        self._parts = _parts_of(self._own, remote)

    def rule_of(self, command: bytes) -> tuple[str, bytes] | None:
        """Return the first rule that matches one of a write's keys, and that key."""
        is_stream = self._commands.writes_stream(command)
        keys = self._commands.keys_of(command) if self._tests or is_stream else ()
        for rule, test in self._tests:
            for key in keys:
                if test(*self._commands.split_key(key)):
                    return rule, key
        return (STREAMS, keys[0]) if is_stream and keys else None

    def has_any(self, commands: Iterable[bytes]) -> bool:
        """Return whether one of these writes has a rule."""
        return any(map(self.rule_of if self._tests else self._commands.writes_stream, commands))

    def home_of(self, rule: str, key: bytes, origins: Mapping[int, int]) -> str:
        moves = ((origins.get(_origin(rule, place), 0), owns) for place, owns in self._shards)
        return self._target_of(rule, max((move for move, owns in moves if move and owns(key)), default=0))

    def homes_of(self, rule: str, origins: Mapping[int, int]) -> set[str]:
        """Return the homes of all keys of the shard."""
        return {self._target_of(rule, move) for move in self._latest_moves(rule, origins)}

    def is_elsewhere(self, command: bytes, origins: Mapping[int, int]) -> bool:
        """While a home moves, the keys of one write can have different homes. No datacenter may then execute it."""
        if (found := self.rule_of(command)) is None:
            return False
        test = dict(self._tests).get(rule := found[RULE])
        keys = (key for key in self._commands.keys_of(command) if not test or test(*self._commands.split_key(key)))
        return any(self.home_of(rule, key, origins) != self._own.datacenter for key in keys)

    def move(self, order: tuple[str, str, bool], origins: Mapping[int, int]) -> dict[int, int]:
        """Return what this shard's log records of an order to move a home; nothing if it is for another datacenter."""
        rule, target, is_forced = order
        if rule not in self.rules or target not in self._names.values():
            return {}
        former, own = self.homes_of(rule, origins) - {target}, self._own.datacenter
        if not (former and own == target if is_forced else former == {own}):
            return {}
        generation = (max(self._latest_moves(rule, origins)) >> NAME_BITS) + 1
        return {_origin(rule, self._own.place): generation << NAME_BITS | zlib.crc32(target.encode())}

    def _latest_moves(self, rule: str, origins: Mapping[int, int]) -> set[int]:
        """Return the latest move of each part of the shard, or 0."""
        moves = {place: origins.get(_origin(rule, place), 0) for place, _ in self._shards}
        return {max(moves[place] for place in part) for part in self._parts}

    def _target_of(self, rule: str, move: int) -> str:
        return self._names.get(move % (1 << NAME_BITS), self.rules[rule])


def _parts_of(own: RemoteShard, remote: Sequence[RemoteShard]) -> set[frozenset[int]]:
    """Return the sets of places that own a key of the shard together."""
    edges = sorted(
        (token, is_first, one.place)
        for one in (own, *remote)
        for first, last in one.shard.ranges
        for token, is_first in ((first, True), (last + 1, False))
    )
    owners, parts = set[int](), set[frozenset[int]]()
    for _, same_token in groupby(edges, itemgetter(0)):
        for _, is_first, place in same_token:
            (owners.add if is_first else owners.remove)(place)
        if own.place in owners:
            parts.add(frozenset(owners))
    return parts


def _origin(rule: str, place: int) -> int:
    return HOME | place << LOG_BITS | zlib.crc32(rule.encode()) % (1 << LOG_BITS)


def _test_of(rule: str) -> Callable[[int, bytes], bool]:
    kind, _, text = rule.partition(" ")
    if kind == "database":
        number = int(text)
        return lambda database, _key: database == number
    prefix = text.encode()
    return lambda _database, key: key.startswith(prefix)
