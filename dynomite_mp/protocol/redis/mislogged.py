"""The commands that a server may write wrongly to its own append-only file, so that a restart would lose them.

A server rewrites some commands for that file, and can mistake a key or a value for an option:

    executed                                logged by Valkey 9.1 (the last one also by Redis 8)
    HSETEX nx FNX FIELDS 1 f v              HSETEX FIELDS 1 f v
    HSETEX k EX 9 EX 8 .., and MSETEX       HSETEX k EX 9 PXAT .., which is a syntax error
    HINCRBY fields f 1, if f expires        HSETEX fields PXAT .., which is a syntax error
    SET k v IFEQ get GET                    SET k v IFEQ

SORT with BY or GET is logged as it is. A replay may order equal weights differently, or find a field expired.

The callers store the resulting values too, so it is safe to suspect a command that is logged correctly.
"""

from collections.abc import Sequence
from typing import Final

OMITTED_KEYS: Final = frozenset({b"nx", b"xx", b"fnx", b"fxx"})
"""The file may not name a written key that is one of these in lower case."""
CONVERTED: Final = frozenset({b"ex", b"px", b"exat"})  # a correct file has PXAT instead
COMPARISONS: Final = frozenset({b"ifeq", b"ifne"})
OPTIONS: Final = OMITTED_KEYS | CONVERTED | COMPARISONS | {b"pxat", b"keepttl", b"fields"}


def may_be_mislogged(words: Sequence[bytes], *, fields_expire: bool = False) -> bool:
    """Judge a command that has succeeded. `fields_expire`: its hash may have fields with a deadline."""
    match words[0].lower():
        case b"hsetex":
            options = [word.lower() for word in words[2:]]
            return words[1].lower() in OPTIONS or _repeats_expiry(options[: options.index(b"fields")])
        case b"hincrby" | b"hincrbyfloat":
            return fields_expire and words[1].lower() in OPTIONS
        case b"sort":
            options = [word.lower() for word in words[2:]]
            return b"store" in options and (b"by" in options or b"get" in options)
        case b"msetex":
            return _repeats_expiry(words[2 + 2 * int(words[1]) :])
        case b"set":
            rest = map(bytes.lower, words[3:])
            return any(next(rest, b"") in (b"get", *OPTIONS) for option in rest if option in COMPARISONS)
    return False


def _repeats_expiry(options: Sequence[bytes]) -> bool:
    return sum(option.lower() in CONVERTED for option in options) > 1
