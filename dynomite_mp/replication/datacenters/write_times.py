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

from dynomite_mp.protocol.log.entries import AT_ONE, FROM_REMOTE, FROM_REMOTE_VALUE, RESET, Entry, Operation, Write
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY

AHEAD: Final = RESET | 3
"""In Entry.seen: by how much the entry's clock is ahead of the wall clock. It is odd, like an origins.Slot."""
NOISE_US: Final = 1000
FAR_US: Final = 1_000_000

Run = tuple[int, Sequence[Write]]
"""A time, and consecutive writes that have it."""


class EntryClock:
    """A hybrid logical clock. While it is ahead of the wall clock, as after a step back, it runs at half speed.

    If it only counted entries then, the busier datacenter would win every conflict.

    It follows a step of the wall clock only when another clock confirms that. It never goes back, so a wrong step would
    win conflicts long after its correction.
    """

    def __init__(self, wall: Callable[[], int], monotonic: Callable[[], int], confirmed: Callable[[], int]) -> None:
        self._wall, self._monotonic, self._confirmed = wall, monotonic, confirmed
        self._reading_us = self._read_at_us = self._wall_us = 0

    def read(self, least_us: int) -> int:
        confirmed_us, wall_us, monotonic_us = self._confirmed(), self._wall(), self._monotonic()
        passed_us, self._read_at_us, self._wall_us = monotonic_us - self._read_at_us, monotonic_us, wall_us
        self._reading_us = max(least_us, confirmed_us, self._reading_us + passed_us // 2)
        return self._reading_us

    def ahead(self, clock: int) -> dict[int, int]:
        """Return what an entry must store, so that the timestamps of its late writes can be converted."""
        return {AHEAD: clock - self._wall_us} if clock > self._wall_us + NOISE_US else {}


def clock_at(timestamp: int, entry: Entry) -> int:
    """Return what the clock of that entry's log has shown at a time of the wall clock, or a little more."""
    wall_us = entry.clock - entry.seen.get(AHEAD, 0)
    return max(timestamp, entry.clock - (wall_us - timestamp) // 2) if entry.clock > wall_us + FAR_US else timestamp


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
            time = min(timestamp + entry.seen.get(AHEAD, 0), entry.clock) if is_late else entry.clock
            yield operation, time, entry.clock


def runs_of(writes: Sequence[Write], clock: int, lengths: Sequence[tuple[int, int]] = ()) -> Iterator[Run]:
    """Divide the writes of a remote entry. `lengths` has each run's time and number of writes."""
    start = 0
    for time, length in lengths or [(clock, len(writes))]:
        yield time, writes[start : start + length]
        start += length
