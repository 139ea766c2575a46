"""Which nodes get a heartbeat, and which are probed.

Two nodes of a datacenter that share no shard and have a direct route exchange slow heartbeats (`Peer.is_slow`). Their
silence then proves nothing, so a node that depends on such a peer probes it. A probe is a frame without messages, and
is answered with a heartbeat at once.

Invariants:
- an update goes to every node at once;
- a step of the clock renews all samples that the peers have of it, because they compute timestamps from those;
- a slow peer loses its route only if it leaves a probe unanswered, closes its connection, or no longer hears this node;
- a peer that a request waits for is probed with every heartbeat, so it fails as soon as a replica would.
"""

from collections.abc import Mapping
from typing import Final

from dynomite_mp.protocol.log.messages import Status
from dynomite_mp.replication.log.peers import CLOCK_SAMPLES, Peer, Peers, standing_of

# Times are counted in fast heartbeats. A limit is slightly below a whole number, because timers are not exact.
DUE: Final = 0.9
SLOW: Final = 19.9
OVERDUE: Final = 1.9
ANSWER: Final = 3.9  # with the wait for the first probe, this is `silence_ms`
STEP_US: Final = 2000  # a smaller change of the wall clock is noise


class Pace:
    def __init__(self, peers: Peers, heartbeat_ms: float) -> None:
        self._peers = peers
        self._heartbeat_ms = heartbeat_ms
        self._told: object = None
        self._offset_us, self._stepped_ms = 0, 0.0

    def plan(self, now_ms: float, statuses: Mapping[str, Status], offset_us: int) -> tuple[list[str], list[str]]:
        """Return the nodes that get a heartbeat now, and those that also get a probe. `offset_us` is this node's wall
        clock minus its monotonic clock."""
        peers, beat_ms = self._peers, self._heartbeat_ms
        if abs(offset_us - self._offset_us) > STEP_US:
            self._offset_us, self._stepped_ms = offset_us, now_ms
        if now_ms < self._stepped_ms + CLOCK_SAMPLES * beat_ms:
            peers.note_awaited(peers.hears_directly)
        before, self._told = self._told, (peers.hears, peers.hears_directly, standing_of(statuses), self._offset_us)
        is_new = before != self._told
        peers.changes += is_new
        overdue = self._overdue(now_ms)
        awaited = peers.awaited.union(overdue, peers.relays, peers.doubted)
        targets, probed = [], []
        for member, peer in peers.all.items():
            is_probed = member in awaited
            if peer.is_slow and not is_probed:
                # A partition seldom affects one peer alone. And frequent updates would pass for answers to lost probes.
                is_alert = bool(overdue) or (is_new and now_ms < peer.told_ms + peer.silence_ms)
                is_probed = self._needs_probe(peer, now_ms, is_alert=is_alert)
            if is_probed and peer.is_current and now_ms >= peer.probed_ms + DUE * beat_ms:
                patience = DUE if member in peers.doubted else ANSWER
                peer.probed_ms, peer.answer_ms = now_ms, min(peer.answer_ms, now_ms + patience * beat_ms)
                probed.append(member)
            elif peer.is_slow and not (is_new or member in peers.probers or now_ms >= peer.told_ms + SLOW * beat_ms):
                continue
            targets.append(member)
        peers.awaited.clear()
        return targets, probed

    def _needs_probe(self, peer: Peer, now_ms: float, *, is_alert: bool) -> bool:
        silent = (now_ms - peer.heard_directly_ms) / self._heartbeat_ms
        return silent > (OVERDUE if is_alert else SLOW + OVERDUE) or len(peer.highest_us) < CLOCK_SAMPLES

    def _overdue(self, now_ms: float) -> list[str]:
        """Return the nodes that still count as heard, although a heartbeat or an answer is late."""
        peers, beat_ms = self._peers, self._heartbeat_ms
        heard_ms, answer_ms = now_ms - OVERDUE * beat_ms, now_ms + (ANSWER - DUE) * beat_ms
        return [
            member
            for member in peers.hears_directly
            if (peer := peers.all[member]).answer_ms < answer_ms or not (peer.is_slow or peer.is_remote)
            if max(peer.heard_directly_ms, peer.busy_until_ms) < heard_ms
        ]
