"""Pairs of write commands on keys of their own: which there are, and random requests of them.

    ways = written_ways()                               every served write of the command table, in one way or more
    pairs = all_pairs(ways)                             two of one type of value; what overwrites, with everything
    RequestMaker(seed, dumps).requests(pair, turn, 60)  encoded requests, for keys like pairs:string:incr+set:0:full:3

Each pair has three groups of keys. `full` keys hold a value before the race, `new` ones do not exist, and `again` ones
are overwritten now and then with that value by a RESTORE, lest pops and deletions soon have nothing left to do. A
difference in the first two is the work of the pair alone. Commands of two keys stay inside a group.
"""

from __future__ import annotations

import functools
import hashlib
import random
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

import hiredis

from dynomite_mp.protocol.redis.commands import COMMANDS
from tests.kit.load.command_mix import FAR_FUTURE_S, TOKEN
from tests.kit.load.write_rows import ALSO, ROWS, SCRIPT

GROUPS = ("full", "new", "again")
KEYS_OF_A_GROUP = 4
REFILLS = 12  # one in so many requests for an `again` key


@dataclass(frozen=True)
class Way:
    """One way to call a write command."""

    kind: str
    label: str  # name/variant
    template: str

    @property
    def command(self) -> str:
        """Its name in the command table."""
        return self.label.partition("/")[0]


@dataclass(frozen=True)
class Pair:
    """Two ways to write to a value of one kind."""

    kind: str
    first: Way
    second: Way

    @property
    def name(self) -> str:
        return f"{self.kind}:{self.first.label}+{self.second.label}"


def written_ways() -> list[Way]:
    """Every row of write_rows."""
    found, kind = [], ""
    for line in ROWS.splitlines():
        if line.startswith("@"):
            kind = line[1:]
        else:
            label, template = line.split(maxsplit=1)
            found.append(Way(kind, label, template))
    return found


def served_writes() -> set[str]:
    """Names of the write commands that go from a client to the owners of their keys."""
    rows = (row for row in COMMANDS if row.routing == "normal" and row.tested_by != "between_nodes")
    return {row.name for row in rows if row.access == "write"}


def unwritten() -> set[str]:
    """Served write commands without a row in write_rows, and rows of commands that are not served: none."""
    return served_writes() ^ {way.command for way in written_ways()}


def all_pairs(ways: Sequence[Way], only: Collection[str] = ()) -> list[Pair]:
    """Pairs of each kind, a command with itself among them; with `only`, those that are named there."""
    by_kind: dict[str, list[Way]] = {}
    for way in ways:
        by_kind.setdefault(way.kind, []).append(way)
    overwrites = by_kind.pop("any", [])
    found = []
    for kind, own in by_kind.items():
        partners = [*own, *by_kind.get(ALSO.get(kind, ""), []), *overwrites]
        found += [Pair(kind, way, other) for place, way in enumerate(own) for other in partners[place:]]
    found += [Pair("string", way, other) for place, way in enumerate(overwrites) for other in overwrites[place:]]
    wanted = {word.lower() for word in only}
    return [pair for pair in found if not wanted or wanted & names_of(pair)]


def covering_pairs(pairs: Sequence[Pair], seed: int) -> list[Pair]:
    """A random choice that has every command of them: first pairs of two that are missing, then those of one."""
    missing = {way for pair in pairs for way in (pair.first, pair.second)}
    order = random.Random(seed).sample(pairs, len(pairs))
    chosen = []
    for wanted in (2, 1):
        for pair in order:
            found = missing & {pair.first, pair.second}
            if len(found) >= wanted:
                chosen.append(pair)
                missing -= found
    return chosen


def names_of(pair: Pair) -> set[str]:
    """What may name it: one of its commands, with or without the variant, or both as its keys have them."""
    own = {name for way in (pair.first, pair.second) for name in (way.command, way.label)}
    return {*own, f"{pair.first.label}+{pair.second.label}"}


def key_name(pair: Pair, turn: int, group: str, number: int) -> bytes:
    return f"pairs:{pair.name}:{turn}:{group}:{number}".encode()


def pair_of_key(key: bytes) -> tuple[str, str]:
    """Name of the pair and group of a key."""
    _, kind, ways, _, group, _ = key.decode().split(":")
    return f"{kind}:{ways}", group


