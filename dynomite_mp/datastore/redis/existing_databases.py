"""Keeps a replica's commands away from the databases that its datastore does not have.

A SELECT is sent together with the commands behind it. If it failed or was ignored, those would run in database 0.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import DatastoreTrouble, Exchange, Job
from dynomite_mp.datastore.redis.dialect import NO_SUCH_DATABASE
from dynomite_mp.errors import Fate
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import error_line, is_error
from dynomite_mp.protocol.redis.requests import request

Step = tuple[int, bytes]
"""A database, and a command for it."""

DATABASE_OF: Final = itemgetter(0)
LEFT_OUT: Final[Step] = 0, request(b"PING")


class ExistingDatabases:
    """Of one connection. It tries each database before its first use."""

    def __init__(self) -> None:
        self._known = {0}

    def screened(self, steps: Sequence[Step]) -> Job[tuple[Sequence[Step], Sequence[int]]]:
        """Return the steps to send, and the places of those that were left out."""
        for database in sorted(set(map(DATABASE_OF, steps)) - self._known):
            selects = b"".join(request(b"SELECT", one) for one in (NO_SUCH_DATABASE, database, 0))
            impossible, reply, _ = yield Exchange(selects, 3)
            if is_error(reply) and fate(reply) & Fate.UNDONE:
                raise DatastoreTrouble(f"the datastore answers {reply[1:-2].decode(errors='replace')!r}", "see its log")
            if is_error(impossible) and not is_error(reply):
                self._known.add(database)
        missing = [at for at, (database, _) in enumerate(steps) if database not in self._known]
        return [(database, command) if database in self._known else LEFT_OUT for database, command in steps], missing


def first_missing(databases: int) -> Job[int]:
    _, missing = yield from ExistingDatabases().screened([(number, b"") for number in range(databases)])
    return min(missing, default=0)


def with_refusals(replies: list[bytes], missing: Sequence[int]) -> list[bytes]:
    for at in missing:
        replies[at] = error_line("few_databases")
    return replies
