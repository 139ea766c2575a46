"""A value as ordinary commands, for a datastore that cannot restore its DUMP or for a DUMP that is too large.

A stream keeps its counters, groups, consumers and pending entries. It loses the times at which its consumers were last
seen, and the ids that its producers have given with IDMP.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import hiredis

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request

AT_ONCE: Final = 1000
HASH, STREAM = b"+hash\r\n", b"+stream\r\n"
TYPES: Final = {
    b"+string\r\n": (b"SET", b"GET", ()),
    b"+list\r\n": (b"RPUSH", b"LRANGE", (0, -1)),
    b"+set\r\n": (b"SADD", b"SMEMBERS", ()),
    HASH: (b"HSET", b"HGETALL", ()),
    b"+zset\r\n": (b"ZADD", b"ZRANGE", (0, -1, b"WITHSCORES")),
}
"""By type: the command that writes a value element by element, and the one that reads it."""

Ask = Callable[[Sequence[bytes]], Job[list[bytes]]]
"""Sends commands to the key's database, and returns their replies in RESP2."""


class Unreadable(Exception):
    """Its argument is the datastore's error."""


def parsed(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def commands_for(key: bytes, kind: bytes, ask: Ask, *, has_field_deadlines: bool) -> Job[list[bytes]]:
    """Return the commands that build the value, without the key's own deadline. `kind` is STREAM or one of TYPES."""
    if kind == STREAM:
        (stream,) = yield from _read(ask, [request(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", 0)])
        return [request(*words) for words in _stream(key, _named(stream))]
    write, read, options = TYPES[kind]
    (found,) = yield from _read(ask, [request(read, key, *options)])
    elements = [] if found is None else [found] if write == b"SET" else found
    if write == b"ZADD":
        elements[::2], elements[1::2] = elements[1::2], elements[::2]
    commands = [request(write, key, *part) for part in _parts(elements)]
    if kind == HASH and has_field_deadlines and (fields := elements[::2]):
        questions = [request(b"HPEXPIRETIME", key, b"FIELDS", len(part), *part) for part in _parts(fields)]
        ends = [end for part in (yield from _read(ask, questions)) for end in part]
        expiring = (one for one in zip(fields, ends, strict=True) if one[1] != -1)  # -2: it has expired meanwhile
        commands += [request(b"HPEXPIREAT", key, max(end, 1), b"FIELDS", 1, field) for field, end in expiring]
    return commands


def _read(ask: Ask, questions: Sequence[bytes]) -> Job[list[Any]]:
    replies = yield from ask(questions)
    if failure := next(filter(is_error, replies), None):
        raise Unreadable(failure)
    return list(map(parsed, replies))


def _parts(elements: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    return (elements[at : at + AT_ONCE] for at in range(0, len(elements), AT_ONCE))


def _named(flat: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _order(entry_id: bytes) -> tuple[int, ...]:
    return tuple(map(int, entry_id.split(b"-")))


def _stream(key: bytes, stream: dict[bytes, Any]) -> Iterator[tuple[Any, ...]]:
    """Only an entry that exists can be claimed. So a deleted one that is still pending is added for a moment."""
    entries, groups = dict(stream[b"entries"]), list(map(_named, stream[b"groups"]))
    gone = sorted({row[0] for group in groups for row in group[b"pending"]} - entries.keys(), key=_order)
    yield b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"
    yield b"XGROUP", b"DESTROY", key, b""
    for entry_id in sorted((*entries, *gone), key=_order):
        yield b"XADD", key, entry_id, *entries.get(entry_id, (b"", b""))
    for group in groups:
        name = group[b"name"]
        yield b"XGROUP", b"CREATE", key, name, group[b"last-delivered-id"]
        for consumer in map(_named, group[b"consumers"]):
            yield b"XGROUP", b"CREATECONSUMER", key, name, consumer[b"name"]
        for entry_id, owner, time_ms, count in group[b"pending"]:
            yield b"XCLAIM", key, name, owner, 0, entry_id, b"TIME", time_ms, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"
    first = next(iter(entries), None)
    for part in _parts([one for one in gone if first and _order(one) > _order(first)]):
        yield b"XDEL", key, *part
    yield b"XTRIM", key, b"MAXLEN", len(entries)  # unlike XDEL, it leaves `max-deleted-entry-id` alone
    counters: tuple[Any, ...] = ()
    if b"entries-added" in stream:
        counters = b"ENTRIESADDED", stream[b"entries-added"], b"MAXDELETEDID", stream[b"max-deleted-entry-id"]
    yield b"XSETID", key, stream[b"last-generated-id"], *counters
    for group in groups:  # after XSETID, because newer servers limit this counter to `entries-added`
        if (read := group.get(b"entries-read")) is not None:
            yield b"XGROUP", b"SETID", key, group[b"name"], group[b"last-delivered-id"], b"ENTRIESREAD", read
