"""The size limit of one list, set, sorted set, hash or stream.

A value is stored as one record, and a record cannot exceed 2 GiB. So commands that add to a value are refused once it
is larger than `value_bytes_max`, which is half of that. Reading and shrinking the value remain possible.

Measuring a value takes time in proportion to its size. So values are measured only while the workbench as a whole is
larger than the limit, and only after it has grown by a sixteenth of the limit. A value can exceed the limit by that
much, plus one batch of commands.
"""

import re
import time
from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.disk import layout
from dynomite_mp.disk.workbench import SELECT, Name, Workbench
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.replies import NULLS
from dynomite_mp.protocol.redis.requests import request

USED: Final = re.compile(rb"used_memory:(\d+)")
DUMP_SIZE: Final = re.compile(rb"serializedlength:(\d+)")
CHECK_S: Final = 0.05
STEPS: Final = 16
RECORD_OVERHEAD: Final = 24  # head of the record; type, version and checksum of the dump
GROWING: Final = {
    **dict.fromkeys(("lpush", "rpush", "lpushx", "rpushx", "linsert", "lset", "sadd", "zadd", "zincrby", "geoadd"), 1),
    **dict.fromkeys(("hset", "hmset", "hsetnx", "hsetex", "hincrby", "hincrbyfloat", "xadd"), 1),
    **dict.fromkeys(("lmove", "blmove", "rpoplpush", "brpoplpush", "smove"), 2),
}
"""Commands that add to a collection, and the position of its key."""


def grown_key(command: str, database: int, words: Sequence[bytes]) -> Name | None:
    """Return the key to which this command adds, if it is such a command."""
    return (database, words[GROWING[command]]) if command in GROWING else None


def used_bytes(bench: Workbench) -> int:
    return int(USED.findall(bench.info(b"memory"))[0])


class ValueLimit:
    def __init__(self, bench: Workbench, most_bytes: int) -> None:
        self._bench = bench
        self._most_bytes = most_bytes
        self._unmeasured: set[Name] = set()  # checked-out keys that were written since they were last measured
        self._checked_s = 0.0
        self._used_bytes = self._grown_bytes = 0
        self.full: set[Name] = set()
        """Keys that were over the limit when they were last measured. They may have shrunk since."""

    def lent(self, name: Name, size_bytes: int) -> None:
        """Note the size of a record that was checked out."""
        if size_bytes > self._most_bytes:
            self.full.add(name)

    def returned(self, name: Name) -> None:
        self._unmeasured.discard(name)
        self._used_bytes = 0  # the next check must not take the freed memory for no growth

    def written(self, names: Iterable[Name]) -> None:
        """Note the writes of a batch, before they are journaled. Raise StoreError if a value cannot be stored."""
        self._unmeasured.update(names)
        if (now_s := time.monotonic()) < self._checked_s + CHECK_S:
            return
        before, self._used_bytes, self._checked_s = self._used_bytes, used_bytes(self._bench), now_s
        self._grown_bytes += max(0, self._used_bytes - before)
        if self._used_bytes > self._most_bytes and self._grown_bytes > self._most_bytes // STEPS:
            self._grown_bytes = 0
            self._measure(list(self._unmeasured))

    def refusal(self, name: Name | None) -> bytes | None:
        """Return the error for a command that adds to this checked-out key, or None if the command may run."""
        if name is None or name not in self.full:
            return None
        self._measure([name])
        if name not in self.full:
            return None
        return (
            b"-ERR the value is larger than %d MiB, the limit for one key on disk; remove elements, split the key,"
            b" or use datastore_engine: valkey\r\n" % (self._most_bytes >> 20)
        )

    def _measure(self, names: Sequence[Name]) -> None:
        asked = [(SELECT[database], request(b"MEMORY", b"USAGE", key, b"SAMPLES", 0)) for database, key in names]
        for name, reply in zip(names, self._bench.must([one for pair in asked for one in pair])[1::2], strict=True):
            size_bytes = 0 if reply in NULLS else int(reply[1:])
            if size_bytes > layout.RECORD_BYTES_MOST and self._dump_bytes(name) > layout.RECORD_BYTES_MOST:
                raise StoreError(
                    f"a script or transaction grew {name[1][:60]!r} to {size_bytes >> 20} MiB, which cannot be stored",
                    "its writes were not acknowledged, and are discarded by this restart",
                )
            self._unmeasured.discard(name)
            (self.full.add if size_bytes > self._most_bytes else self.full.discard)(name)

    def _dump_bytes(self, name: Name) -> int:
        """Return the size of this key's record, which for small elements is far below its size in memory."""
        said = self._bench.must([SELECT[name[0]], request(b"DEBUG", b"OBJECT", name[1])])[1]
        return int(DUMP_SIZE.findall(said)[0]) + len(name[1]) + RECORD_OVERHEAD
