"""When a client has made a write. The merge rules go by that time.

It is the clock of the write's entry, unless the write has reached the log late, from an outbox or a hand-over. Such a
write must not undo one that another datacenter has taken after its reply.

Entries' clocks rise in causal order, and these times do not. So whole values and marks go by the clocks alone. If the
two orders may differ for a key, the merger asks for its whole value, which makes all datacenters equal.

After a wall clock was ahead, the entries' clocks stay ahead for twice as long as its error. A cache must not keep an
item against a later deletion meanwhile, so its writes then have the time of the wall clock. Other datastores do not do
that, because every conflict would cost a whole value, and their values can be large.

A merged entry becomes operations with the times of their writes. The first one has the entry's clock, and may be empty.
A whole value has the timestamp 0 if it only settles the order of writes that the log has. It replaces no late write.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import AT_ONE, FROM_REMOTE, FROM_REMOTE_VALUE, RESET, Entry, Operation, Write
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY

AHEAD: Final = RESET | 3
"""In Entry.seen: by how much the entry's clock is ahead of the wall clock. It is odd, like an origins.Slot."""
DISCOUNT: Final = RESET | 5
"""In Entry.seen: how much is subtracted from the times of the entry's own writes."""
NOISE_US: Final = 1000
FAR_US: Final = 100_000


class Run(NamedTuple):
    """Consecutive writes that have the same time."""

    time: int
    writes: Sequence[Write]
    clock: int
    """The time without the entry's DISCOUNT. Only this compares with the clocks of entries."""


def discount(clock: int, wall_us: int, *, is_cache: bool) -> dict[int, int]:
    """Return what an entry with that clock must store."""
    return {DISCOUNT: clock - wall_us} if is_cache and clock > wall_us + FAR_US else {}


class EntryClock:
    """A hybrid logical clock. While it is ahead of the wall clock, as after a step back, it runs at half speed.

    If it only counted entries then, the busier datacenter would win every conflict.
    """

    def __init__(self, *, is_cache: bool) -> None:
        self._is_cache = is_cache
        self._reading_us = self._read_at_us = self._wall_us = 0

    def read(self, least_us: int, wall_us: int, monotonic_us: int) -> int:
        passed_us, self._read_at_us, self._wall_us = monotonic_us - self._read_at_us, monotonic_us, wall_us
        self._reading_us = max(least_us, wall_us, self._reading_us + passed_us // 2)
        return self._reading_us

    def ahead(self, clock: int) -> dict[int, int]:
        """Return what an entry must store, so that the timestamps of its late writes can be converted."""
        if clock <= self._wall_us + NOISE_US:
            return {}
        return {AHEAD: clock - self._wall_us} | discount(clock, self._wall_us, is_cache=self._is_cache)


def timed_operations(entry: Entry) -> Iterator[tuple[Operation, int, int]]:
    """Yield each operation with its time, and with the clock of its entry in the datacenter that has made it."""
    merged, clock = (0, 0), 0
    for operation in entry.operations:
        origin, number, timestamp, reply, _, source = operation
        if source in (FROM_REMOTE, FROM_REMOTE_VALUE):
            merged, clock = (origin, number), clock if merged == (origin, number) and origin else timestamp
            yield operation, timestamp or clock, clock
        else:
            is_late = (source > AT_ONE or (source == AT_ONE and reply == BLIND_REPLY)) and timestamp
            less_us = entry.seen.get(DISCOUNT, 0)
            time = min(timestamp + entry.seen.get(AHEAD, less_us), entry.clock) if is_late else entry.clock
            yield operation, time - less_us, entry.clock


def runs_of(writes: Sequence[Write], clock: int, lengths: Sequence[tuple[int, ...]] = ()) -> Iterator[Run]:
    """Divide the writes of a remote entry. `lengths` has each run's time, its number of writes, and any DISCOUNT."""
    start = 0
    for time, length, *less_us in lengths or [(clock, len(writes))]:
        yield Run(time, writes[start : start + length], time + sum(less_us))
        start += length
