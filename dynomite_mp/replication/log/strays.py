"""Undoes what a script has written to another shard of the same datastore.

The node learns of such a key only with the script's reply. Until then, the other shard's replica may have read it.

Invariants:
- a replica reloads the key, and every key that its entries have computed from it since the script's job began;
- the other replicas' records name the key until it is stored as dirty, so every snapshot of the datastore names it;
- a follower sends values only after the jobs that could have changed them have ended without such a key. A leader need
  not wait, because it puts its values of those keys into the log.
"""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log.jobs import Jobs
from dynomite_mp.replication.log.linked_keys import linked_keys, with_results
from dynomite_mp.replication.log.ports import Host
from dynomite_mp.replication.log.stray_journal import STRAY

CRASHED_ENTRIES: Final = 10_000  # so far back it looks if the script's job was interrupted


class Strays:
    def __init__(self, replica: Jobs, host: Host) -> None:
        self._replica, self._host = replica, host
        self._after = 0  # the last entry that cannot have read one of `stray_keys`

    def reload_own(self, keys: Sequence[bytes]) -> None:
        """Take this shard's keys from a journal that is about to be replaced."""
        if own := list(filter(self._host.keys_in(self._replica.shard), keys)):
            self.reload(own)

    def _carry(self) -> None:
        for replica in self._replica.siblings:
            replica.copy.carried = sorted({STRAY + key for one in replica.siblings for key in one.stray_keys})

    def reload(self, keys: Sequence[bytes]) -> None:
        """Make the replica's next job mark the keys as dirty. Call this before the script's job ends."""
        replica, last = self._replica, self._replica.copy.log.last
        starts = [one.began_at[replica] for one in replica.siblings if one.leading_job]
        is_known = starts and all(one.is_open for one in replica.siblings)
        after = min(starts) if is_known else last - CRASHED_ENTRIES
        self._after = min(after, self._after) if replica.stray_keys else after
        if replica.copy.contents is not Contents.UNKNOWN:
            replica.stray_keys += keys
            self._carry()

    def mark(self) -> Job[None]:
        replica, copy = self._replica, self._replica.copy
        keys, count = dict.fromkeys(replica.stray_keys), len(replica.stray_keys)
        copy.mark_dirty(keys, copy.log.last + 1)
        for page in copy.log.pages(self._after):
            copy.mark_dirty(keys := with_results(keys, linked_keys(page)), copy.log.last + 1)
            yield from copy.datastore.pause()
        yield from copy.save()
        del replica.stray_keys[:count]
        self._carry()

    def may_have_changed_values(self) -> Job[bool]:
        """Return whether the values that the running job has read must not be sent."""
        replica = self._replica
        if replica.leading_job:
            return False
        for sibling, job in [(one, one.leading_job) for one in replica.siblings]:
            while job is not None and sibling.leading_job is job:
                yield from replica.copy.datastore.pause()
        return bool(replica.stray_keys)
