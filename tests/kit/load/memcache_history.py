"""A client of the history checker that speaks memcached's meta protocol.

It takes the workloads' Redis commands and gives Redis' replies, so that one model judges every datastore. GETSET and
the release of a lock are a read and a write with a CAS id, repeated until the id holds. They take effect at that write.
"""

import math
from typing import Any

from tests.kit.load.memcache_client import Text
from tests.kit.operations import Error, Outcome, Request, Transaction, Words, key_of, outcome_of
from tests.kit.redis_model import amount, ttl_s

WORKLOADS = ("registers", "counters", "locks")
EXPIRY_TOLERANCE_S = 2.0
"""A node and its memcached each count in whole seconds."""
TIMEOUT_S = 15.0


class ErrorReply(Exception):
    """The node has answered with an error."""


class MemcacheClient:
    """See tests.kit.driver.Client. A connection has its node's level, because memcached has no command to set one."""

    def __init__(self, number: int, address: tuple[str, int], _level: str | None, unknown_texts: Any) -> None:
        self.number = number
        self.address = address
        self._unknown_texts = unknown_texts
        self._connection: Text | None = None
        self._is_writing = False

    def ask(self, request: Request) -> tuple[Outcome, Any]:
        assert not isinstance(request, Transaction)
        self._is_writing = False
        try:
            return Outcome.REPLY, self._execute(request)
        except ErrorReply as problem:
            reply = Error(str(problem))
            return outcome_of(request, reply, self._unknown_texts) if self._is_writing else Outcome.REFUSED, reply
        except OSError as problem:
            self.close()
            return Outcome.UNKNOWN if self._is_writing else Outcome.REFUSED, Error(f"no reply: {problem}")

    def _execute(self, words: Words) -> Any:
        name, key = words[0], key_of(words)
        if name == b"GET":  # a get would report an unreachable key as a miss
            return self._call(b"mg %b v" % key)[1]
        if name == b"SET":
            flags = b"T%d" % math.ceil(ttl_s(words) or 0) + b" ME" * (b"NX" in words[3:])
            return b"OK" if self._store(key, words[2], flags) else None
        if name == b"DEL":
            return int(self._call(b"md " + key)[0] == [b"HD"])
        if name in (b"INCR", b"INCRBY"):
            return int(self._call(b"ma %b N0 J%d D%d v" % (key, amount(words), amount(words)))[1] or b"")
        assert name in (b"GETSET", b"EVAL"), words
        while True:
            line, old = self._call(b"mg %b v c" % key)
            condition = b"ME" if old is None else b"C" + line[-1][1:]
            if name == b"GETSET":
                if self._store(key, words[2], condition):
                    return old
            elif old != words[4]:
                return 0
            elif self._call(b"md %b %b" % (key, condition))[0] == [b"HD"]:
                return 1

    def _store(self, key: bytes, value: bytes, flags: bytes) -> bool:
        return self._call(b"ms %b %d %b\r\n%b" % (key, len(value), flags, value))[0] == [b"HD"]

    def _call(self, text: bytes) -> tuple[list[bytes], bytes | None]:
        """Return the words of the reply's line, and its value."""
        self._connection = self._connection or Text(*self.address, timeout_s=TIMEOUT_S)
        self._is_writing = not text.startswith(b"mg ")
        line, _, value = self._connection.call(text).partition(b"\r\n")
        if b"ERROR" in line.partition(b" ")[0]:
            raise ErrorReply(line.decode())
        return line.split(), value[:-2] if line.startswith(b"VA ") else None

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None
