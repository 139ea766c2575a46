"""A leader's entry with its values of its dirty keys, which are the truth from then on."""

from collections.abc import Sequence

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import AT_QUORUM, CHECKPOINT, RESERVED, Entry, Operation
from dynomite_mp.replication.datacenters.exchange import Peering
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.log.batch import Batch
from dynomite_mp.replication.log.checkpointed_overwrites import as_reply
from dynomite_mp.replication.log.local_copy import EXPIRED, LocalCopy


def checkpoint(
    batch: Batch, copy: LocalCopy, term: int, exchange: Peering | None, notes: Sequence[bytes]
) -> Job[Batch]:
    """Give an empty batch that entry. `notes` are reserved names, which the entry lists among its keys."""
    keys = [key for key in copy.dirty if not key.startswith(RESERVED)]
    values = yield from copy.datastore.values(keys, False, batch.started_us // 1000)
    writes = [(CHECKPOINT, *write[1:]) for write in values]
    times = as_reply(copy.unlogged)
    operations: list[Operation] = [(0, 0, batch.started_us, times, writes, AT_QUORUM)] if writes or times else []
    if exchange is not None and (value_requests := exchange.repeated_requests()):
        operations.append((0, 0, batch.started_us, None, value_requests, AT_QUORUM))
    keys += notes
    if notes and notes[-1].startswith(EXPIRED) and not copy.datastore.evicts:
        copy.origins = copy.origins_with(({slot(Slot.EXPIRED): copy.log.number_of(copy.log.last + 1)},))
    batch.entry = Entry(term, copy.log.last + 1, copy.commit, operations, keys, {}, (), dict(copy.origins))
    if exchange is not None:
        batch.entry = exchange.with_clock(batch.entry, copy.origins, is_sent=True)
    elif not copy.ballot.log_id:
        batch.entry = batch.entry._replace(clock=batch.started_us)
    return batch
