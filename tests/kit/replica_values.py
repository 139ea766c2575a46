"""What replicas hold, compared in the datastores themselves, for clusters in which every node has every key.

    differing(nodes, b"pairs:")     {key: Difference}, empty when all replicas are equal

Most keys are equal to the byte in what DUMP gives, and are compared many at once. The others are read whole and
compared as a client would see them: members of a set have no order, expiries have a tolerance, and of a stream all but
the times of deliveries counts, its groups with what is pending too.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tests.kit.cluster import READ_WHOLE, TTL_TOLERANCE_MS, canonical, is_user_key, many
from tests.kit.nodes import Node, Resp

MISSING = -2  # what PEXPIRETIME says of a key that is not there
READ_KEYS = 5000
SCRIPT_KEYS = 500
OUTLINES = b"""
local found = {}
local now = redis.call("TIME")
for place, key in ipairs(KEYS) do
    local value = redis.call("DUMP", key)
    found[2 * place - 1] = value and redis.sha1hex(value) or ""
    local expiry = redis.pcall("PEXPIRETIME", key)
    if type(expiry) == "table" then  -- Redis 6 has none
        expiry = redis.call("PTTL", key)
        expiry = expiry < 0 and expiry or now[1] * 1000 + math.floor(now[2] / 1000) + expiry
    end
    found[2 * place] = expiry
end
return found
"""
ALIKE = b"""
local found = {}
for place, key in ipairs(KEYS) do
    if redis.call("PTTL", key) >= 0 then
        return ""  -- an expiry is compared with a tolerance
    end
    local value = redis.call("DUMP", key) or ""
    found[2 * place - 1] = #value
    found[2 * place] = value
