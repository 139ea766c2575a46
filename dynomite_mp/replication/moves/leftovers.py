"""Deletes the keys that a change has left in a datastore, and sets aside those of a copy that may be the last one.

The move's record names the committed position that the copy of each shard has reached. It is stored in the
transactions that store the keys, so it outlives a restart, an abort and the loss of `data_dir`.

Invariant: a copied key is deleted only if its shard's leader has that position, or after its value is set aside.
The log of an earlier generation has no leader.
"""

import json
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import FIRST_SEQ, TERM
from dynomite_mp.protocol.log.messages import Role, role_of
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.log.entry_log import TERMS_KEPT, UNLIMITED
from dynomite_mp.replication.log.saved_values import existing
from dynomite_mp.replication.log.shards import Shard, datacenter_of
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.merging import reading_time_ms
from dynomite_mp.replication.moves.ports import MoveHost
from dynomite_mp.replication.moves.ranges import EVERYTHING, Ranges, union, without
from dynomite_mp.replication.pager import fitting

log = logging.getLogger("dynomite_mp.io")

NAME: Final = "move"  # of the record of the move's own connection
DELETED_KEYS: Final = {True: 500, False: 4096}  # in one page, by whether the rate is limited
SAVED_KEYS: Final = 256  # the node's clients wait while it writes one page to the file
SCANNED_BYTES: Final = 64  # so much counts each key that a deletion scans

Commit = Sequence[int]
"""The id of a log, a term and a sequence number."""
Copy = tuple[str, Ranges]
"""The full name of its source, and its tokens."""


def full_name(shard: Shard) -> str:
    return f"{datacenter_of(shard.members[0])}/{shard.name}"


def is_missing(shard: Shard, leaders: Iterable[Report], commits: Iterable[Commit]) -> bool:
    """Return whether the shard's latest leader is missing one of those entries."""
    histories = (one.histories.get(shard.name) for one in leaders)
    log_id, terms, oldest = max(filter(None, histories), key=lambda one: (one[0], one[1][-1][TERM]), default=(0, (), 0))
    ends = {term: following for (term, _), (_, following) in pairwise([*terms, (0, UNLIMITED)])}
    # A log that starts anew from a datastore keeps its terms, and adds one that no election has given. It drops the
    # entry of that term, so a term whose first entry remains is that of an isolated leader.
    anew = max((first for term, first in terms if role_of(term) is not Role.LEADER and first < oldest), default=0)

    def is_held(own_id: int, term: int, seq: int) -> bool:
        is_forgotten = len(terms) >= TERMS_KEPT and seq < terms[0][FIRST_SEQ]
        return own_id == log_id and seq >= anew and (seq < ends.get(term, 0) or is_forgotten)

    return bool(terms) and not all(is_held(*commit) for commit in commits)


def _commits_in(record: bytes | None) -> dict[Copy, Commit]:
    """Release 0.3.0 has stored none. With a damaged record, any key may be a copy from an unknown source."""
    if record is None or record == b"move":
        return {}
    try:
        rows = json.loads(record[record.index(b"[") :])
        return {(name, union((first, last) for first, last in ranges)): tuple(commit) for name, ranges, commit in rows}
    except (ValueError, TypeError):
        log.error("the record of the topology change is damaged, so the keys that it has left are set aside")
        return {("", EVERYTHING): (0, 0, 0)}


class Leftovers:
    """One scan of `store`, which has the ranges to delete. `record` is what `store.open` has returned."""

    def __init__(
        self, host: MoveHost, cluster_map: ClusterMap, me: str, store: Datastore, record: bytes | None
    ) -> None:
        self._host = host
        self._map = cluster_map
        self._store = store
        self._began_us = host.wall_us()
        self._shards = {full_name(one): one for own in cluster_map.layout.shards.values() for one in own}
        self.commits = _commits_in(record)
        """A commit is empty if its source has sent nothing, and in a cache."""
        self.forget(cluster_map.layout.ranges_of(me))  # a switch has made those keys its own
        self._cursor = self._saved = 0
        self.is_done = False
        self.due_ms = 0.0
        """When the rate allows the next page."""

    @property
    def record(self) -> bytes:
        """Each connection stores another record, so that a full datastore refuses the delayed writes of an earlier
        one."""
        rows = [(*copy, commit) for copy, commit in self.commits.items()]
        return b"move %d %b" % (self._began_us, json.dumps(rows).encode())

    @property
    def copied(self) -> Ranges:
        return union(*(ranges for _, ranges in self.commits))

    def forget(self, ranges: Ranges) -> None:
        rest = (((name, without(own, ranges)), commit) for (name, own), commit in self.commits.items())
        self.commits = {(name, own): commit for (name, own), commit in rest if own}

    def doubtful(self, heard: Mapping[str, Report | None]) -> Ranges | None:
        """Return the tokens whose copy may have writes that their shard has lost. None: a report is still missing."""
        layout, found = self._map.layout, []
        for (name, ranges), commit in (item for item in self.commits.items() if item[1]):
            if (shard := self._shards.get(name)) is None:
                found.append(ranges)
                continue
            members = [layout.ids[one] for one in shard.members]
            leaders = [report for one in members if (report := heard.get(one)) and shard.name in report.histories]
            living = set(members).difference(self._map.dead, self._map.lost)
            if not (leaders or all((report := heard.get(one)) and report.is_serving for one in living)):
                return None
            if not leaders or is_missing(shard, leaders, [commit]):  # a leader of 0.3.0 does not report its log
                found.append(ranges)
        return union(*found)

    def delete_page(self, now_ms: float, doubtful: Ranges) -> Job[None]:
        store, rate = self._store, self._map.rate
        cursor, keys = yield from store.scan(self._cursor, DELETED_KEYS[rate > 0])
        if doubtful:
            yield from self._set_aside(keys, self._host.keys_in(doubtful))
        if keys:
            yield from store.save(self.record)  # else a delayed deletion could run whenever no move has a record
            yield from store.save(self.record, keys)
        self._cursor, self.is_done = cursor, not cursor
        self.due_ms = now_ms + (1000 * DELETED_KEYS[True] * SCANNED_BYTES / rate if rate else 0.0)
        if self.is_done and self._saved:
            log.error("%d copied keys are set aside, because their shard may have lost writes", self._saved)

    def _set_aside(self, keys: Sequence[bytes], is_doubtful: Callable[[bytes], bool]) -> Job[None]:
        store, left = self._store, list(filter(is_doubtful, keys))
        while left:
            count = yield from fitting(store, left[:SAVED_KEYS])
            values = yield from store.values(left[:count], False, reading_time_ms(self._host, store))
            if writes := existing(store, values):
                self._host.set_aside(writes, True)
            self._saved += count
            del left[:count]
