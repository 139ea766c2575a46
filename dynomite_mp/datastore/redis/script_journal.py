"""The keys that a leader's scripts write without declaring them, stored with the position.

A record lists the keys of its transaction, so that a crash before the log has the entry costs only their reload. The
undeclared keys of a script are not known when the record is made. So a transaction with scripts stores it first:

    MULTI
      SET position JOURNAL_MARK length record
      EVAL ..                                   appends the database and the name of each undeclared key
      SET position record NX                    a script that has flushed the datastore leaves no journal
    EXEC

A separate key would need hiding and counting of its own, and could be evicted alone.
"""

from collections.abc import Callable
from typing import Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.datastore.interface import ALL_KEYS, InterruptedRecord, JournalledRecord
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_probes import JOURNAL_MARK, UNKNOWN_KEYS

UNFINISHED_MARK: Final = b"\xc0"
"""Begins a stored position whose writes follow outside a transaction, because the datastore is full."""
LENGTH_BYTES: Final = 4
HEAD_BYTES: Final = len(JOURNAL_MARK) + LENGTH_BYTES
CHECKSUM: Final = slice(-4, None)  # of a record
TRIAL: Final = (
    request(b"MULTI"), request(b"GETRANGE", RESERVED, 0, 0), request(b"APPEND", RESERVED, b""), request(b"DISCARD"),
)  # fmt: skip
"""These execute nothing, and get an error if the datastore would refuse the commands with which a script journals."""


def link_to(stored: bytes) -> bytes:
    """Return the checksum of a stored position's record, behind a byte that says whether its writes are unfinished."""
    if stored.startswith(JOURNAL_MARK):
        stored = stored[: HEAD_BYTES + int.from_bytes(stored[len(JOURNAL_MARK) : HEAD_BYTES], "big")]
    return (b"\1" if stored.startswith(UNFINISHED_MARK) else b"\0") + stored[CHECKSUM]


def record_in(stored: bytes, owns: Callable[[bytes], bool]) -> bytes:
    """Return the record of a stored position. It is a JournalledRecord if the journal is readable."""
    if stored.startswith(UNFINISHED_MARK):
        return InterruptedRecord(stored[len(UNFINISHED_MARK) :])
    if not stored.startswith(JOURNAL_MARK):
        return stored
    end = HEAD_BYTES + int.from_bytes(stored[len(JOURNAL_MARK) : HEAD_BYTES], "big")
    record, journal = stored[HEAD_BYTES:end], stored[end:]
    unpacker = msgpack.Unpacker(raw=True, max_buffer_size=0)
    unpacker.feed(journal)
    try:
        values = list(unpacker)
        pairs = list(zip(values[::2], values[1::2], strict=True))
        if unpacker.tell() != len(journal):
            return record
        keys = [named(*pair) for pair in pairs if pair[0] != UNKNOWN_KEYS]
        found = JournalledRecord(record, [ALL_KEYS] if len(keys) < len(pairs) else list(filter(owns, keys)))
        found.strays = [key for key in keys if not owns(key)]
        return found
    except (ValueError, TypeError, OverflowError):  # the record still says that any key may have been written
        return record
