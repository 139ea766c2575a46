"""One node's part in the cluster map and its changes, as a state machine without I/O.

    on_frame, on_link, order, LocalSteps.on_*     take note
    act                                           acts; after every event, and every `tick_ms`

Nodes tell each other in reports what they have done about their version of the map. A node with a later version
answers with that map. The first voter that can be heard is the driver: it proposes the next version when the reports
allow it. The driver has no state of its own, so any other voter can take over, and two drivers do no harm.
"""

import logging
import math
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any, Final

from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.topology import Topology
from dynomite_mp.protocol.log.moves import (
    Abstention,
    Accept,
    Decided,
    Declined,
    Envelope,
    Merged,
    PartReceipt,
    Prepare,
    Promise,
    Pull,
    Pulled,
    PulledPart,
    Report,
    Unmerged,
    frame_of,
    opened,
)
from dynomite_mp.replication.log.peers import REMOTE_SILENCES
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.shards import member_of
from dynomite_mp.replication.moves.agreement import Proposal, accepting
from dynomite_mp.replication.moves.answers import Answers
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode, described
from dynomite_mp.replication.moves.exclusion import Exclusion
from dynomite_mp.replication.moves.last_copies import with_copies
from dynomite_mp.replication.moves.local_steps import LocalSteps
from dynomite_mp.replication.moves.merging import Merger
from dynomite_mp.replication.moves.pauses import next_map, pause_obstacles, unheard
from dynomite_mp.replication.moves.pinning import differing, outnumbering, rings_of, unknown_racks, unsafe_racks
from dynomite_mp.replication.moves.ports import MapStore, MoveHost, OldWritesStep, Stored
from dynomite_mp.replication.moves.ranges import union, without
from dynomite_mp.replication.moves.restored_files import has_copied_files, note_missed_switch

log = logging.getLogger("dynomite_mp.io")

PAUSED_TICK_MS, WORKING_TICK_MS, WAITING_TICK_MS, IDLE_TICK_MS = 2, 10, 50, 1000
IDLE_REPORT_MS: Final = 5000
OUTSIDER_MS: Final = 4 * IDLE_TICK_MS  # so long a node that is no member is listed after its last report
PAUSE_SILENCES: Final = 2  # the longest pause, and the time after which a node counts as absent
OF_COPIES: Final = (Pull, Pulled, Declined, PulledPart, PartReceipt, Unmerged, Merged)


