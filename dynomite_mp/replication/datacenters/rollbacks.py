"""Makes the datacenters equal after a shard was rolled back, and has sent new entries before it noticed that.

Behind the fork, the origin's numbers then name two histories: the lost one, which some receivers have, and the new one,
which others have. So no vector says which of those writes a value has. Clocks do, because each new entry is later than
all lost ones.

The shard takes a new origin and stores the fork. Every shard that hears of it asks the others to look at its changed
keys. Their catch-ups fetch all keys that the origin has written behind the fork, and compare those writes by clock.
"""

from collections.abc import Iterable, Mapping

from dynomite_mp.replication.datacenters.marks import Marks, Seen
from dynomite_mp.replication.datacenters.origins import Slot, remote_origins, slot
from dynomite_mp.replication.log.entry_log import UNLIMITED


def stored(forks: Seen) -> dict[int, int]:
    """Return the origins that keep these forks. They count down, because origins only rise and the earliest counts."""
    found = {slot(Slot.FORK, origin): UNLIMITED - number for origin, number in forks.items()}
    return found and {**found, slot(Slot.FORK): 1}


def forks_in(all_origins: Iterable[Mapping[int, int]]) -> Seen:
    """Return, by origin, the last number that both histories share."""
    found: Seen = {}
    for origins in (one for one in all_origins if slot(Slot.FORK) in one):
        for origin in remote_origins(origins):
            if left := origins.get(slot(Slot.FORK, origin)):
                found[origin] = min(UNLIMITED - left, found.get(origin, UNLIMITED))
    return found


def positions_of_key(forks: Mapping[int, int], theirs: Marks, ours: Marks) -> Seen:
    """Return the positions that replace the shard's for one key. The side with an origin's later write is ahead."""
    found = {}
    for origin, fork in forks.items():
        if ahead_us := _last_clock(theirs, origin, fork) - _last_clock(ours, origin, fork):
            found[origin] = fork if ahead_us > 0 else UNLIMITED
    return found


def _last_clock(marks: Marks, origin: int, fork: int) -> int:
    write = marks.writes.get(origin)
    value = marks.unseen_value({origin: fork}) if marks.value and marks.value.origin == origin else 0
    return max(value, write.clock if write and write.number > fork else 0)
