"""The change log of a backup: each source's replication stream, stored in segments, for point-in-time restore.

    NAME/changes/FILE/START-END-FIRST-LAST.gz     a line of JSON with the marks, then the stream from START to END
    NAME/changes/FILE/current-until-TIME          empty; after this time, the source may have been missing keys
    NAME/changes/FILE/most-keys-COUNT             empty; the source has grown to this many keys

A mark is a time and the datastore's replication offset, read just before that time. So a restore that stops at a mark
has no write from after it, and never half of a transaction. All marks come from this machine's clock. FIRST and LAST
are the times of a segment's first and last mark, or 0 if it has none.

A source that is partitioned, or whose keys have moved, goes on giving marks until the next check finds that out. So a
failed check ends the span at the last check that passed. A node needs a moment to notice that its datastore has lost
keys, so a full sync ends the span one check earlier.
"""

import contextlib
import json
import re
import threading
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from dynomite_mp.backup.cluster import Access, Cluster, Member, Report
from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.create import CreateOptions, Creation, doubts, has_other_tokens, objections, record_time
from dynomite_mp.backup.currency import has_begun_sync
from dynomite_mp.backup.location import Location
from dynomite_mp.backup.manifest import LAST_MS, BackupFile, Manifest, joined, parsed
from dynomite_mp.backup.progress import Progress, now_ms, time_text
from dynomite_mp.backup.rdb_file import compressed, decompressed
from dynomite_mp.backup.replica import RECONNECT_S, Replica
from dynomite_mp.backup.servers import RedisServer
from dynomite_mp.errors import BackupError

MARK_S: Final = 0.1
SEGMENT_BYTES: Final = 16 << 20
SEGMENT_MOST_BYTES: Final = 2 * SEGMENT_BYTES  # with its marks, and the last read that filled it
RECONNECTS: Final = 5  # then another rack is a better source
LAST_MARK_S: Final = 5.0
WATCH_S: Final = 5.0
SEGMENT: Final = re.compile(r"changes/(\d+)/(\d{1,19})-(\d{1,19})-(\d{1,14})-(\d{1,14})\.gz")
CURRENT_UNTIL: Final = re.compile(r"changes/\d+/current-until-(\d{1,14})")
MOST_KEYS: Final = re.compile(r"changes/\d+/most-keys-(\d{1,19})")
NOTED_GROWTH: Final = 1.1


class Mark(NamedTuple):
    unix_ms: int
    offset: int


@dataclass(frozen=True, slots=True, order=True)
class Segment:
    start: int
    end: int
    first_ms: int
    last_ms: int
    path: str


def _folder(manifest: Manifest, file: BackupFile) -> str:
    return f"{manifest.name}/changes/{file.name.partition('-')[0]}"


class ChangeLog:
    """The stored segments of one file, up to the first gap."""

    def __init__(self, location: Location, manifest: Manifest, file: BackupFile) -> None:
        self._location, self._file = location, file
        stored = [one.path for one in location.objects(_folder(manifest, file))]
        ends = (CURRENT_UNTIL.fullmatch(path.partition("/")[2]) for path in stored)
        self.current_until_ms = min((int(end[1]) for end in ends if end), default=LAST_MS)
        counts = (MOST_KEYS.fullmatch(path.partition("/")[2]) for path in stored)
        self.most_keys = max([sum(file.keys.values()), *(int(count[1]) for count in counts if count)])
        matches = ((SEGMENT.fullmatch(path.partition("/")[2]), path) for path in stored)
        self.segments: list[Segment] = []
        self.gap = ""
        for segment in sorted(Segment(int(m[2]), int(m[3]), int(m[4]), int(m[5]), path) for m, path in matches if m):
            if segment.start != (self.segments[-1].end if self.segments else file.offset):
                self.gap = f"the segment before {location.url}/{segment.path} is missing"
                break
            self.segments.append(segment)

    def read(self, segment: Segment) -> tuple[list[Mark], bytes]:
        name = f"{self._location.url}/{segment.path}"
        try:
            data = joined(decompressed(name, self._location.read(segment.path)), SEGMENT_MOST_BYTES)
            line, _, stream = data.partition(b"\n")
            head = parsed(line)
            if (head["file"], head["start"], len(stream)) != (
                self._file.name,
                segment.start,
                segment.end - segment.start,
            ):
                raise ValueError
            marks = [Mark(int(ms), int(offset)) for ms, offset in head["marks"]]
            if segment.first_ms != (marks[0].unix_ms if marks else 0):
                raise ValueError
            return marks, stream
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
            raise BackupError(f"{name} is damaged or belongs to another backup") from None

    def check(self) -> None:
        """Raise BackupError if a segment is damaged or missing."""
        for segment in self.segments:
            self.read(segment)
        if self.gap:
            raise BackupError(f"the change log is incomplete: {self.gap}", "later times cannot be restored")

    def mark_at(self, unix_ms: int) -> Mark:
        """Return the last mark that is not after this time, which must be within the span."""
        segment = max((one for one in self.segments if 0 < one.first_ms <= unix_ms), key=lambda one: one.first_ms)
        return max(mark for mark in self.read(segment)[0] if mark.unix_ms <= unix_ms)

    def stream_until(self, offset: int) -> Iterator[bytes]:
        for segment in self.segments:
            if segment.start < min(offset, segment.end):
                yield self.read(segment)[1][: offset - segment.start]


