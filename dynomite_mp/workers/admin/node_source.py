"""Reads the metrics for the admin process from the slab in shared memory, the process table and the clocks.

The modules that format metrics read nothing themselves; they get plain data from here. Metrics are read only on
request, except for one sample of the histograms every 30 seconds.
"""

import asyncio
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.metrics import info as info_document
from dynomite_mp.metrics import samples, status
from dynomite_mp.metrics.command_kinds import CLASS_OF_COMMAND, COMMAND_NAMES
from dynomite_mp.metrics.coverage import coverage, shard_health
from dynomite_mp.metrics.histograms import HistogramWindow
from dynomite_mp.metrics.node import NodeIdentity, NodeMetrics, read_histograms, read_node
from dynomite_mp.metrics.processes import ProcessTable, SystemMetrics
from dynomite_mp.metrics.report import NodeReport, node_id, report_of
from dynomite_mp.metrics.samples import HotKey, Latency
from dynomite_mp.node import last_backup

RATES_S: Final = 0.25


class SlabSource:
    """The metrics and documents of the node that a slab belongs to."""

    def __init__(self, slab: Slab, identity: NodeIdentity, view: ClusterView, hash_name: str = "murmur") -> None:
        self.view = view
        self._hash_name = hash_name
        self._slab = slab
        self._identity = identity
        self._window = HistogramWindow()
        self._processes = ProcessTable()
        self._hostname = socket.gethostname()

    def now_ns(self) -> int:
        """The clock of the heartbeats."""
        return time.monotonic_ns()

    def node_metrics(self) -> NodeMetrics:
        return read_node(self._slab, self._identity)

    def slow_script_seconds(self) -> int:
        return self._slab.total("datastore_slow_script_seconds")

    def uses_datastore(self) -> bool:
        return bool(self._slab.totals().get("server_up"))

    def tick(self) -> None:
        """Sample the histograms if a sample is due. Call this once a second."""
        now_s = time.monotonic()
        if self._window.wants(now_s):
            self._window.take(now_s, read_histograms(self._slab))

    def forget_histograms(self) -> None:
        self._window.forget(time.monotonic(), read_histograms(self._slab))

    def info(self) -> dict[str, Any]:
        node = self.node_metrics()
        return info_document.info_document(
            info_document.InfoInput(
                node,
                self._window.shown(read_histograms(self._slab)),
                self._system(node),
                COMMAND_NAMES,
                self._hostname,
                time.time(),
            )
        )

    def report(self) -> NodeReport:
        return report_of(self.node_metrics(), self.view.topology, self.now_ns(), time.time())

    def latencies(self) -> dict[str, Latency]:
        return samples.latencies(self._slab)

    def hot_keys(self, most: int) -> list[HotKey]:
        return samples.hot_keys(self._slab, self.now_ns(), most)

    async def status(self) -> dict[str, Any]:
        """Return the document of `status --json`. Reading it needs no right to any key, so it names none."""
        first = status.first_look(self._slab)
        await asyncio.sleep(RATES_S)
        found = status.second_look(self._slab, first, has_waited=True)
        return status.as_document(replace(found, conflicts=tuple(replace(one, key="-") for one in found.conflicts)))

    def metrics(self, report: NodeReport | None = None, *, has_log: bool = False) -> tuple[bytes, str]:
        from dynomite_mp.metrics import prometheus as metrics  # several MB that a node without a scraper need not have

        node = self.node_metrics()
        given = metrics.MetricsInput(
            node, read_histograms(self._slab), self._system(node), CLASS_OF_COMMAND, self.now_ns()
        )
        if data_dir := self._slab.identity.get("data_dir"):
            given = replace(given, last_backup_s=last_backup.read(Path(data_dir)), now_s=time.time())
        if report is not None:
            topology = self.view.topology
            reports = {node_id(topology.local): report}
            shards = shard_health(topology.local_dc, reports, has_log=has_log, hash_name=self._hash_name)
            covered = {} if report.is_outside else coverage(shards)  # such a node sees only itself
            given = replace(given, report=report, coverage=covered, latencies=self.latencies())
        return metrics.metrics_text(given), metrics.CONTENT_TYPE

    def _system(self, node: NodeMetrics) -> dict[int, SystemMetrics]:
        now_s = time.monotonic()
        self._processes.keep_only({process.pid for process in node.processes})
        read = {process.pid: self._processes.read(process.pid, process.role, now_s) for process in node.processes}
        return {pid: usage for pid, usage in read.items() if usage is not None}
