"""Adds the results of a command to its entry, if another datacenter has the command's keys in different shards.

No shard there can repeat such a command. If it had to ask for the result, the loss of this datacenter could leave
the value of a RENAME under neither name, although that value was replicated long ago.
"""

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    DEADLINE,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    MODIFY,
    RELOAD,
    Write,
)
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import by_first_key, sent_value
from dynomite_mp.replication.log.batch import Batch
from dynomite_mp.replication.log.local_copy import LocalCopy


def split_results(copy: LocalCopy, positions: Positions, batch: Batch) -> Job[list[Write]]:
    """Return the whole values of the keys that such commands have written. Call this right after the transaction."""
    datastore, keys = copy.datastore, dict[bytes, None]()
    for work, (*_, source) in zip(batch.works, batch.heads, strict=True):
        if work.is_write and len(work.keys) > 1 and source not in (FROM_REMOTE, FROM_REMOTE_VALUE):
            for write in work.writes:
                if write[KIND] == MODIFY and len(write[KEYS]) > 1 and positions.are_split(write[KEYS]):
                    keys |= {part[KEYS][0]: None for part in datastore.by_key(write) if part[KIND] == RELOAD}
    if not keys:
        return []
    values = by_first_key((yield from datastore.values(keys, False, batch.started_us // 1000)))
    yield from datastore.verify()
    is_removal, results = datastore.conflicts().is_removal, list[Write]()
    for key, own in values.items():
        deadline_ms = None if len(own) == 1 and is_removal(own[0]) else own[0][DEADLINE]
        results.append(sent_value(key, own, None, {}, Lifetime.of_result(deadline_ms, batch.started_us)))
    return results
