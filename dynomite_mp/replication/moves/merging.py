"""Takes writes from a node that is no replica to a shard's leader, which merges them as those of a hand-over.

    Sender --Unmerged(one page)--> Merger, at the leader's node --> MERGE requests
           <--Merged, after their commit--

The sender repeats a page until it is answered. The leader merges each request once, by its origin and number.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median_high
from typing import Final

from dynomite_mp.datastore.interface import Datastore
from dynomite_mp.protocol.log.entries import COMMAND, KEYS, TIMESTAMP, WRITES, entry_of, unpack
from dynomite_mp.protocol.log.messages import AT_ANY, AT_MAJORITY, MERGE, VALUES, Replies, Requests
from dynomite_mp.protocol.log.moves import Merged, Report, Unmerged, UnmergedEntry
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.datacenters.marks import FLOOR_KEY
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.merges import additions
from dynomite_mp.replication.log.ports import Change, Limits
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.cluster_map import Layout, MapNode
from dynomite_mp.replication.moves.ports import MoveHost

log = logging.getLogger("dynomite_mp.io")

AGAIN_MOST: Final = 16  # silences between two attempts


def leaders_of(shard: Shard, layout: Layout, reports: Mapping[str, Report | None]) -> dict[MapNode, Report]:
    """Return the replicas that last reported to lead that shard. One of them may have died since."""
    own = {layout.nodes[one]: reports.get(one) for one in map(layout.ids.__getitem__, shard.members)}
    return {node: report for node, report in own.items() if report is not None and shard.name in report.led}


def reading_time_ms(host: MoveHost, store: Datastore) -> int:
    """Return the time from which the values of a page count their deadlines.

    memcached reports only the time that is left, and the leader reads a deadline by the clock of most nodes.
    """
    skews_us = host.log.clock_skews_us() if host.log is not None and store.counts_by_node_clock else {}
    return (host.wall_us() - median_high([0, *skews_us.values()])) // 1000


def first_clock(entries: EntryLog) -> int:
    """Return the clock of the log's oldest entry, or 0 if it has none."""
    return next((entry_of(one).clock for one in entries.read(entries.first, 0)), 0)


def first_named_clock(entries: EntryLog, after: int) -> int:
    """Return the clock of the oldest entry whose keys the log or the table has. `after` is the entry before it."""
    if after + 1 >= entries.first:
        return first_clock(entries)
    return entries.changes.get([FLOOR_KEY]).get(FLOOR_KEY, Change(0, 0)).timestamp


def serving_leader(replica: Replica) -> Leader | None:
    role = replica.role
    return role if isinstance(role, Leader) and role.is_elected and role.readable else None


class Sender:
    """Has one page in flight."""

    def __init__(self, limits: Limits, send: Callable[[MapNode, Unmerged], None]) -> None:
        self._limits = limits
        self._send = send
        self.page: Unmerged | None = None
        self.dropped = 0
        """The keys that no merge rule could take, or that the leader's datastore has refused."""
        self.unmerged: set[bytes] = set()
        """Their names."""
        self.commits: dict[tuple[int, int], int] = {}
        """The last entry with a page, by the id of its log and its term."""
        self._sent_ms, self._attempts = 0.0, 0

    def take(self, page: Unmerged) -> None:
        self.page, self._attempts = page, 0

    def send(self, now_ms: float, leaders: Sequence[MapNode]) -> None:
        again_ms = self._limits.silence_ms * min(2**self._attempts, AGAIN_MOST)
        if self.page is not None and leaders and (not self._attempts or now_ms > self._sent_ms + again_ms):
            self._sent_ms, self._attempts = now_ms, min(self._attempts + 1, AGAIN_MOST)
            for node in leaders:
                self._send(node, self.page)

    def on_merged(self, merged: Merged) -> None:
        if self.page is not None and self.page.number == merged.number:
            self.page, self.dropped = None, self.dropped + merged.dropped
            self.unmerged.update(merged.keys)
            log_id, term, seq = merged.commit
            self.commits[log_id, term] = seq


@dataclass(slots=True)
class Waiting:
    page: Unmerged
    leader: Leader
    copy: LocalCopy
    requests: set[tuple[int, int]]
    """The origin and the number of each that is not answered."""
    level: int
    dropped: set[bytes]


