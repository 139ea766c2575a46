"""How a stored position names the keys that scripts have written to other shards; see strays.py."""

from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.datastore.interface import ALL_KEYS, JournalledRecord
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.stored_state import Record

STRAY: Final = RESERVED + b"stray:"
"""In a journal, before a key that another replica of the datastore has yet to store as dirty."""


def with_journal(record: Record, stored: bytes | None, on_strays: Callable[[Sequence[bytes]], None]) -> Record:
    """Return the record with its scripts' undeclared keys. Those of other shards go to `on_strays`."""
    own = [key for key in record.journal if not key.startswith(STRAY)]
    strays = [key.removeprefix(STRAY) for key in record.journal if key.startswith(STRAY)]
    if isinstance(stored, JournalledRecord):
        own = [*(key for key in own if key != ALL_KEYS), *stored.other_keys]
        strays += stored.strays
    if strays:
        on_strays(strays)
    return record._replace(journal=own)