def full_keys(pair: Pair, turn: int) -> Iterator[bytes]:
    """Those that hold a value before the race."""
    for group in ("full", "again"):
        for number in range(KEYS_OF_A_GROUP):
            yield key_name(pair, turn, group, number)


@dataclass(frozen=True)
class Request:
    """An encoded command, and whose it is."""

    data: bytes
    label: str
    pair: str


@functools.cache
def tokens(template: str) -> list[tuple[str, str, str, str]]:
    """Its parts: maybe, one, many, word; three of them are empty."""
    return TOKEN.findall(template)


class RequestMaker:
    """Random requests; the same seed gives the same ones, apart from times of day."""

    def __init__(self, seed: int, dumps: Mapping[str, bytes]) -> None:
        self.rng = rng = random.Random(seed)
        self.dumps = dumps
        self.keys: list[bytes] = []
        self.kind = ""
        choice, below = rng.choice, rng.randrange
        sha = hashlib.sha1(SCRIPT.encode()).hexdigest().encode()
        self.words: dict[str, Callable[[], bytes]] = {
            "key": lambda: choice(self.keys),
            "other": lambda: choice(self.keys),
            "value": lambda: b"%d" % below(1000),
            "digit": lambda: b"%d" % below(10),
            "int": lambda: b"%d" % (below(20) - 5),
            "float": lambda: choice((b"0.5", b"1.25", b"-0.75", b"3")),
            "offset": lambda: b"%d" % below(24),
            "count": lambda: b"%d" % (1 + below(3)),
            "index": lambda: b"%d" % (below(8) - 4),
            "score": lambda: b"%d" % below(12),
            "field": lambda: b"f%d" % below(8),
            "member": lambda: b"m%d" % below(12),
            "ttl": lambda: b"%d" % self._ttl(),
            "ttlms": lambda: b"%d" % (self._ttl() * 1000),
            "future": lambda: b"%d" % (FAR_FUTURE_S + self._ttl()),
            "futurems": lambda: b"%d" % ((FAR_FUTURE_S + self._ttl()) * 1000),
            "dump": lambda: self.dumps[self.kind],
            "script": SCRIPT.encode,
            "sha": lambda: sha,
            "id": lambda: b"%d-0" % (1 + below(12)),
            "newid": lambda: b"%d-%d" % (9 + below(100), below(3)),
            "group": lambda: choice((b"g1", b"g1", b"g2")),
            "consumer": lambda: choice((b"alice", b"bob")),
            "longitude": lambda: b"%d.5" % below(6),
            "latitude": lambda: b"%d" % below(3),
            "jsontext": lambda: b'{"a":%d,"n":%d,"list":[%d]}' % (below(9), below(9), below(9)),
            "jsonstring": lambda: b'"%d"' % below(10),
        }

    def _ttl(self) -> int:
        """Seconds, far away; two of them are seldom so near that comparing replicas would take them for one."""
        return 10_000 + 10 * self.rng.randrange(100_000)

    def requests(self, pair: Pair, turn: int, count: int) -> list[Request]:
        """`count` requests, half of each of the two commands."""
        self.kind = pair.kind
        groups = [[key_name(pair, turn, group, place) for place in range(KEYS_OF_A_GROUP)] for group in GROUPS]
        found = []
        for number in range(count):
            self.keys = groups[number // 2 % len(GROUPS)]
            if self.keys is groups[-1] and self.rng.randrange(REFILLS) == 0:
                words, label = [b"RESTORE", self.words["key"](), b"0", self.dumps[pair.kind], b"REPLACE"], "refill"
            else:
                way = pair.second if number % 2 else pair.first
                words, label = [*way.command.upper().encode().split(b"|"), *self.expand(way.template)], way.label
            found.append(Request(hiredis.pack_command(tuple(words)), label, pair.name))
        return found

    def expand(self, template: str) -> list[bytes]:
        """The arguments that a template stands for; see command_rows."""
        args: list[bytes] = []
        for maybe, one, many, word in tokens(template):
            if word:
                made = self.words.get(word)
                args.append(made() if made else word.encode())
            elif many:
                for _ in range(self.rng.randint(1, 3)):
                    args += self.expand(many)
            elif one or self.rng.random() < 0.4:
                args += self.expand(self.rng.choice((one or maybe).split("|")))
        return args
