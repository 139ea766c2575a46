"""Where an empty shard gets its keys.

Invariants:
- it serves no client while a reachable node shows that the keys are at a shard that cannot supply them yet;
- an interrupted full sync continues only from a datacenter that has followed the logs of the copied values. Any other
  source would make a part of the keys pass for a whole copy.

An operator can give the missing keys up. A cache does not wait, because it may miss any item.
"""

from collections.abc import Callable, Collection, Mapping

from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters import old_keys
from dynomite_mp.replication.datacenters.origins import Slot, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.rounds import unknown_origins
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.diagnosis import Choice, Diagnosis
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

Sources = dict[Shipper, RemoteStatus]


def has_part_of_keys(origins: Mapping[int, int]) -> bool:
    return bool(origins.get(slot(Slot.FILL), 0) % 2 and origins.get(slot(Slot.COPIED)))


class FillSources:
    def __init__(self, env: Environment, copy: LocalCopy, positions: Positions, shippers: Collection[Shipper]) -> None:
        self._env, self._copy, self._positions, self._shippers = env, copy, positions, shippers
        self._awaited: list[Shipper] = []
        self._is_cache = copy.datastore.flush_rules is not None
        self.lost: set[str] = set()  # members
        self.accepts_part = self._is_cache
        """Whether an interrupted full sync may continue from any source."""

    def of_datacenters(self, sources: Sources, test: Callable[[Shipper, RemoteStatus], bool]) -> Sources:
        """Return the sources of the datacenters in which every source passes that test."""
        missing = {one.remote.datacenter for one, status in sources.items() if not test(one, status)}
        return {one: status for one, status in sources.items() if one.remote.datacenter not in missing}

    def followers(self, sources: Sources) -> Sources:
        """Return the sources that can replace keys without a position. Only a part of a datacenter may have followed
        the lost log. That part counts if all shards are reachable, and no whole datacenter has followed it."""
        found = {one: status for one, status in sources.items() if self.has_followed(one, status)}
        whole = self.of_datacenters(found, lambda one, _: self.are_all_of(one.remote.datacenter, found))
        return whole if whole or not all(one.status for one in self._shippers) else found

    def are_all_of(self, datacenter: str, sources: Collection[Shipper]) -> bool:
        return all(one in sources for one in self._shippers if one.remote.datacenter == datacenter)

    def has_followed(self, _: Shipper, status: RemoteStatus) -> bool:
        """Return whether it has followed a log that this shard has lost. An empty or outdated shard has not."""
        since = {self._positions.origin, *self._copy.origins}
        return old_keys.followed(status.origins, self._positions.place, since) > 0

    def _has_held_writes(self, status: RemoteStatus) -> bool:
        own, positions = self._copy.origins, self._positions
        return old_keys.has_held_writes(status.origins, positions.place, own, {positions.origin, *own})

    def is_as_new(self, source: Shipper, status: RemoteStatus) -> bool:
        """Return whether the source has all writes that the keys without a position may have."""
        vector = self._positions.shared(source.remote.place, status.origins, source.remote.place)
        return self._has_held_writes(status) and old_keys.has_merged_writes(vector, self._copy.origins)

    def merged_before(self, *, is_chosen: bool) -> dict[int, int]:
        """Return the origins that say which entries the keys may already have, if they stay without a position.

        A source may send its whole log again. The shard then asks for the values, so that no write counts twice. Only
        an operator's choice gives up the shard's unsent writes of those keys."""
        statuses = (one.status for one in self._shippers if one.status and self.has_followed(one, one.status))
        return {slot(Slot.HELD, one.origin): one.sent for one in statuses if is_chosen or self._has_held_writes(one)}

    def best(self, sources: Sources, *, needs_all: bool) -> list[Shipper]:
        """Return the sources of the most complete datacenter."""
        names = [one.remote.datacenter for one in self._shippers]
        own = {name: [one for one in sources if one.remote.datacenter == name] for name in names}
        own = {name: found if self._can_continue(found) else [] for name, found in own.items()}
        best = max(own, key=lambda name: len(own[name]) / names.count(name))
        return own[best] if len(own[best]) == names.count(best) or not (needs_all or self._awaited) else []

    def _can_continue(self, sources: Collection[Shipper]) -> bool:
        if self.accepts_part or not has_part_of_keys(self._copy.origins):
            return True
        places = set(map(place_of, unknown_origins(sources, self._copy.origins, self._positions)))
        return all(self._is_lost(one) for one in self._shippers if one.remote.place in places)

    def _is_lost(self, shipper: Shipper) -> bool:
        return self.lost >= set(shipper.remote.shard.members)

    @property
    def expects_keys(self) -> bool:
        """Whether the keys are at a shard that has no leader, or whose own full sync is unfinished."""
        origins = (one.status.origins for one in self._shippers if one.status and not self._is_cache)
        return bool(self._awaited) or any(map(has_part_of_keys, origins))

    def reconsider(self, sources: Sources, *, is_empty: bool) -> None:
        self._awaited = []
        if is_empty and not self._is_cache:
            is_replaced = any(self.has_followed(*source) for source in sources.items())
            unled = (one for one in self._shippers if not (one.status or self._is_lost(one)))
            self._awaited = [one for one in unled if is_replaced or self._has_reachable_keys(one)]

    def _has_reachable_keys(self, shipper: Shipper) -> bool:
        statuses = (self._env.peers.status_of(one, shipper.remote.shard.name) for one in shipper.remote.shard.members)
        return any(one and (one.remains or (one.log_id and one.position > START)) for one in statuses)

    def choice_between(self, sources: Collection[Shipper]) -> Diagnosis:
        """Offer the choice between keys without a position and the sources that may be missing their writes."""
        reason = "its keys have no position, so they may be older or newer than those of the other datacenters"
        sides = {one.remote.datacenter: one.target.leader for one in sources}
        choices = [Choice(f"the writes that {name} lacks", leader=leader) for name, leader in sides.items()]
        own = "the deletions that either side lacks, and its unsent writes of keys that the others have too"
        return Diagnosis(reason, (), [*choices, Choice(own, leader=self._env.me)])

    def diagnosis(self, away: Collection[Shipper]) -> Diagnosis | None:
        """Say why no full sync is running. `away` are the shards that have been silent for longer than an election."""
        absent = [member for one in away for member in one.remote.shard.members]
        is_partial = has_part_of_keys(self._copy.origins)
        if is_partial and len(away) == len(self._shippers):
            reason = "its full sync from another datacenter is unfinished, and no other datacenter is reachable"
            return Diagnosis(reason, absent, [Choice("the keys that it has not copied", absent)])
        if shards := [one.remote.shard for one in self._awaited if one in away]:
            return self._without_majority(shards)
        if is_partial and all(one.status or one in away for one in self._shippers):
            reason = "its full sync is unfinished, and no reachable datacenter is known to have the keys of its source"
            gives_up = "the keys that it has not copied and that the others lack; a transaction can stay incomplete"
            return Diagnosis(reason, absent, [Choice(gives_up, leader=self._env.me)])
        return None

    def _without_majority(self, shards: Collection[Shard]) -> Diagnosis:
        """There is no choice to give up keys that a reachable replica has. Requests fail over to that one."""
        reason = "it is empty, and the remote shards with its keys have no majority; start or replace their nodes"
        routes = self._env.peers.routes.keys()
        dead = [one for shard in shards if routes.isdisjoint(shard.members) for one in shard.members]
        absent = [one for shard in shards for one in shard.members if one not in routes]
        return Diagnosis(reason, absent, [Choice("the keys that only those nodes have", dead)] if dead else [])
