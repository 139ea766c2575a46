"""Handles a script's call that needs more than the script's declared keys.

The helper Valkey's module pauses the script (workbench_module.c). The store then checks out the missing keys, or
answers a command about a whole database. The script runs exactly once, and sees the same data as it would in Redis.

A call on a large hash runs on its records, so that it costs what it reads or changes. Once the calls of one turn have
cost as much as loading the hash would, it is checked out after all.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.disk.consumers import consumers_in
from dynomite_mp.disk.jobs import LARGE_HASH_FIELDS, keys_elsewhere
from dynomite_mp.disk.loans import Loans
from dynomite_mp.disk.records import Records
from dynomite_mp.disk.string_commands import has_fast_path, plain_reply
from dynomite_mp.disk.value_limit import grown_key
from dynomite_mp.disk.workbench import Name
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import Reply, encode_reply
from dynomite_mp.protocol.redis.requests import integer_of, request

REFUSED: Final = frozenset({"flushdb", "flushall", "swapdb", "migrate"})
NEED_HELPER: Final = frozenset({"hgetall", "hkeys", "hvals", "dump"})
"""These read a whole hash, so an endless loop of them would count as progress. HGETALL also depends on setresp."""
FIELDS_PER_CALL: Final = 100  # loading so many takes about as long as one pause of a script
WRITE, ASK_FOR_WRITE = b"dynomite.write", b"WRITE"  # see workbench_module.c

Query = Callable[[int, Sequence[bytes]], Reply]
"""Answers a command about a whole database, given the database and the command's words."""


class ScriptCalls:
    """Handles the calls of paused scripts.

    `queries` is keyed by command name. `unserved` makes the error for something that a disk engine does not support.
    """

    def __init__(
        self, records: Records, loans: Loans, queries: dict[str, Query], unserved: Callable[[str], bytes]
    ) -> None:
        self._records = records
        self._calls: Counter[Name] = Counter()  # on large hashes, in the turn of `_calls_ms`
        self._keyless: set[int] = set()  # the hashes of the calls without keys, in that turn
        self._calls_ms = 0
        self._loans = loans
        self._queries = queries
        self._unserved = unserved

    def __call__(self, database: int, keys: list[bytes], words: list[bytes]) -> bytes | None:
        if self._calls_ms != self._records.now_ms:
            self._calls_ms, self._calls, self._keyless = self._records.now_ms, Counter(), set()
        if not keys and words[0] != WRITE:
            if (call := hash((database, *words))) in self._keyless:
                with self._loans.large_values.repeating():
                    return self._answer(database, keys, words)
            self._keyless.add(call)
        return self._answer(database, keys, words)

    def _answer(self, database: int, keys: list[bytes], words: list[bytes]) -> bytes | None:
        if words[0] == WRITE:  # the server has allowed the write that it was asked about
            return self._on_records(database, words[1:])
        if words[0].lower() == b"msetex" and len(words) > 2:  # the module API finds none of its keys
            keys = words[2::2][: integer_of(words[1]) or 0]
        names = [(database, key) for key in keys]
        row = command_of(words)
        if row is None or not row.takes(words):
            return self._loans.lend_to_script(names)
        if query := self._queries.get(row.name):
            return encode_reply(query(database, words), 2)
        if row.name in REFUSED:
            return self._unserved(f"{row.name} in a script")
        if row.name in ("sort", "sort_ro") and frame_keys(request(*words)).refusal == "sort_by_other_keys":
            return self._unserved("sort with BY or GET patterns")
        is_plain = has_fast_path(row.name) and row.name not in NEED_HELPER
        if is_plain and any(map(self._stays_stored, names)):
            return ASK_FOR_WRITE if row.access == "write" else self._on_records(database, words)
        return self._lend(row.name, database, words, names + keys_elsewhere(row.name, words), is_needed=not is_plain)

    def _stays_stored(self, name: Name) -> bool:
        if self._loans.is_lent(name) or (fields := self._loans.stored_fields(name)) < LARGE_HASH_FIELDS:
            return False
        self._calls[name] += 1
        return self._calls[name] * FIELDS_PER_CALL <= fields

    def _on_records(self, database: int, words: list[bytes]) -> bytes | None:
        """Execute a call without the helper Valkey. If that is not possible, check out its keys."""
        frame = request(*words)
        if (reply := plain_reply(self._records, database, frame)) is not None:
            return reply
        names = [(database, key) for key in frame_keys(frame).keys]
        return self._lend(words[0].lower().decode(), database, words, names, is_needed=True)

    def _lend(
        self, command: str, database: int, words: list[bytes], names: list[Name], *, is_needed: bool
    ) -> bytes | None:
        refusal = self._loans.lend_to_script(names, is_needed=is_needed)
        self._loans.consumers += consumers_in(command, database, words)
        return refusal or self._loans.limit.refusal(grown_key(command, database, words))
