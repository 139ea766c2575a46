"""Drops the keys whose records have a wrong checksum, for the setting `datastore_drop_damaged_keys`.

The rows are deleted before the journal is replayed, because the replay reads them. The keys are counted again after it.
"""

import logging
import struct
from collections.abc import Iterator
from typing import Final

from dynomite_mp.disk import layout
from dynomite_mp.disk.checked_engine import CheckedEngine
from dynomite_mp.disk.layout import ROW_BYTES, Record, State
from dynomite_mp.disk.records import Records

log = logging.getLogger("dynomite_mp.disk")

READ_AT_ONCE: Final = 64
KEY_SHOWN_BYTES: Final = 500
HASH_HEAD: Final = struct.Struct("<qqqI")  # HashHead in records.pxd, up to `parts`
ADJACENT_PARTS: Final = 8  # as in records.pyx


def drop_rows(engine: CheckedEngine, state: State) -> list[bytes]:
    """Delete and return the damaged rows."""
    dropped = []
    for row, value in engine.damaged_rows():
        if (space := layout.space_of(row)) in state.spaces and len(value) >= layout.HEAD.size:
            key = Record.of(value).key[:KEY_SHOWN_BYTES]
            log.error("the damaged key %r of database %d is dropped", key, state.spaces.index(space))
        else:
            log.error("the damaged row %s is dropped", row.hex())
        engine.write([(row, None)])
        dropped.append(row)
    return dropped


def settle(engine: CheckedEngine, records: Records, state: State, dropped: list[bytes]) -> None:
    """Drop the hashes that have lost a part, and count the keys again."""
    lost = {row[4:12] for row in dropped if layout.space_of(row) & layout.PARTS}
    tallies = [[0] * 4 for _ in state.spaces]
    for database, space in enumerate(state.spaces):
        broken = []
        for row, record in _keys(engine, records, space):
            parts = _parts(records, row) if lost and record.kind == layout.FIELDS else []
            if None in records.get([part for part in parts if part[4:12] in lost], as_stored=True):
                log.error("the damaged key %r of database %d is dropped", record.key[:KEY_SHOWN_BYTES], database)
                broken += [row, *parts]
            else:
                tallies[database] = layout.counted(tallies[database], record)
        for row in broken:
            records.set(row, b"")
    records.arrange(state.spaces, tallies)


def _keys(engine: CheckedEngine, records: Records, space: int) -> Iterator[tuple[bytes, Record]]:
    """Yield the rows of a space as they are after the replay. The records have no values."""
    reached, position = 0, layout.space_row(space)
    while reached < 1 << 64:
        found, reached = records.unstored(layout.space_row(space, reached), 1 << 64, READ_AT_ONCE)
        yield from ((one[:ROW_BYTES], Record.of(one[ROW_BYTES:])) for one in found)
    while rows := [one for one in engine.after(position, READ_AT_ONCE) if layout.space_of(one[0]) == space]:
        yield from ((one[:ROW_BYTES], Record.of(one[ROW_BYTES:])) for one in records.current(rows))
        position = rows[-1][0] + b"\0"


def _parts(records: Records, row: bytes) -> list[bytes]:
    """Return the rows of a large hash's parts, as Records.place_part computes them."""
    (stored,) = records.get([row], as_stored=True)
    assert stored is not None
    created_ms, _, _, count = HASH_HEAD.unpack_from(Record.of(stored).value)
    space, high, low = struct.unpack(">IQQ", row)
    parts = []
    for group, place in (divmod(part, ADJACENT_PARTS) for part in range(count)):
        hashed = records.row(0, struct.pack("=QQqQ", high, low, created_ms, group))
        parts.append((space | layout.PARTS).to_bytes(4) + hashed[4:-1] + bytes([hashed[-1] ^ place]))
    return parts
