"""Voids the replication log's positions in an engine that holds only a part of a checkpoint.

Such an engine has newer and older records side by side. No position describes that: after a newer one the replica would
keep stale values, and after an older one it would apply writes twice.
"""

from dynomite_mp.datastore.redis.script_journal import record_in
from dynomite_mp.disk.layout import STRING, Record
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Contents, Remains
from dynomite_mp.replication.log import stored_state


def voided(record: Record) -> Record | None:
    """If the record is a stored position, return one that calls for a full sync."""
    if record.kind != STRING or not record.key.startswith(RESERVED):
        return None
    if (position := stored_state.record_in(record_in(record.value, bool))) is None:  # another key of the log
        return None
    return record._replace(value=position._replace(contents=Contents.LOST, remains=Remains.PART).stored())
