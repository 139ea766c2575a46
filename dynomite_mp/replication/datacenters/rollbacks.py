"""Makes the datacenters equal after a shard was rolled back, and has sent new entries before it noticed that.

Behind the fork, the origin's numbers then name two histories: the lost one, which some receivers have, and the new one,
which others have. So no vector says which of those writes a value has. Clocks do, because each new entry is later than
all lost ones.

The shard takes a new origin and stores the fork. Every shard that hears of it asks the others to look at its changed
keys. Their catch-ups fetch all keys that the origin has written behind the fork, and compare those writes by clock.

Until a shard has done that, its whole values may claim writes that they are missing. So a key with a write behind the
fork is replaced only by a value that brings a new write, or whose sender has looked at this shard's changed keys.

After an unclean election, the shard expects a rollback, and takes its new origin before it sends anything.
"""

from collections.abc import Iterable, Mapping

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    EXPECT,
    KEYS,
    KIND,
    SENT_VALUE,
    SEQ,
    SEQ_BITS,
    SOURCE,
    WANTED,
    WRITES,
    Write,
)
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.datacenters.marks import Marks, Seen
from dynomite_mp.replication.datacenters.origins import Slot, remote_origins, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.unconfirmed import MERGED
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.local_copy import LocalCopy


def stored(forks: Seen) -> dict[int, int]:
    """Return the origins that keep these forks. They count down, because origins only rise and the earliest counts."""
    found = {slot(Slot.FORK, origin): UNLIMITED - number for origin, number in forks.items()}
    return found and {**found, slot(Slot.FORK): 1}


def forks_in(all_origins: Iterable[Mapping[int, int]], known: Seen) -> Seen:
    """Return, by origin, the last number that both histories share. `known` are forks that may not be stored yet."""
    found = dict(known)
    for origins in (one for one in all_origins if slot(Slot.FORK) in one):
        for origin in remote_origins(origins):
            if left := origins.get(slot(Slot.FORK, origin)):
                found[origin] = min(UNLIMITED - left, found.get(origin, UNLIMITED))
    return found


def positions_of_key(forks: Mapping[int, int], theirs: Marks, ours: Marks) -> Seen:
    """Return the positions that replace the shard's for one key. The side with an origin's later write is ahead."""
    found = {}
    for origin, fork in forks.items():
        their_clocks, our_clocks = _last_clocks(theirs, origin, fork), _last_clocks(ours, origin, fork)
        if their_clocks != our_clocks:
            found[origin] = fork if their_clocks > our_clocks else UNLIMITED
    return found


def misses_write(forks: Mapping[int, int], theirs: Marks, ours: Marks) -> bool:
    """Return whether our side has a later write behind a fork than theirs."""
    return any(_write_clock(ours, *fork) > _write_clock(theirs, *fork) for fork in forks.items())


def _last_clocks(marks: Marks, origin: int, fork: int) -> tuple[int, int]:
    """The write comes first, because the new history may have sent a whole value without a lost write."""
    value = marks.unseen_value({origin: fork}) if marks.value and marks.value.origin == origin else 0
    return _write_clock(marks, origin, fork), value


def _write_clock(marks: Marks, origin: int, fork: int) -> int:
    write = marks.writes.get(origin)
    return write.clock if write and write.number > fork else 0


def all_marks(copy: LocalCopy, positions: Positions, keys: Iterable[bytes]) -> Job[dict[bytes, Marks]]:
    """Return the marks of all writes of these keys. The merge history has dropped those that every vector claims."""
    while not copy.log.index(copy.log.last):
        yield from copy.datastore.pause()
    return positions.marks_of(keys)


def doubted_keys(copy: LocalCopy, positions: Positions, forks: Seen, writes: Iterable[Write]) -> Job[set[bytes]]:
    """Return the keys of an entry's whole values that have a write behind a fork here."""
    keys = [write[KEYS][0] for write in writes if write[KIND] == SENT_VALUE]
    marks = (yield from all_marks(copy, positions, keys)) if keys else {}
    return {key for key, ours in marks.items() if misses_write(forks, Marks(), ours)}


def with_both_histories(copy: LocalCopy, positions: Positions, fork: int) -> dict[int, int]:
    """Return the origins after a rollback, if another datacenter may have entries behind the fork. Those keep their
    origin, because it would otherwise merge them twice."""
    entries = copy.log
    forks = stored({positions.origin: entries.number_of(fork)})
    return {**positions.renewed(entries.last), **forks, slot(Slot.NOTICE): entries.number_of(entries.last + 1)}


def renew_origin(copy: LocalCopy, positions: Positions, *, has_replicas: bool) -> Job[None]:
    """Take a new origin after an unclean election."""
    last = _last_numbered(copy)
    # A sole replica commits each entry that it logs. A key that has expired early would be sent as a deletion.
    if has_replicas and not copy.may_miss_keys:
        yield from _mark_uncommitted(copy, last)
    former, (term, seq) = positions.origin, copy.ahead
    origins = positions.renewed(last)
    if former in origins and copy.contents is Contents.AHEAD and seq == last + 1 and not copy.ballot.unmerged_from:
        origins[former] = term << SEQ_BITS | seq  # only the log has lost that entry; a catch-up would repeat its writes
    copy.origins = copy.origins_with((origins,))


def _last_numbered(copy: LocalCopy) -> int:
    """Return the last entry that keeps the former origin.

    A lost epoch may have used the numbers of an isolated leader's entries. No datacenter has those, so they can take
    the new origin. The exception are copied files, whose original may have sent them."""
    entries, ballot = copy.log, copy.ballot
    if not ballot.unmerged_from:
        return entries.last
    term, copied = ballot.copied
    is_copied = entries.first <= copied <= entries.last and entries.term_at(copied) == term
    return max(entries.position_at(entries.last)[SEQ], copy.commit, copied * is_copied)


def _mark_uncommitted(copy: LocalCopy, last: int) -> Job[None]:
    """Put the keys of the uncommitted entries up to `last` into the next checkpoint. A position in a lost epoch claims
    those entries, although the datacenter may never have got them."""
    for page in copy.log.pages(max(copy.commit, copy.log.first - 1)):
        if page[0].seq > last:
            return
        operations = (one for entry in page if entry.seq <= last for one in entry.operations)
        own = (write for one in operations if one[SOURCE] not in MERGED for write in one[WRITES])
        keys = (key for write in own if write[KIND] not in (WANTED, EXPECT) for key in write[KEYS])
        copy.mark_dirty(keys, copy.log.last + 1)
        if page[-1].seq < last:
            yield from copy.datastore.pause()
