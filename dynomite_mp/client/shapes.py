"""What routing has to know of a command, from the server's own table: its keys, and whether it may be sent twice."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from dynomite_mp.protocol.redis.commands import CONTAINERS, Command, KeySpec, LeaderIf, command_of, key_spec

KEPT_MOST: Final = 2000
OF_ALL_KEYS: Final = frozenset({"dbsize", "keys", "scan", "randomkey"})
HARMLESS: Final = frozenset({"ping", "echo", "script|exists", "script|load", *OF_ALL_KEYS})
"""Nodes answer these themselves, so the table does not say that they may come again."""
CHANGING: Final = frozenset({"flushdb", "flushall", "script|load", "script|flush"})
BLOCKING: Final = ("bl", "br", "bz", "xread", "wait")
NO_KEYS: Final = KeySpec("none")
GUESSED: Final = KeySpec("range", 1, 1, 1)  # any node answers everything, so a wrong guess costs one hop

Args = Sequence[Any]


@dataclass(frozen=True, slots=True)
class Shape:
    """Places count as in the arguments of redis-py, whose first one may be two words."""

    name: str
    keys: KeySpec = NO_KEYS
    is_read: bool = False
    is_write: bool = False
    may_resend: bool = False
    merge: str = "none"
    unless: LeaderIf | None = None
    """With these options it depends on what was there."""
    is_script: bool = False

    @property
    def may_block(self) -> bool:
        return self.name.lower().startswith(BLOCKING)

    def keys_in(self, args: Args) -> Args:
        spec = self.keys
        if spec.kind == "range":
            return args[spec.first : (spec.last + 1) or None : spec.step]
        if spec.kind == "streams":
            places = range(4 if self.name == "XREADGROUP" else 1, len(args))  # behind the names of group and reader
            first = next((at + 1 for at in places if text_of(args[at]).lower() == "streams"), len(args))
            return args[first : first + (len(args) - first) // 2]
        if spec.kind == "numkeys":
            count = text_of(args[spec.first]) if len(args) > spec.first else ""
            listed = args[spec.first + 1 : spec.first + 1 + (int(count) if count.isdecimal() else 0)]
            return (args[spec.last], *listed) if spec.last and listed else listed
        return ()

    def is_repeatable(self, args: Args) -> bool:
        """Whether a second execution leaves what the first one has left."""
        if self.unless is None:
            return self.may_resend
        has_word = any(text_of(word).lower() in self.unless.words for word in args[self.unless.first :])
        return self.may_resend and has_word == self.unless.is_unless


_KNOWN: dict[Any, Shape] = {}


def shape_of(args: Args) -> Shape:
    return _KNOWN.get(args[0]) or _learn(args)


def text_of(word: object) -> str:
    return bytes(word).decode("latin-1") if isinstance(word, bytes | bytearray | memoryview) else str(word)


def _learn(args: Args) -> Shape:
    words = text_of(args[0]).split() or [""]
    row = command_of([word.encode(errors="replace") for word in (*words, *map(text_of, args[1:2]))])
    shape = Shape(" ".join(words).upper(), GUESSED, is_write=True) if row is None else _of_row(row, len(words) - 1)
    if (len(words) > 1 or words[0].lower() not in CONTAINERS) and len(_KNOWN) < KEPT_MOST:
        _KNOWN[args[0]] = shape
    return shape


def _of_row(row: Command, shift: int) -> Shape:
    spec = key_spec(row)
    if spec.first:
        spec = KeySpec(spec.kind, spec.first - shift, spec.last - shift if spec.last > 0 else spec.last, spec.step)
    is_write = row.access == "write" or row.name in CHANGING
    may_resend = row.resend == "always" or row.name in HARMLESS
    name = row.name.replace("|", " ").upper()
    is_read, is_script = may_resend and not is_write, row.resp3_shape == "script"
    return Shape(name, spec, is_read, is_write, may_resend, row.merge, row.leader_if, is_script)
