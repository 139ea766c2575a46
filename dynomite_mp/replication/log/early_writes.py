"""Which writes of a log may have been answered without a majority, and so need a hand-over."""

from collections.abc import Container
from typing import Final

from dynomite_mp.protocol.log.entries import (
    AT_QUORUM,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    SOURCE,
    WRITES,
    Entry,
    Operation,
    is_kept,
    kept_in,
    unpack,
)
from dynomite_mp.protocol.log.messages import Contents, Remains
from dynomite_mp.replication.datacenters.results import is_result
from dynomite_mp.replication.log.entry_log import ALL_KEYS
from dynomite_mp.replication.log.local_copy import LocalCopy

NEVER_EARLY: Final = (AT_QUORUM, FROM_REMOTE, FROM_REMOTE_VALUE)  # their senders send them again


def has_lost_entries(copy: LocalCopy, fork: int) -> bool:
    """Tell whether the datastore has early replies' writes whose entries a damaged log has lost."""
    if copy.contents is Contents.LOST and copy.remains is not Remains.PART:  # no position tells where the log ended
        return bool(copy.ballot.unmerged_from) and copy.log.was_damaged and not copy.ballot.remembers
    since = copy.dirty.get(ALL_KEYS, 0)
    return 0 < copy.ballot.unmerged_from <= since and since > fork and not copy.ballot.remembers


def early_in(entry: Entry) -> list[Operation]:
    return [with_kept(one) for one in entry.operations if one[SOURCE] not in NEVER_EARLY and one[WRITES]]


def keys_written_at(entry: Entry, sources: Container[int]) -> list[bytes]:
    """Return the keys of the operations with those sources. A result is no write; its command has its own source."""
    writes = (write for one in entry.operations if one[SOURCE] in sources for write in one[WRITES])
    return [key for write in writes if not is_result(write) for key in write[KEYS]]


def with_kept(operation: Operation) -> Operation:
    """Return the operation with its writes, if a merge has put them aside because checkpointed values had their
    effect."""
    first = operation[WRITES][0]
    return (*operation[:4], unpack(kept_in(first)), operation[SOURCE]) if is_kept(first) else operation
