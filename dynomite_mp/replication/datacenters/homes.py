"""Home datacenters: all writes to a key that has one are executed there, so they have one order everywhere.

A rule of the setting `homes` gives keys their first home. A move is an entry in the log of the old home. The old home
executes no such write behind that entry, and the new home none before it has merged the entry, so no write is
concurrent with another. A forced move is an entry of the new home, and gives no such promise.

Each shard's moves are kept among the origins: the generation of the move, and the datacenter.
"""

import zlib
from collections.abc import Callable, Iterable, Mapping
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

    def home_of(self, rule: str, key: bytes | None, origins: Mapping[int, int]) -> str:
        """Return the key's home datacenter. Without a key, use the latest move that is known of any key of the
        shard."""
        return self._names.get(self._latest(rule, key, origins) % (1 << NAME_BITS), self.rules[rule])

    def is_elsewhere(self, command: bytes, origins: Mapping[int, int]) -> bool:
        found = self.rule_of(command)
        return found is not None and self.home_of(*found, origins) != self._own.datacenter

    def move(self, order: tuple[str, str, bool], origins: Mapping[int, int]) -> dict[int, int]:
        """Return what this shard's log records of an order to move a home; nothing if it is for another datacenter."""
        rule, target, is_forced = order
        if rule not in self.rules or target not in self._names.values():
            return {}
        home = self.home_of(rule, None, origins)
        if home == target or self._own.datacenter != (target if is_forced else home):
            return {}
        generation = (self._latest(rule, None, origins) >> NAME_BITS) + 1
        return {_origin(rule, self._own.place): generation << NAME_BITS | zlib.crc32(target.encode())}

    def _latest(self, rule: str, key: bytes | None, origins: Mapping[int, int]) -> int:
        moves = ((origins.get(_origin(rule, place), 0), owns) for place, owns in self._shards)
        return max((move for move, owns in moves if move and (key is None or owns(key))), default=0)


def _origin(rule: str, place: int) -> int:
    return HOME | place << LOG_BITS | zlib.crc32(rule.encode()) % (1 << LOG_BITS)


def _test_of(rule: str) -> Callable[[int, bytes], bool]:
    kind, _, text = rule.partition(" ")
    if kind == "database":
        number = int(text)
        return lambda database, _key: database == number
    prefix = text.encode()
    return lambda _database, key: key.startswith(prefix)
