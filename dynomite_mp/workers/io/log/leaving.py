"""A node that has run the replication log, and now runs without it.

Its datastore is about to get writes that no log has. A stored position would then be wrong if the log is switched on
again, so the positions are deleted first, and then the log's files.
"""

import asyncio
import logging
import shutil
from pathlib import Path
from typing import Final

from dynomite_mp.store.log_stores import LOG_STORES
from dynomite_mp.store.question import DatastoreUnreachable
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

AGAIN_S: Final = 0.05


async def forget_log(context: WorkerContext, directory: Path) -> None:
    """Tries until the datastore answers."""
    shards = [shard.name for shard in directory.iterdir() if shard.is_dir()]
    deletion = LOG_STORES[context.config.data_store].commands.forget(shards) if shards else b""
    while deletion and context.datastore is not None:
        try:
            async for replies in replies_to(deletion, context.datastore, context.dialect):
                if replies:
                    deletion = b""
                    break
        except (OSError, DatastoreUnreachable) as problem:
            log.debug("the stored positions cannot be deleted yet: %s", problem)
            await asyncio.sleep(AGAIN_S)
    shutil.rmtree(directory)
    log.warning("this node no longer runs the replication log; its stored positions and log files are deleted")
