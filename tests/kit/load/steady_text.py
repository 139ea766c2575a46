"""The requests of the steady load in memcached's words, and its replies as Redis would give them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import hiredis

LINES = {b"GET": b"get %b", b"DEL": b"delete %b", b"INCR": b"ma %b N0 J1 v"}
SAID = {b"STORED": b"OK", b"DELETED": 1, b"NOT_FOUND": 0, b"END": None}


def as_text(words: Sequence[bytes]) -> bytes:
    if words[0] == b"SET":
        return b"set %b 0 0 %d\r\n%b\r\n" % (words[1], len(words[2]), words[2])
    return LINES[words[0]] % words[1] + b"\r\n"


class TextReader:
    """As hiredis.Reader; no value of this load has a line end."""

    def __init__(self) -> None:
        self._data = b""

    def feed(self, data: bytes) -> None:
        self._data += data

    def gets(self) -> Any:
        """False: it is not whole yet."""
        count = 3 if self._data.startswith(b"VALUE ") else 2 if self._data.startswith(b"VA ") else 1
        *lines, rest = self._data.split(b"\r\n", count)
        if len(lines) < count:
            return False
        self._data = rest
        if count > 1:
            return lines[1] if count == 3 else int(lines[1])
        return SAID[lines[0]] if lines[0] in SAID else hiredis.ReplyError(lines[0].decode())
