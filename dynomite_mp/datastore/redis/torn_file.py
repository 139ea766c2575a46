"""Keeps an external Redis from executing half a transaction of its append-only file.

The server cuts a torn tail only back to the last complete command, so a MULTI may stay open. The next EXEC in that file
would execute its commands at the following start. The node cannot read the file, and INFO does not report the cut.

Invariant: a rewrite has been requested before a replica writes to a server that may have loaded such a file.
"""

import logging
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request

log = logging.getLogger("dynomite_mp.io")

NEVER_REWRITTEN: Final = b"\naof_enabled:1", b"\naof_rewrite_in_progress:0", b"\naof_last_rewrite_time_sec:-1"


def replace_loaded_file(persistence: bytes) -> Job[None]:
    """Request one rewrite in each run of the server. `persistence` is that section of INFO."""
    if all(line in persistence for line in NEVER_REWRITTEN):
        (reply,) = yield Exchange(request(b"BGREWRITEAOF"), 1)
        if is_error(reply) and b"already in progress" not in reply:  # another shard's replica may have been first
            why = reply[1:-2].decode(errors="replace")
            log.warning("the datastore refuses BGREWRITEAOF: %s; if it has crashed, run that command there", why)