def span_of(location: Location, manifest: Manifest, *, allows_stale: bool = False) -> tuple[int, int] | None:
    """Return the first and the last time that can be restored."""
    if not manifest.follow_interval_s:
        return None
    logs = [ChangeLog(location, manifest, file) for file in manifest.files]
    marked = [[one for one in log.segments if one.first_ms] for log in logs]
    if not all(marked):
        return None
    first_ms, last_ms = max(one[0].first_ms for one in marked), min(one[-1].last_ms for one in marked)
    if not allows_stale:
        last_ms = min(last_ms, *(log.current_until_ms for log in logs))
    return (first_ms, last_ms) if first_ms <= last_ms else None


class _Recorder(threading.Thread):
    """Stores the stream of one source until `stopping` is set, or until it fails with `error`."""

    def __init__(self, cluster: Cluster, location: Location, manifest: Manifest, file: BackupFile,
                 member: Member, replica: Replica) -> None:  # fmt: skip
        super().__init__(daemon=True)
        self.member = member
        self.stopping = threading.Event()
        self.error: BackupError | None = None
        self.stored_ms = 0
        self.stored_bytes = 0
        self._cluster, self._location, self._manifest, self._file = cluster, location, manifest, file
        self._replica = replica
        self._stream = bytearray()
        self._marks = deque[Mark]()
        self._most_keys = self._stored_keys = sum(file.keys.values())

    def run(self) -> None:
        try:
            failures = 0
            while not self.stopping.is_set():
                before_ms = self.stored_ms
                try:
                    self._record(is_resumed=failures > 0)
                except Unavailable:
                    self._store()
                    failures = 1 if self.stored_ms > before_ms else failures + 1
                    if failures > RECONNECTS:
                        raise
                    self.stopping.wait(RECONNECT_S)
        except BackupError as error:
            self.error = error
        finally:
            self._replica.connection.close()

    def _record(self, *, is_resumed: bool) -> None:
        with contextlib.ExitStack() as stack:
            if is_resumed:
                self._replica.connection = self._cluster.open_datastore(self.member)
            replica = self._replica
            stack.enter_context(replica.connection)
            if is_resumed:
                replica.resume(replica.replication_id, replica.offset)
            server = RedisServer(stack.enter_context(self._cluster.open_datastore(self.member)))
            store_s = 0.0
            while True:
                is_last = self.stopping.is_set()
                offset = server.offset()
                self._marks.append(Mark(now_ms() + 1, offset))
                self._most_keys = max(self._most_keys, sum(server.sizes().values()))
                until_s = time.monotonic() + (LAST_MARK_S if is_last else MARK_S)
                while (left_s := until_s - time.monotonic()) > 0 and not (is_last and replica.offset >= offset):
                    self._stream += replica.receive(min(left_s, MARK_S))
                    if len(self._stream) >= SEGMENT_BYTES:
                        self._store()
                if (is_last or time.monotonic() >= store_s) and self._store():
                    store_s = time.monotonic() + self._manifest.follow_interval_s
                if is_last:
                    return

    def _store(self) -> bool:
        """Store what has been received, with the marks that it has reached. Return whether there were any."""
        end, marks = self._replica.offset, []
        while self._marks and self._marks[0].offset <= end:
            marks.append(self._marks.popleft())
        if self._most_keys > self._stored_keys * NOTED_GROWTH + 1:  # the datastore also has a key for its position
            self._location.write(f"{_folder(self._manifest, self._file)}/most-keys-{self._most_keys}", [b""])
            self._stored_keys = self._most_keys
        if marks or self._stream:
            start, times = end - len(self._stream), (marks[0].unix_ms, marks[-1].unix_ms) if marks else (0, 0)
            head = json.dumps({"file": self._file.name, "start": start, "marks": marks}).encode() + b"\n"
            path = f"{_folder(self._manifest, self._file)}/{start}-{end}-{times[0]}-{times[1]}.gz"
            self._location.create(path, b"".join(compressed([head, bytes(self._stream)])))
            self.stored_ms, self.stored_bytes = times[1] or self.stored_ms, end - self._file.offset
            self._stream.clear()
        return bool(marks)


