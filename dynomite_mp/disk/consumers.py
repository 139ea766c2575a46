"""Journals the changes of stream consumers that the helper Valkey leaves out of its log.

    a new consumer that has got no entry      XGROUP CREATECONSUMER
    XREADGROUP of entries that are pending    XCLAIM .. TIME .. RETRYCOUNT, for each of them

These commands describe the state at the end of a batch. So it is safe to make them for a command that has failed.
"""

import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dynomite_mp.disk.expiring_fields import carried
from dynomite_mp.disk.workbench import SELECT, UNLOGGED, Name, Workbench
from dynomite_mp.protocol.redis.blocking import stream_options
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request

NEW_ENTRIES: Final = b">"
ALL: Final = 1 << 62


class Consumer(NamedTuple):
    stream: Name
    group: bytes
    name: bytes
    after_id: bytes = NEW_ENTRIES
    most: int = ALL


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
    streams = zip(rest[1:half], rest[half:], strict=True)
    return [Consumer((database, key), group, name, after, most if 0 < most < ALL else ALL) for key, after in streams]


def states_of(
    bench: Workbench, consumers: Sequence[Consumer], database: int, logged: bytes, at_ms: int | None
) -> Iterator[tuple[Name, bytes]]:
    """Yield streams with their commands for the journal. `logged` is the batch's log, which begins in `database`."""
    found, claims = dict.fromkeys(consumers), logged.count(b"\nXCLAIM\r")
    for source, target in carried(database, logged):
        found |= {one._replace(stream=target): None for one in found if one.stream == source}
    for consumer in found:
        if commands := _state_of(bench, consumer, claims, at_ms):
            yield consumer.stream, commands


def _state_of(bench: Workbench, consumer: Consumer, claims: int, at_ms: int | None) -> bytes:
    """The batch may have given the consumer up to `claims` further entries."""
    (database, key), group, name, after_id, most = consumer

    def ask(*requests: bytes) -> list[bytes]:
        return bench.execute(database, requests, 2, at_ms=at_ms)

    creation, commands = (b"XGROUP", b"CREATECONSUMER", key, group, name), []
    (created,) = ask(request(UNLOGGED, *creation))  # XINFO would list all consumers
    if created == b":1\r\n":
        ask(request(UNLOGGED, b"XGROUP", b"DELCONSUMER", key, group, name))
    elif not is_error(created):
        commands.append(request(*creation))
    if commands and after_id != NEW_ENTRIES:
        (listed,) = ask(request(b"XPENDING", key, group, b"(" + after_id, b"+", most + claims, name))
        pending = [] if is_error(listed) else list(map(elements_of, elements_of(listed)))
        now_ms = at_ms or time.time_ns() // 10**6
        entries = ask(*(request(b"XRANGE", key, text_of(id_), text_of(id_)) for id_, *_ in pending))
        for (id_, _, idle_ms, count), entry in zip(pending, entries, strict=True):
            if entry.startswith(b"*1"):  # XCLAIM would drop a deleted entry from the pending list
                delivery = b"TIME", now_ms - int(idle_ms[1:]), b"RETRYCOUNT", int(count[1:])
                commands.append(request(b"XCLAIM", key, group, name, 0, text_of(id_), *delivery, b"JUSTID"))
    expiry = bench.written()
    return b"".join((SELECT[database], *commands, expiry)) if commands or expiry else b""
