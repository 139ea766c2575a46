"""Where an empty shard gets its keys.

Invariants:
- it serves no client while a reachable node shows that the keys are at a shard that cannot supply them yet;
- an interrupted full sync continues only from a datacenter that can stand in for its former sources. Any other
  source would make a part of the keys pass for a whole copy, or replace newer values. See copied_part.py.

An operator can give the missing keys up. A cache does not wait, because it may miss any item.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters import old_keys
from dynomite_mp.replication.datacenters.copied_part import CopiedPart, floors_beyond, has_part_of_keys
from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.origins import Slot, Sync, remote_origins, slot, sync_of
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.reloads import evicts_more
from dynomite_mp.replication.datacenters.rounds import Round
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.diagnosis import Choice, Diagnosis
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

Sources = dict[Shipper, RemoteStatus]
FILL: Final = slot(Slot.FILL)
PART_COSTS: Final = "; older values may replace its own, deleted keys may return, and a transaction may stay incomplete"


class FillSources:
    def __init__(self, env: Environment, copy: LocalCopy, positions: Positions, shippers: Collection[Shipper]) -> None:
        self._env, self._copy, self._positions, self._shippers = env, copy, positions, shippers
        self._is_cache = copy.datastore.flush_rules is not None
        self._sources: Sources = {}
        self._awaited: list[Shipper] = []  # they have no leader
        self._unfinished: list[Shipper] = []
        self._given_up: set[Shipper] = set()
        self.lost: set[str] = set()  # members

    def of_datacenters(self, sources: Sources, test: Callable[[Shipper, RemoteStatus], bool]) -> Sources:
        """Return the sources of the datacenters in which every source passes that test."""
        missing = {one.remote.datacenter for one, status in sources.items() if not test(one, status)}
        return {one: status for one, status in sources.items() if one.remote.datacenter not in missing}

    def followers(self, sources: Sources) -> Sources:
        """Return the sources that can replace keys without a position. Only a part of a datacenter may have followed
        the lost log. That part counts if all shards are reachable, and no whole datacenter has followed it."""
        found = {one: status for one, status in sources.items() if self.has_followed(one, status)}
        whole = self.of_datacenters(found, lambda one, _: self._are_all_of(one.remote.datacenter, found))
        return whole if whole or not all(one.status for one in self._shippers) else found

    def _are_all_of(self, datacenter: str, sources: Collection[Shipper]) -> bool:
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
        place = source.remote.place
        vector = {**self._positions.shared(place, status.origins, place), status.origin: UNLIMITED}
        return self._has_held_writes(status) and old_keys.has_merged_writes(vector, place, self._copy.origins)

    def merged_before(self, *, is_chosen: bool) -> dict[int, int]:
        """Return the origins that say which entries the keys may already have, if they stay without a position.

        A source may send its whole log again. The shard then asks for the values, so that no write counts twice. Only
        an operator's choice gives up the shard's unsent writes of those keys."""
        statuses = (one.status for one in self._shippers if one.status and self.has_followed(one, one.status))
        return {slot(Slot.HELD, one.origin): one.sent for one in statuses if is_chosen or self._has_held_writes(one)}

    def reconsider(self, sources: Sources, *, is_empty: bool) -> None:
        known = self._awaited  # their keys do not vanish with the node that has shown them
        self._sources, self._awaited, self._unfinished = sources, [], []
        if is_empty and not self._is_cache:
            is_replaced = any(self.has_followed(*source) for source in sources.items())
            others = [one for one in self._shippers if not self._is_given_up(one)]
            leaderless = (one for one in others if not one.status)
            self._awaited = [one for one in leaderless if is_replaced or one in known or self._has_reachable_keys(one)]
            self._unfinished = [one for one in others if one.status and self._holds_keys(one, one.status)]

    @property
    def expects_keys(self) -> bool:
        """Whether some keys are at a shard that has no leader, or whose own full sync is unfinished."""
        return bool(self._awaited or self._unfinished)

    @property
    def are_all_empty(self) -> bool:
        """Whether all shards wait to finish a full sync, and none has copied a key. They would wait for each other."""
        own, others = self._copy.origins, (one.status and one.status.origins for one in self._shippers)
        return all(one and has_part_of_keys(one) and not remote_origins(one) for one in (own, *others))

    def awaits_pages(self, *, is_undecided: bool) -> bool:
        """Return whether to wait for a leader of release 0.3.0, which sends its keys to an empty shard unasked."""
        statuses = (one.status for one in self._shippers if one.status and one.status.first is None)
        return any(is_undecided or sync_of(self._copy.origins, one.origin) is Sync.FILLS for one in statuses)

    def must_finish(self, interrupted: Round | None) -> bool:
        return interrupted is not None and interrupted.mode is Mode.FILLS and not self._is_cache

    def best(self, *, needs_all: bool) -> list[Shipper]:
        """Return the sources of the most complete datacenter."""
        usable = ((share, found) for share, found in self._datacenters() if not self._obstacles(found))
        share, found = next(usable, (0, []))
        expects_other = self._awaited or (needs_all and not all(one.status for one in self._shippers))
        if expects_other and any(evicts_more(self._sources[one], self._copy) for one in found):
            return []  # that one may have the evicted keys
        return found if share == 1 or not (needs_all or self.expects_keys) else []

    def _datacenters(self) -> list[tuple[float, list[Shipper]]]:
        """Return the sources of each datacenter, and their share of its shards. The most complete one comes first.
        Among equal ones, one that evicts comes last, because it may be missing any key."""
        names = [one.remote.datacenter for one in self._shippers]
        own = {name: [one for one in self._sources if one.remote.datacenter == name] for name in names}
        evicts = {one.remote.datacenter: status.eviction for one, status in self._sources.items() if status.eviction}
        shares = {name: len(found) / names.count(name) for name, found in own.items()}
        return [(shares[name], own[name]) for name in sorted(own, key=lambda one: (-shares[one], evicts.get(one, 0)))]

    def _obstacles(self, sources: Collection[Shipper]) -> list[Shipper]:
        """Return the shards whose keys this one has begun to copy, and that these sources cannot stand in for."""
        if self._is_cache or not has_part_of_keys(self._copy.origins):
            return []
        places = CopiedPart(self._copy.origins, self._positions, sources).missing
        places |= {one.remote.place for one in self._untrusted(sources) if self.has_followed(one, self._sources[one])}
        return [one for one in self._shippers if one.remote.place in places and not self._is_given_up(one)]

    def _untrusted(self, sources: Collection[Shipper]) -> list[Shipper]:
        """Return the sources that may not replace the keys with which an interrupted sync began; see old_keys.py."""
        statuses = ((one, self._sources[one]) for one in sources if self._had_old_keys)
        others = ((one, own) for one, own in statuses if slot(Slot.TRUSTED, own.origin) not in self._copy.origins)
        return [one for one, status in others if not (self.has_followed(one, status) and self.is_as_new(one, status))]

    @property
    def _had_old_keys(self) -> bool:
        return self._copy.origins.get(slot(Slot.TRUSTED)) == self._number

    def _holds_keys(self, shipper: Shipper, status: RemoteStatus) -> bool:
        """Return whether that shard needs a full sync, and has old or copied keys that this one owns too."""
        origins, place = status.origins, shipper.remote.place
        if not has_part_of_keys(origins) or old_keys.is_deciding(status):
            return bool(origins.get(FILL, 0) % 2)
        return any(slot(Slot.PAGE, one) in origins for one in self._positions.shared(place, origins, place))

    def _has_reachable_keys(self, shipper: Shipper) -> bool:
        statuses = (self._env.peers.status_of(one, shipper.remote.shard.name) for one in shipper.remote.shard.members)
        return any(one and (one.remains or (one.log_id and one.position > START)) for one in statuses)

    def prepare(self, fill: Round, sources: Sequence[Shipper], *, is_outdated: bool, has_served: bool) -> None:
        """Tell a new full sync which of the shard's keys stay."""
        given_up = filter(self._is_given_up, self._shippers)
        fill.decision = {slot(Slot.GIVEN_UP, one.remote.place): self._number for one in given_up}
        if has_served and not self._copy.origins.get(FILL, 0) % 2:
            fill.decision[slot(Slot.SERVED, self._positions.origin)] = self._positions.last_written
        is_partial = not self._are_all_of(sources[0].remote.datacenter, sources)
        if is_outdated:
            fill.is_partial = is_partial
            fill.decision |= {slot(Slot.TRUSTED, self._sources[one].origin): 1 for one in sources}
            fill.decision[slot(Slot.TRUSTED)] = self._number
        else:
            part = CopiedPart(self._copy.origins, self._positions, sources)
            fill.adding = part.behind | {one.remote.place for one in self._untrusted(sources)}
            fill.keeps_keys = bool(part.missing or fill.adding) or (is_partial and self._had_old_keys)

    def would_undo(self, fill: Round, source: Shipper, seen: Seen) -> bool:
        """Return whether a source's first page shows a rollback, of which its status said nothing yet."""
        place = source.remote.place
        is_unchecked = place not in fill.results and place not in fill.adding
        return is_unchecked and bool(floors_beyond(self._copy.origins, self._positions, place, seen))

    # ---- an operator

    def accept_part(self) -> None:
        """Give up whatever keeps the full sync from continuing with the most complete datacenter."""
        _, sources = self._datacenters()[0]
        self._given_up.update(self._obstacles(sources), self._unfinished)

    def _is_given_up(self, shipper: Shipper) -> bool:
        is_stored = self._copy.origins.get(slot(Slot.GIVEN_UP, shipper.remote.place)) == self._number
        return is_stored or shipper in self._given_up or self.lost >= set(shipper.remote.shard.members)

    @property
    def _number(self) -> int:
        """Slot.FILL during the running full sync, or during the next one."""
        return self._copy.origins.get(FILL, 0) | 1

    def choice_between(self, sources: Collection[Shipper]) -> Diagnosis:
        """Offer the choice between keys without a position and the sources that may be missing their writes."""
        reason = "its keys have no position, so they may be older or newer than those of the other datacenters"
        sides = {one.remote.datacenter: one.target.leader for one in sources}
        choices = [Choice(f"the writes that {name} lacks", leader=leader) for name, leader in sides.items()]
        own = "the deletions that either side lacks, and its unsent writes of keys that the others have too"
        own += PART_COSTS if old_keys.is_part_of_fill(self._copy.origins) else ""
        return Diagnosis(reason, (), [*choices, Choice(own, leader=self._env.me)])

    def diagnosis(self, away: Collection[Shipper], *, is_outdated: bool) -> Diagnosis | None:
        """Say why no full sync is running. `away` are the shards that have been silent for longer than an election."""
        absent = [member for one in away for member in one.remote.shard.members]
        is_partial = has_part_of_keys(self._copy.origins)
        is_unfinished = is_partial or (is_outdated and old_keys.is_part_of_fill(self._copy.origins))
        if is_outdated and away:
            state = "are from an unfinished full sync" if is_unfinished else "may be an old copy"
            reason = f"its keys {state}, and no reachable datacenter has the newer ones"
            gives_up = f"the writes and deletions that its keys lack{PART_COSTS * is_unfinished}"
            return Diagnosis(reason, absent, [Choice(gives_up, absent)])
        if is_partial and len(away) == len(self._shippers):
            reason = "its full sync from another datacenter is unfinished, and no other datacenter is reachable"
            return Diagnosis(reason, absent, [Choice("the keys that it has not copied", absent)])
        if shards := [one.remote.shard for one in self._awaited if one in away]:
            return self._without_majority(shards, is_partial=is_partial)
        if is_unfinished and all(one.status or one in away for one in self._shippers):
            reason = "its full sync is unfinished, and no reachable datacenter is known to have the keys of its source"
            gives_up = f"the keys that neither it nor a serving datacenter has{PART_COSTS}"
            return Diagnosis(reason, absent, [Choice(gives_up, leader=self._env.me)])
        if self._unfinished and not is_partial:
            reason = "it is empty, and a remote shard with its keys has not finished its own full sync"
            return Diagnosis(reason, [one.target.leader for one in self._unfinished], [])
        return None

    def _without_majority(self, shards: Collection[Shard], *, is_partial: bool) -> Diagnosis:
        """There is no choice to give up keys that a reachable replica has. Requests fail over to that one."""
        state, costs = ("its full sync is unfinished", PART_COSTS) if is_partial else ("it is empty", "")
        reason = f"{state}, and the remote shards with its keys have no majority; start or replace their nodes"
        routes = self._env.peers.routes.keys()
        dead = [one for shard in shards if routes.isdisjoint(shard.members) for one in shard.members]
        absent = [one for shard in shards for one in shard.members if one not in routes]
        return Diagnosis(reason, absent, [Choice(f"the keys that only those nodes have{costs}", dead)] if dead else [])
