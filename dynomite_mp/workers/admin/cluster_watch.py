"""Makes this node's health report, and surveys the cluster by asking every other node for its report.

A survey runs only when someone asks, and callers who ask meanwhile share it. A node that this one does not reach is not
asked, so a node that is down delays no survey. metrics.findings judges the result.
"""

import asyncio
import json
import shutil
import time
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.datastore.inspection import Usage
from dynomite_mp.ipc.proxies import WorkerProxy
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.metrics.documents import restored
from dynomite_mp.metrics.history import History, history_document
from dynomite_mp.metrics.report import KeyLists, NodeReport, node_id, with_own_shards_only, with_traffic
from dynomite_mp.metrics.survey import Response, Survey
from dynomite_mp.node import last_backup
from dynomite_mp.node.lock import LOCK_NAME
from dynomite_mp.workers.admin.backup_service import BackupService, has_foreign_keys
from dynomite_mp.workers.admin.datastore_watch import LISTED, DatastoreWatch, Shared
from dynomite_mp.workers.admin.live_settings import LiveSettings
from dynomite_mp.workers.admin.node_source import SlabSource
from dynomite_mp.workers.admin.recorder import Recorder
from dynomite_mp.workers.admin.topology_link import TopologyLink
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.links.report_channel import HEALTH, HISTORY, POSITIONS, WITH_KEYS, NoReport, ReportChannel

RELAY_S: Final = 4.0  # longer than the relay's own call
SKEW_MS_MOST: Final = 1000  # as for the replication log


