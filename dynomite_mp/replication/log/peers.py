"""What one node knows of the others from their heartbeats: who can be reached, by which way, and whose clock is right.

Two nodes that cannot reach each other exchange their frames through a third node that reaches both. So the rest of the
log sees a partial or one-way partition as no partition at all.

A link that breaks again and again counts as down for a while (flap damping). It may carry heartbeats and votes but no
entries. Its node would then win every election, because it alone has those entries, and would never commit them.

Each heartbeat bounds the difference between its sender's wall clock and this node's monotonic clock from both sides.
A delay only widens these bounds, so it never makes a right clock look wrong.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Final

from dynomite_mp.protocol.log.entries import START
from dynomite_mp.protocol.log.messages import VERSION, Heartbeat, Status, known
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.shards import Shard, datacenter_of
from dynomite_mp.replication.serving import BRIEF_LAG_MS

CLOCK_SAMPLES: Final = 8
FLAPS, FLAPS_WITHIN_MS, DAMPED_SILENCES = 3, 2000, 2
REMOTE_SILENCES: Final = 4  # a lost packet stalls a link between datacenters for several round trips
PROGRESS: Final = ("position", "acknowledged", "commit", "lags", "sync")
STANDING: Final = itemgetter(*[at for at, name in enumerate(Status._fields) if name not in PROGRESS])


@dataclass(slots=True)
class Peer:
    is_remote: bool
    """It is in another datacenter."""
    silence_ms: float
    shards: Sequence[str]
    replicas: frozenset[str]
    """The other nodes of those shards."""
    is_slow: bool = False
    """It sends and gets slow heartbeats; see pace.py."""
    probed_ms: float = -math.inf
    answer_ms: float = math.inf
    """The deadline of its oldest unanswered probe."""
    told_ms: float = -math.inf
    told: Mapping[str, Status] = field(default_factory=dict)
    """This node's statuses in its last heartbeat to that node."""
    knows: Mapping[str, Status] = field(default_factory=dict)
    """The same, when that node's last heartbeat arrived."""
    is_linked: bool = False
    has_ended: bool = False
    """Its machine refuses connections, so it is not running on the other side of a partition."""
    heard_ms: float = -math.inf
    heard_directly_ms: float = -math.inf
    busy_until_ms: float = -math.inf
    """It has said that it may be silent until then."""
    breaks_ms: deque[float] = field(default_factory=lambda: deque(maxlen=FLAPS))
    """When the link has last broken, since that node started."""
    hears: Sequence[str] = ()
    hears_directly: Sequence[str] = ()
    statuses: dict[str, Status] = field(default_factory=dict)
    newest_boot: int = 0
    newest_offset_us: int = 0  # of its wall clock from its monotonic one
    newest_sent_us: int = 0
    """Boot and time of its last heartbeat."""
    said: object = None
    """That heartbeat without its times."""
    standing: object = None
    """The parts of that heartbeat on which roles and routes depend."""
    is_current: bool = False
    """It is in this datacenter, and has this version of the protocol or a later one."""
    takes_parts: bool = False
    """It has such a version, in any datacenter; see bulk.py."""
    outboxes: dict[str, int] = field(default_factory=dict)
    echo_us: int | None = None
    agreed_us: int | None = None
    """This node's wall clock minus its monotonic clock, when the two nodes last agreed on the time."""
    lowest_us: deque[int] = field(default_factory=lambda: deque(maxlen=CLOCK_SAMPLES))
    highest_us: deque[int] = field(default_factory=lambda: deque(maxlen=CLOCK_SAMPLES))

    def is_flapping(self, now_ms: float) -> bool:
        breaks_ms = self.breaks_ms
        are_frequent = len(breaks_ms) == FLAPS and breaks_ms[-1] < breaks_ms[0] + FLAPS_WITHIN_MS
        return are_frequent and now_ms < breaks_ms[-1] + DAMPED_SILENCES * self.silence_ms


