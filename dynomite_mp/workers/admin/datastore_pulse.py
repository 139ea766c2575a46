"""Pings the local datastore once a second, so that `status` can name one that hangs, also on an idle node.

It also asks the supervisor to restart a managed datastore that is stuck in a script. Such a server ignores SIGTERM, and
refuses SCRIPT KILL once the script has written. It replies BUSY, unless the script hangs inside one call such as
`string.find`. So an unresponsive datastore also counts as stuck if an io worker has waited for a script since the last
ping. The time for which a disk store reports its own work does not count against the script.

The connection has a name while the node uses the datastore, so that other nodes keep away (io.datastore_check).

Invariant: a restart never risks the only whole copy. Either other replicas lead all of its shards, or its files keep
its keys, other replicas may have them too, and SCRIPT KILL has not helped. In any other case an operator must decide.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.metrics.report import node_id
from dynomite_mp.workers.admin.node_source import SlabSource
from dynomite_mp.workers.base import DatastoreAddress, WorkerContext
from dynomite_mp.workers.links import disk_notices
from dynomite_mp.workers.links.security import SECURITY
from dynomite_mp.workers.links.store_stream import connection_name, open_store, single_connection_name

log = logging.getLogger("dynomite_mp.admin")

PING_S: Final = 1.0
RECONNECT_S: Final = 10.0  # the machine of an external datastore may have restarted without closing the connection
STUCK_TIMEOUTS: Final = 4  # no client has waited for the script for a long time
WORK_MOST_S: Final = 300.0  # an endless script can keep a disk store loading keys
WITHOUT_COPY: Final = ("unreachable", "full sync", "unknown data")
BUSY: Final = b"-BUSY "


def is_led_by_others(rows: Sequence[ReplicaRow], own_id: str) -> bool:
    """Return whether the node has replicas, and another node is the working leader of each of their shards."""
    own = {row.shard for row in rows if row.address == own_id}
    led = {row.shard for row in rows if row.address != own_id and row.role == "leader" and not row.trouble}
    return bool(own) and own <= led


def has_other_copies(rows: Sequence[ReplicaRow], own_id: str) -> bool:
    own = {row.shard for row in rows if row.address == own_id}
    return bool(own) and own <= {row.shard for row in rows if row.address != own_id and row.role not in WITHOUT_COPY}


class DatastorePulse:
    def __init__(self, context: WorkerContext, source: SlabSource, restart: Callable[[str], object]) -> None:
        self._context = context
        self._source = source
        self._restart = restart
        self._asked_s: float | None = None  # the time of the first ping that has got no proper reply
        self._is_in_script = self._kills_script = self._is_unkillable = False
        self._script_seconds = source.slow_script_seconds()  # before the last ping that was answered
        self._work_s = self._noted_s = 0.0  # the disk store's work since `_asked_s`, and until when that is counted
        self._tasks = [asyncio.create_task(self._run())]
        if context.config.is_on_disk and (store := context.datastore):
            self._tasks.append(asyncio.create_task(disk_notices.follow(store, context.dialect, self._note_work)))

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()

    def _note_work(self, _size_bytes: int) -> None:
        now_s = time.monotonic()
        self._work_s += min(now_s - self._noted_s, disk_notices.STEP_S)
        self._noted_s = now_s

    def _note_ping(self) -> None:
        if self._asked_s is None:
            self._asked_s, self._work_s = time.monotonic(), 0.0

    def tick(self) -> None:
        """Call this once a second."""
        context = self._context
        waited_s = 0 if self._asked_s is None else time.monotonic() - self._asked_s
        context.port.slab.set_gauge("datastore_unresponsive_seconds", int(waited_s))
        context.port.slab.set_gauge("datastore_in_script", self._is_in_script)
        has_script = self._is_in_script or self._source.slow_script_seconds() > self._script_seconds
        script_ms = 1000 * (waited_s - min(self._work_s, WORK_MOST_S))
        is_stuck = has_script and script_ms > STUCK_TIMEOUTS * context.config.timeout
        if not (is_stuck and context.datastore is not None and context.datastore.managed):
            return
        rows, own_id = self._source.report().replicas, node_id(self._source.view.topology.local)
        self._kills_script = any(row.address == own_id for row in rows)
        is_hopeless = self._is_unkillable or script_ms > 2 * STUCK_TIMEOUTS * context.config.timeout
        has_files = context.config.datastore_persistence is not DatastorePersistence.NONE
        if is_led_by_others(rows, own_id) or (is_hopeless and has_files and has_other_copies(rows, own_id)):
            self._restart(f"it has been stuck in a script for {waited_s:.0f} s, and other replicas have its shards")
            self._asked_s, self._is_in_script, self._is_unkillable = None, False, False

    async def _run(self) -> None:
        while (address := self._context.datastore) is not None:
            await asyncio.sleep(PING_S)
            try:
                await self._keep_pinging(address)
            except TimeoutError:
                log.debug("the datastore has not answered a ping for %.0f s", RECONNECT_S)
            except (OSError, DatastoreUnreachable) as problem:  # the io workers report a datastore that is down
                log.debug("the datastore cannot be pinged: %s", problem)
                self._asked_s, self._is_in_script = None, False

    async def _keep_pinging(self, address: DatastoreAddress) -> None:
        self._note_ping()
        async with asyncio.timeout(RECONNECT_S):
            reader, writer = await open_store(address, self._context.dialect)
        name = ""
        with contextlib.closing(writer):
            while True:
                self._note_ping()
                wanted, script_seconds = self._name(), self._source.slow_script_seconds()
                writer.write(self._context.dialect.naming(wanted) if wanted != name else self._context.dialect.ping)
                async with asyncio.timeout(RECONNECT_S):
                    reply = await reader.readline()
                if not reply:
                    raise DatastoreUnreachable("it has closed the connection")
                self._is_in_script, self._script_seconds = reply.startswith(BUSY), script_seconds
                self._asked_s = self._asked_s if self._is_in_script else None
                self._is_unkillable &= self._is_in_script
                name = name if self._is_in_script else wanted
                if self._kills_script and self._is_in_script:
                    kills = (next(self._context.dialect.end_script(is_function)) for is_function in (False, True))
                    writer.write(b"".join(payload for asked in kills for payload in asked.payloads))
                    async with asyncio.timeout(RECONNECT_S):
                        self._is_unkillable = b"+" not in [(await reader.readline())[:1] for _ in range(2)]
                    if not self._is_unkillable:
                        log.warning("a stuck script was ended before it wrote")
                self._kills_script = False
                await asyncio.sleep(PING_S)

    def _name(self) -> str:
        """Nodes without peers tell only their cluster, because several of them may serve one datastore."""
        context, topology = self._context, self._source.view.topology
        has_names = context.config.datastore is not None and context.dialect.connections
        if not (has_names and self._source.uses_datastore()):
            return ""
        if all(node.is_local for node in topology.nodes()):
            return single_connection_name(SECURITY.identity.names[0])
        return connection_name(context.node_id, topology.local.address)
