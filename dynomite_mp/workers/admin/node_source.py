"""Reads the metrics for the admin process from the slab in shared memory, the process table and the clocks.

The modules that format metrics read nothing themselves; they get plain data from here. Metrics are read only on
request, except for one sample of the histograms every 30 seconds.
"""

import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from dynomite_mp.cluster.view import ClusterView
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.metrics import info as info_document
from dynomite_mp.metrics.command_kinds import CLASS_OF_COMMAND, COMMAND_NAMES
from dynomite_mp.metrics.histograms import HistogramWindow
from dynomite_mp.metrics.node import NodeIdentity, NodeMetrics, read_histograms, read_node
from dynomite_mp.metrics.processes import ProcessTable, SystemMetrics
from dynomite_mp.node import last_backup


class SlabSource:
    """The metrics and documents of the node that a slab belongs to."""

    def __init__(self, slab: Slab, identity: NodeIdentity, view: ClusterView) -> None:
        self.view = view
        self._slab = slab
        self._identity = identity
        self._window = HistogramWindow()
        self._processes = ProcessTable()
        self._hostname = socket.gethostname()

    def now_ns(self) -> int:
        """The clock of the heartbeats."""
        return time.monotonic_ns()

    def figures(self) -> NodeMetrics:
        return read_node(self._slab, self._identity)

    def tick(self) -> None:
        """Sample the histograms if a sample is due. Call this once a second."""
        now_s = time.monotonic()
        if self._window.wants(now_s):
            self._window.take(now_s, read_histograms(self._slab))

    def forget_histograms(self) -> None:
        self._window.forget(time.monotonic(), read_histograms(self._slab))

    def info(self) -> dict[str, Any]:
        node = self.figures()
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

    def metrics(self) -> tuple[bytes, str]:
        from dynomite_mp.metrics import prometheus as metrics  # several MB that a node without a scraper need not have

        node = self.figures()
        given = metrics.MetricsInput(
            node, read_histograms(self._slab), self._system(node), CLASS_OF_COMMAND, self.now_ns()
        )
        if data_dir := self._slab.identity.get("data_dir"):
            given = replace(given, last_backup_s=last_backup.read(Path(data_dir)), now_s=time.time())
        return metrics.metrics_text(given), metrics.CONTENT_TYPE

    def _system(self, node: NodeMetrics) -> dict[int, SystemMetrics]:
        now_s = time.monotonic()
        self._processes.keep_only({process.pid for process in node.processes})
        read = {process.pid: self._processes.read(process.pid, process.role, now_s) for process in node.processes}
        return {pid: figures for pid, figures in read.items() if figures is not None}