class Peers:
    def __init__(self, me: str, shards: Sequence[Shard], limits: Limits) -> None:
        self._me = me
        self._limits = limits
        self.all: dict[str, Peer] = {}
        for member in sorted({member for shard in shards for member in shard.members} - {me}):
            own = [shard for shard in shards if member in shard.members]
            is_remote = datacenter_of(member) != datacenter_of(me)
            silence_ms = limits.silence_ms * (REMOTE_SILENCES if is_remote else 1)
            replicas = frozenset(one for shard in own for one in shard.members) - {member}
            self.all[member] = Peer(is_remote, silence_ms, [shard.name for shard in own], replicas)
        self.routes: dict[str, str] = {}
        """For each node that this one hears and is heard by: the node to which its frames are sent."""
        self.reachable_since_ms = -math.inf
        """When a node of this datacenter last became reachable or unreachable."""
        self.hears: tuple[str, ...] = ()
        self.hears_directly: tuple[str, ...] = ()
        self.suspects: dict[str, float] = {}
        """The nodes whose direct route has ended, and for how long each was silent. The host removes them."""
        self.awaited: set[str] = set()
        """The nodes that something has waited for since the last heartbeat."""
        self.probers: set[str] = set()
        """The nodes whose probes are unanswered."""
        self.relays: set[str] = set()
        """The slow peers that carry frames for this node."""
        self.doubted: set[str] = set()
        """The slow peers that their own replicas no longer hear."""
        self.updated: set[str] = set()
        """The shards with a new status or route, until the coordinators have seen it."""
        self.skewed: set[str] = set()
        """The nodes whose clocks differ from this one's, or have not been compared since this one jumped."""
        self.changes = 0
        """Rises with each change of a route or a status, apart from the progress of replicas that have a leader."""
        self._has_changed = False

    def note_link(self, member: str, is_linked: bool, has_ended: bool, now_ms: float) -> None:
        peer = self.all[member]
        if peer.is_linked and not is_linked:
            peer.heard_ms = peer.heard_directly_ms = peer.busy_until_ms = -math.inf
            peer.is_slow, self._has_changed = False, True
            if not peer.is_remote:  # only nodes of one datacenter elect each other
                peer.breaks_ms.append(now_ms)
        peer.is_linked, peer.has_ended = is_linked, has_ended

    def note_frame(self, member: str, now_ms: float, *, is_direct: bool) -> bool:
        """Record a frame's arrival. Return whether it ends a silence on that node's own connection."""
        peer = self.all[member]
        peer.heard_ms = now_ms
        if not is_direct:
            return False
        before_ms, peer.heard_directly_ms = peer.heard_directly_ms, now_ms
        peer.answer_ms = math.inf
        return now_ms > before_ms + peer.silence_ms and not peer.is_slow

    def note_awaited(self, members: Sequence[str]) -> None:
        self.awaited.update(one for one in members if one in self.all and self.all[one].is_slow)

    def note_heartbeat(self, member: str, heartbeat: Heartbeat, monotonic_us: int, wall_us: int) -> bool:
        """Record a heartbeat. Return whether it has any update but the progress of replicas that have a leader."""
        peer = self.all[member]
        if heartbeat.boot == peer.newest_boot and heartbeat.sent_us < peer.newest_sent_us:
            return False  # it was overtaken on another route
        if heartbeat.boot != peer.newest_boot:
            peer.breaks_ms.clear()
        peer.newest_boot, peer.newest_sent_us = heartbeat.boot, heartbeat.sent_us
        peer.newest_offset_us = heartbeat.wall_us - heartbeat.sent_us
        peer.takes_parts = heartbeat.version >= VERSION
        peer.is_current = peer.takes_parts and not peer.is_remote
        peer.outboxes, peer.knows = heartbeat.outboxes, peer.told
        self.updated.update(peer.shards)
        peer.echo_us = wall_us - heartbeat.sent_us
        lowest_us = heartbeat.wall_us - monotonic_us
        if peer.highest_us and min(peer.highest_us) < lowest_us:  # its clock has jumped ahead
            peer.highest_us.clear()
        if heartbeat.offset_us is not None and heartbeat.offset_us >= lowest_us:
            peer.highest_us.append(heartbeat.offset_us)
            if peer.lowest_us and max(peer.lowest_us) > heartbeat.offset_us:  # its clock has jumped back
                peer.lowest_us.clear()
        peer.lowest_us.append(lowest_us)
        if peer.highest_us and self._skew_us(peer, wall_us - monotonic_us):
            self.skewed.add(member)
        else:
            self.skewed.discard(member)
        said = heartbeat.boot, heartbeat.hears, heartbeat.hears_directly, heartbeat.statuses
        if said == peer.said:
            return self.routes.get(member) != member
        before, peer.said = peer.standing, said
        peer.hears, peer.hears_directly = heartbeat.hears, heartbeat.hears_directly
        peer.statuses = {shard: known(Status, fields) for shard, fields in heartbeat.statuses.items()}
        peer.is_slow = peer.is_slow and self._me in peer.hears_directly
        peer.standing = heartbeat.boot, peer.hears, peer.hears_directly, standing_of(peer.statuses)
        self._has_changed |= peer.standing != before
        return peer.standing != before or self.routes.get(member) != member

    def note_own_jump(self, by_us: int) -> None:
        """Record a jump of this node's clock. The next heartbeats must bound the new time. Otherwise a peer could take
        its own wrong clock for right."""
        self.skewed.update(self.all)
        for peer in self.all.values():
            peer.echo_us = None if peer.echo_us is None else peer.echo_us + by_us

    def refresh(self, now_ms: float) -> bool:
        """Find the routes anew. Return whether there is an update for the other nodes."""
        hears, hears_directly = [], []
        for member, peer in self.all.items():
            since_ms = now_ms - peer.silence_ms
            is_excused = (peer.is_slow and now_ms < peer.answer_ms) or peer.busy_until_ms > since_ms
            if is_excused or peer.heard_ms > since_ms:
                hears.append(member)
            if peer.is_linked and (is_excused or peer.heard_directly_ms > since_ms) and not peer.is_flapping(now_ms):
                hears_directly.append(member)
        before = self.hears, self.hears_directly
        self.hears, self.hears_directly = tuple(hears), tuple(hears_directly)
        has_changed = before != (self.hears, self.hears_directly)
        if has_changed or self._has_changed:
            self._has_changed = False
            reached = self.routes.keys()
            self._find_routes()
            if any(not self.all[one].is_remote for one in reached ^ self.routes.keys()):
                self.reachable_since_ms = now_ms
        return has_changed

    def _find_routes(self) -> None:
        routes = {member: self.route_to(member) for member in self.hears if self._me in self.all[member].hears}
        for member, route in self.routes.items():
            if route == member != routes.get(member) and not (peer := self.all[member]).is_remote:
                is_silent = member not in self.hears_directly and peer.heard_directly_ms > -math.inf
                self.suspects[member] = peer.silence_ms if is_silent else 0
        self.routes = {member: route for member, route in routes.items() if route}
        self.doubted, self.changes = set(), self.changes + 1
        for member, peer in self.all.items():
            self.updated.update(peer.shards)
            is_watched = bool(peer.replicas) and self._me not in peer.replicas  # others would report its failure
            peer.is_slow = is_watched and peer.is_current and routes.get(member) == member
            heard = [member in self.all[one].hears for one in peer.replicas if one in self.routes]
            if peer.is_slow and heard and not any(heard):
                self.doubted.add(member)
        self.relays = {route for member, route in self.routes.items() if route != member and self.all[route].is_slow}

    def route_to(self, member: str) -> str:
        """Return the next hop to a node: that node, another one that reaches it, or nothing."""
        if member in self.hears_directly and self._me in self.all[member].hears_directly:
            return member
        # Two nodes of one datacenter do not go through another datacenter, whose delay would be in every write.
        # The node's own replicas come first, because they are the first to notice that it has failed.
        is_remote, replicas = self.all[member].is_remote, self.all[member].replicas
        for one in sorted(self.hears_directly, key=lambda one: is_remote or one not in replicas):
            peer = self.all[one]
            if peer.is_remote <= is_remote and self._me in peer.hears_directly and member in peer.hears_directly:
                return one
        return ""

    def status_of(self, member: str, shard: str) -> Status | None:
        return self.all[member].statuses.get(shard) if member in self.routes else None

    def is_current(self, member: str) -> bool:
        return member == self._me or self.all[member].is_current

    def offset_us(self, member: str) -> int | None:
        """Return an upper bound of the difference between a peer's wall clock and this node's monotonic clock."""
        samples = self.all[member].highest_us
        return min(samples) if samples else None

    def lowest_offset_us(self, member: str) -> int:
        """Return at most that difference, for a node that has been heard."""
        return max(self.all[member].lowest_us)

    def clock_error_us(self, own_offset_us: int) -> int:
        """Return by how much this node's clock is ahead of most others, or behind if negative; 0: it is within the
        limit.

        A clock is right if no reachable node disagrees. Of two halves, the one whose clocks have jumped since they
        agreed is wrong. If they never agreed, the later half is wrong, because it makes datastores delete keys.
        Neither half is wrong if the other cannot take over.
        """
        skews = self.skews_us(own_offset_us)
        for member in (member for member, skew in skews.items() if not skew):
            self.all[member].agreed_us = own_offset_us
        if not any(skew for member, skew in skews.items() if member in self.routes):
            return 0
        others = max(([one for one, skew in skews.items() if skew * sign > 0] for sign in (1, -1)), key=len)
        error_us = min((skews[one] for one in others), key=abs)
        if 2 * len(others) != len(skews) + 1:
            return error_us if 2 * len(others) > len(skews) + 1 else 0
        peers = [self.all[one] for one in others]
        if not any(status.can_lead and status.position > START for one in peers for status in one.statuses.values()):
            return 0
        if not (moves_us := [abs(own_offset_us - one.agreed_us) for one in peers if one.agreed_us is not None]):
            return max(error_us, 0)
        return error_us if min(moves_us) > self._limits.skew_ms * 1000 else 0

    def skews_us(self, own_offset_us: int) -> dict[str, int]:
        """Return this node's clock skew against each node that has been heard; 0: it is within the limit."""
        return {member: self._skew_us(peer, own_offset_us) for member, peer in self.all.items() if peer.highest_us}

    def _skew_us(self, peer: Peer, own_offset_us: int) -> int:
        limit_us = self._limits.skew_ms * 1000
        ahead, behind = own_offset_us - peer.highest_us[-1], own_offset_us - peer.lowest_us[-1]
        return ahead if ahead > limit_us else behind if behind < -limit_us else 0


def standing_of(statuses: Mapping[str, Status]) -> dict[str, object]:
    """Return the statuses without the fields that change with every entry. Elections need those, so a replica that has
    no leader keeps them."""
    return {
        shard: (STANDING(status), bool(status.sync), [one for one, _, lag_ms in status.lags if lag_ms >= BRIEF_LAG_MS])
        if status.leader
        else status
        for shard, status in statuses.items()
    }
