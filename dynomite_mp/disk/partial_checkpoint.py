"""Repairs an engine that holds only a part of a checkpoint, when the journal with the rest is lost.

Such an engine has newer and older records side by side. The repair restores what holds between records:

- A position describes the keys, or calls for a full sync. After a newer one the replica would keep stale values, and
  after an older one it would apply writes twice.
- The head of a hash counts the fields in its parts, and a hash without fields does not exist. The helper Valkey refuses
  an empty hash, so not even a full sync could replace it.
- The spaces that the next flushes will use are empty.

It is safe to repeat the repair after a crash.
"""

from typing import Final

from dynomite_mp.datastore.redis.script_journal import record_in
from dynomite_mp.disk import layout
from dynomite_mp.disk.checked_engine import CheckedEngine
from dynomite_mp.disk.hash_records import recounted
from dynomite_mp.disk.layout import Record, State
from dynomite_mp.disk.records import Records
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Contents, Remains
from dynomite_mp.replication.log import stored_state

CACHE_BYTES: Final = 4 << 20


def repair(engine: CheckedEngine, state: State) -> None:
    records, unused = Records(engine, state.seed), max(state.spaces) + 1
    changes: list[tuple[bytes, bytes | None]] = []
    for space in sorted(state.spaces):
        for row, data in engine.in_spaces(space, space + 1):
            repaired = recounted(records, row) if data[0] == layout.FIELDS else _voided(data)
            if repaired != data:
                changes.append((row, repaired))
            records.shrink(CACHE_BYTES)
    for base in (0, layout.PARTS):
        changes += [(row, None) for row, _ in engine.in_spaces(base + unused, base + layout.PARTS)]
    engine.write(changes)


def _voided(data: bytes) -> bytes:
    """If the record is a stored position, return one that calls for a full sync. Return any other unchanged."""
    record = Record.of(data)
    if record.kind != layout.STRING or not record.key.startswith(RESERVED):
        return data
    if (position := stored_state.record_in(record_in(record.value, bool))) is None:  # another key of the log
        return data
    return record._replace(value=position._replace(contents=Contents.LOST, remains=Remains.PART).stored()).packed()