end
return redis.sha1hex(table.concat(found, " "))
"""
BEFORE, SHOWN = 12, 60  # characters of a value that differs: those before the difference, and all
HASH_LIMIT = 1000  # fields of a hash whose own expiries are asked for


@dataclass(frozen=True)
class Difference:
    """One key that is not the same everywhere."""

    kind: str  # missing, type, value, expiry, or a part of a stream
    values: Mapping[str, str]  # by host, shortened

    def __str__(self) -> str:
        return f"{self.kind}: " + " | ".join(f"{host} {value}" for host, value in self.values.items())


def differing(
    nodes: Sequence[Node], prefix: bytes, among: Collection[bytes] | None = None, whole_most: int | None = None
) -> dict[bytes, Difference]:
    """Every key with this prefix that differs; with `among`, only these are looked at. Keys whose DUMP differs are read
    whole, as members may have another order. After `whole_most` differences, the rest are taken for different."""
    stores = [node.store() for node in nodes]
    try:
        if among is None:
            among = {key for store in stores for key in many(store, [(b"KEYS", prefix + b"*")])[0] if is_user_key(key)}
        keys = sorted(among)
        suspects: list[bytes] = []
        for start in range(0, len(keys), READ_KEYS):
            part = keys[start : start + READ_KEYS]
            if are_alike(stores, part):
                continue
            held = [outlines(store, part) for store in stores]
            suspects += [key for key, *outline in zip(part, *held, strict=True) if not all_same(outline)]
        found: dict[bytes, Difference] = {}
        for at, key in enumerate(suspects):
            if len(found) == whole_most:
                return found | dict.fromkeys(suspects[at:], Difference("not read", {}))
            difference = compared({node.host: whole(store, key) for node, store in zip(nodes, stores, strict=True)})
            if difference is not None:
                found[key] = difference
        return found
    finally:
        for store in stores:
            store.close()


def are_alike(stores: Sequence[Resp], keys: Sequence[bytes]) -> bool:
    """Whether all of these are equal to the byte, and none expires."""
    parts = [keys[start : start + SCRIPT_KEYS] for start in range(0, len(keys), SCRIPT_KEYS)]
    asked = [(b"EVAL", ALIKE, b"%d" % len(part), *part) for part in parts]
    first, *others = (many(store, asked) for store in stores)
    return b"" not in first and all(other == first for other in others)


def outlines(store: Resp, keys: Sequence[bytes]) -> list[tuple[bytes, int]]:
    """Of each key a digest of its DUMP and when it expires."""
    parts = [keys[start : start + SCRIPT_KEYS] for start in range(0, len(keys), SCRIPT_KEYS)]
    replies = many(store, [(b"EVAL", OUTLINES, b"%d" % len(part), *part) for part in parts])
    flat = list(itertools.chain.from_iterable(replies))
    return list(zip(flat[::2], flat[1::2], strict=True))


def all_same(outlines_: Sequence[tuple[bytes, int]]) -> bool:
    first, *others = outlines_
    return all(first[0] == other[0] and same_expiry(first[1], other[1]) for other in others)


def same_expiry(one: int, other: int) -> bool:
    return one == other or (min(one, other) >= 0 and abs(one - other) <= TTL_TOLERANCE_MS)


def whole(store: Resp, key: bytes) -> dict[str, Any]:
    """The parts of a value by name; each has to be equal."""
    kind = store.call("TYPE", key)
    ((_, expiry),) = outlines(store, [key])
    if kind == b"none":
        return {"missing": True, "expiry": MISSING}
    found = {"missing": False, "type": kind, "expiry": expiry}
    if kind == b"stream":
        return {**found, **stream_parts(many(store, [(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0")])[0])}
    if kind not in READ_WHOLE:
        return {**found, "value": many(store, [(b"JSON.GET", key)])[0]}
    value = many(store, [(READ_WHOLE[kind][0], key, *READ_WHOLE[kind][1:])])[0]
    if kind == b"hash" and value:
        fields = sorted(value[::2])[:HASH_LIMIT]
        expiries = many(store, [(b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields)])[0]
        if isinstance(expiries, list):  # an error: this datastore's fields do not expire
            found["expiry of fields"] = tuple(expiries)
    return {**found, "value": canonical(kind, value)}


def stream_parts(reply: list[Any]) -> dict[str, Any]:
    """Entries, groups and counts of XINFO STREAM FULL, without times."""
    info = named(reply)
    groups, counts = {}, [info.get(b"entries-added"), info.get(b"max-deleted-entry-id")]
    for row in sorted(map(named, info[b"groups"]), key=lambda group: bytes(group[b"name"])):
        pending = tuple((entry[0], entry[1], entry[3]) for entry in row.get(b"pending", row.get(b"pel")))
        consumers = tuple(sorted(named(consumer)[b"name"] for consumer in row[b"consumers"]))
        groups[row[b"name"]] = (row[b"last-delivered-id"], consumers, pending)
        counts.append(row.get(b"entries-read"))
    return {
        "value": repr((info[b"last-generated-id"], info[b"entries"])),
        "groups": groups,
        "counts of a stream": tuple(counts),
    }


def named(flat: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def compared(held: Mapping[str, Mapping[str, Any]]) -> Difference | None:
    """The first part in which replicas differ."""
    first, *others = held.values()
    for part in ("missing", "type", "value", "expiry", "groups", "expiry of fields", "counts of a stream"):
        values = [replica.get(part) for replica in (first, *others)]
        same = all(same_part(part, values[0], value) for value in values[1:])
        if not same:
            shown = "value" if part == "missing" else part
            return Difference(part, unlike({host: repr(replica.get(shown)) for host, replica in held.items()}))
    return None


def unlike(texts: Mapping[str, str]) -> dict[str, str]:
    """The texts from shortly before the place where they part."""
    alike = itertools.takewhile(lambda letters: len(set(letters)) == 1, zip(*texts.values(), strict=False))
    start = max(0, len(list(alike)) - BEFORE)
    return {host: ("..." if start else "") + text[start : start + SHOWN] for host, text in texts.items()}


def same_part(part: str, one: Any, other: Any) -> bool:
    if part == "expiry":
        return same_expiry(one, other)
    if part == "expiry of fields":  # None of a datastore whose fields do not expire
        pairs = itertools.zip_longest(one or (), other or (), fillvalue=-1)
        return all(same_expiry(left, right) for left, right in pairs)
    if part == "counts of a stream":  # None of a datastore that does not count that
        return all(None in pair or pair[0] == pair[1] for pair in zip(one or (), other or (), strict=True))
    return bool(one == other)
