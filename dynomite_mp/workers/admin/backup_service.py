"""The node's side of backup, restore, import and export: a report about itself, and read access to its datastore.

    command --POST /backup/datastore--> 101 --only commands that read-------> datastore
            <--------------------------- replies, snapshot, replication stream --'

A managed datastore listens on a private unix socket, so the admin process relays the connection. It does not parse what
the datastore sends, and it reads only as fast as the command does.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any, Final

from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address, ClientAuth
from dynomite_mp.datastore.backup_filters import Forbidden
from dynomite_mp.datastore.inspection import Usage
from dynomite_mp.enums import ClusterMode, DataStore
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.metrics.health import node_state
from dynomite_mp.metrics.node import NodeMetrics
from dynomite_mp.metrics.report import node_id
from dynomite_mp.node import last_backup
from dynomite_mp.replication.log.follower import HAS_FOREIGN_KEYS
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.links.security import SECURITY
from dynomite_mp.workers.links.store_stream import READ_BYTES, open_store

log = logging.getLogger(__name__)

PROGRESS_S: Final = 3.0


class _Relay(asyncio.Protocol):
    """Takes over an HTTP connection. Both connections end together."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, allow: Callable[[bytes], bytes]):
        self._reader, self._writer, self._allow = reader, writer, allow
        self._requests = asyncio.StreamReader(READ_BYTES)
        self._is_writable = asyncio.Event()
        self._is_writable.set()

    def start(self, transport: asyncio.Transport) -> asyncio.Task[None]:
        if transport.is_closing():
            self._requests.feed_eof()
        else:
            transport.set_protocol(self)
            self._requests.set_transport(transport)
        return asyncio.create_task(self._run(transport))

    async def _run(self, transport: asyncio.Transport) -> None:
        tasks = [asyncio.create_task(self._forward_requests()), asyncio.create_task(self._forward_replies(transport))]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*done)
        except Forbidden:
            log.warning("a connection to /backup/datastore was closed: it sent a command that backups do not use")
        except OSError as error:
            log.info("a connection to /backup/datastore ended: %s", error)
        finally:
            for task in tasks:
                task.cancel()
            self._writer.close()
            transport.close()

    async def _forward_requests(self) -> None:
        while data := await self._requests.read(READ_BYTES):
            self._writer.write(self._allow(data))
            await self._writer.drain()

    async def _forward_replies(self, transport: asyncio.Transport) -> None:
        while (data := await self._reader.read(READ_BYTES)) and not transport.is_closing():
            transport.write(data)
            await self._is_writable.wait()

    def data_received(self, data: bytes) -> None:
        self._requests.feed_data(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._requests.feed_eof()

    def pause_writing(self) -> None:
        self._is_writable.clear()

    def resume_writing(self) -> None:
        self._is_writable.set()


def has_open_client_port(config: Config) -> bool:
    """Return whether a local process can connect as a client without a certificate or file permissions."""
    return bool(_open_listeners(config))


def has_public_client_port(config: Config) -> bool:
    """Return whether a client port listens wherever the admin port does, and needs no certificate."""
    hosts = {"", "0.0.0.0", "::", config.stats_listen.host}
    return any(address.host in hosts for address in _open_listeners(config))


def _open_listeners(config: Config) -> list[Address]:
    listeners = [config.listen] if config.has_plain_listener else []
    if config.tls_listen and config.tls_client_auth is not ClientAuth.REQUIRED:
        listeners.append(config.tls_listen)
    return [address for address in listeners if address.path is None]


def has_foreign_keys(view: ClusterView, metrics: NodeMetrics) -> bool:
    troubles = {row.trouble for row in metrics.cluster.replicas if row.address == view.topology.local.address}
    return troubles == {HAS_FOREIGN_KEYS} or bool(metrics.total("datastore_refused"))


def _listed(address: Address | None) -> tuple[str, int, str | None] | None:
    return (address.host, address.port, address.path) if address else None


class BackupService:
    def __init__(self, context: WorkerContext) -> None:
        self._context = context
        self._relays: set[asyncio.Task[None]] = set()
        self._progress: tuple[int, ...] = ()
        self._progress_s = 0.0
        self.max_value_bytes = context.config.max_value_bytes
        self.has_stray_keys = context.config.stray_script_keys
        """A reload may change these two."""

    def report(self, view: ClusterView, metrics: NodeMetrics, usage: Usage | None) -> dict[str, Any]:
        config, nodes = self._context.config, list(view.topology.nodes())
        stats_ports = {(row.host, row.port): row.stats_port or config.stats_listen.port for row in view.rows}
        ids = {node.address: node_id(node) for node in nodes}
        may_use_disk = config.data_store is not DataStore.REDIS and config.datastore is not None  # memcached's extstore
        syncs = metrics.total("log_full_syncs")
        return {
            "id": next(node_id(node) for node in nodes if node.is_local),
            "state": node_state(metrics).name,
            "last_sync": f"{metrics.identity.started_at_s}-{syncs}" if syncs else "",  # each full sync has another
            "is_outside": bool(metrics.total("outside_cluster")),
            "has_foreign_keys": has_foreign_keys(view, metrics),
            "cluster_name": SECURITY.identity.names[0],  # a reload may have changed it
            "cluster_names": SECURITY.identity.names,
            "seeds": config.seed_addresses,
            "datastore_ids": usage.ids if usage else (),
            "memory_limit_bytes": usage.max_bytes if usage and not may_use_disk else 0,
            "evicted_keys": usage.evicted_keys if usage and usage.evicts else None,
            "data_store": "redis" if config.data_store is DataStore.REDIS else "memcache",
            "databases": config.databases if config.data_store is DataStore.REDIS else 1,
            "hash": config.hash,
            "hash_tag": config.hash_tag.decode("latin-1"),
            "has_local_tags": bool(config.hash_tag)
            and not (config.replicate_empty_tags or config.cluster_mode is ClusterMode.SLOTS),
            "has_stray_keys": self.has_stray_keys,
            "has_slots": config.cluster_mode is ClusterMode.SLOTS,
            "max_value_bytes": self.max_value_bytes,
            "wall_ms": time.time_ns() // 1_000_000,
            "listen": _listed(config.listen if config.has_plain_listener else None),
            "tls_listen": _listed(config.tls_listen),
            "stats_host": config.stats_listen.host,
            "members": [
                {
                    "id": node_id(node), "address": node.address, "datacenter": node.dc, "rack": node.rack,
                    "host": node.host, "stats_port": stats_ports[node.host, node.port], "tokens": node.tokens,
                }
                for node in nodes
            ],
            # Writes that this node holds for a node, or for `datacenter NAME`.
            "backlog": [
                {
                    "for": ids.get(row.name, row.name), "size_bytes": row.size_bytes, "oldest_ms": row.oldest_ms,
                    "is_dirty": bool(row.dirty),
                }
                for row in metrics.cluster.hints
            ],
        }  # fmt: skip

    def record_progress(self, done: int, total: int) -> None:
        self._progress, self._progress_s = (done, total), time.monotonic()

    def progress(self) -> tuple[int, ...]:
        """Return the keys done and the total of a running backup or export, or nothing if none has reported lately."""
        return self._progress if time.monotonic() < self._progress_s + PROGRESS_S else ()

    def record_backup(self, unix_s: int) -> None:
        """Record the time of a backup, capped at now: a caller's fast clock must not hide that backups have stopped."""
        data_dir = self._context.data_dir
        last_backup.write(data_dir, max(min(unix_s, int(time.time())), last_backup.read(data_dir)))

    async def open_datastore(self) -> Callable[[asyncio.Transport], None]:
        """Connect. Return a function that takes over the caller's connection. Raise OSError or StoreError."""
        context = self._context
        assert context.datastore is not None
        relay = _Relay(*await open_store(context.datastore, context.dialect), context.dialect.backup_filter())

        def take_over(transport: asyncio.Transport) -> None:
            task = relay.start(transport)
            self._relays.add(task)
            task.add_done_callback(self._relays.discard)

        return take_over
