"""Gives the followers the deadlines that a slow transaction has really set.

The log counts a relative expiry in a script or MULTI from the moment at which the leader sent the transaction. The
datastore counts it from the execution, which may be much later.
"""

from collections.abc import Iterable
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.transactions import Transactions
from dynomite_mp.protocol.log.entries import COMMAND, DEADLINE, EXPECT, KEYS, KIND, MODIFY, Write
from dynomite_mp.protocol.redis.requests import request

SLOW_MS: Final = 50  # a smaller difference is not worth another round trip


def corrected_deadlines(connection: Transactions, logged: Iterable[Write], took_ms: int) -> Job[list[Write]]:
    """Return the writes that are to follow the logged ones. Redis 6 cannot tell a deadline, and gives none."""
    deadlines: dict[bytes, int] = {}
    for write in (one for one in logged if one[KEYS] and one[COMMAND] and one[KIND] != EXPECT):
        if deadline := max(write[DEADLINE], 0) or deadlines.get(write[KEYS][0], 0):  # RENAME passes it on
            deadlines |= dict.fromkeys(write[KEYS], deadline)
    keys = [split_name(name) for name in deadlines]
    steps = [(database, request(b"PEXPIRETIME", key)) for database, key in keys]
    replies = (yield from connection.one_by_one(steps, 2)) if steps else ()
    return [
        (MODIFY, database, (name,), request(b"PEXPIREAT", key, int(reply[1:])), b":1\r\n", int(reply[1:]))
        for (name, deadline), (database, key), reply in zip(deadlines.items(), keys, replies, strict=True)
        if reply.startswith(b":") and deadline + SLOW_MS < int(reply[1:]) <= deadline + took_ms + SLOW_MS
    ]
