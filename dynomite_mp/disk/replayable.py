"""Finds the commands in the workbench's log that a replay might not execute as the workbench did.

protocol.redis.mislogged describes the cases.

The journal gets the resulting values instead of such a command, so it is safe to reject a command that is correct.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from dynomite_mp.disk.workbench import CLOCK, EXEC, MULTI, RUN_CLOCK, SELECT, Name, Workbench
from dynomite_mp.protocol.redis.framer import frame_replies
from dynomite_mp.protocol.redis.mislogged import COMPARISONS, CONVERTED, OPTIONS
from dynomite_mp.protocol.redis.replies import elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

REWRITTEN: Final = re.compile(rb"\n(?i:[hm]setex|ifeq|ifne)\r")
HSETEX_WORDS_LEAST: Final = 6
RENEWS_FIELDS: Final = re.compile(rb"\n(?i:hpersist|hsetex|hpexpireat)\r")
INITIAL: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n(.)")
READ_CLOCK: Final = MULTI + request("PING") + EXEC  # a server that is loading reads it only in a transaction
CLOCKS: Final = {b"h": request(CLOCK, 1), b"x": RUN_CLOCK}
"""By the first letter of a command. Streams need the real time for their consumers."""


def replayable(commands: bytes) -> bytes:
    """Return a part of the log without the commands that may be wrong."""
    return _without(_may_be_wrong, commands)


def loadable(commands: bytes) -> bytes:
    """Leave out the commands at which a server stops loading. The journal of release 0.3.0 or earlier can have them."""
    return _without(lambda words: words[0].lower() == b"hsetex" and len(words) < HSETEX_WORDS_LEAST, commands)


def before_field_deadlines(parts: Sequence[bytes]) -> Iterator[bytes]:
    """Yield a replay in which hash commands run at a time before every deadline.

    While Redis loads a log, it takes a field for missing if its deadline has passed by now. So it would lose a field
    whose deadline was removed or extended. The log has an HDEL for each field that had really expired.
    """
    if not any(map(RENEWS_FIELDS.search, parts)):
        yield from parts
        return
    clock, is_in_transaction = RUN_CLOCK, False
    for command in (frame.raw for part in parts for frame in frame_replies(part)[0]):
        initial = INITIAL.match(command)
        if initial and (wanted := CLOCKS.get(initial[1].lower(), clock)) != clock:
            yield (clock := wanted) + (b"" if is_in_transaction else READ_CLOCK)
        is_in_transaction = command == MULTI or (is_in_transaction and command != EXEC)
        yield command
    yield RUN_CLOCK


def read_counters(bench: Workbench, commands: bytes, names: Iterable[Name], at_ms: int | None) -> bytes:
    """Return the commands that restore `entries-read`, which Redis 7.0 leaves out when it logs an XREADGROUP."""
    found = []
    for database, key in names if b"\nLASTID\r" in commands else ():
        (groups,) = bench.execute(database, [request(b"XINFO", b"GROUPS", key)], 2, at_ms=at_ms)
        found += [SELECT[database], bench.written()]  # the key may have expired
        for group in () if is_error(groups) else elements_of(groups):
            name, _, _, last_id, count = elements_of(group)[1:10:2]
            counter = b"ENTRIESREAD", int(count[1:])  # nil reads as -1, which means unknown
            found.append(request(b"XGROUP", b"SETID", key, text_of(name), text_of(last_id), *counter))
    return b"".join(found)


def _without(is_rejected: Callable[[list[bytes]], bool], commands: bytes) -> bytes:
    if not REWRITTEN.search(commands):
        return commands
    return b"".join(frame.raw for frame in frame_replies(commands)[0] if not is_rejected(words_in(frame.raw)))


def _may_be_wrong(words: list[bytes]) -> bool:
    match words[0].lower():
        case b"hsetex":
            return words[1].lower() in OPTIONS or words[2].lower() in CONVERTED
        case b"msetex":
            return any(word.lower() in CONVERTED for word in words[2 + 2 * int(words[1]) :])
        case b"set":
            options = map(bytes.lower, words[3:])
            return any(next(options, None) in (None, *OPTIONS) for option in options if option in COMPARISONS)
    return False
