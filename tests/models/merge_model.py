"""A reference model of the merge rules between datacenters: apply the effects of all writes in timestamp order.

The model knows nothing of datacenters, delays or partitions. An effect is what a write did where it was executed:

- a SET NX or HSETNX that failed, and an expiry, a pop, an HDEL or a ZREM that found nothing, have none;
- a pop removes the element that it returned, so two pops of the same element remove it once.

There is one exception to the order: a SET NX or HSETNX comes before earlier increments, so they add to its value.

The rules do not say in which order concurrent pushes stay, so a list is a set of unique elements here. Deadlines lie
beyond the end of a run. Conflicts that have no rule, where one side's whole value wins, are not modelled.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

Words = tuple[bytes, ...]
MAY_DO_NOTHING = (b"PEXPIRE", b"PERSIST", b"HDEL", b"ZREM", b"LPOP", b"RPOP")


class Key(NamedTuple):
    value: Any = None
    """A string is bytes, a hash or a sorted set is a dict of bytes, and a set or a list is a frozenset."""
    ttl_ms: int | None = None
    """As the write that set the deadline gave it."""


def final(writes: Iterable[tuple[Words, Any]]) -> Key:
    """Return a key after these writes, each with its reply, in timestamp order."""
    effects: list[tuple[Words, Any]] = []
    for words, reply in writes:
        if reply or not (words[0] in MAY_DO_NOTHING or _is_creation(words)):
            at = len(effects)
            while _is_creation(words) and at and _passes(words, effects[at - 1][0]):
                at -= 1
            effects.insert(at, (words, reply))
    key = Key()
    for words, reply in effects:
        key = _after(key, words, reply)
        key = key if key.value else Key()
    return key


def _is_creation(words: Words) -> bool:
    return words[0] == b"HSETNX" or words[-1] == b"NX"


def _passes(creation: Words, earlier: Words) -> bool:
    is_other_field = creation[0] == b"HSETNX" and earlier[0] != b"DEL" and earlier[2] != creation[2]
    return is_other_field or earlier[0] in (b"INCRBY", b"HINCRBY")


def _after(key: Key, words: Words, reply: Any) -> Key:
    match words[0].decode(), *words[2:]:
        case ("DEL",):
            return Key()
        case "SET", value:
            return Key(value)
        case "SET", value, b"PX", ttl:
            return Key(value, int(ttl))
        case "SET", value, b"NX":
            return key if key.value else Key(value)
        case "PEXPIRE", ttl:
            return Key(key.value, int(ttl))
        case ("PERSIST",):
            return Key(key.value)
    return Key(_modified(key.value, words, reply), key.ttl_ms)


def _modified(value: Any, words: Words, reply: Any) -> Any:
    match words[0].decode(), *words[2:]:
        case "INCRBY", step:
            return _sum(value, step)
        case ("HSET", field, new) | ("ZADD", new, field):
            return {**(value or {}), field: new}
        case "HSETNX", field, new:
            return {field: new, **(value or {})}
        case ("HINCRBY", field, step) | ("ZINCRBY", step, field):
            return {**(value or {}), field: _sum((value or {}).get(field), step)}
        case (("HDEL" | "ZREM"), field):
            return {other: old for other, old in (value or {}).items() if other != field}
        case (("SADD" | "LPUSH" | "RPUSH"), element):
            return (value or frozenset()) | {element}
        case "SREM", element:
            return (value or frozenset()) - {element}
        case (("LPOP" | "RPOP"),):
            return (value or frozenset()) - {reply}
    raise ValueError(f"the model has no rule for {words}")


def _sum(number: bytes | None, step: bytes) -> bytes:
    return b"%d" % (int(number or 0) + int(step))
