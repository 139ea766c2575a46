"""A new leader that cannot checkpoint its dirty keys, or has no position, starts the log anew from its datastore.

No entries lead to its keys, so every follower needs a full sync. A leader with a position first moves the keys of its
entries into the table of changed keys, so that it can still order the writes of outboxes and hand-overs.
"""

import logging

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import RESET
from dynomite_mp.protocol.log.messages import Contents, Remains, isolated_term
from dynomite_mp.replication.copy import Source
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


def rebase(env: Environment, copy: LocalCopy, source: Source) -> Job[bool]:
    """Return False if the table needs more entries first. The caller then calls again, unless it no longer leads."""
    keeps_table = copy.has_position
    if keeps_table and not copy.log.index_recent(env.limits.recent_bytes):
        yield from copy.datastore.pause()
        return False
    log.warning("shard %s: the log starts anew from this node's datastore", copy.name)
    if not copy.has_position:  # so the other datacenters send all their keys
        copy.origins = {one: last for one, last in copy.origins.items() if one < RESET}
        copy.origins |= {RESET: env.host.nonce()} if env.remote else {}
    source.end_scans()
    copy.mark_lost(Remains.KEYS, max(copy.contents, Contents.LOST))
    yield from copy.save()
    copy.log.rebase(isolated_term(env.host.nonce()), keeps_table=keeps_table, has_remote=bool(env.remote))
    copy.contents = Contents.EXACT
    yield from copy.save()
    return True