class Mover:
    """`configured` are the nodes that count until there is a map. `contacts` are the addresses of the setting `join`.

    `on_other` gets the messages that are not for the state machine.
    """

    def __init__(
        self, host: MoveHost, limits: Limits, store: MapStore, configured: Topology, contacts: Sequence[str] = ()
    ) -> None:
        self._host = host
        self._limits = limits
        self.store = store
        self._contacts = contacts
        self.steps = LocalSteps(host, limits, store, self._send_to, self.hears)
        self._answers = Answers(host, limits, self.send)
        self.merger = Merger(host, self.send)
        self.reports: dict[str, Report] = {}  # on the present map, by id
        self._outsiders: dict[str, tuple[Report, float]] = {}  # by address
        self._heard_ms: dict[str, float] = {}
        self._own: deque[Any] = deque()
        self._sent: Report | None = None
        self._proposal: Proposal | None = None
        self._ordered: ClusterMap | None = None
        self._dead: Collection[str] = ()  # until a map has them
        self._now_ms = self._since_ms = host.monotonic_us() / 1000
        self._reported_ms = self._proposed_ms = self._propose_ms = -math.inf
        self._highest = 0  # of the epochs of proposals
        self._has_voted = False  # since this start
        self.unmapped: dict[str, Report] = {}  # while there is no map, by address
        self.exclusion = Exclusion()
        self._unlisted: dict[str, tuple[str, float]] = {}  # by id: the address and the last report; see `unlisted`
        self._unanswered: set[str] = set()  # the addresses of peers that have not reported on their connection
        self.was_removed = False
        self.last_pause = ""
        """If the last pause has ended without a switch: a node that it waited for, and why."""
        self.on_other: Callable[[Envelope, Any], None] = lambda _envelope, _message: None
        self.configure(configured)

    def configure(self, topology: Topology) -> None:
        self._local = topology.local
        self._configured = ClusterMap.of_topology(topology)
        self._rings = rings_of(self._configured.layout) if not self._contacts else {}
        self.exclusion.configure(self._configured, self._local.dc, self._local.rack)

    # ---- who it is

    @property
    def map(self) -> ClusterMap:
        return self.store.stored.map or self._configured

    @property
    def id(self) -> str:
        if self.store.stored.map is not None:
            return self.store.stored.id
        return member_of(self._local) if self.is_member else ""

    @property
    def is_member(self) -> bool:
        stored = self.store.stored
        if stored.map is not None:
            return stored.id in stored.map.voters
        if self._contacts or self.excluding or self.omitted or self.unsafe_racks:
            return False
        # A node gives way to a majority, and without keys also to one node that has some.
        contradicting, peers = self.contradicting, len(self._peers_reports())
        pinned = sum(self.unmapped[address].is_pinned for address in contradicting)
        return 2 * pinned <= peers + 1 if stored.pinned else not pinned and 2 * len(contradicting) <= peers

    @property
    def is_confirmed(self) -> bool:
        """Without a map: whether it has peers, and all of them route by the same tokens."""
        return 0 < len(self._peers_reports()) == len(self._configured.nodes) - 1 and not self.contradicting

    def _peers_reports(self) -> dict[str, Report]:
        ids = self._configured.ids
        return {address: report for address, report in self.unmapped.items() if address in ids}

    @property
    def contradicting(self) -> list[str]:
        """Without a map: the addresses of the peers that route by other tokens."""
        return [address for address, report in self._peers_reports().items() if differing(self._rings, report.rings)]

    @property
    def excluding(self) -> set[str]:
        """Without a map: the addresses of peers that have keys, and cannot give them to this node's rack yet."""
        return self.exclusion.peers

    @property
    def omitted(self) -> list[str]:
        """Without a map: the nodes or racks that its seeds omit, if they could serve its keys without it."""
        if self.store.stored.pinned:
            return outnumbering(self.map.layout, self._local.dc, running) if (running := self.unlisted) else []
        return [] if self.map.version else self.unlisted or unknown_racks(self.map.layout, self._peers_reports())

    @property
    def unsafe_racks(self) -> list[str]:
        """Without a map: the racks that its seeds add to those of its peers, if that allows two leaders."""
        is_pinned, reports = bool(self.store.stored.pinned), {} if self.map.version else self._peers_reports()
        return unsafe_racks(self.map.layout, self._local, reports, is_pinned=is_pinned) if reports else []

    @property
    def unlisted(self) -> list[str]:
        """Without a map: the ids of the running nodes with keys that list this one, and that its seeds may omit."""
        if self.map.version or self._contacts:
            return []
        since_ms, heard = self._now_ms - OUTSIDER_MS, self._unlisted.items()
        return [one for one, (address, at_ms) in heard if at_ms > since_ms and self.unmapped[address].is_pinned]

    @property
    def is_map_fresh(self) -> bool:
        """Whether reports on the present map may still be on their way."""
        return bool(self.map.version) and self._now_ms < self._since_ms + self._patience_ms

    @property
    def outsiders(self) -> dict[str, Report]:
        """The nodes that wait to be added, or that have been removed, by address."""
        return {one: report for one, (report, at_ms) in self._outsiders.items() if self._now_ms < at_ms + OUTSIDER_MS}

    @property
    def tick_ms(self) -> int:
        if self.map.is_paused:  # a pause that waits for a dead node must not keep the others busy
            return min(max(PAUSED_TICK_MS, int(self._now_ms - self._since_ms) // 32), WAITING_TICK_MS)
        is_waiting = self.steps.is_active or self.excluding
        return WORKING_TICK_MS if self.steps.is_working else WAITING_TICK_MS if is_waiting else IDLE_TICK_MS

    def hears(self, one: str) -> bool:
        """Return whether a node has been heard recently during a change."""
        return one == self.id or self._now_ms < self._heard_ms.get(one, -math.inf) + self._patience_ms

    @property
    def unreachable(self) -> list[str]:
        """The ids of the participants that have missed their reports, and are not declared lost."""
        since_ms = self._now_ms - self._patience_ms - self._report_ms
        others = (one for one in self.map.participants if one not in (self.id, *self.map.dead))
        return [one for one in others if max(self._heard_ms.get(one, -math.inf), self._since_ms) < since_ms]

    def pause_obstacles(self) -> dict[str, str]:
        """Return why nodes hold up the current pause, by id."""
        heard = {one: report if self.hears(one) else None for one, report in self._participants_reports().items()}
        return pause_obstacles(heard)

    @property
    def _is_driver(self) -> bool:
        return next(filter(self.hears, self.map.voters), "") == self.id

    @property
    def _patience_ms(self) -> float:
        has_remote = len({node.dc for node in (*self.map.nodes, *self.map.target)}) > 1
        return self._limits.silence_ms * (REMOTE_SILENCES if has_remote else PAUSE_SILENCES)

    # ---- sending

    def send(self, address: str, message: Any) -> None:
        if isinstance(message, Merged) and self.map.ids.get(address) == self.id:
            self.steps.on_merged(message)
        else:
            self._send(address, self.map.ids.get(address, ""), message)

    def _send(self, address: str, target: str, message: Any) -> None:
        own = self.map.participants.get(self.id) if self.map.version else None
        reply_to = own.address if own else "" if is_wildcard(self._local.host) else self._local.address
        envelope = Envelope(self.map.cluster, self.map.version, self.id, reply_to, target)
        self._host.send(address, frame_of(envelope, message))

    def _send_to(self, node: MapNode, message: Any) -> None:
        if node.id != self.id:
            self._send(node.address, node.id, message)
        elif isinstance(message, Unmerged):
            self.merger.on_page(node.address, message)
        else:
            self._own.append(message)

    def answer(self, envelope: Envelope, message: Any) -> None:
        if address := self._address_of(envelope):
            self.send(address, message)

    def _address_of(self, envelope: Envelope) -> str:
        """Return the sender's address. Without a map, peers may disagree on it, and it may know only a wildcard."""
        known = self.map.layout.nodes.get(envelope.sender) if self.map.version or not self._contacts else None
        return known.address if known and not (envelope.address and self.map.version) else envelope.address

    # ---- events

    def on_link(self, address: str) -> None:
        """Send a report to a node whose connection has come up."""
        self._unanswered.add(address)
        self.send(address, self._report()._replace(wants_answer=True))

    def order(self, wanted: ClusterMap | None) -> None:
        """Propose this map until its version is decided, in whichever way. None ends that."""
        self._ordered, self._dead = wanted, ()

    def declare_lost(self, dead: Collection[str]) -> None:
        """End the change without these nodes. A switch that they may have decided is completed, and any other change is
        aborted. `order(None)` withdraws this."""
        self._dead, self._proposal, self._propose_ms = dead, None, -math.inf

    def on_frame(self, frame: bytes) -> None:
        self._now_ms = self._host.monotonic_us() / 1000
        envelope, message = opened(frame)
        kind, own = type(message), self.map
        if kind not in (Report, Decided, Prepare, Promise, Abstention, Accept, *OF_COPIES):
            self.on_other(envelope, message)
            return
        if envelope.cluster and own.cluster and envelope.cluster != own.cluster:
            return
        self._heard_ms[envelope.sender] = self._now_ms
        if kind in OF_COPIES:
            self._on_copy(self._address_of(envelope), message)
        elif kind is Decided:
            self._learn(ClusterMap.from_plain(message.map), envelope.target)
        elif envelope.version != own.version:
            self.answer(envelope, Decided(own) if envelope.version < own.version else self._report())
        elif kind is Report:
            self._learn(own, envelope.target)
            self._on_report(envelope, message)
        elif envelope.sender in own.ids.values() and (reply := self._on_vote(envelope.sender, message)):
            self.answer(envelope, reply)

    def _on_report(self, envelope: Envelope, report: Report) -> None:
        address = self._address_of(envelope)
        if envelope.sender in self.map.participants:
            self.reports[envelope.sender] = report
            self._outsiders.pop(address, None)
        elif address:
            self._outsiders[address] = report, self._now_ms
        if not self.map.version:
            self.unmapped[address] = report
            self.exclusion.note_report(address, report, is_addressed=bool(envelope.target))
            if envelope.sender in self.map.participants:
                self._unanswered.discard(address)
            elif envelope.sender and report.is_pinned and self.exclusion.is_listed_by(report):
                self._unlisted[envelope.sender] = address, self._now_ms
        if report.wants_answer:
            self.answer(envelope, self._report())

    def _on_vote(self, sender: str, message: Prepare | Accept | Promise | Abstention) -> Promise | Abstention | None:
        if isinstance(message, Promise | Abstention):
            if self._proposal is not None:
                self._proposal.on_promise(sender, message)
            return None
        after = accepting(self._with_doubt(self.store.stored), message)
        vote = after.promised, after.accepted, after.proposal
        if not self.is_member:  # a joining node only confirms that it knows no later map
            return Abstention(*vote) if self.id in self.map.participants else None
        if not self.store.save(after):
            return None
        self._has_voted = True
        return Abstention(*vote) if after.abstains and self.map.is_paused else Promise(*vote)

    def _with_doubt(self, stored: Stored) -> Stored:
        """Return the stored state. A node with copied files abstains until it has voted and then learned a map."""
        return replace(stored, abstains=True) if not self._has_voted and has_copied_files(self._host) else stored

    def _on_copy(self, address: str, message: Any) -> None:
        if isinstance(message, Pull):
            self._answers.on_pull(address, message)
        elif isinstance(message, Unmerged):
            self.merger.on_page(address, message)
        elif isinstance(message, Merged):
            self.steps.on_merged(message)
        elif isinstance(message, PartReceipt):
            self._answers.on_receipt(address, message)
        elif isinstance(message, PulledPart):
            self.steps.on_part(address, message.shard, self._now_ms)
            for pulled in self._answers.on_part(address, message):
                self.steps.on_answer(pulled)
        else:
            self.steps.on_answer(message)

    def _learn(self, told: ClusterMap, target: str) -> None:
        """Take a later map, and the id that the map has for this node's address."""
        before, stored, was_member = self.map, self.store.stored, self.is_member
        if not told.version or told.version < before.version:
            return
        after, me = told if told.version > before.version else before, stored.id
        claimed = after.participants.get(target)
        if claimed is not None and me not in after.layout.nodes and me not in after.participants:
            has_same_peers = len(self._configured.ids.keys() & {node.address for node in after.nodes}) > 1
            is_free = (target in after.layout.nodes and (has_same_peers or not stored.pinned)) or not was_member
            me = target if is_free and (claimed.dc, claimed.rack) == (self._local.dc, self._local.rack) else me
            if not is_free:
                return  # it is a cluster of its own, which another one has been told to add
        if (after, me) == (before, stored.id):
            return
        names = "held", "has_leftovers", "hashing", "data_store", "old_writes", "awaits_others", "empty_address"
        kept = Stored(after, me, **{name: getattr(stored, name) for name in names})
        abstains = self._with_doubt(stored).abstains and not self._has_voted and after.generation == before.generation
        kept = replace(kept, abstains=abstains or (after.is_paused and me != stored.id))
        if before.is_paused and after.generation == before.next_generation:
            kept = replace(kept, held=union(stored.held, before.layout.ranges_of(me)), awaits_others=True)
            kept = replace(kept, given=without(before.layout.ranges_of(me), after.layout.ranges_of(me)))
        has_left = before.is_paused and me in before.participants and me not in before.lost
        if after.generation != before.generation and (me in after.layout.nodes or has_left) and not after.target:
            # On a new disk it has started with the shards of its file, which a change may have replaced since.
            kept = replace(kept, has_leftovers=kept.has_leftovers or bool(self.steps.former_shards(after, me)))
        kept = with_copies(stored, kept) if stored.map is not None else kept
        obstacles = self.pause_obstacles() if before.is_paused and after.pauses > before.pauses else {}
        if after.generation != before.generation:
            try:
                if note_missed_switch(self._host, stored, before.layout, after, me, is_cache=self._limits.is_cache):
                    kept = replace(kept, old_writes=OldWritesStep.COLLECT)
            except OSError as failure:  # without those files, a sync could delete unsaved writes
                self.store.note_failure(failure)
                return
        if not self.store.save(kept):
            return
        self.last_pause = next((f"{before.participants[one].address}: {why}" for one, why in obstacles.items()), "")
        if self.last_pause:
            log.warning("the pause has ended without a switch; it waited for %s", self.last_pause)
        log.info("cluster map %d: %s", after.version, described(after))
        self.reports, self._sent, self._proposal, self._ordered = {}, None, None, None
        self._dead = () if set(after.dead).issuperset(self._dead) else self._dead
        self._own.clear()
        self.unmapped.clear()
        for node in (one for name, one in before.participants.items() if name not in after.participants and name != me):
            if node.id not in after.lost and before.version:  # until it reports for itself
                self._outsiders[node.address] = Report(was_removed=True, is_cleaning=True), self._now_ms
        self.was_removed = (self.was_removed or (was_member and before.version > 0)) and not self.is_member
        self._since_ms, self._propose_ms = self._now_ms, -math.inf
        self.steps.on_map(before, after)
        if (before.nodes, before.generation, was_member) != (after.nodes, after.generation, self.is_member) or (
            not before.version
        ):
            self._host.follow()
        if after.dead and me == stored.id:  # for a new disk, the operator's decision may be long out of date
            self.steps.declare_lost(after)

    # ---- acting

    def act(self) -> None:
        self._now_ms = self._host.monotonic_us() / 1000
        self.store.save(self._with_doubt(self.store.stored))  # after a restart, the files no longer look copied
        self.exclusion.update(self.store.stored, self._peers_reports(), self._host.log)
        self._answers.tick()
        self._drive()
        self.steps.act(self._now_ms, self._participants_reports())
        report = self._report()
        is_due = self._now_ms >= self._reported_ms + self._report_ms
        if is_due or report._replace(copied_keys=0, copied_bytes=0) != self._sent:
            self._reported_ms, self._sent = self._now_ms, report._replace(copied_keys=0, copied_bytes=0)
            self._tell(report._replace(wants_answer=(is_due or not self.is_member) and not self.map.target))
            self._drive()

    @property
    def _report_ms(self) -> float:
        if self.map.target or self.steps.is_active:
            return min(self._limits.silence_ms / 2, IDLE_TICK_MS)
        if not (self.is_member and all(map(self.exclusion.is_listed_by, self._peers_reports().values()))):
            return IDLE_TICK_MS * 0.9
        if self.map.version:
            return IDLE_REPORT_MS
        # A peer whose seeds omit this node may have no address to answer to, and gives way only while it is told.
        is_ignored = self._host.log is not None and not self._unanswered.isdisjoint(self.map.ids)
        return IDLE_TICK_MS * 0.9 if is_ignored else math.inf

    def _tell(self, report: Report) -> None:
        if not self.is_member:
            for address in set(self._contacts) - self.map.ids.keys():
                self.send(address, report)
        for address in (one for one, theirs in self.outsiders.items() if theirs.is_cleaning):
            self.send(address, report._replace(wants_answer=False))
        for node in self.map.participants.values():
            if node.id != (self.id if self.map.version else member_of(self._local)):
                self._send_to(node, report)

    def _participants_reports(self) -> dict[str, Report | None]:
        """After a change, a report allows deletions, so it counts only while its node can be heard."""
        current, reports = self.map, self.reports
        may_be_old = current.target or not self.steps.is_active
        return {one: reports.get(one) if may_be_old or self.hears(one) else None for one in current.participants}

    def _report(self) -> Report:
        report = self.steps.report(self._participants_reports(), was_removed=self.was_removed)
        if not self.map.version:  # the state of its replicas would cause reports that nobody needs
            is_pinned = bool(self.store.stored.pinned) and not self.exclusion.misses_keys
            report = Report(rings=self._rings, is_pinned=is_pinned, pinned_us=self.store.stored.pinned_us)
        elif self.map.target and not (self.map.is_paused or report.waits_for) and self._is_driver:
            report = report._replace(waits_for=unheard(self.map, self.unreachable))
        if self.id in self.map.participants:
            self.reports[self.id] = report
        return report

    def _drive(self) -> None:
        proposal, now_ms = self._proposal, self._now_ms
        if proposal is not None and (proposal.highest > proposal.epoch or self._wanted() is None):
            (self._highest, _), self._proposal = proposal.highest, None
            self._propose_ms = now_ms + self._host.nonce() % self._limits.silence_ms  # two proposers take turns
        elif proposal is not None and now_ms > self._proposed_ms + self._limits.silence_ms / 2:
            self._proposed_ms = now_ms
            proposal.send()
        elif proposal is None and now_ms >= self._propose_ms and (wanted := self._wanted()) is not None:
            promised, _ = self.store.stored.promised
            self._highest = max(self._highest, promised) + 1
            epoch = self._highest, f"{self.id} {self._host.nonce()}"  # a restarted proposer has another one
            self._proposal, self._proposed_ms = Proposal(self.map, wanted, epoch, self._send_to_all), now_ms
            self._proposal.send()
        while self._own:
            if reply := self._on_vote(self.id, self._own.popleft()):
                self._on_vote(self.id, reply)
        if self._proposal is not None and self._proposal.is_decided:
            decided = self._proposal.map
            for node in {**self.map.participants, **decided.participants}.values():
                if node.id != self.id:
                    self._send_to(node, Decided(decided))
            self._learn(decided, self.id)

    def _send_to_all(self, message: Prepare | Accept) -> None:
        for node in self.map.participants.values():
            self._send_to(node, message)

    def _wanted(self) -> ClusterMap | None:
        current = self.map
        if self._dead and self.is_member:
            return current.recovered(self._dead, self.reports)
        if self._ordered is None and self.id in current.dead and self.reports.get(self.id, Report()).is_serving:
            return current.returned(self.id)
        if self._ordered is not None or not current.target or not self.is_member:
            return self._ordered
        reports = self._participants_reports()
        return next_map(
            current, reports, self._host.wall_us, waited_ms=self._now_ms - self._since_ms,
            patience_ms=self._patience_ms, is_driver=self._is_driver, are_heard=all(map(self.hears, reports)),
        )  # fmt: skip
