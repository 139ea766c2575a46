"""Deletes the keys and logs that a node no longer needs after a change, whether that has switched or was aborted.

    await all members --> send keys again that their new shard has lost (last_copies.py) --> delete

Only a node that has served the keys takes the first two steps. A Cleanup lives as long as its datastore connection
and its map.

Invariants:
- a node deletes keys that it has served only after every member has reported that its new replicas are in sync,
  apart from members that the operator has declared lost;
- it deletes a page of keys only while it hears a replica that has them, is in sync, and has lost no writes that no
  operator has given up. No stored state replaces that report, because the node may be a restored copy.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.log.shards import is_configured
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.intake import NAME, delete_keys, deletion_ms, new_record
from dynomite_mp.replication.moves.last_copies import Holders, LastCopies
from dynomite_mp.replication.moves.merging import Sender, leaders_of
from dynomite_mp.replication.moves.ports import MapStore, MoveHost
from dynomite_mp.replication.moves.ranges import EVERYTHING, without

log = logging.getLogger("dynomite_mp.io")


def former_shards(host: MoveHost, cluster_map: ClusterMap, me: str) -> list[str]:
    """Return the shards that have files at this node and are not in that map."""
    layout = cluster_map.layout
    current = {shard.name for shard in layout.shards[layout.nodes[me].dc]} if me in layout.nodes else set()
    return [name for name in host.shards_on_disk() if name not in current]


class Cleanup:
    """`new_sender()` makes the sender for one shard's lost keys."""

    def __init__(
        self, host: MoveHost, store: MapStore, cluster_map: ClusterMap, new_sender: Callable[[], Sender]
    ) -> None:
        self._host = host
        self._store = store
        self._map = cluster_map
        self._new_sender = new_sender
        self._scan: tuple[Datastore, int] | None = None  # with the cursor
        self._now_ms = self._page_ms = 0.0
        self.returning: LastCopies | None = None
        self.is_deleting = self.has_deleted = False

    def next_job(
        self, now_ms: float, reports: Mapping[str, Report | None], holders: Holders, *, is_free: bool
    ) -> Job[None] | None:
        """`is_free`: the datastore's connection can take a job."""
        stored, self._now_ms = self._store.stored, now_ms
        self.is_deleting = not stored.awaits_others and not holders.unserved()
        if not stored.awaits_others or self._scan is None:
            is_due = is_free and now_ms >= self._page_ms and (self.is_deleting or self._scan is None)
            return self._step() if is_due else None
        if self.returning is not None and holders.has_lost(self.returning.shard, self.returning.sent):
            self.returning = None
        if (returned := holders.kept_pages()) != stored.returned:
            self._store.save(replace(stored, returned=returned))
            return None
        if self.returning is None and (receiver := holders.next_receiver()):
            self.returning = LastCopies(self._host, *receiver, self._new_sender())
        if self.returning is not None:
            return self._return_keys(self.returning, reports, is_free=is_free)
        if holders.are_in_sync and not holders.unserved():
            self._store.save(replace(stored, awaits_others=False, given=(), returned={}))
        return None

    def _return_keys(
        self, copies: LastCopies, reports: Mapping[str, Report | None], *, is_free: bool
    ) -> Job[None] | None:
        stored, sender = self._store.stored, copies.sender
        sender.send(self._now_ms, list(leaders_of(copies.shard, self._map.layout, reports)))
        if sender.page is not None or not is_free:
            return None
        if not copies.is_done:
            return copies.read_page()
        if self._store.save(replace(stored, returned=copies.added_to(stored.returned))):
            log.warning("shard %s has its moved keys again; %d could not be merged", copies.shard.name, sender.dropped)
            self.returning = None
        return None

    def _step(self) -> Job[None]:
        """Open the datastore, or delete one page. The records and the files go with the last page."""
        host, me = self._host, self._store.stored.id
        ranges = without(self._store.stored.held, self._map.layout.ranges_of(me))
        replicas = list(host.log.replicas.values()) if host.log is not None else []
        if self._scan is None:
            datastore = host.datastore(NAME, ranges)
            if (yield from datastore.open()) is not None and replicas and self._has_new_data_dir():
                return replicas[0].copy.promise(may_be_outdated=True)
            if not self.is_deleting:  # so that a snapshot from this wait shows its leftovers too
                yield from datastore.save(new_record(host))
            self._scan = datastore, 0
            return None
        store, cursor = self._scan
        if ranges:
            cursor = yield from delete_keys(store, new_record(host), cursor, self._map.rate)
            self._scan, self.has_deleted = (store, cursor), True
            self._page_ms = self._now_ms + deletion_ms(self._map.rate)
            if cursor:
                return None
        former = former_shards(host, self._map, me)
        is_outdated = self._store.stored.held == EVERYTHING or not former  # else the files name the old positions
        positions = (yield from store.positions()) if is_outdated else []
        current = {shard.name for shard in self._map.layout.shards_at(me)} if replicas else set()
        yield host.forget([*former, NAME, *(one for one in positions if current and one not in current)])
        host.remove_files(former)
        self._scan = None
        if self._store.save(replace(self._store.stored, held=(), has_leftovers=False)):
            log.info("this node has deleted the keys and logs that it no longer needs")
        return None

    def _has_new_data_dir(self) -> bool:
        """Return whether the data directory is new. The node has then left the shards of its file without a switch, so
        `held` does not name its datastore's leftovers. With a restored map, it has never had those shards."""
        former = former_shards(self._host, self._map, self._store.stored.id)
        return not self._store.stored.held and (not former or any(map(is_configured, former)))
