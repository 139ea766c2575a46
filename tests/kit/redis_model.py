"""A sequential model of the Redis commands that histories use. Each command has one key, and its name is in upper case.

A key's state is None or an Entry, and both are hashable. The model has no clock and knows a deadline only as a range.
The caller decides when a key expires.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.kit.operations import DATA_ERRORS, RELEASE, Error, Words

OK = b"OK"
WRONG_TYPE, NOT_AN_INTEGER = map(Error, DATA_ERRORS)
INTEGER = re.compile(rb"0|-?[1-9]\d*")
READS = frozenset({b"GET", b"MGET", b"EXISTS", b"LRANGE", b"LLEN", b"HGET", b"HGETALL"})


class Entry(NamedTuple):
    value: Any
    """A string is bytes, a list is a tuple, and a hash is a frozenset of (field, value)."""
    earliest_s: float = math.inf
    """The key must not expire before this time."""
    latest_s: float = math.inf
    """The key must be gone after this time."""


Span = tuple[float, float]
"""The range of what a node's clock can have shown while it executed the command."""
Result = tuple[Entry | None, Any]


def _with_value(entry: Entry | None, value: Any) -> Entry | None:
    """Keeps the deadline. An empty list or hash does not exist."""
    if not value:
        return None
    return Entry(value, entry.earliest_s, entry.latest_s) if entry else Entry(value)


def ttl_s(words: Words) -> float | None:
    """The time to live that the command sets, if it sets one."""
    if words[0] in (b"EXPIRE", b"PEXPIRE"):
        return int(words[2]) / (1 if words[0] == b"EXPIRE" else 1000)
    if words[0] == b"SET":
        for option, per_second in ((b"EX", 1), (b"PX", 1000)):
            if option in words[3:]:
                return int(words[words.index(option, 3) + 1]) / per_second
    return None


def amount(words: Words) -> int:
    """What INCR or INCRBY adds."""
    return int(words[2]) if len(words) > 2 else 1


def _expiring(value: Any, words: Words, span: Span) -> Entry:
    seconds = ttl_s(words)
    return Entry(value) if seconds is None else Entry(value, span[0] + seconds, span[1] + seconds)


def _set(entry: Entry | None, words: Words, span: Span) -> Result:
    if entry and b"NX" in words[3:]:
        return entry, None
    return _expiring(words[2], words, span), OK


def _expire(entry: Entry | None, words: Words, span: Span) -> Result:
    return (_expiring(entry.value, words, span), 1) if entry else (None, 0)


def _increment(entry: Entry | None, words: Words, _span: Span) -> Result:
    if entry and not INTEGER.fullmatch(entry.value):
        return entry, NOT_AN_INTEGER
    number = (int(entry.value) if entry else 0) + amount(words)
    return _with_value(entry, b"%d" % number), number


def _release(entry: Entry | None, words: Words, _span: Span) -> Result:
    return (None, 1) if entry and entry.value == words[4] else (entry, 0)


def _push(entry: Entry | None, words: Words, _span: Span) -> Result:
    items = words[:1:-1] + (entry.value if entry else ())
    return _with_value(entry, items), len(items)


def _pop(entry: Entry | None, _words: Words, _span: Span) -> Result:
    return (_with_value(entry, entry.value[:-1]), entry.value[-1]) if entry else (None, None)


def _range(entry: Entry | None, words: Words, _span: Span) -> Result:
    return entry, list(entry.value[int(words[2]) : int(words[3]) + 1 or None]) if entry else []


def _fields(entry: Entry | None) -> dict[bytes, bytes]:
    return dict(entry.value) if entry else {}


def _hset(entry: Entry | None, words: Words, _span: Span) -> Result:
    before = _fields(entry)
    after = before | pairs(words[2:])
    return _with_value(entry, frozenset(after.items())), len(after) - len(before)


def _hdel(entry: Entry | None, words: Words, _span: Span) -> Result:
    before = _fields(entry)
    after = frozenset(pair for pair in before.items() if pair[0] not in words[2:])
    return _with_value(entry, after), len(before) - len(after)


def pairs(flat: Any) -> dict[bytes, bytes]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


# name: (the type that the value must have, the function)
COMMANDS: dict[bytes, tuple[type, Callable[[Any, Words, Span], Result]]] = {
    b"GET": (bytes, lambda entry, *_: (entry, entry and entry.value)),
    b"SET": (object, _set),
    b"GETSET": (bytes, lambda entry, words, _: (Entry(words[2]), entry and entry.value)),
    b"DEL": (object, lambda entry, *_: (None, int(entry is not None))),
    b"EXISTS": (object, lambda entry, *_: (entry, int(entry is not None))),
    b"EXPIRE": (object, _expire),
    b"PEXPIRE": (object, _expire),
    b"INCR": (bytes, _increment),
    b"INCRBY": (bytes, _increment),
    b"EVAL": (bytes, _release),
    b"LPUSH": (tuple, _push),
    b"RPOP": (tuple, _pop),
    b"LRANGE": (tuple, _range),
    b"LLEN": (tuple, lambda entry, *_: (entry, len(entry.value) if entry else 0)),
    b"HSET": (frozenset, _hset),
    b"HDEL": (frozenset, _hdel),
    b"HGET": (frozenset, lambda entry, words, _: (entry, _fields(entry).get(words[2]))),
    b"HGETALL": (frozenset, lambda entry, *_: (entry, [word for pair in _fields(entry).items() for word in pair])),
}


def is_modelled(words: Words) -> bool:
    name = words[0]
    if name == b"EVAL":
        return words[1:3] == (RELEASE, b"1")
    if name == b"SET":
        return all(word in (b"NX", b"EX", b"PX") or word.isdigit() for word in words[3:])
    most = {b"DEL": 2, b"EXISTS": 2, b"RPOP": 2, b"EXPIRE": 3, b"PEXPIRE": 3}.get(name, len(words))
    return name in COMMANDS and len(words) <= most


def execute(entry: Entry | None, words: Words, span: Span) -> Result:
    """The key's next state and the reply."""
    kind, function = COMMANDS[words[0]]
    if entry and not isinstance(entry.value, kind):
        return entry, WRONG_TYPE
    return function(entry, words, span)


def is_same_reply(words: Words, expected: Any, actual: Any) -> bool:
    if isinstance(expected, Error):
        return isinstance(actual, Error) and actual.text.startswith(expected.text)
    if words[0] == b"HGETALL" and isinstance(actual, list):
        return pairs(expected) == pairs(actual)
    return bool(expected == actual)


def changed_nothing(words: Words, reply: Any) -> bool:
    """Whether the reply shows that the command left its key as it was."""
    name = words[0]
    if name in READS or isinstance(reply, Error):
        return True
    if name in (b"SET", b"RPOP"):
        return reply is None
    return name in (b"DEL", b"HDEL", b"EVAL", b"EXPIRE", b"PEXPIRE") and reply == 0


def written_values(words: Words) -> range:
    """The positions of the words that the command stores as they are."""
    if words[0] in (b"SET", b"GETSET"):
        return range(2, 3)
    if words[0] == b"HSET":
        return range(3, len(words), 2)
    return range(2, len(words) if words[0] == b"LPUSH" else 0)
