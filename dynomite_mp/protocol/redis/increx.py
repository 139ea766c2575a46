"""The effect of INCREX of Redis 8.8, whose reply has the new value and the applied increment.

    INCREX k UBOUND 9 EX 60     [5, 1]     INCREX k UBOUND 9; PEXPIREAT k <deadline>
    INCREX k UBOUND 9 EX 60     [9, 0]     nothing

The key's whole value would count as an overwrite, so it would discard an earlier SET that arrives late.
"""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.redis.replies import elements_of

UNITS_MS: Final = {b"ex": 1000, b"px": 1, b"exat": 1000, b"pxat": 1}


def effect(words: Sequence[bytes], reply: bytes, now_ms: int) -> list[list[bytes]] | None:
    """Return the commands that repeat it. None: the reply does not show whether the deadline has changed."""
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
    if b"saturate" not in kept and elements_of(reply)[1].split()[-1].lstrip(b":,-") == b"0":
        is_zero_step = b"byint" in kept and kept[kept.index(b"byint") + 1] == b"0"
        if not is_zero_step and b"byfloat" not in kept:  # a fraction may have been rounded to zero
            return []
        if expiry:
            return None
    return None if b"enx" in kept else [[b"INCREX", key, *kept], *expiry]
