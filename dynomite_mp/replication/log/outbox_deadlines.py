"""The deadlines of blind overwrites whose timestamps are ahead of the leader's clock.

A coordinator computes a deadline from the clock that its leader had then. That clock may be set back before the write
is executed, or the next leader may have an earlier one. memcached would then keep the item longer by the difference.

Invariant: an item gets no more seconds than its client has asked for.
"""

from collections import deque

from dynomite_mp.datastore.interface import Datastore
from dynomite_mp.protocol.log.messages import BLIND
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.protocol.log.slices import as_writes
from dynomite_mp.replication.log.environment import Environment


def limit_deadlines(waiting: deque[Asked], env: Environment, datastore: Datastore) -> None:
    """Count such deadlines from now. The timestamps stay, because they order the writes from before the step."""
    now_us = env.wall_us()
    limit_us = now_us + 1000 * env.limits.skew_ms
    ahead = [(at, asked) for at, asked in enumerate(waiting) if asked.request.timestamp > limit_us]
    if not ahead or env.clock_error_us():  # the followers do not count from a wrong clock
        return
    for at, asked in ahead:
        old = asked.request
        if old.kind == BLIND:
            writes = as_writes(datastore.with_earlier_deadlines(old.payload, (old.timestamp - now_us) // 1000))
            new = Request(old.number, BLIND, old.level, old.protocol, writes, old.since, old.timestamp)
            waiting[at] = Asked(asked.sender, asked.origin, new)
