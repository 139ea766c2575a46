"""Turns a command into a job for the helper Valkey: the keys to check out, and the requests to send around it.

Invariants: the helper Valkey never blocks. Only a script may use a key that was not named here (script_calls.py).
"""

import functools
import itertools
import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dynomite_mp.disk import layout
from dynomite_mp.disk.consumers import consumers_in
from dynomite_mp.disk.dump_versions import Versions
from dynomite_mp.disk.loans import Job, Loans
from dynomite_mp.disk.string_commands import has_fast_path
from dynomite_mp.disk.value_limit import grown_key
from dynomite_mp.disk.workbench import Name, Workbench
from dynomite_mp.protocol.redis import field_expiry
from dynomite_mp.protocol.redis.blocking import FORMS
from dynomite_mp.protocol.redis.commands import CONTAINERS, Command
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.plain_values import plain_value
from dynomite_mp.protocol.redis.replies import NULLS, Error, elements_of, encode_reply, is_error, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request

log = logging.getLogger("dynomite_mp.disk")

SCRIPTS: Final = frozenset({"eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro"})
LARGE_HASH_FIELDS: Final = 1000  # a script's calls on such a hash run on its records
PING: Final = request("PING")
NO_FIELD_EXPIRY: Final = (
    "a hash with expiring fields needs Valkey 9 or Redis 7.4 beside the disk engine;"
    ' run: pip install "dynomite-mp[store]"'
)
UNREADABLE: Final = (b"-ERR DUMP payload version", b"-ERR Bad data format")
# Commands of workbench_module.c.
BEGIN: Final = b"DYNOMITE.BEGIN"
END, LOG_DATABASE = request("DYNOMITE.END"), request("DYNOMITE.LOGDB")


class Order(NamedTuple):
    job: Job
    finish: Callable[[bytes], bytes] | None = None
    may_block: bool = False
    """The job must run inside MULTI, where no command blocks."""
    is_script: bool = False


class Jobs:
    def __init__(self, bench: Workbench, versions: Versions, loans: Loans) -> None:
        self._bench = bench
        self._versions = versions
        self._loans = loans

    def of_known(self, row: Command, database: int, words: Sequence[bytes], frame: bytes) -> Order | None:
        """Return the order for a command in the table, or None if the keys that it reads cannot be determined."""
        is_write, grown = row.access == "write", grown_key(row.name, database, words)
        is_write |= row.name == "pfcount" and len(words) == 2  # it caches its result in the value
        consumers = consumers_in(row.name, database, words)
        if row.key_spec == "1:1:1" and row.name not in ("dump", "restore", "move"):
            name = database, words[1]
            return Order(Job((frame,), 0, (name,), is_write, consumers, grown, has_fast_path(row.name)))
        found = frame_keys(frame)
        names = [(database, key) for key in found.keys]
        if found.refusal == "sort_by_other_keys":
            return None
        if row.name in SCRIPTS:
            names = [name for name in names if self._loans.stored_fields(name) < LARGE_HASH_FIELDS]
            begin = request(BEGIN, b"ALL" if self._loans.limit.full else b"NEW", *(key for _, key in names))
            return Order(Job((begin, frame, END), 1, names, is_write), is_script=True)
        if row.name in FORMS:
            return Order(Job((frame,), 0, names, is_write, consumers, grown), may_block=True)
        if row.name == "restore":
            if field_expiry.has_expiring_fields(words[3]) and not self._versions.has_field_expiry:
                log.error("%r is not stored: %s", words[1][:60], NO_FIELD_EXPIRY)
                return Order(Job((PING,), 0, (), False), lambda _: encode_reply(Error(f"ERR {NO_FIELD_EXPIRY}"), 2))
            frame = request(*words[:3], self._versions.fitted(words[3]), *words[4:])
            return Order(Job((frame,), 0, names, is_write), functools.partial(_log_if_unreadable, words[1]))
        if others := keys_elsewhere(row.name, words):
            return Order(Job((LOG_DATABASE, frame), 1, names + others, is_write))
        if row.name == "dump":
            self._loans.note_dump(names[0])
        job = Job((frame,), 0, names, is_write, grown=grown, has_fast_path=has_fast_path(row.name))
        return Order(job, _plain if row.name == "dump" else None)

    def unknown(self, words: Sequence[bytes], frame: bytes) -> bytes | None:
        """Return the error for a command that is not in the table, or None if the helper Valkey knows it."""
        name = b"|".join(words[: 1 + (words[0].lower().decode("latin-1") in CONTAINERS)])
        (known,) = elements_of(self._bench.must([request(b"COMMAND", b"INFO", name)])[0])
        return self._bench.ask([frame])[0] if known in NULLS else None

    def of_newer(self, database: int, words: Sequence[bytes], frame: bytes) -> Order | None:
        """Return the order for a command that only the helper Valkey knows, or None if it names no keys."""
        (said,) = self._bench.ask([request(b"COMMAND", b"GETKEYS", *words)])
        if is_error(said):
            return None
        names = [(database, text_of(key)) for key in elements_of(said)]
        return Order(Job((frame,), 0, names, True), may_block=True)


def keys_elsewhere(name: str, words: Sequence[bytes]) -> list[Name]:
    """Return the keys of other databases that MOVE or COPY uses."""
    if name == "move":
        key, numbers = words[1], words[2:]
    elif name == "copy":
        key, numbers = (
            words[2],
            [after for word, after in itertools.pairwise(words[3:]) if word.lower() == b"db"],
        )
    else:
        return []
    return [
        (number, key) for number in map(integer_of, numbers) if number is not None and 0 <= number < layout.DATABASES
    ]


def _log_if_unreadable(key: bytes, reply: bytes) -> bytes:
    """Log a RESTORE whose payload the helper Valkey cannot read. During a full sync no client sees that error."""
    if reply.startswith(UNREADABLE):
        log.error("%r is not stored: its value is damaged, or of a type that the workbench does not have", key[:60])
    return reply


def _plain(reply: bytes) -> bytes:
    return (
        encode_reply(plain_value(text_of(reply), keeps_counters=True) or text_of(reply), 2)
        if reply[0] == ord("$") and reply not in NULLS
        else reply
    )
