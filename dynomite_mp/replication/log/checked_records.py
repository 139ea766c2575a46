"""How a follower's log confirms the record of a transaction.

The record is part of the transaction, so it cannot name the keys that the replies will show to be dirty. A second
transaction stores those, and a datastore can lose it while the log keeps the entries. So the first record is marked as
unchecked, and the log stores the checksum of the final one in front of the transaction's last entry.

Invariants:
- the keys of an unchecked record's transaction are dirty, unless the log has that record's checksum;
- the later writes of these unconfirmed keys still run. Most of them are right, and may be the last copies.
"""

from collections.abc import Collection, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED

UNCHECKED: Final = RESERVED + b"unchecked"
"""In a journal: the record needs the log's confirmation."""
UNCONFIRMED: Final = RESERVED + b"unconfirmed:"
"""In a journal, before a dirty key whose writes still run."""
CONFIRMS: Final = b"\xc1"
"""Before the checksum. No entry begins with it, because msgpack does not use that byte."""
CHECKSUM_BYTES: Final = 4


def entries_in(stored: list[bytes]) -> list[bytes]:
    """Return the entries as their leader has packed them."""
    return [one[len(CONFIRMS) + CHECKSUM_BYTES :] if one.startswith(CONFIRMS) else one for one in stored]


def confirms(stored: bytes, checksum: bytes) -> bool:
    return stored.startswith(CONFIRMS + checksum)


def unconfirmed_names(unconfirmed: set[bytes], dirty: Collection[bytes], stored: Collection[bytes]) -> list[bytes]:
    """Return the names for a journal. `stored` are the record's dirty keys, where one name may stand for all."""
    if unconfirmed.issuperset(dirty):
        return [UNCONFIRMED + key for key in stored]
    return [UNCONFIRMED + key for key in stored if key in unconfirmed and len(stored) == len(dirty)]


def split_journal(journal: Sequence[bytes]) -> tuple[list[bytes], set[bytes]]:
    """Return the keys of the record's transaction, and the unconfirmed keys."""
    keys = [key for key in journal if not key.startswith((UNCHECKED, UNCONFIRMED))]
    return keys, {key.removeprefix(UNCONFIRMED) for key in journal if key.startswith(UNCONFIRMED)}
