"""The effect of INCREX of Redis 8.8, whose reply has the new value and the applied increment.

    INCREX k UBOUND 9 EX 60     [5, 1]     INCREX k UBOUND 9; PEXPIREAT k <deadline>
    INCREX k UBOUND 9 EX 60     [9, 0]     nothing
    INCREX k EX 60 ENX          [5, 1]     INCREX k PXAT <deadline> ENX

The key's whole value would count as an overwrite, so it would discard an earlier SET that arrives late.
"""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.redis.replies import elements_of

UNITS_MS: Final = {b"ex": 1000, b"px": 1, b"exat": 1000, b"pxat": 1}


def split(words: Sequence[bytes], now_ms: int) -> tuple[list[bytes], list[list[bytes]]]:
    """Return the increment, and the command that changes the deadline, if there is one."""
    key, options = words[1], map(bytes.lower, words[2:])
    kept: list[bytes] = []
    expiry: list[list[bytes]] = []
    for option in options:
        if option in UNITS_MS:
            deadline = int(next(options)) * UNITS_MS[option] + (0 if option.endswith(b"at") else now_ms)
            expiry = [[b"PEXPIREAT", key, b"%d" % deadline]]
        elif option == b"persist":
            expiry = [[b"PERSIST", key]]
        else:
            kept.append(option)
    if b"enx" in kept:
        kept, expiry = [one for one in kept if one != b"enx"], [[*one, b"NX"] for one in expiry]
    return [b"INCREX", key, *kept], expiry


def effect(words: Sequence[bytes], reply: bytes, now_ms: int) -> list[list[bytes]]:
    """Return the commands that repeat it. It stays one if its reply does not show whether the deadline has changed."""
    increment, expiry = split(words, now_ms)
    options = increment[2:]
    may_have_failed = b"saturate" not in options and elements_of(reply)[1].split()[-1].lstrip(b":,-") == b"0"
    is_zero_step = b"byint" in options and options[options.index(b"byint") + 1] == b"0"
    if may_have_failed and not is_zero_step and b"byfloat" not in options:  # a fraction may have been rounded to zero
        return []
    match expiry:
        case [[_, _, deadline, _]]:
            return [[*increment, b"PXAT", deadline, b"ENX"]]
        case [[_, _, deadline]] if may_have_failed:
            return [[*increment, b"PXAT", deadline]]
        case [[_, _]] if may_have_failed:
            return [[*increment, b"PERSIST"]]
    return [increment, *expiry]
