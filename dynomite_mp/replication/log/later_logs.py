"""Keeps a node that has lost its cluster map from starting a log with the tokens of its file.

Its datastore has the keys and the positions of a later generation. Writes to an earlier log would change those keys
behind those positions, and would be lost when the node learns the map.
"""

from typing import Final

from dynomite_mp.datastore.interface import Datastore, DatastoreTrouble, Job
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.datacenters.origins import is_earlier_shard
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
