"""A script's SWAPDB, which moves keys without naming them.

Checks, values and dirty keys all go by a key's name, which includes its database. So whatever is known or doubted about
a name must follow the key into the other database.
"""

import re
from collections.abc import Collection, Iterable
from typing import Final

from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.protocol.log.entries import COMMAND, DATABASE, KEYS, RESERVED, Write
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.transaction_commands import words_in

DATABASES_MOST: Final = 16
SWAP: Final = re.compile(rb"\*3\r\n\$6\r\nswapdb\r\n", re.IGNORECASE)


def swapped_by(write: Write) -> tuple[int, ...]:
    """Return the two databases of a SWAPDB, and nothing for any other write."""
    return () if write[KEYS] or not SWAP.match(write[COMMAND]) else tuple(map(int, words_in(write[COMMAND])[1:]))


def emptied_by(write: Write) -> Collection[int]:
    """See Datastore.emptied_by."""
    flushed = {b"flushdb": (write[DATABASE],), b"flushall": range(DATABASES_MOST)}
    return flushed.get(words_in(write[COMMAND])[0].lower()) or swapped_by(write)


def in_others(names: Iterable[bytes], databases: Collection[int]) -> list[bytes]:
    """Return the names that the keys of these databases have in the others of them."""
    keys = (split_name(name) for name in names if not name.startswith(RESERVED))
    return [named(other, key) for own, key in keys if own in databases for other in databases if other != own]
