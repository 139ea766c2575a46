"""Lets a follower notice that a hash field had expired before an entry reached it.

    HINCRBY h f 1   -->   HINCRBY h f 1, and at the end of the entry: HPEXPIRETIME h FIELDS 1 f, with the leader's reply

A late follower would create that field anew without a deadline, and would find no field to persist or renew. If its
deadlines differ from the leader's, it reloads the hash.

The leader reads the deadlines right after the transaction, and only while its datastore has such fields.
"""

import re
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.transactions import Transactions
from dynomite_mp.protocol.log.entries import EXPECT, Write
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

CONCERNED: Final = re.compile(
    rb"(?i)\*\d+\r\n\$\d+\r\n(?:(hincrby|hincrbyfloat)|(hsetex|hgetex|hpersist|hp?expire(?:at)?)|restore)\r\n"
)
EXPIRING_HASHES: Final = re.compile(rb"(?:subexpiry|keys_with_volatile_items)=(\d+)")


class FieldDeadlines:
    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._are_in_use = False
        self._is_outdated = True  # `_are_in_use`

    def forget_old(self) -> None:
        self._is_outdated |= self._are_in_use

    def checks(self, writes: Sequence[Write]) -> Job[list[Write]]:
        """Return the checks for the end of an entry with these writes."""
        matches = [(found, write) for write in writes if (found := CONCERNED.match(write[3]))]
        were_in_use = self._are_in_use = self._are_in_use or any(found[2] for found, _ in matches)
        self._is_outdated |= any(not found.lastindex for found, _ in matches)  # a value may bring such fields
        if self._is_outdated and any(found.lastindex for found, _ in matches):
            (sizes,) = yield from self._transactions.one_by_one([(0, request(b"INFO", b"keyspace"))], 2)
            self._are_in_use, self._is_outdated = any(map(int, EXPIRING_HASHES.findall(sizes))), False
        if not (were_in_use or self._are_in_use):
            return []
        fields: dict[tuple[int, bytes, bytes], dict[bytes, None]] = {}  # by database, name and key
        for found, (_, database, names, command, _, _) in (one for one in matches if one[0].lastindex):
            words = words_in(command)
            named = fields.setdefault((database, names[0], words[1]), {})
            named |= dict.fromkeys(words[2:3] if found[1] else _fields_in(words))
        asked = {one: request(b"HPEXPIRETIME", one[2], b"FIELDS", len(own), *own) for one, own in fields.items()}
        replies = yield from self._transactions.one_by_one([(one[0], command) for one, command in asked.items()], 2)
        answered = zip(asked.items(), replies, strict=True)
        return [(EXPECT, one[0], (one[1],), own, reply, 0) for (one, own), reply in answered if not is_error(reply)]


def _fields_in(words: Sequence[bytes]) -> Sequence[bytes]:
    at = [word.lower() for word in words].index(b"fields", 2)
    step = 2 if words[0].lower() == b"hsetex" else 1
    return words[at + 2 : at + 2 + step * int(words[at + 1]) : step]
