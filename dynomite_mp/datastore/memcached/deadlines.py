"""Finds and replaces the deadline in the command of a logged write."""

import re
from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.memcache.items import EXPIRY_MOST
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

RELATIVE_MOST_S: Final = 30 * 86_400
LONG_AGO: Final = RELATIVE_MOST_S + 1
PLACES: Final = {b"set": 3, b"touch": 2}
TIME: Final = re.compile(rb"([TN]?)(\d+)")


def replace_deadline(command: bytes, deadline_s: int) -> bytes:
    """Return a command that sets no deadline unchanged."""
    return _converted(command, lambda _: deadline_s)


def shift_deadline(command: bytes, by_s: int) -> bytes:
    return _converted(command, lambda deadline_s: min(max(deadline_s + by_s, LONG_AGO), EXPIRY_MOST))


def _converted(command: bytes, convert: Callable[[int], int]) -> bytes:
    words = words_in(command)
    line = [word for word in words[2][:-2].split(b" ") if word] if len(words) > 2 else []
    replaced = list(line)
    for at in range(2, len(line)):
        found = TIME.fullmatch(line[at])
        if found and (found[1] or at == PLACES.get(line[0])) and LONG_AGO < int(found[2]) <= EXPIRY_MOST:
            replaced[at] = b"%b%d" % (found[1], convert(int(found[2])))
    return command if replaced == line else request(*words[:2], b" ".join(replaced) + b"\r\n", *words[3:])


def deadline_in(reply: bytes, now_s: int) -> int:
    """Parse the reply to `mg t`. A missing item counts as expired, and 0 means that the item never expires."""
    if not reply.startswith(b"HD t"):
        return LONG_AGO
    left_s = int(reply.split()[1][1:])
    return 0 if left_s < 0 else min(now_s + left_s, EXPIRY_MOST)