class ClusterWatch:
    def __init__(
        self,
        context: WorkerContext,
        source: SlabSource,
        backups: BackupService,
        settings: LiveSettings,
        replication: WorkerProxy,
        io: TopologyLink,
        has_log: Callable[[Topology], bool],
    ) -> None:
        self._has_log = has_log
        self._io = io
        self._context = context
        self._source = source
        self._backups = backups
        self._settings = settings
        self.datastore = DatastoreWatch(context)
        self.channel = ReportChannel(replication, self._give, "the asked node's replication process does not answer")
        self.recorder = Recorder(context.data_dir, source, backups, time.time())
        self.history = Shared(self._history)
        self.survey = Shared(partial(self._survey, with_keys=False))
        self.survey_with_keys = Shared(partial(self._survey, with_keys=True))

    @property
    def has_log(self) -> bool:
        return self._has_log(self._source.view.topology)

    async def own_report(self, *, with_keys: bool = False) -> NodeReport:
        usage, error = await self.datastore.usage.get()
        keys = await self._key_lists(has_datastore=usage is not None) if with_keys else None
        report, data_dir = self._source.report(), self._context.data_dir
        if usage is not None:  # each replica keeps its position under a key of its own
            own_id = node_id(self._source.view.topology.local)
            usage = replace(usage, keys=max(usage.keys - sum(row.address == own_id for row in report.replicas), 0))
        folders = [folder for folder in (data_dir, data_dir / "log", data_dir / "datastore") if folder.is_dir()]
        disk = min(map(shutil.disk_usage, folders), key=lambda one: one.free, default=None)
        runtime_dir = self._context.runtime_dir
        return replace(
            with_traffic(report, self._source.latencies()),
            wall_ms=self._wall_ms(),
            datastore=usage,
            datastore_error=error,
            disk_free_bytes=disk.free if disk else 0,
            disk_bytes=disk.total if disk else 0,
            backup_progress=self._backups.progress(),
            last_backup_s=last_backup.read(data_dir),
            keys=keys,
            deleted_runtime_dir="" if (runtime_dir / LOCK_NAME).exists() else str(runtime_dir),
            settings=tuple(self._shared_settings(usage).items()),
            shortcoming=self.datastore.shortcoming,
            has_foreign_keys=has_foreign_keys(self._source.view, self._source.node_metrics()),
        )

    def _shared_settings(self, usage: Usage | None) -> dict[str, str]:
        config = self._context.config
        return {
            "databases": str(config.databases),
            "hash": config.hash,
            "hash_tag": config.hash_tag.decode("latin-1"),
            "replicate_empty_tags": str(config.replicate_empty_tags).lower(),
            "homes": ", ".join(sorted(f"{home.datacenter} {home.rule}" for home in config.homes)),
            "read_consistency": self._settings.read_consistency.name,
            "write_consistency": self._settings.write_consistency.name,
            **({"eviction": "on" if usage.evicts else "off"} if usage else {}),
        }

    async def _key_lists(self, *, has_datastore: bool) -> KeyLists:
        slow = await self.datastore.slow_commands() if has_datastore else ((), "a datastore does not answer")
        return KeyLists(tuple(self._source.hot_keys(LISTED)), *self.datastore.big_keys(), *slow)

    async def _give(self, _address: str, subject: int) -> bytes:
        if subject == POSITIONS:
            status, body = await self._io.ask("log", "positions")
            if status != 200:
                raise NoReport(body)
            return bytes(msgpack.packb({"positions": json.loads(body)}))
        if subject == HISTORY:
            return bytes(msgpack.packb(asdict(self.recorder.history())))
        report = await self.own_report(with_keys=subject == WITH_KEYS)
        return bytes(msgpack.packb(asdict(with_own_shards_only(report, node_id(self._source.view.topology.local)))))

    def _reachable(self, topology: Topology) -> list[Node]:
        unreached = {one.node for one in self._source.report().unreached}
        return [node for node in topology.nodes() if not node.is_local and node_id(node) not in unreached]

    async def positions(self) -> dict[str, Any]:
        """Callers share no query, because every position must be read after the request has come."""
        topology = self._source.view.topology
        nodes = [topology.local, *self._reachable(topology)]
        answers = zip(nodes, await asyncio.gather(*map(self._ask_positions, nodes)), strict=True)
        return {node_id(node): one for node, one in answers if one is not None}

    async def _ask_positions(self, node: Node) -> dict[str, Any] | None:
        """Return None if the node does not answer."""
        asking = self._give("", POSITIONS) if node.is_local else self.channel.ask(node.address, POSITIONS, RELAY_S)
        try:
            return dict(msgpack.unpackb(await asking).get("positions", {}))
        except NoReport:
            return None

    async def _history(self) -> dict[str, Any]:
        topology = self._source.view.topology
        others = self._reachable(topology)
        answers = zip(others, await asyncio.gather(*map(self._ask_history, others)), strict=True)
        found = {topology.local.address: self.recorder.history()} | {node.address: one for node, one in answers if one}
        missing = [node.address for node in topology.nodes() if node.address not in found]
        return history_document(found, missing, time.time())

    async def _ask_history(self, node: Node) -> History | None:
        """The document lists a node that gives none as missing."""
        try:
            document = msgpack.unpackb(await self.channel.ask(node.address, HISTORY, RELAY_S))
            return restored(History, document) if "events" in document else None
        except (NoReport, TypeError, ValueError):
            return None

    async def _survey(self, *, with_keys: bool) -> Survey:
        topology = self._source.view.topology
        others = self._reachable(topology)
        answers = await asyncio.gather(*(self._ask(node, with_keys) for node in others))
        own = await self.own_report(with_keys=with_keys)  # last, so that it knows of a node that has just failed
        responses = dict.fromkeys(map(node_id, topology.nodes()), Response(error="it has only just come back"))
        responses |= zip(map(node_id, others), answers, strict=True)
        responses[node_id(topology.local)] = Response(own, "", own.wall_ms, own.wall_ms)
        skew_limit_ms = min(self._context.config.max_clock_skew_ms, SKEW_MS_MOST)
        return Survey(topology, responses, self.has_log, skew_limit_ms, time.time(), self._context.config.hash)

    async def _ask(self, node: Node, with_keys: bool) -> Response:
        asked_ms = self._wall_ms()
        try:
            packed = await self.channel.ask(node.address, WITH_KEYS if with_keys else HEALTH, RELAY_S)
            return Response(restored(NodeReport, msgpack.unpackb(packed)), "", asked_ms, self._wall_ms())
        except NoReport as failure:
            return Response(error=failure.detail)
        except (TypeError, ValueError) as problem:
            return Response(error=f"its report cannot be read: {problem}")

    def _wall_ms(self) -> float:
        return time.time() * 1000 + self._context.config.debug_clock_offset_ms
