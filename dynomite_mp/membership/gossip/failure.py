"""The timings and rules of failure detection, without members, packets or a clock.

Each node periodically probes one other member. If it gets no answer, it asks three others to probe that member. If they
get none either, it announces a suspicion, which the suspect can refute. Each independent confirmation shortens the time
to refute. When the time is over, the member is declared down. A node that wakes up late, or has to refute suspicions
itself, assumes that it is the slow one and waits longer before it suspects others.

This is SWIM with the Lifeguard extensions (suspicion shortened by confirmations, local health). Rejected: heartbeats to
all (traffic grows with the square of the nodes) and phi-accrual (no defence against a busy observer).

Not here: who is a member (membership.py), the packet format (packets.py).

Invariants: a suspicion's deadline moves earlier only by confirmations, and later only by the observer's own lateness.
No deadline expires because the observer itself was paused.
"""

import math
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Timings:
    """Every period and limit of membership. The defaults find a dead node of a LAN in two to three seconds."""

    probe_interval_ms: int = 200
    """One other member is probed per interval. Lower: faster detection, more packets (two per interval and node)."""
    answer_ms: int = 300
    """Longest wait for a direct answer; the probe is repeated after half of it. Three round trips are added."""
    unmeasured_remote_answer_ms: int = 900
    """The same for a node of another datacenter whose round trip was never measured."""
    relay_ms: int = 300
    """Longest wait for the answers of relays, after the direct wait."""
    relays: int = 3
    """Members asked to probe an unresponsive one. More: fewer false suspicions under packet loss, but more packets."""
    suspicion_min_ms: int = 800
    """Time to refute a suspicion once enough others confirm; grows slowly with the number of members. Must exceed the
    time a rumour needs to reach the suspect and back."""
    suspicion_max_factor: int = 3
    """Time to refute an unconfirmed suspicion, as a multiple of the minimum."""
    confirmations: int = 3
    """Independent confirmations that bring the time down to the minimum."""
    gossip_interval_ms: int = 100
    """How often pending rumours are sent to a few random members."""
    gossip_fanout: int = 3
    retransmit_factor: int = 4
    """A node sends each rumour this many times the decimal logarithm of the number of members, rounded up."""
    exchange_interval_ms: int = 30_000
    """Whole views are compared with one random member this often, even if nothing has changed."""
    mismatch_exchange_ms: int = 1_000
    """Whole views are compared at most this often while packets show that another member's view differs."""
    settle_ms: int = 400
    """Views that changed this recently are expected to differ: rumours are still under way."""
    reconnect_interval_ms: int = 1_000
    """One member that is down, or a seed that never answered, is asked this often; ends partitions."""
    join_retry_ms: int = 300
    join_alone_ms: int = 1_500
    """A starting node announces itself if no seed has answered for this long: it may be the first node."""
    left_keep_ms: int = 24 * 3600 * 1000
    """How long a node that left permanently is remembered, so that old rumours cannot bring it back."""
    late_ms: int = 100
    """A wake-up later than this raises the LocalHealth score, and moves all deadlines by the delay."""
    health_max: int = 8
    """Highest LocalHealth score. All waits are multiplied by score + 1."""
    hints_interval_ms: int = 2_000
    """A changed number of pending hints is announced at most this often (to or from none: at once)."""


LAN = Timings()


def suspicion_min_ms(timings: Timings, members: int) -> int:
    """Return the shortest time to refute a suspicion. It grows with the cluster, where rumours need more rounds."""
    return round(timings.suspicion_min_ms * (1 + 0.25 * math.log10(max(members, 10) / 10)))


def suspicion_timeout_ms(confirmed: int, needed: int, min_ms: int, max_ms: int) -> int:
    """Return the time to refute a suspicion after `confirmed` independent confirmations.

    It falls logarithmically, from `max_ms` with none to `min_ms` with `needed`.
    """
    if needed <= 0 or confirmed >= needed:
        return min_ms
    share = math.log(confirmed + 1) / math.log(needed + 1)
    return max(min_ms, round(max_ms - share * (max_ms - min_ms)))


def retransmissions(timings: Timings, members: int) -> int:
    """Return how often one node sends one rumour."""
    return timings.retransmit_factor * math.ceil(math.log10(members + 1)) if members else 0


class Suspicion:
    """The suspicion of one member: its start, the members that confirm it, and the deadline to refute it."""

    __slots__ = ("confirmers", "deadline_ms", "max_ms", "min_ms", "needed", "started_ms")

    def __init__(self, timings: Timings, now_ms: int, members: int, by: int) -> None:
        """`members` counts all live members, including this node and the suspect. `by` is the first accuser."""
        self.started_ms = now_ms
        self.min_ms = suspicion_min_ms(timings, members)
        self.max_ms = self.min_ms * timings.suspicion_max_factor
        # Neither the first accuser nor the suspect can confirm.
        self.needed = max(0, min(timings.confirmations, members - 2))
        self.confirmers = {by}
        self.deadline_ms = now_ms + suspicion_timeout_ms(0, self.needed, self.min_ms, self.max_ms)

    def is_settled(self, by: int) -> bool:
        """Return whether another accusation from the member `by` would change nothing."""
        return by in self.confirmers or len(self.confirmers) > self.needed

    def confirm(self, by: int) -> bool:
        """Record an accuser. Return True if this is a new confirmation that should be passed on."""
        if self.is_settled(by):
            return False
        self.confirmers.add(by)
        timeout_ms = suspicion_timeout_ms(len(self.confirmers) - 1, self.needed, self.min_ms, self.max_ms)
        self.deadline_ms = min(self.deadline_ms, self.started_ms + timeout_ms)
        return True

    def shift(self, late_ms: int) -> None:
        """Move the deadline after a pause of this node, so that the suspect loses no time."""
        self.started_ms += late_ms
        self.deadline_ms += late_ms


class LocalHealth:
    """Lifeguard's measure of this node's own slowness; 0 is healthy. All its waits are multiplied by score + 1."""

    __slots__ = ("limit", "score")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.score = 0

    def adjust(self, by: int) -> None:
        self.score = min(self.limit, max(0, self.score + by))

    def scale(self, wait_ms: int) -> int:
        return wait_ms * (self.score + 1)


class RoundTrip:
    """Smoothed round trip time to one member; 0 while unmeasured."""

    __slots__ = ("smoothed_ms",)

    def __init__(self) -> None:
        self.smoothed_ms = 0.0

    def measured(self, round_trip_ms: int) -> None:
        sample_ms = max(round_trip_ms, 1)
        self.smoothed_ms = sample_ms if not self.smoothed_ms else self.smoothed_ms * 0.8 + sample_ms * 0.2

    def answer_ms(self, timings: Timings, *, same_dc: bool) -> int:
        """How long to wait for this member's answer."""
        if not self.smoothed_ms:
            return timings.answer_ms if same_dc else timings.unmeasured_remote_answer_ms
        return timings.answer_ms + round(3 * self.smoothed_ms)
