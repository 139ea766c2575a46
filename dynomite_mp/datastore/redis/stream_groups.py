"""Reads what a stream's digest covers besides its entries: its counters and its consumer groups.

Invariant: it reads only what replication keeps equal. That excludes delivery times, delivery counts, and consumers
without pending entries.
"""

import hashlib
from collections.abc import Sequence
from typing import Any, Final

from dynomite_mp.datastore.question import Detail, Question
from dynomite_mp.datastore.redis.asking import ask_all

PENDING_ROWS: Final = 5000  # in one reply


def groups_and_counters(keys: Sequence[bytes], detail: int) -> Question[dict[bytes, list[bytes]]]:
    told = yield from ask_all([(b"XINFO", part, key) for key in keys for part in (b"GROUPS", b"STREAM")])
    found = {}
    for key, rows, stream in zip(keys, told[::2], told[1::2], strict=True):
        if isinstance(rows, list):
            groups = []
            for row in rows:
                groups.append((yield from _group(key, row, detail)))
            found[key] = [part for group in sorted(groups) for part in group] + _counters(stream)
    return found


def _counters(stream: Any) -> list[bytes]:
    """Return the counters that do not follow from the entries, so that most streams have one digest on all servers."""
    told = dict(zip(stream[::2], stream[1::2], strict=True)) if isinstance(stream, list) else {}
    last_id, last_entry = told.get(b"last-generated-id", b"0-0"), told.get(b"last-entry")
    if told.get(b"entries-added") not in (None, told.get(b"length")):
        return [b"%d" % told[b"entries-added"], last_id]
    return [] if last_id == (last_entry[0] if last_entry else b"0-0") else [last_id]


def _group(key: bytes, row: Sequence[Any], detail: int) -> Question[list[bytes]]:
    told = dict(zip(row[::2], row[1::2], strict=True))
    parts = [told[b"name"], told[b"last-delivered-id"], b"%d" % told[b"pending"]]
    if detail >= Detail.LAG:
        parts.append(b"%r" % told.get(b"lag"))
    if detail >= Detail.PENDING and told[b"pending"]:
        parts.append((yield from _pending_digest(key, told[b"name"])))
    return parts


def _pending_digest(key: bytes, group: bytes) -> Question[bytes]:
    digest, first = hashlib.blake2b(digest_size=8), b"-"
    while True:
        (reply,) = yield from ask_all([(b"XPENDING", key, group, first, b"+", PENDING_ROWS)])
        rows = reply if isinstance(reply, list) else []  # the group may have been deleted meanwhile
        for entry_id, consumer, *_ in rows:
            digest.update(b"%b %d:%b" % (entry_id, len(consumer), consumer))
            first = b"(" + entry_id
        if len(rows) < PENDING_ROWS:
            return digest.digest()
