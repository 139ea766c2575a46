"""Finds out whether a datastore under `servers` is another node's, before this node first uses it.

    connection names   each running node names one of its connections (workers.admin.datastore_pulse)
    stored positions   each names its cluster, so they also protect a stopped cluster, and memcached
    profiles of peers  tell the nodes of one cluster apart, where a datastore lists no connections

A position of the node's own cluster proves nothing, because the node may have lost its data_dir.

Invariant: the log does not connect to a datastore that is new to the node until the datastore and the peers were asked.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from dynomite_mp.datastore.interface import DatastoreTrouble
from dynomite_mp.datastore.question import DatastoreUnreachable, Refused, Requests, answer
from dynomite_mp.node.paths import log_directory
from dynomite_mp.replication.log.later_logs import map_version_at
from dynomite_mp.replication.log.stored_state import record_in
from dynomite_mp.replication.moves.leftovers import NAME
from dynomite_mp.workers.base import DatastoreAddress, WorkerContext
from dynomite_mp.workers.io.log.files import log_ids_in
from dynomite_mp.workers.io.peers.placement import PlacementWatch
from dynomite_mp.workers.links.security import SECURITY
from dynomite_mp.workers.links.store_stream import (
    cluster_of_connection,
    connection_name,
    node_of_connection,
    replies_to,
)

log = logging.getLogger("dynomite_mp.io")

ANSWER_S: Final = 2.0
POLL_S: Final = 0.05
AGAIN_S: Final = 0.5
IDLE_S: Final = 10  # a running node uses its named connection every second; that of a failed machine stays open


def _map_version(name: str, position: bytes) -> int:
    return 1 if name == NAME else map_version_at(name, position)


class DatastoreCheck:
    """`identify()` lets `placement` learn the datastore's id. `on_change()` hears that `reads_positions` or
    `is_pending` has become false.

    `compares_cluster` is false for a node that may have stored keys here without recording the address.
    `may_miss_map`: the node runs no log, and its data_dir may be older than its datastore.
    """

    def __init__(
        self, context: WorkerContext, placement: PlacementWatch, identify: Callable[[], Awaitable[None]],
        on_change: Callable[[], None], *, is_new: bool, compares_cluster: bool, may_miss_map: bool,
    ) -> None:  # fmt: skip
        self._context, self._placement, self._identify, self._on_change = context, placement, identify, on_change
        self._is_external = context.config.datastore is not None
        self._compares_cluster = compares_cluster and self._is_external
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self.has_asked = asyncio.Event()
        self.has_answered = False
        self.map_version = 0
        """The map has reached this version, as the datastore's positions show."""
        self.is_pending = (is_new and self._is_external) or may_miss_map
        self.reads_positions = self.is_pending and (compares_cluster or may_miss_map) and context.datastore is not None
        if self.is_pending and context.datastore is not None:
            self._task = self._loop.create_task(self._run(context.datastore))
        else:
            self.has_asked.set()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self, store: DatastoreAddress) -> None:
        while self._is_external and (user := await self._other_user(store)):
            self._placement.note_user(user)
            self.has_asked.set()
            if not self._placement.is_in_cluster(user):
                return  # for good, or this node would take the datastore when the other one restarts
            await asyncio.sleep(AGAIN_S)
        cluster = await self._other_cluster(store) if self.reads_positions else None
        if self._compares_cluster and cluster is not None:
            self._placement.note_cluster(cluster)
            self.has_asked.set()
            return
        self.reads_positions = False
        self._placement.note_user("")
        self.has_asked.set()
        self._on_change()
        if self._is_external and self._context.node_boot > 1:  # at a first start, it meets its peers before its log
            await self._identify()
            end_s = self._loop.time() + ANSWER_S
            while not self._placement.has_tried_peers and self._loop.time() < end_s:
                await asyncio.sleep(POLL_S)
        self.is_pending = False
        self._on_change()

    async def _other_user(self, store: DatastoreAddress) -> str:
        """Return the address of another node that is connected to the datastore, or "". Wait for the datastore."""
        while True:
            try:
                names = await self._names(store)
            except OSError as problem:  # the io worker's own link reports it
                log.debug("the datastore's connections cannot be listed yet: %s", problem)
                await asyncio.sleep(POLL_S)
                continue
            own = connection_name(self._context.node_id, "")
            return next(filter(None, (node_of_connection(one) for one in names if not one.startswith(own))), "")

    async def _other_cluster(self, store: DatastoreAddress) -> str | None:
        """Return the name of another cluster that the datastore belongs to, or None. Wait for the datastore."""
        while True:
            try:
                names = [*filter(None, map(cluster_of_connection, await self._names(store)))]
                names += await self._stored_clusters(store)
            except OSError as problem:
                log.debug("the datastore's positions cannot be read yet: %s", problem)
                await asyncio.sleep(AGAIN_S if self.has_answered else POLL_S)
                continue
            return next((name for name in names if name not in SECURITY.identity.names), None)

    async def _stored_clusters(self, store: DatastoreAddress) -> list[str]:
        """Leave out the logs that this node has, because the cluster may have been renamed since their last entry."""
        dialect, exchange = self._context.dialect, partial(self._scan_step, store)
        try:
            stored = await answer(dialect.stored_positions(), lambda asked: answer(dialect.directly(asked), exchange))
            records = list(filter(None, map(record_in, stored.values())))
        except (Refused, DatastoreUnreachable, DatastoreTrouble) as problem:
            log.info("the datastore does not show which cluster it belongs to: %s", problem)
            return []
        self.map_version = max((_map_version(name.decode("latin-1"), one) for name, one in stored.items()), default=0)
        own = log_ids_in(log_directory(self._context.data_dir))
        names = (one.cluster for one in records if one.log_id and one.log_id not in own)
        return [name.decode(errors="replace") for name in names if name is not None]

    async def _scan_step(self, store: DatastoreAddress, asked: Requests) -> list[Any]:
        """A scan continues after a stall. After any other failure it starts again, because the datastore may have
        restarted."""
        while True:
            try:
                replies, self.has_answered = await self._exchange(store, asked), True
                return replies
            except TimeoutError:
                log.warning("the datastore does not answer the scan for log positions; trying again")

    async def _names(self, store: DatastoreAddress) -> list[str]:
        dialect = self._context.dialect
        if not dialect.connections:
            return []
        try:
            (reply,) = await self._exchange(store, Requests((dialect.connections,), 1))
        except Refused:
            return []
        return dialect.connection_names(reply, IDLE_S)

    async def _exchange(self, store: DatastoreAddress, asked: Requests) -> list[Any]:
        """Raise OSError if the datastore is not ready, and Refused if it closes the connection after a ping.

        A proxy closes the connection at a command that it does not know.
        """
        await asyncio.sleep(asked.pause_s)
        try:
            (pong,) = await self._replies(store, Requests((self._context.dialect.ping,), 1))
        except DatastoreUnreachable as problem:
            pong = problem
        if isinstance(pong, Exception):
            raise ConnectionError(str(pong))
        try:
            return await self._replies(store, asked)  # memcached lists no keys behind another command
        except (ConnectionResetError, DatastoreUnreachable) as problem:
            raise Refused(str(problem)) from None

    async def _replies(self, store: DatastoreAddress, asked: Requests) -> list[Any]:
        replies: list[Any] = []
        stream = replies_to(b"".join(asked.payloads), store, self._context.dialect, yields_errors=True, is_check=True)
        async with asyncio.timeout(ANSWER_S + asked.patience_s), contextlib.aclosing(stream):
            while len(replies) < asked.replies:
                replies += await anext(stream)
        return replies
