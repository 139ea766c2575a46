"""When a client has made a write. The merge rules go by that time.

It is the clock of the write's entry, unless the write has reached the log late, from an outbox or a hand-over. Such a
write must not undo one that another datacenter has taken after its reply.

Entries' clocks rise in causal order, and these times do not. So whole values and marks go by the clocks alone. If the
two orders may differ for a key, the merger asks for its whole value, which makes all datacenters equal.

A merged entry becomes operations with the times of their writes. The first one has the entry's clock, and may be empty.
"""

from collections.abc import Iterator, Sequence

from dynomite_mp.protocol.log.entries import AT_ONE, FROM_REMOTE, FROM_REMOTE_VALUE, Entry, Operation, Write
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY

Run = tuple[int, Sequence[Write]]
"""A time, and consecutive writes that have it."""


def timed_operations(entry: Entry) -> Iterator[tuple[Operation, int, int]]:
    """Yield each operation with its time, and with the clock of its entry in the datacenter that has made it."""
    merged, clock = (0, 0), 0
    for operation in entry.operations:
        origin, number, timestamp, reply, _, source = operation
        if source in (FROM_REMOTE, FROM_REMOTE_VALUE):
            merged, clock = (origin, number), clock if merged == (origin, number) and origin else timestamp
            yield operation, timestamp, clock
        else:
            is_late = (source > AT_ONE or (source == AT_ONE and reply == BLIND_REPLY)) and 0 < timestamp < entry.clock
            yield operation, timestamp if is_late else entry.clock, entry.clock


def runs_of(writes: Sequence[Write], clock: int, lengths: Sequence[tuple[int, int]] = ()) -> Iterator[Run]:
    """Divide the writes of a remote entry. `lengths` has each run's time and number of writes."""
    start = 0
    for time, length in lengths or [(clock, len(writes))]:
        yield time, writes[start : start + length]
        start += length
