"""Records this node's events and traffic, once a second, in `data_dir/history`. So they outlive a restart.

Each file has one JSON object per line, and is not synced. A line that cannot be read is skipped.
"""

import json
import logging
from collections import deque
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.metrics import history
from dynomite_mp.metrics.documents import restored
from dynomite_mp.metrics.history import KEPT_S, PERIOD_S, History, Traffic
from dynomite_mp.metrics.report import NodeReport, node_id, report_of, with_traffic
from dynomite_mp.metrics.timeline import Event, Observation, Observer
from dynomite_mp.node import last_backup
from dynomite_mp.workers.admin.backup_service import BackupService
from dynomite_mp.workers.admin.node_source import SlabSource

log = logging.getLogger("dynomite_mp.admin")

EVENTS_MOST: Final = 500

T = TypeVar("T", Event, Traffic)


class Journal(Generic[T]):
    """The last `most` records. The file is rewritten when it has twice as many."""

    def __init__(self, path: Path, kind: type[T], most: int) -> None:
        self.records: deque[T] = deque(maxlen=most)
        self._path = path
        self._most = most
        self._lines = 2 * most  # so the first write drops a line that a crash has cut off
        self._is_failing = False
        try:
            lines = path.read_bytes().splitlines()[-most:] if path.exists() else []
        except OSError as failure:
            log.warning("%s cannot be read: %s", path, failure.strerror)
            return
        for line in lines:
            try:
                record: T | None = restored(kind, json.loads(line))
            except (TypeError, ValueError):
                record = None
            if record is not None and isinstance(record.at_s, int | float):
                self.records.append(record)
            else:
                log.warning("%s has a damaged line, which is skipped", path)

    def add(self, records: Sequence[T]) -> None:
        if not records:
            return
        self.records.extend(records)
        try:
            self._write(records)
            self._is_failing = False
        except OSError as failure:
            if not self._is_failing:
                log.warning("%s cannot be written: %s", self._path, failure.strerror)
            self._is_failing, self._lines = True, 2 * self._most

    def _write(self, records: Sequence[T]) -> None:
        if self._lines < 2 * self._most:
            with self._path.open("a") as file:
                file.write(_text(records))
            self._lines += len(records)
            return
        self._path.parent.mkdir(exist_ok=True)
        write_atomically(self._path, _text(self.records), is_durable=False)
        self._lines = len(self.records)


class Recorder:
    def __init__(self, data_dir: Path, source: SlabSource, backups: BackupService, now_s: float) -> None:
        self._data_dir = data_dir
        self._source = source
        self._backups = backups
        self._events = Journal(data_dir / "history" / "events.jsonl", Event, EVENTS_MOST)
        self._traffic = Journal(data_dir / "history" / "traffic.jsonl", Traffic, KEPT_S // PERIOD_S)
        first = self._observe(now_s)
        report, address = first.report, source.view.topology.local.address
        has_started = all(one.at_s < report.started_at_s for one in self._events.records)  # else only this process has
        if has_started:
            self._events.add([Event(now_s, "node", f"has started, with version {report.version}", address)])
        self._observer = Observer(None if has_started else first)
        self._counted = with_traffic(report, source.latencies())
        self._period = int(now_s // PERIOD_S)
        self._lags_ms = 0, 0

    def history(self) -> History:
        return History(tuple(self._events.records), tuple(self._traffic.records))

    def tick(self, now_s: float) -> None:
        now = self._observe(now_s)
        self._events.add(self._observer.events(node_id(self._source.view.topology.local), now, now_s))
        replica_ms, remote_ms = history.lags_ms(now.report)
        self._lags_ms = max(self._lags_ms[0], replica_ms), max(self._lags_ms[1], remote_ms)
        if (period := int(now_s // PERIOD_S)) != self._period:
            self._end_period(now.report, period)

    def _end_period(self, report: NodeReport, period: int) -> None:
        counted = with_traffic(report, self._source.latencies())
        traffic = history.traffic_between(self._counted, counted, period * PERIOD_S, self._lags_ms)
        self._traffic.add([traffic] if traffic != Traffic(traffic.at_s) else [])
        self._counted, self._period, self._lags_ms = counted, period, (0, 0)

    def _observe(self, now_s: float) -> Observation:
        node, topology = self._source.node_metrics(), self._source.view.topology
        report = report_of(node, topology, self._source.now_ns(), now_s)
        backups: Any = {"backup_progress": self._backups.progress(), "last_backup_s": last_backup.read(self._data_dir)}
        connected = {(peer.host, peer.port) for peer in node.cluster.peers if peer.links_up}
        reached = frozenset(node_id(one) for one in topology.nodes() if (one.host, one.port) in connected)
        members = {node_id(one): one.address for one in topology.nodes()}
        return Observation(replace(report, **backups), members, reached)


def _text(records: Sequence[T]) -> str:
    return "".join(json.dumps(asdict(one), separators=(",", ":")) + "\n" for one in records)
