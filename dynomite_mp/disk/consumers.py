"""Journals the changes of stream consumers that the helper Valkey leaves out of its log.

    a new consumer that has got no entry      XGROUP CREATECONSUMER
    XREADGROUP of entries that are pending    XCLAIM .. TIME .. RETRYCOUNT, for each of them

These commands describe the state at the end of a batch. So it is safe to make them for a command that has failed.
The journal gets the whole stream instead if they would be too many, or if a delivered entry is deleted by then.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from dynomite_mp.disk.expiring_fields import carried
from dynomite_mp.disk.workbench import SELECT, UNLOGGED, Name, Workbench
from dynomite_mp.protocol.redis.blocking import stream_options
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request

NEW_ENTRIES: Final = b">"
LISTED_MOST: Final = 5000  # pending entries of one stream in one batch
TIME: Final = request("TIME")  # Redis 7.0 counts idle times by the running clock, also in a transaction
CLOCK_ERROR_MS: Final = 5  # the server caches its time
CLAIM: Final = re.compile(rb"\nXCLAIM\r\n\$(\d{1,9})\r\n")

Ask = Callable[[Sequence[bytes]], list[bytes]]


class Consumer(NamedTuple):
    stream: Name
    group: bytes
    name: bytes
    after_id: bytes = NEW_ENTRIES
    most: int = LISTED_MOST


def consumers_in(command: str, database: int, words: Sequence[bytes]) -> list[Consumer]:
    if command in ("xclaim", "xautoclaim"):
        return [Consumer((database, words[1]), words[2], words[3])]
    if command != "xreadgroup":
        return []
    options, rest = stream_options(list(words))
    if b"group" not in options or len(rest) % 2 == 0:
        return []
    _, group, name = options[b"group"]
    most, half = integer_of(options.get(b"count", [b""])[-1]) or 0, len(rest) // 2 + 1
    most = most if most > 0 else LISTED_MOST
    streams = zip(rest[1:half], rest[half:], strict=True)
    return [Consumer((database, key), group, name, after, most) for key, after in streams]


def states_of(
    bench: Workbench, consumers: Sequence[Consumer], database: int, logged: bytes, at_ms: int | None, began_ms: int,
    note_step: Callable[[int], None],
) -> tuple[dict[Name, bytes], set[Name]]:  # fmt: skip
    """Return the commands for each stream, and the streams that are needed whole.

    `logged` is the batch's log, which begins in `database`.
    """
    found = dict.fromkeys(consumers)
    claims = Counter(logged[one.end() : one.end() + int(one[1])] for one in CLAIM.finditer(logged))
    for source, target in carried(database, logged):
        found |= {one._replace(stream=target): None for one in found if one.stream == source}
    states, whole, counts = dict[Name, list[bytes]](), set[Name](), Counter[Name]()
    for stream, group, name, after_id, most in found:
        own_database, key = stream
        ask = partial(bench.execute, own_database, protocol=2, at_ms=at_ms)
        commands = _creation(ask, key, group, name)
        if commands and after_id != NEW_ENTRIES and stream not in whole:
            room = LISTED_MOST - counts[stream]
            count = min(most + claims[key], room)  # a later claim can push an entry out of COUNT
            listed, clock = ask([request(b"XPENDING", key, group, b"(" + after_id, b"+", count, name), TIME])
            pending = [] if is_error(listed) else elements_of(listed)
            counts[stream] += len(pending)
            seconds, us = (int(text_of(one)) for one in elements_of(clock))
            now_ms = seconds * 1000 + us // 1000
            deliveries = _deliveries(ask, key, group, pending, began_ms, now_ms) if len(pending) < room else None
            if deliveries is None:
                whole.add(stream)
            commands += deliveries or ()
        note_step(len(commands))
        if (expiry := bench.written()) or commands:
            states.setdefault(stream, []).extend((SELECT[own_database], *commands, expiry))
    return {stream: b"".join(commands) for stream, commands in states.items()}, whole


def _creation(ask: Ask, *names: bytes) -> list[bytes]:
    """Return nothing if the consumer does not exist. XINFO would list all consumers."""
    (created,) = ask([request(UNLOGGED, b"XGROUP", b"CREATECONSUMER", *names)])
    if created == b":1\r\n":
        ask([request(UNLOGGED, b"XGROUP", b"DELCONSUMER", *names)])
    return [request(b"XGROUP", b"CREATECONSUMER", *names)] if created == b":0\r\n" else []


def _deliveries(
    ask: Ask, key: bytes, group: bytes, pending: Sequence[bytes], began_ms: int, now_ms: int
) -> list[bytes] | None:
    """Return None if the batch has delivered an entry that is deleted. XCLAIM would drop it from the pending list."""
    rows = [(id_, name, now_ms - int(idle_ms[1:]), count) for id_, name, idle_ms, count in map(elements_of, pending)]
    claims = {
        text_of(id_): (text_of(name), 0, text_of(id_), b"TIME", delivered_ms, b"RETRYCOUNT", int(count[1:]), b"JUSTID")
        for id_, name, delivered_ms, count in rows
        if delivered_ms >= began_ms - CLOCK_ERROR_MS
    }
    if claims and b"*0\r\n" in ask([request(b"XRANGE", key, id_, id_) for id_ in claims]):
        return None
    return [request(b"XCLAIM", key, group, *claim) for claim in claims.values()]