class ContinuousBackup:
    """Takes a backup and records its change log. When the log cannot go on, it takes the next backup."""

    def __init__(self, access: Access, location: Location, options: CreateOptions, progress: Progress) -> None:
        self.manifests: list[Manifest] = []
        self._cluster = Cluster(access)
        self._location, self._options, self._progress = location, options, progress
        self._recorders: list[_Recorder] = []
        self._current_ms = 0  # when the last check began that the sources have passed
        self._earlier_ms = 0  # the same for the check before it
        self._reports: dict[Member, Report] = {}  # of the sources, from before their snapshots

    def run(self, stopping: threading.Event, base_interval_s: float) -> None:
        try:
            self._take_base(self._options)
            while reason := self._watch(stopping, base_interval_s):
                self._progress.note(f"taking a new backup after {self.manifests[-1].name}, because {reason}")
                while not (stopping.is_set() or self._has_new_base()):
                    stopping.wait(WATCH_S)
                    self._check_if_recording()
            self._check_if_recording()
        finally:
            self._stop_recorders()
        if error := next((recorder.error for recorder in self._recorders if recorder.error), None):
            raise error

    def _has_new_base(self) -> bool:
        try:
            self._cluster = self._cluster.rediscovered()
            self._take_base(replace(self._options, name=None))
        except BackupError as error:
            self._progress.note(f"the backup failed and is tried again: {error}")
            return False
        return True

    def _take_base(self, options: CreateOptions) -> None:
        began_ms = now_ms()  # by the clock of the marks
        creation = Creation(self._cluster, self._location, options, self._progress)
        manifest = creation.run()
        recorders = [
            _Recorder(self._cluster, self._location, manifest, file, *creation.replicas[file.name])
            for file in manifest.files
        ]
        for recorder in recorders:
            recorder.start()
        try:
            self._check_if_recording()
        finally:
            self._stop_recorders()  # only now, so that the spans of the two backups meet
            self._recorders, self._reports = recorders, creation.reports
            self._earlier_ms = self._current_ms = began_ms
            self.manifests.append(manifest)
        record_time(self._cluster, manifest.started_ms, self._progress)

    def _stop_recorders(self) -> None:
        for recorder in self._recorders:
            recorder.stopping.set()
        for recorder in self._recorders:
            recorder.join()

    def _watch(self, stopping: threading.Event, base_interval_s: float) -> str:
        """Return why a new backup is needed, or "" when the command is to stop."""
        manifest, counted_bytes, checked_s = self.manifests[-1], 0, time.monotonic()
        self._progress.begin("recording changes", unit="bytes")
        while not stopping.wait(MARK_S):
            stored_bytes = sum(recorder.stored_bytes for recorder in self._recorders)
            stored_ms = min(recorder.stored_ms for recorder in self._recorders)
            self._progress.advance(stored_bytes - counted_bytes)
            counted_bytes = stored_bytes
            self._progress.details = {"lag_s": round((now_ms() - stored_ms) / 1000, 1)} if stored_ms else {}
            if self._cluster.now_ms() > manifest.started_ms + base_interval_s * 1000:
                return f"that one is of {time_text(manifest.started_ms)}"
            reason = next((str(one.error) for one in self._recorders if not one.is_alive()), "")
            if reason or time.monotonic() >= checked_s + WATCH_S:
                checked_s, objection = time.monotonic(), self._check()
                reason = reason or objection
                if stored_ms and not reason:
                    record_time(self._cluster, self._cluster.now_ms() - (now_ms() - stored_ms), self._progress)
            if reason:
                self._stop_recorders()
                return reason
        return ""

    def _check_if_recording(self) -> None:
        if any(recorder.is_alive() for recorder in self._recorders) and self._check():
            self._stop_recorders()

    def _check(self) -> str:
        """Return why the change log cannot go on, or "". End its span if the last marks may be missing keys."""
        manifest, began_ms, reports = self.manifests[-1], now_ms(), self._cluster.reports()
        answered = {member: report for member, report in reports.items() if isinstance(report, dict)}
        if any(has_other_tokens(manifest, report) for report in answered.values()):
            self._end_span(manifest, self._current_ms)
            return "the topology has changed"
        sources = [recorder.member for recorder in self._recorders]
        for member in () if self._options.allows_stale else sources:
            if has_begun_sync(self._reports[member], answered.get(member, {})):
                self._end_span(manifest, self._earlier_ms)
                return f"{member.address} has begun a full sync"
        found = {} if self._options.allows_stale else doubts(self._cluster, sources) | objections(reports)
        if not (stale := [member for member in sources if member in found]):
            self._earlier_ms, self._current_ms = self._current_ms, began_ms
            return ""
        if not answered.keys().isdisjoint(stale):  # a node that is gone has given no more marks
            self._end_span(manifest, self._current_ms)
        return f"{stale[0].address} is stale: {found[stale[0]]}"

    def _end_span(self, manifest: Manifest, until_ms: int) -> None:
        try:
            self._location.write(f"{_folder(manifest, manifest.files[0])}/current-until-{until_ms}", [b""])
        except BackupError as error:
            self._progress.note(f"{manifest.name} may be stale after {time_text(until_ms)}: {error}")
