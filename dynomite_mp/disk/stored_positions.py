"""Voids the replication log's positions in an engine that holds only a part of a checkpoint.

Such an engine has newer and older records side by side. No position describes that: after a newer one the replica would
keep stale values, and after an older one it would apply writes twice.
"""

from dynomite_mp.datastore.redis.script_journal import record_in
from dynomite_mp.disk.layout import STRING, Record
from dynomite_mp.protocol.log.entries import RESERVED, pack, unpack
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log import local_copy

CONTENTS_AT = local_copy.Record._fields.index("contents")


def voided(record: Record) -> Record | None:
    """If the record is a stored position, return one that calls for a full sync."""
    if record.kind != STRING or not record.key.startswith(RESERVED):
        return None
    try:
        fields = unpack(record_in(record.value, bool))
    except ValueError:
        return None
    if not isinstance(fields, tuple) or len(fields) <= CONTENTS_AT:
        return None
    return record._replace(value=pack((*fields[:CONTENTS_AT], Contents.LOST, *fields[CONTENTS_AT + 1 :])))
