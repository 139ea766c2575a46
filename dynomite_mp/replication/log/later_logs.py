"""Keeps a node whose cluster map is lost or old away from the keys of a later generation, which their positions show.

Writes to an earlier log would change those keys behind those positions, and would be lost when the node learns the
map. An earlier change would delete them.
"""

from typing import Final

from dynomite_mp.datastore.interface import Datastore, DatastoreTrouble, Job
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.datacenters.origins import generation_of, is_earlier_shard
from dynomite_mp.replication.log.stored_state import record_in

PROBLEM: Final = "its data is from after a topology change that this node does not know"
ADVICE: Final = (
    "start a node that has the cluster map, or restore cluster-map.json. If no copy is left, see "
    '"The cluster map" in the manual'
)


class LaterLogs:
    def __init__(self, shard: str, datastore: Datastore) -> None:
        self._shard = shard
        self._datastore = datastore
        self._found: list[bytes] = []  # so that a replica that waits scans only once
        self.has_earlier = False
        """The last scan has found the position of an earlier generation."""

    def require_none(self) -> Job[None]:
        """Raise DatastoreTrouble. A log that is only prepared does not count, because its change may be aborted."""
        if not self._found or (yield from self._datastore.missing(self._found)):
            positions = yield from self._datastore.positions()
            self.has_earlier = any(is_earlier_shard(name, self._shard) for name in positions)
            later = {name: record_in(one) for name, one in positions.items() if is_earlier_shard(self._shard, name)}
            self._found = [RESERVED + name.encode() for name, record in later.items() if record and record.seq > 1]
        if self._found:
            raise DatastoreTrouble(PROBLEM, ADVICE)


def map_version_of(shard: str, *, has_started: bool) -> int:
    """Return the version that the map has reached if that shard has a log. A generation is the version with which its
    change has begun, and its log starts after a pause and a switch."""
    generation = generation_of(shard)
    return generation + 2 if generation and has_started else generation


def map_version_at(shard: str, position: bytes) -> int:
    record = record_in(position)
    return map_version_of(shard, has_started=record is not None and record.seq > 1)


class LaterPositions:
    """For a node's part in a change. One scan is enough, because a running node stores no position beyond its map."""

    def __init__(self) -> None:
        self._versions: dict[bytes, int] | None = None  # by key

    def exceed(self, version: int) -> list[bytes]:
        return [key for key, shown in (self._versions or {}).items() if shown > version]

    def allow(self, version: int) -> bool:
        return self._versions is not None and not self.exceed(version)

    def note_none(self) -> None:
        self._versions = {}

    def read(self, datastore: Datastore, version: int) -> Job[None]:
        yield from datastore.open()
        if self._versions is None or (yield from datastore.missing(self.exceed(version))):
            positions = (yield from datastore.positions()).items()
            self._versions = {RESERVED + name.encode(): map_version_at(name, one) for name, one in positions}
