"""Deletes the keys and logs that a node no longer needs after a change, whether that has switched or was aborted.

    await all members --> send keys again that their new shard has lost (last_copies.py) --> delete

Only a node that has served the keys takes the first two steps. The copy of an aborted change has its own rule
(leftovers.py). A Cleanup lives as long as its datastore connection and its map.

Invariants:
- a node deletes keys that it has served only after every member has reported that its new replicas are in sync,
  apart from members that the operator has declared lost;
- it deletes a page of those keys only while it hears a replica that has them, is in sync, and has lost no writes that
  no operator has given up. No stored state replaces that report, because the node may be a restored copy.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.log.shards import is_configured
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.last_copies import Holders, LastCopies
from dynomite_mp.replication.moves.leftovers import NAME, Leftovers
from dynomite_mp.replication.moves.merging import Sender, leaders_of
from dynomite_mp.replication.moves.ports import MapStore, MoveHost
from dynomite_mp.replication.moves.ranges import EVERYTHING, Ranges, without

log = logging.getLogger("dynomite_mp.io")

LAST_COPIES: Final = "it keeps moved keys that their shard has lost; run `dynomite-mp recover`"
NO_HOLDER: Final = "it keeps other shards' keys until it hears their leader"
RETURNS_KEYS: Final = "it sends moved keys again, because their new shard has lost them"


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
        self._ranges = without(store.stored.held, cluster_map.layout.ranges_of(store.stored.id))
        self._datastore = host.datastore(NAME, self._ranges)
        self._leftovers: Leftovers | None = None  # until the record is read
        self._now_ms = 0.0
        self.returning: LastCopies | None = None
        self.is_deleting = self.has_deleted = False

    def next_job(
        self, now_ms: float, reports: Mapping[str, Report | None], holders: Holders, *, is_free: bool
    ) -> Job[None] | None:
        """`is_free`: the datastore's connection can take a job."""
        stored, leftovers, self._now_ms = self._store.stored, self._leftovers, now_ms
        if leftovers is None:
            return self._open() if is_free else None
        if not stored.awaits_others:
            doubtful = leftovers.doubtful(reports) if self._ranges else ()
            doubtful = None if holders.unserved(leftovers.copied) else doubtful
            self.is_deleting, is_due = doubtful is not None, is_free and now_ms >= leftovers.due_ms
            return self._delete_page(leftovers, doubtful) if is_due and doubtful is not None else None
        if self.returning is not None and holders.has_lost(self.returning.shard, self.returning.sent):
            self.returning = None
        if (returned := holders.kept_pages()) != stored.returned:
            self._store.save(replace(stored, returned=returned))
            return None
        if self.returning is None and (receiver := holders.next_receiver()):
            self.returning = LastCopies(self._host, *receiver, self._new_sender())
        if self.returning is not None:
            return self._return_keys(self.returning, reports, is_free=is_free)
        if holders.are_in_sync and not holders.unserved(leftovers.copied):
            self._store.save(replace(stored, awaits_others=False, given=(), returned={}))
        return None

    def report(self, holders: Holders) -> dict[str, Any]:
        """Return the fields of a Report."""
        if self.returning is not None:
            return {"waits_for": RETURNS_KEYS, "has_last_copies": True, "returns_keys": True}
        awaits_others = self._store.stored.awaits_others
        returns_keys = awaits_others and holders.are_only_copies
        unserved = holders.unserved(self._leftovers.copied) if self._leftovers else ()
        if unserved and holders.are_in_sync and (returns_keys or holders.are_running(unserved)):
            return {"waits_for": LAST_COPIES, "has_last_copies": True, "returns_keys": returns_keys}
        is_waiting = self._leftovers is not None and not (awaits_others or self.is_deleting)
        return {"waits_for": NO_HOLDER if is_waiting else "", "returns_keys": returns_keys}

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

    def _open(self) -> Job[None]:
        record, node = (yield from self._datastore.open()), self._host.log
        if record is not None and node is not None and node.replicas and self._has_new_data_dir():
            next(iter(node.replicas.values())).copy.promise(may_be_outdated=True)
            return
        leftovers = Leftovers(self._host, self._map, self._store.stored.id, self._datastore, record)
        if self._ranges or self._store.stored.awaits_others:  # so that a snapshot from a wait shows its leftovers too
            yield from self._datastore.save(leftovers.record)
        self._leftovers = leftovers

    def _delete_page(self, leftovers: Leftovers, doubtful: Ranges) -> Job[None]:
        """The records and the files go with the last page."""
        host, me = self._host, self._store.stored.id
        if self._ranges and not leftovers.is_done:
            yield from leftovers.delete_page(self._now_ms, doubtful)
            self.has_deleted = True
            if not leftovers.is_done:
                return
        former = former_shards(host, self._map, me)
        is_outdated = self._store.stored.held == EVERYTHING or not former  # else the files name the old positions
        positions = (yield from self._datastore.positions()) if is_outdated else []
        current = {shard.name for shard in self._map.layout.shards_at(me)} if host.log is not None else set()
        yield host.forget([*former, NAME, *(one for one in positions if current and one not in current)])
        host.remove_files(former)
        if self._store.save(replace(self._store.stored, held=(), has_leftovers=False)):
            log.info("this node has deleted the keys and logs that it no longer needs")

    def _has_new_data_dir(self) -> bool:
        """Return whether the data directory is new. The node has then left the shards of its file without a switch, so
        `held` does not name its datastore's leftovers. With a restored map, it has never had those shards."""
        former = former_shards(self._host, self._map, self._store.stored.id)
        return not self._store.stored.held and (not former or any(map(is_configured, former)))
