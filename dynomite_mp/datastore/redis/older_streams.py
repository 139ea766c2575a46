"""Drops the counters from the streams that Redis 6 is to restore.

A stream's portable form is that of Redis 7.0, which has `entries-added` and the `lag` of its groups. Only the receiver
knows that it needs an older one.
"""

from typing import Final

from dynomite_mp.protocol.redis.plain_values import plain_value
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

RESTORE: Final = b"$7\r\nRESTORE\r\n"
STREAM_WITH_COUNTERS: Final = b"\x13"


def for_redis_6(command: bytes) -> bytes:
    if not command.startswith(RESTORE, 4):
        return command
    words = words_in(command)
    plain = plain_value(words[3]) if len(words) > 3 and words[3].startswith(STREAM_WITH_COUNTERS) else None
    return request(*words[:3], plain, *words[4:]) if plain else command
