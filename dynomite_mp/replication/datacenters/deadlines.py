"""Converts the deadlines in another datacenter's entries to this node's clock, if the datastore is a cache.

A cache turns a deadline into seconds on arrival, so a later correction of a clock would not correct it. Either clock
may also step between a write and its merge. So an entry records how far its leader's wall clock was from the monotonic
one, and the receiver compares that with the leader's last heartbeat.

That offset holds only on one machine, until it boots. Any other entry counts by the clock of the present leader.
"""

from collections.abc import Sequence
from typing import Any

from dynomite_mp.datastore.interface import FlushRules
from dynomite_mp.protocol.log.entries import EXPECTED, KEYS, KIND, SENT_VALUE, Entry, Write, unpack
from dynomite_mp.protocol.log.messages import REMOTE_OFFSET
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.log.environment import Environment

Offset = tuple[int, int]
"""The sending process, and the offset of its machine's wall clock at the time of the entry."""


def own_offset(env: Environment) -> dict[int, int]:
    """Return what a new entry stores in Entry.seen."""
    return {slot(Slot.OFFSET, env.limits.machine_boot): env.wall_us() - env.monotonic_us()}


def offset_of(env: Environment, entry: Entry) -> Offset | None:
    offset_us = entry.seen.get(slot(Slot.OFFSET, env.limits.machine_boot))
    return None if offset_us is None else (env.boot, offset_us)


def by_own_clock(env: Environment, rules: FlushRules | None, sender: str, payload: Sequence[Any]) -> Sequence[Any]:
    """Return the payload of a REMOTE request with converted writes, and without its offset."""
    writes, *others = payload[:REMOTE_OFFSET]
    if rules is None or not writes or sender not in env.peers.all:
        return writes, *others
    peer = env.peers.all[sender]
    ahead_us = env.clock_skews_us().get(sender, 0) if sender in env.peers.skewed else 0
    for boot, offset_us in payload[REMOTE_OFFSET:]:
        ahead_us += peer.newest_offset_us - offset_us if boot == peer.newest_boot else 0
    if abs(ahead_us) > 1000 * env.limits.skew_ms:
        writes = [_converted(rules, write, ahead_us // 1000) for write in writes]
    return writes, *others


def _converted(rules: FlushRules, write: Write, ahead_ms: int) -> Write:
    if write[KIND] != SENT_VALUE:
        return rules.for_clock(write, ahead_ms)
    needed_at, values, *others = unpack(write[EXPECTED])
    values = [rules.for_clock(one, ahead_ms) for one in values]
    return SENT_VALUE, 0, write[KEYS], b"", pack((needed_at, values, *others)), 0
