"""Finds the commands in the workbench's log that a replay might not execute as the workbench did.

A server rewrites some commands for its log, and can mistake a key or a value for an option:

    executed                                logged by Valkey 9.1 (the last one also by Redis 8)
    HSETEX nx FNX FIELDS 1 f v              HSETEX FIELDS 1 f v
    HSETEX k EX 9 EX 8 .., and MSETEX       HSETEX k EX 9 PXAT .., which is a syntax error
    HINCRBY fields f 1, if f expires        HSETEX fields PXAT .., which is a syntax error
    SET k v IFEQ get GET                    SET k v IFEQ

The journal gets the resulting values instead of such a command, so it is safe to reject a command that is correct.
"""

import re
from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.redis.framer import frame_replies
from dynomite_mp.protocol.redis.transaction_commands import words_in

REWRITTEN: Final = re.compile(rb"\n(?i:[hm]setex|ifeq|ifne)\r")
OMITTED_KEYS: Final = frozenset({b"nx", b"xx", b"fnx", b"fxx"})
"""The log may not name a written key that is one of these in lower case."""
CONVERTED: Final = frozenset({b"ex", b"px", b"exat"})  # a correct log has PXAT instead
COMPARISONS: Final = frozenset({b"ifeq", b"ifne"})
OPTIONS: Final = OMITTED_KEYS | CONVERTED | COMPARISONS | {b"pxat", b"keepttl", b"fields"}
HSETEX_WORDS_LEAST: Final = 6


def replayable(commands: bytes) -> bytes:
    """Return a part of the log without the commands that may be wrong."""
    return _without(_may_be_wrong, commands)


def loadable(commands: bytes) -> bytes:
    """Leave out the commands at which a server stops loading. The journal of release 0.3.0 or earlier can have them."""
    return _without(lambda words: words[0].lower() == b"hsetex" and len(words) < HSETEX_WORDS_LEAST, commands)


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