class Merger:
    """`send(address, message)` is best effort."""

    def __init__(self, host: MoveHost, send: Callable[[str, Merged], None]) -> None:
        self._host = host
        self._send = send
        self._waiting: dict[str, Waiting] = {}  # by the sender's address

    @property
    def is_waiting(self) -> bool:
        return any(one.requests for one in self._waiting.values())

    def on_page(self, address: str, page: Unmerged) -> None:
        node = self._host.log
        replica = node.replicas.get(page.shard) if node is not None else None
        if node is None or replica is None or (leader := serving_leader(replica)) is None:
            return
        copy = replica.copy
        replica.source.retain(address, copy.log.first)
        # The rest of a majority may be declared lost. The sender of older values notices if the log loses them.
        living = len(replica.shard.members) - len(copy.ballot.decision.lost)
        level = AT_ANY if page.are_older and living < replica.shard.majority else AT_MAJORITY
        known = self._waiting.get(address)
        if known and known.requests and (known.page.number, known.leader, known.level) == (page.number, leader, level):
            return
        dropped = known.dropped if known and known.page.number == page.number else set()
        requested = {(origin, number) for origin, number, *_ in page.entries}
        self._waiting[address] = Waiting(page, leader, copy, requested, level, dropped)
        for entry in page.entries:
            origin, *_ = entry
            node.other_origins[origin] = self._on_replies
            requests = Requests(leader.term, origin, 0, [_request(copy, page, entry, level)])
            replica.on_message(leader.in_sync[0], requests)

    def _on_replies(self, message: Replies) -> None:
        for address, waiting in list(self._waiting.items()):
            for number, reply in message.replies:
                if (message.origin, number) in waiting.requests:
                    waiting.requests.remove((message.origin, number))
                    waiting.dropped.update(unpack(reply) if reply else ())
                    if not waiting.requests:
                        self._finish(address, waiting)

    def _finish(self, address: str, waiting: Waiting) -> None:
        """Set aside the writes that could not be merged. If that fails, the sender repeats the page. Their keys stay in
        `waiting`, because the reply to a repeated request may not name them."""
        page, copy, node = waiting.page, waiting.copy, self._host.log
        writes = (write for _, _, operations, *_ in page.entries for one in operations for write in one[WRITES])
        dropped = [write for write in writes if write[COMMAND] and not waiting.dropped.isdisjoint(write[KEYS])]
        try:
            if dropped and node is not None:
                node.set_aside(dropped, are_conflicts=True)
        except OSError as failure:
            log.error("writes that cannot be merged cannot be saved: %s; check the disk of data_dir", failure.strerror)
            return
        del self._waiting[address]
        commit = copy.ballot.log_id, *copy.log.position_at(copy.log.last if waiting.level == AT_ANY else copy.commit)
        self._send(address, Merged(page.number, len(waiting.dropped), commit, sorted(waiting.dropped)))


def _request(copy: LocalCopy, page: Unmerged, entry: UnmergedEntry, level: int) -> Request:
    """Build the merge request for an entry. Older values go underneath the shard's writes only if it knows all of
    those. Otherwise its keys stay, and the values that differ from them are set aside.

    Other writes meet only the history that the shard still has, if that reaches back to their time. Otherwise they meet
    the whole log, so that the missing part does not count as "not written"."""
    _, number, operations, present, lifetimes = entry
    known_after, empty_at = copy.log.known_after, copy.ballot.empty_at
    if not page.are_older:
        is_known = 0 < first_named_clock(copy.log, known_after) <= min(one[TIMESTAMP] for one in operations)
        since = max(known_after, 1) if is_known else 1
        whole = [write[KEYS][0] for one in operations for write in one[WRITES]] if page.are_values else []
        return Request(number, MERGE, level, 0, (page.source, operations, present, lifetimes, whole), since, 0)
    if 0 < empty_at >= known_after:
        return Request(number, MERGE, level, 0, (page.source, operations, present), empty_at, 0)
    writes = [write for operation in operations for write in operation[WRITES]]
    payload = additions(copy.datastore, page.source + 1, writes, compares=True)
    return Request(number, VALUES, level, 0, payload, copy.log.last, 0)
