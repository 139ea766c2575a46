"""A node that stops being a replica of a shard, because the shards have changed or it runs without the log.

Its datastore is about to get writes that the shard's log does not have. The stored position would then be wrong if the
shard came back, and until then DBSIZE would count it. So the position is deleted first, and then the replica's files.
"""

import asyncio
import logging
import shutil
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log import members
from dynomite_mp.workers.io.log.files import shards_in
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

AGAIN_S: Final = 0.05
NODE_FILES: Final = ("running", members.NAME, members.CHECKED)
REPLICA_FILES: Final = ("ballot", "terms", "newest", "spare", "identity", "datastore", "changes*", "entries-*")


async def forget_log(context: WorkerContext, directory: Path) -> None:
    shards = await _delete_positions(context, lambda: shards_in(directory))
    for shard in shards:
        shutil.rmtree(directory / shard)
    for name in NODE_FILES:
        for path in directory / name, directory / f"{name}.new":
            path.unlink(missing_ok=True)
    if not (directory.is_symlink() or any(directory.iterdir())):
        directory.rmdir()
    if shards:
        log.warning("this node no longer runs the replication log; its stored positions and log files are deleted")


async def forget_former_shards(context: WorkerContext, directory: Path, node: Callable[[], LogNode]) -> None:
    """`node()` has the current shards, which may change again meanwhile. The outboxes stay."""

    def former() -> set[str]:
        return {path.parent.name for path in directory.glob("*/entries-*")} - node().replicas.keys()

    for shard in set(await _delete_positions(context, former)) & former():
        log.info("shard %s: this node is no longer a replica; its stored position and log are deleted", shard)
        for path in [path for pattern in REPLICA_FILES for path in (directory / shard).glob(pattern)]:
            path.unlink(missing_ok=True)


async def _delete_positions(context: WorkerContext, shards: Callable[[], Collection[str]]) -> Collection[str]:
    """Tries until the datastore answers. Returns the shards whose positions are gone."""
    while (names := shards()) and context.datastore is not None:
        deletion = LOG_STORES[context.config.data_store].commands.forget(list(names))
        try:
            async for replies in replies_to(deletion, context.datastore, context.dialect):
                if replies:
                    return names
        except (OSError, DatastoreUnreachable) as problem:
            log.debug("the stored positions cannot be deleted yet: %s", problem)
            await asyncio.sleep(AGAIN_S)
    return names
