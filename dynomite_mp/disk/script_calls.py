"""Handles a script's call that needs more than the script's declared keys.

The helper Valkey's module pauses the script (workbench_module.c). The store then checks out the missing keys, or
answers a command about a whole database. The script runs exactly once, and sees the same data as it would in Redis.
"""

from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.disk.jobs import keys_elsewhere
from dynomite_mp.disk.loans import Loans
from dynomite_mp.disk.value_limit import grown_key
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import Reply, encode_reply
from dynomite_mp.protocol.redis.requests import request

REFUSED: Final = frozenset({"flushdb", "flushall", "swapdb", "migrate"})

Query = Callable[[int, Sequence[bytes]], Reply]
"""Answers a command about a whole database, given the database and the command's words."""


class ScriptCalls:
    """Handles the calls of paused scripts.

    `queries` is keyed by command name. `unserved` makes the error for something that a disk engine does not support.
    """

    def __init__(self, loans: Loans, queries: dict[str, Query], unserved: Callable[[str], bytes]) -> None:
        self._loans = loans
        self._queries = queries
        self._unserved = unserved

    def __call__(self, database: int, keys: list[bytes], words: list[bytes]) -> bytes | None:
        names = [(database, key) for key in keys]
        row = command_of(words) if words else None
        if row is None or not row.takes(words):
            return self._loans.lend_to_script(names)
        if query := self._queries.get(row.name):
            return encode_reply(query(database, words), 2)
        if row.name in REFUSED:
            return self._unserved(f"{row.name} in a script")
        if row.name in ("sort", "sort_ro") and frame_keys(request(*words)).refusal == "sort_by_other_keys":
            return self._unserved("sort with BY or GET patterns")
        names += keys_elsewhere(row.name, words)
        return self._loans.lend_to_script(names) or self._loans.limit.refusal(grown_key(row.name, database, words))
