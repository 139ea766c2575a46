"""A leader's recent overwrites of each key, so that a blind overwrite that arrives late loses to a newer one."""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.log.slices import Keys
from dynomite_mp.replication.log.checkpointed_overwrites import Overwritten
from dynomite_mp.replication.log.entry_log import BLIND_REPLY as BLIND_REPLY
from dynomite_mp.replication.log.entry_log import EntryLog

Overwrite = tuple[int, int, int, bool]
"""Timestamp, origin, sequence number, and whether it was blind."""
SPAN_LIMIT_US: Final = 1 << 40
SET_BACK_US: Final = 1_000_000  # a larger uncertainty comes from a step of the clock, and not from a round trip


def packed_uncertainty(earliest_us: int, likely_us: int, latest_us: int) -> int:
    """Return one number of 63 bits, because a request of release 0.3.0 has room for no more."""
    likely_after_us = min(max(likely_us - earliest_us, 0), (1 << 23) - 1)
    return likely_after_us * SPAN_LIMIT_US + min(latest_us - earliest_us, SPAN_LIMIT_US - 1)


class Acknowledgement:
    """When a coordinator answered a blind overwrite: behind entry `since`, and between two of the leader's times.

    `uncertainty` is from `packed_uncertainty`."""

    def __init__(self, origin: int, since: int, latest_us: int, uncertainty: int) -> None:
        self.origin, self.since, self.latest_us = origin, since, latest_us
        self.earliest_us = latest_us - uncertainty % SPAN_LIMIT_US
        self.likely_us = self.earliest_us + uncertainty // SPAN_LIMIT_US
        """An overwrite up to this time counts as earlier. Either order would drop a write, so neither is safe."""
        if self.latest_us - self.likely_us > SET_BACK_US:
            self.latest_us = self.likely_us

    def precedes(self, timestamp: int, is_blind: bool) -> bool:
        """Return whether another origin's write with that timestamp counts as later.

        An uncertain write counts as later, so that it is never undone. A write that had ended has gone to the followers
        and back, so it is uncertain only if the coordinator's link is slower than theirs. Two blind overwrites have no
        such margin, and keep the order of arrival.
        """
        return timestamp > (self.latest_us if is_blind else self.earliest_us)

    def loses_to(self, last: Overwrite | None) -> bool:
        if last is None:
            return False
        timestamp, origin, seq, is_blind = last
        return (
            origin != self.origin and seq > self.since and timestamp > (self.latest_us if is_blind else self.likely_us)
        )


class Period:
    """The overwrites behind an entry and a time. Each key has the place of its last one as its number.

    The blind ones have a table of their own. They count as later by a stricter rule, so they must not hide the others.
    """

    def __init__(self, since: int, since_us: int) -> None:
        self.since, self.since_us, self.keys, self.blind_keys = since, since_us, Keys(), Keys()
        self.overwrites: list[Overwrite] = []


class Overwrites:
    def __init__(self, log: EntryLog, now_us: int, unlogged: Sequence[Overwritten] = ()) -> None:
        self._log = log
        self._older, self._newer = Period(log.last, now_us), Period(log.last, now_us)
        self._latest: dict[int, int] = {}  # by origin: no timestamp in the two is higher
        for origin, timestamp, is_blind, keys in unlogged:
            self.note(keys, timestamp, origin, is_blind)

    def covers(self, acknowledged: Acknowledgement) -> bool:
        return acknowledged.since >= self._older.since or acknowledged.earliest_us > self._older.since_us

    def note(self, keys: Sequence[bytes], timestamp: int, origin: int, is_blind: bool) -> None:
        """Take overwrites that are about to become part of the next entry."""
        if keys:
            table = self._newer.blind_keys if is_blind else self._newer.keys
            table.update(keys, len(self._newer.overwrites))
            self._newer.overwrites.append((timestamp, origin, self._log.last + 1, is_blind))
            self._latest[origin] = max(timestamp, self._latest.get(origin, 0))

    def newer_among(self, keys: Sequence[bytes], acknowledged: Acknowledgement) -> set[bytes]:
        """Return the keys that have a newer overwrite, which the origin cannot have known."""
        origin, earliest_us = acknowledged.origin, acknowledged.earliest_us
        if not [other for other, latest in self._latest.items() if latest > earliest_us and other != origin]:
            return set()
        losing = set()
        for key, overwrite in self._in_order(keys):
            _, writer, _, is_blind = overwrite
            if acknowledged.loses_to(overwrite):
                losing.add(key)
            elif writer == origin or not is_blind:
                losing.discard(key)
        return losing

    def last_times(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        """Return the timestamp of each key's last overwrite."""
        return {key: timestamp for key, (timestamp, _, _, _) in self._in_order(keys)}

    def _in_order(self, keys: Sequence[bytes]) -> list[tuple[bytes, Overwrite]]:
        """Return the known overwrites of these keys, those of each key in the order of execution."""
        return [
            (key, period.overwrites[place])
            for period in (self._older, self._newer)
            for key, place in sorted([*period.keys.among(keys), *period.blind_keys.among(keys)])
        ]

    def forget_old(self, now_us: int) -> None:
        self._older, self._newer = self._newer, Period(self._log.last, now_us)
