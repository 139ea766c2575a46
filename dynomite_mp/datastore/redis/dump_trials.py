"""Finds out whether a datastore can read the DUMPs of another one, before a transaction depends on that."""

from collections.abc import Iterable
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.transactions import UNUSED_KEY, Transactions
from dynomite_mp.protocol.log.entries import COMMAND, Write
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

RESTORE: Final = b"*6\r\n$7\r\nRESTORE\r\n"
ENCODING, RDB_VERSION = slice(1), slice(-10, -8)  # of a DUMP


class DumpTrials:
    """For one connection. The datastore reads one value of each encoding and RDB version. It keeps none, because the
    deadline has passed."""

    def __init__(self, connection: Transactions) -> None:
        self._connection = connection
        self._accepted: set[bytes] = set()

    def accepts(self, values: Iterable[Write]) -> Job[bool]:
        dumps = sorted((words_in(write[COMMAND])[3] for write in values if write[COMMAND].startswith(RESTORE)), key=len)
        smallest = {dump[ENCODING] + dump[RDB_VERSION]: dump for dump in reversed(dumps)}
        untried = (dump for form, dump in smallest.items() if form not in self._accepted)
        steps = [(0, request(b"RESTORE", UNUSED_KEY, 1, dump, b"REPLACE", b"ABSTTL")) for dump in untried]
        if any(map(is_error, (yield from self._connection.one_by_one(steps)))):
            return False
        self._accepted.update(smallest)
        return True
