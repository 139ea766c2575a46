"""The recent writes of clients that track keys with NOLOOP.

A datastore does not report who changed a key, and it may report several changes as one. An invalidation is therefore
suppressed only if the key still holds the value that the client wrote.

Invariant: if no write is recorded here, the invalidation is sent.
"""

import time
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.replies import encode_reply

KEPT_S: Final = 1.0
KEPT_MOST: Final = 10_000
VALUE_BYTES: Final = 64 * 1024  # each notification costs a GET of the value
GONE: Final = encode_reply(None, 2)
VALUE_AT: Final = {"set": 2, "getset": 2, "setex": 3, "psetex": 3}
EXPIRIES: Final = frozenset({b"ex", b"px", b"exat", b"pxat", b"keepttl", b"get"})


class OwnWrites:
    """Recent writes, by client id and key."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[int, bytes], tuple[float, int, int]] = OrderedDict()  # until, database, hash

    def note(self, client: int, database: int, row: Command, words: Sequence[bytes], keys: Sequence[bytes]) -> None:
        """Record a command with keys. A read clears the record, because the client may then cache any value."""
        for key in keys:
            self._known.pop((client, key), None)
        for key, value in _left_by(row, words):
            if len(key) + len(value or b"") <= VALUE_BYTES:
                self._known[client, key] = time.monotonic() + KEPT_S, database, hash(encode_reply(value, 2))
        self.forget_old()

    def database_of(self, client: int, key: bytes) -> int | None:
        """Return the database in which the client has just written this key, or None if it has not."""
        known = self._known.get((client, key))
        return None if known is None else known[1]

    def is_update(self, client: int, key: bytes, reply: bytes) -> bool:
        """Return whether the client needs an invalidation. `reply` is from a GET sent after the notification."""
        known = self._known.get((client, key))
        if known is not None and known[2] == hash(reply):
            return False
        if known is not None and reply == GONE:  # the GET may have expired the key, which notifies again
            self._known[client, key] = known[0], known[1], hash(GONE)
        else:
            self._known.pop((client, key), None)
        return True

    def forget_old(self) -> None:
        now_s = time.monotonic()
        while self._known and (len(self._known) > KEPT_MOST or next(iter(self._known.values()))[0] < now_s):
            self._known.popitem(last=False)


def _left_by(row: Command, words: Sequence[bytes]) -> list[tuple[bytes, bytes | None]]:
    """Keys and their values after a write that does not depend on what they held."""
    if row.name in ("del", "unlink"):
        return [(key, None) for key in words[1:]]
    if row.name == "mset":
        return list(dict(zip(words[1::2], words[2::2], strict=False)).items())
    if row.name == "set" and not all(word.isdigit() or word.lower() in EXPIRIES for word in words[3:]):
        return []
    return [(words[1], words[VALUE_AT[row.name]])] if row.name in VALUE_AT else []
