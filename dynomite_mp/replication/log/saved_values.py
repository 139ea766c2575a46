"""Sets a replica's own values aside before they are replaced by ones that may not be newer."""

from collections.abc import Container, Mapping, Sequence

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    COMMAND,
    DEADLINE,
    KIND,
    RESERVED,
    SEQ_BITS,
    TIMESTAMP,
    WRITES,
    Entry,
    Write,
)
from dynomite_mp.protocol.log.messages import Values
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.datacenters.shipper import by_first_key
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.late_writes import set_aside
from dynomite_mp.replication.log.local_copy import PAGE_KEYS, LocalCopy
from dynomite_mp.replication.log.renewals import LATEST_MS
from dynomite_mp.replication.pager import fitting


def existing(datastore: Datastore, values: Sequence[Write]) -> list[Write]:
    """Return the values without the deletions that stand for missing keys."""
    is_removal = datastore.conflicts().is_removal
    return [write for own in by_first_key(values).values() if len(own) > 1 or not is_removal(own[0]) for write in own]


def deleted_by(datastore: Datastore, values: Sequence[Write]) -> list[bytes]:
    return sorted(by_first_key(values).keys() - by_first_key(existing(datastore, values)))


def set_aside_values(
    env: Environment, copy: LocalCopy, keys: list[bytes], *, are_conflicts: bool, after_ms: int = 0
) -> Job[None]:
    """Leave out the values whose deadlines are before `after_ms`."""
    datastore = copy.datastore
    while keys:
        count = yield from fitting(datastore, keys[:PAGE_KEYS])
        values = by_first_key(existing(datastore, (yield from datastore.values(keys[:count], False, env.wall_ms()))))
        if own := [write for value in values.values() if not 0 < value[-1][DEADLINE] < after_ms for write in value]:
            set_aside(own, env, are_conflicts)
        del keys[:count]


def set_aside_losers(env: Environment, copy: LocalCopy, keys: list[bytes]) -> Job[None]:
    """Keep the results of writes that lose a merge. A deletion shows that the merge has brought a key back."""
    while keys:
        count = yield from fitting(copy.datastore, keys[:PAGE_KEYS])
        set_aside((yield from copy.datastore.values(keys[:count], False, env.wall_ms())), env, are_conflicts=True)
        del keys[:count]


def set_aside_missing(env: Environment, copy: LocalCopy, page: Values, *, doubts_clock: bool) -> Job[None]:
    """Keep the keys that a page deletes, if its source may be missing keys that no client has deleted:

        the source is still being filled from another datacenter                  all of them
        the source has accepted early expiries since this replica's last entry    those with deadlines
        `doubts_clock`                                                            those with deadlines
    """
    datastore, is_filling = copy.datastore, page.origins.get(slot(Slot.FILL), 0) % 2
    accepted_at = divmod(page.origins.get(slot(Slot.EXPIRED), 0), 1 << SEQ_BITS)
    may_miss_keys = is_filling or doubts_clock or (not copy.has_position and accepted_at > copy.ballot.floor)
    if not may_miss_keys or env.limits.is_cache or datastore.evicts:
        return
    if any(accepted_at) or page.clock_ms > env.wall_ms() + 2 * env.limits.skew_ms:
        yield from _set_aside_hashes(env, copy, by_first_key(existing(datastore, page.writes)))
    if keys := deleted_by(datastore, page.writes):
        keys = keys if is_filling else (yield from datastore.expiring(keys, LATEST_MS))
        yield from _set_aside_living(env, copy, keys)


def set_aside_expired(env: Environment, copy: LocalCopy, values: Sequence[Write], until_ms: int) -> Job[None]:
    """Keep the keys and hashes that a source with these values may have lost, because its clock has shown that time."""
    yield from _set_aside_hashes(env, copy, by_first_key(existing(copy.datastore, values)))
    if keys := deleted_by(copy.datastore, values):
        yield from _set_aside_living(env, copy, (yield from copy.datastore.expiring(keys, until_ms)))


def _set_aside_living(env: Environment, copy: LocalCopy, keys: list[bytes]) -> Job[None]:
    """Leave out the values that are about to expire anyway."""
    return set_aside_values(env, copy, keys, are_conflicts=True, after_ms=env.wall_ms() + 2 * env.limits.skew_ms)


def _set_aside_hashes(env: Environment, copy: LocalCopy, theirs: Mapping[bytes, Sequence[Write]]) -> Job[None]:
    """Keep the hashes that may have lost fields at the source. With a position, the replica has all the source's
    writes, so only a larger hash has more. Without one, any difference counts, even one in the order of a dump."""
    keys = yield from copy.datastore.expiring([key for key in theirs if not key.startswith(RESERVED)], 0)
    while keys:
        count = yield from fitting(copy.datastore, keys)
        for key, ours in by_first_key((yield from copy.datastore.values(keys[:count], False, env.wall_ms()))).items():
            more_bytes = sum(len(one[COMMAND]) for one in ours) - sum(len(one[COMMAND]) for one in theirs[key])
            differs = [one[COMMAND] for one in ours] != [one[COMMAND] for one in theirs[key]]
            if more_bytes > 0 or (differs and not copy.has_position) or len(theirs[key]) > len(ours):
                set_aside(ours, env, are_conflicts=True)
        del keys[:count]


def keeps_prior_values(env: Environment, copy: LocalCopy) -> bool:
    """After a switch from fan-out, clients have seen only the primary's values."""
    return not (env.limits.is_cache or env.limits.has_prior_keys or copy.datastore.evicts)


def set_aside_prior(env: Environment, copy: LocalCopy, entries: Sequence[Entry], shared: Container[bytes]) -> Job[None]:
    """Keep the keys from before the log that these entries delete, because the leader has not got them yet. `shared`
    are keys that it has had. A checkpoint does not show whether the leader had its keys."""
    if keeps_prior_values(env, copy):
        seen, keys = set[bytes](), list[bytes]()
        for entry in entries:
            if any(one[TIMESTAMP] for one in entry.operations):  # else it adds prior keys
                is_checkpoint = any(write[KIND] == CHECKPOINT for write in entry.operations[0][WRITES][:1])
                replaced = by_first_key(entry.operations[0][WRITES]) if is_checkpoint else entry.absent
                keys += [key for key in replaced if key not in seen and key not in shared]
            seen.update(entry.keys)
        yield from set_aside_values(env, copy, keys, are_conflicts=True)
