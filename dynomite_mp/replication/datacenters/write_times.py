"""When a client has made a write. The merge rules go by that time.

It is the clock of the write's entry, unless the write has reached the log late, from an outbox or a hand-over. Such a
write must not undo one that another datacenter has taken after its reply.

Entries' clocks rise in causal order, and these times do not. So whole values and marks go by the clocks alone. If the
two orders may differ for a key, the merger asks for its whole value, which makes all datacenters equal.

A merged entry becomes operations with the times of their writes. The first one has the entry's clock, and may be empty.
A whole value has the timestamp 0 if it only settles the order of writes that the log has. It replaces no late write.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    RESET,
    TIMESTAMP,
    Entry,
    Operation,
    Write,
)
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY

AHEAD: Final = RESET | 3
"""In Entry.seen: by how much the entry's clock is ahead of the wall clock. It is odd, like an origins.Slot."""
STEP, EQUAL_AT = RESET | 5, RESET | 7
"""In Entry.seen of a cache: EntryClock.step, and the time at which the wall clock catches up with that step."""
RANKS: Final = 16  # the lowest digits of a clock are its datacenter's, so two datacenters never have the same one
NOISE_US: Final = 1000
FAR_US: Final = 1_000_000
DELAY_US: Final = 100_000
NEXT_ENTRY: Final = 1 << 62

Run = tuple[int, Sequence[Write]]
"""A time, and consecutive writes that have it."""


class EntryClock:
    """A hybrid logical clock. While it is ahead of the wall clock, as after a step back, it runs at half speed.

    If it only counted entries then, the busier datacenter would win every conflict.

    Another datacenter adopts this clock with the next entry. Until then, its later writes would lose to earlier ones of
    this log, although both wall clocks are right. A cache therefore ends those conflicts with a miss.
    """

    def __init__(self, wall: Callable[[], int], monotonic: Callable[[], int], *, is_cache: bool) -> None:
        self._wall, self._monotonic, self._is_cache = wall, monotonic, is_cache
        self._reading_us = self._read_at_us = self._wall_us = self._ahead_us = self._equal_at_us = 0
        self._is_announced = False
        self.step = 0
        """The number of the last entry whose clock has stepped ahead of the wall clock."""

    def resume(self, newest: Entry) -> int:
        """Continue behind an entry, and return its clock."""
        self.step, self._equal_at_us = newest.seen.get(STEP, 0), newest.seen.get(EQUAL_AT, 0)
        self._ahead_us = newest.seen.get(AHEAD, 0)
        self.read(max(newest.clock, clock_at(self._wall(), newest)))
        return newest.clock

    def announce(self) -> None:
        """Ask for an entry if the clock is ahead. An old entry would leave its receiver behind."""
        self._is_announced = self._is_cache and self.read(0) > self._wall_us + FAR_US

    @property
    def needs_entry(self) -> bool:
        """Whether the other datacenters must get a new entry, so that they adopt this clock."""
        return self._is_announced or self._has_unlogged_step

    @property
    def _has_unlogged_step(self) -> bool:
        return self._is_cache and self._is_step(self.read(0))

    def wall_time_of(self, clock: int) -> int:
        return min(clock, 2 * clock - self._equal_at_us)

    def read(self, least_us: int) -> int:
        wall_us, monotonic_us = self._wall(), self._monotonic()
        passed_us, self._read_at_us, self._wall_us = monotonic_us - self._read_at_us, monotonic_us, wall_us
        self._reading_us = max(least_us, wall_us, self._reading_us + passed_us // 2)
        return self._reading_us

    def unseen_step(self, seen: int) -> int:
        """Return `step` if it is behind that entry, and otherwise 0."""
        step = NEXT_ENTRY if self._has_unlogged_step else self.step
        return step if step > seen else 0

    def _is_step(self, clock: int) -> bool:
        return self._is_cache and clock - self._wall_us > self._ahead_us + FAR_US

    def note(self, clock: int, number: int, operations: Sequence[Operation] = ()) -> dict[int, int]:
        """Return what a new entry must store. With AHEAD, the timestamps of its late writes can be converted.

        That conversion is inexact if the clock was far ahead during their delay. So such an entry counts as a step."""
        if self._is_step(clock):
            self.step, self._equal_at_us = number, 2 * clock - self._wall_us
        elif self.step:
            self._equal_at_us = min(self._equal_at_us, 2 * clock - self._wall_us)  # the wall clock may step forward
            before_us = min(self._equal_at_us, self._wall_us - DELAY_US)
            is_inexact = any(_is_late(one) and one[TIMESTAMP] < before_us for one in operations)
            self.step = number if is_inexact else self.step
        self._ahead_us, self._is_announced = clock - self._wall_us, False
        ahead = {AHEAD: self._ahead_us} if self._ahead_us > NOISE_US else {}
        return ahead | {STEP: self.step, EQUAL_AT: self._equal_at_us} if self.step else ahead


def clock_at(timestamp: int, entry: Entry) -> int:
    """Return what the clock of that entry's log has shown at a time of the wall clock, or a little more."""
    ahead_us = entry.seen.get(AHEAD, 0)
    equal_at_us = entry.clock + ahead_us if ahead_us > FAR_US else entry.seen.get(EQUAL_AT, 0)
    return max(timestamp, (timestamp + equal_at_us) // 2)


def wall_time(entry: Entry, timestamp: int, source: int) -> int:
    """Return an operation's time by the wall clock. Another datacenter's timestamps can be far ahead of that."""
    ahead_us = entry.seen.get(AHEAD, 0) if timestamp and source in (FROM_REMOTE, FROM_REMOTE_VALUE) else 0
    if ahead_us <= FAR_US or timestamp <= entry.clock - ahead_us:
        return timestamp
    return min(timestamp - ahead_us, 2 * timestamp - entry.seen.get(EQUAL_AT, 0))


def _is_late(operation: Operation) -> bool:
    _, _, timestamp, reply, _, source = operation
    is_handed_over = source > AT_ONE and source not in (FROM_REMOTE, FROM_REMOTE_VALUE)
    return (is_handed_over or (source == AT_ONE and reply == BLIND_REPLY)) and timestamp != 0


def timed_operations(entry: Entry) -> Iterator[tuple[Operation, int, int]]:
    """Yield each operation with its time, and with the clock of its entry in the datacenter that has made it."""
    merged, clock = (0, 0), 0
    for operation in entry.operations:
        origin, number, timestamp, _, _, source = operation
        if source in (FROM_REMOTE, FROM_REMOTE_VALUE):
            merged, clock = (origin, number), clock if merged == (origin, number) and origin else timestamp
            yield operation, timestamp or clock, clock
        else:
            time = min(timestamp + entry.seen.get(AHEAD, 0), entry.clock) if _is_late(operation) else entry.clock
            yield operation, time, entry.clock


def runs_of(writes: Sequence[Write], clock: int, lengths: Sequence[tuple[int, int]] = ()) -> Iterator[Run]:
    """Divide the writes of a remote entry. `lengths` has each run's time and number of writes."""
    start = 0
    for time, length in lengths or [(clock, len(writes))]:
        yield time, writes[start : start + length]
        start += length
