"""Accounts for the entries of leaders that knew of no other datacenter.

Such an entry has no clock and no vector, so it is never sent, and the table of changed keys has no marks for it. Its
writes therefore count as below the shard's floor, and reach another datacenter by a catch-up of all keys.

Such a leader may also follow a rollback, and use the numbers of entries that another datacenter has. No clock shows
that later. So it records its unclean election, and the first leader with other datacenters takes a new origin from
there.
"""

from typing import Final

from dynomite_mp.protocol.log.entries import WRITES, Entry, entry_of
from dynomite_mp.replication.datacenters.origins import Slot, remote_origins, slot
from dynomite_mp.replication.datacenters.positions import START, UNSENT, Positions
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

UNCLEAN: Final = slot(Slot.UNCLEAN)


def needs_rebase(env: Environment, copy: LocalCopy) -> bool:
    """Return whether such entries follow an exchange with other datacenters, whose marks they have made wrong."""
    is_followed = bool(env.remote) and any(remote_origins(copy.origins).values())
    return is_followed and any(_unsent_at(copy.log, seq) for seq in _ends(copy.log))


def record(env: Environment, shard: Shard, copy: LocalCopy, *, is_unclean: bool) -> None:
    """Prepare the origins of a new leader's first entry."""
    origins, log = copy.origins, copy.log
    is_fork_due = origins.get(UNCLEAN, 0) > origins.get(START, 0)  # of several, the earliest counts
    if not env.remote:
        if is_unclean and not is_fork_due:
            copy.origins = copy.origins_with(({UNCLEAN: log.position_at(log.last)[1]},))
        return
    if is_fork_due:
        copy.origins = copy.origins_with((Positions(env, shard, copy).renewed(origins[UNCLEAN]),))
    if last := max((_last_write(log, seq) for seq in _ends(log)), default=0):
        copy.origins = copy.origins_with(({UNSENT: last},))


def _ends(log: EntryLog) -> set[int]:
    """Return the last entries of the last elected leader and of the isolated leaders behind it."""
    _, elected = log.position_at(log.last)
    return {log.last, *(first - 1 for _, first in log.terms if first > elected)}


def _unsent_at(log: EntryLog, seq: int) -> Entry | None:
    entries = map(entry_of, log.read(seq, 0)) if seq >= log.first else ()
    return next((one for one in entries if not (one.clock or one.is_sent or one.seen)), None)


def _last_write(log: EntryLog, seq: int) -> int:
    """Entries without writes do not count. Otherwise two empty datacenters would need an operator when they meet."""
    while entry := _unsent_at(log, seq):
        if any(operation[WRITES] for operation in entry.operations):
            return seq
        seq -= 1
    return 0
