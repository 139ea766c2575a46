"""Connections that somebody keeps, for a subscription or a framework's own loop: each time that one connects, it goes
to the nearest host that is there."""

import weakref
from collections.abc import Awaitable, Callable
from typing import Any

from dynomite_mp.client.batches import NOBODY
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.errors import NoAvailableHostsError
from dynomite_mp.client.health import State
from dynomite_mp.client.pool import HostPool
from dynomite_mp.client.redis_versions import MAJOR


class Roaming:
    def __init__(self, cluster: Cluster, database: int) -> None:
        self._cluster = cluster
        self._database = database
        self._places: weakref.WeakKeyDictionary[Any, HostPool] = weakref.WeakKeyDictionary()
        cluster.on_lost = self._abandon
        if MAJOR >= 8:
            cluster.on_drain = self._leave

    async def connect(self, connection: Any, connect_there: Callable[[], Awaitable[Any]]) -> Any:
        self._places.pop(connection, None)
        ring = await self._cluster.ring()
        replicas = ring.of_database(self._database) if self._database else ring.of_any()
        tried: set[HostPool] = set()
        problem = NoAvailableHostsError(NOBODY)
        while (pool := self._cluster.choose_to_stay(replicas, tried)) and pool not in tried:
            tried.add(pool)
            connection.host, connection.port = pool.host.host, pool.port
            try:
                made = await connect_there()
            except OSError as refusal:
                problem = NoAvailableHostsError(f"{pool.host.address} takes no connection: {refusal}")
                await self._cluster.note_failure(pool, problem)
            else:
                self._places[connection] = pool
                return made
        raise problem

    def note_refusal(self, connection: Any, problem: Exception) -> None:
        if pool := self._places.get(connection):
            self._cluster.note_refusal(pool, problem)

    def must_move(self, connection: Any) -> bool:
        """Return whether the host of this connection is being drained."""
        pool = self._places.get(connection)
        return pool is not None and pool.state is State.DRAINING

    def _abandon(self, lost: HostPool) -> None:
        """A subscription or a blocking command would wait for ever at a host that hangs or has vanished."""
        for connection, pool in list(self._places.items()):
            if pool is lost:
                connection.abort()

    def _leave(self, drained: HostPool) -> None:
        for connection, pool in list(self._places.items()):
            if pool is drained:
                connection.mark_for_reconnect()
