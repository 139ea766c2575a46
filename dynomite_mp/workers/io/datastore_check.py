"""Finds out whether a datastore under `servers` is another node's, before this node first uses it.

A stored position cannot show that: a new node may as well have lost its own data_dir. So each node of a cluster names
one of its connections (workers.admin.datastore_pulse), and a newcomer looks for such a name. That also finds the nodes
of other clusters. Where a datastore lists no connections, only the profiles of the node's own peers can tell.

Invariant: the log does not connect to a datastore that is new to the node until the datastore and the peers were asked.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.workers.base import DatastoreAddress, WorkerContext
from dynomite_mp.workers.io.peers.placement import PlacementWatch
from dynomite_mp.workers.links.store_stream import connection_name, node_of_connection, replies_to

log = logging.getLogger("dynomite_mp.io")

ANSWER_S: Final = 2.0
POLL_S: Final = 0.05
AGAIN_S: Final = 0.5
IDLE_S: Final = 10  # a running node uses its named connection every second; that of a failed machine stays open


class DatastoreCheck:
    """`identify()` lets `placement` learn the datastore's id. `on_end()` hears that `is_pending` has become false."""

    def __init__(
        self, context: WorkerContext, placement: PlacementWatch, identify: Callable[[], Awaitable[None]],
        on_end: Callable[[], None], *, is_new: bool,
    ) -> None:  # fmt: skip
        self._context, self._placement, self._identify, self._on_end = context, placement, identify, on_end
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self.has_asked = asyncio.Event()
        self.is_pending = is_new and context.config.datastore is not None
        if self.is_pending and context.datastore is not None:
            self._task = self._loop.create_task(self._run(context.datastore))
        else:
            self.has_asked.set()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self, store: DatastoreAddress) -> None:
        while user := await self._other_user(store):
            self._placement.note_user(user)
            self.has_asked.set()
            if not self._placement.is_in_cluster(user):
                return  # for good, or this node would take the datastore when the other one restarts
            await asyncio.sleep(AGAIN_S)
        self._placement.note_user("")
        self.has_asked.set()
        if self._context.node_boot > 1:  # at its first start, a node meets its peers before it starts a log
            await self._identify()
            end_s = self._loop.time() + ANSWER_S
            while not self._placement.has_tried_peers and self._loop.time() < end_s:
                await asyncio.sleep(POLL_S)
        self.is_pending = False
        self._on_end()

    async def _other_user(self, store: DatastoreAddress) -> str:
        """Return the address of another node that is connected to the datastore, or "". Wait for the datastore."""
        while True:
            try:
                names = await self._names(store)
            except (OSError, DatastoreUnreachable) as problem:  # the io worker's own link reports it
                log.debug("the datastore's connections cannot be listed yet: %s", problem)
                await asyncio.sleep(POLL_S)
                continue
            own = connection_name(self._context.node_id, "")
            return next(filter(None, (node_of_connection(one) for one in names if not one.startswith(own))), "")

    async def _names(self, store: DatastoreAddress) -> list[str]:
        dialect = self._context.dialect
        if not dialect.connections:
            return []
        replies: list[Any] = []
        stream = replies_to(dialect.ping + dialect.connections, store, dialect, yields_errors=True)
        try:
            async with asyncio.timeout(ANSWER_S), contextlib.aclosing(stream):
                while len(replies) < 2:
                    replies += await anext(stream)
        except (OSError, DatastoreUnreachable):
            if not replies:
                raise
            replies.append(None)  # a proxy closes the connection at a command that it does not know
        if isinstance(replies[0], Exception):
            raise DatastoreUnreachable(str(replies[0]))
        return dialect.connection_names(replies[1], IDLE_S)
