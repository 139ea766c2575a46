"""A reference model of the merge rules between datacenters: apply the effects of all writes in timestamp order.

The model knows nothing of delays or partitions. An effect is what a write did where it was executed:

- a SET NX or HSETNX that failed, and an expiry, a pop, an HDEL, a ZREM or an XDEL that found nothing, have none;
- a pop removes the element that it returned, so two pops of the same element remove it once.

There is one exception to the order: a SET NX or HSETNX comes before earlier increments, so they add to its value.

A key expires at its place in that order. Two results also depend on when the writes arrive:

- after a SET NX that expires, any of the later ones may win;
- if writes add to a key while its deadlines pass, `bounds` says which additions must survive, and which may.

The rules leave the order of concurrent pushes and stream entries open. So `finals` gives their elements as a set, and
`misplaced` checks the order. Conflicts that have no rule, where one side's whole value wins, are not modelled.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

Words = tuple[bytes, ...]
MAY_DO_NOTHING = (b"PEXPIRE", b"PERSIST", b"HDEL", b"ZREM", b"LPOP", b"RPOP", b"XDEL")
ADDITIONS, CHANGES = (b"SET", b"INCRBY", b"HSET"), (b"SET", b"PEXPIRE", b"PERSIST")  # see `bounds`


class Write(NamedTuple):
    words: Words
    reply: Any
    at_ms: float
    found: Any
    """The value that the key had where the write was executed, or None."""
    datacenter: str


class Key(NamedTuple):
    value: Any = None
    """A string is bytes, a hash or a sorted set is a dict of bytes, and any other type is a frozenset."""
    deadline_ms: float | None = None


def finals(writes: Iterable[Write], now_ms: float) -> list[Key]:
    """Return what a key may be after these writes, which are in timestamp order."""
    effects: list[Write] = []
    for write in writes:
        if write.reply or not (write.words[0] in MAY_DO_NOTHING or _is_creation(write.words)):
            at = len(effects)
            while _is_creation(write.words) and at and _passes(write.words, effects[at - 1].words):
                at -= 1
            effects.insert(at, write)
    keys, has_expiring = [Key()], False
    for write in effects:
        if _is_creation(write.words) and has_expiring:
            keys.append(Key())
        after = (_after(_at(key, write.at_ms), write) for key in keys)
        keys = [key if key.value else Key() for key in after]
        has_expired = _is_creation(write.words) and not _at(_after(Key(), write), now_ms).value
        has_expiring = write.words[0] != b"DEL" and (has_expiring or has_expired)
    return [_at(key, now_ms) for key in keys]


def bounds(writes: Sequence[Write], now_ms: float) -> tuple[set[bytes], set[bytes], float | None]:
    """Return the additions that a key must have, those that it may have, and its deadline.

    Each SET, INCRBY and HSET adds a unique element, and `found` is a set of them. The latest change of the expiry
    decides. If its deadline has passed, only writes that created the key anew survive, with those that built on them.
    Otherwise the key keeps what that change found, and all later additions. There is one exception: an addition may
    stay expired if it had expired in timestamp order before the datacenter of that change was seen to have it.
    """
    changes = [at for at, one in enumerate(writes) if one.words[0] in CHANGES and one.reply]
    first = max((at for at in changes if writes[at].words[0] == b"SET"), default=0)
    added = {at: one for at, one in enumerate(writes) if at >= first and one.words[0] in ADDITIONS}
    allowed = {one.words[2] for one in added.values()}
    if not changes:
        return allowed, allowed, None
    change = writes[changes[-1]]
    deadline_ms = _after(Key(), change).deadline_ms
    if deadline_ms is None or deadline_ms > now_ms:
        later = {one.words[2] for at, one in added.items() if at >= changes[-1]}
        return allowed & change.found - _expired_elsewhere(writes, change.datacenter) | later, allowed, deadline_ms
    required: set[bytes] = set()
    late = [one for one in added.values() if one.at_ms >= deadline_ms]
    for one in late:
        if one.found <= required:
            required.add(one.words[2])
    return required, {one.words[2] for one in late if required}, None


def _expired_elsewhere(writes: Sequence[Write], datacenter: str) -> set[bytes]:
    added: set[bytes] = set()
    seen: set[bytes] = set()
    expired: set[bytes] = set()
    deadline_ms = None
    for one in writes:
        if deadline_ms is not None and deadline_ms <= one.at_ms:
            expired, added, deadline_ms = expired | (added - seen), set(), None
        own = {one.words[2]} if one.words[0] in ADDITIONS else set()
        added |= own
        seen |= own | one.found if one.datacenter == datacenter else set()
        if one.words[0] in CHANGES and one.reply:
            deadline_ms = _after(Key(), one).deadline_ms
    return expired


def misplaced(writes: Iterable[Write], elements: Sequence[bytes]) -> list[bytes]:
    """Return the elements of a list or stream that are on the wrong side of one that was there before them."""
    places, wrong = {element: at for at, element in enumerate(elements)}, []
    for words, _, _, found, _ in writes:
        if words[0] in (b"LPUSH", b"RPUSH", b"XADD") and words[-1] in places:
            side = -1 if words[0] == b"LPUSH" else 1
            if any(side * (places[words[-1]] - places[old]) < 0 for old in found or () if old in places):
                wrong.append(words[-1])
    return wrong


def _at(key: Key, now_ms: float) -> Key:
    return Key() if key.deadline_ms is not None and key.deadline_ms <= now_ms else key


def _is_creation(words: Words) -> bool:
    return words[0] == b"HSETNX" or words[-1] == b"NX"


def _passes(creation: Words, earlier: Words) -> bool:
    is_other_field = creation[0] == b"HSETNX" and earlier[0] != b"DEL" and earlier[2] != creation[2]
    return is_other_field or earlier[0] in (b"INCRBY", b"HINCRBY")


def _after(key: Key, write: Write) -> Key:
    words, reply, at_ms, _, _ = write
    match words[0].decode(), *words[2:]:
        case ("DEL",):
            return Key()
        case "SET", value:
            return Key(value)
        case "SET", value, b"PX", ttl:
            return Key(value, at_ms + int(ttl))
        case "SET", value, b"NX":
            return key if key.value else Key(value)
        case "SET", value, b"PX", ttl, b"NX":
            return key if key.value else Key(value, at_ms + int(ttl))
        case "PEXPIRE", ttl:
            return Key(key.value, at_ms + int(ttl))
        case ("PERSIST",):
            return Key(key.value)
    return Key(_modified(key.value, words, reply), key.deadline_ms)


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
        case (("SADD" | "LPUSH" | "RPUSH" | "PFADD"), element) | ("XADD", _, _, element):
            return (value or frozenset()) | {element}
        case ("SREM", element) | ("XDEL", element):
            return (value or frozenset()) - {element}
        case (("LPOP" | "RPOP"),):
            return (value or frozenset()) - {reply}
    raise ValueError(f"the model has no rule for {words}")


def _sum(number: bytes | None, step: bytes) -> bytes:
    return b"%d" % (int(number or 0) + int(step))
