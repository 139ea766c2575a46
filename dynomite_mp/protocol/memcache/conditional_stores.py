"""Keeps the old item if memcached has no room for a binary add, replace, append or prepend.

Between nodes those are an `ms`. But memcached deletes the old item when it cannot allocate the new one of an `ms`, so a
refused add would release another client's lock. The datastore therefore gets the classic command, and `me` for the id.

A classic command has no base64 key, and no cas id for append. Such an `ms` waits for a trial instead: a `replace` of
the same size, for a reserved key that never exists. An add also waits for the answer that its key is missing.

Invariant: memcached accepts the classic line. After a malformed one it would execute the value as a command.
"""

import re
from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED

MARK: Final = b"Obinary:conditional"
"""An opaque token, which memcached and older nodes ignore."""
LINE: Final = re.compile(rb"ms ([^ ]+) (\d+) (?:F(\d+) T(\d+) )?(?:C(\d+) )?(?:c )?M([ERAP]) %b( b)?\r\n" % MARK)
NAMES: Final = {b"E": b"add", b"R": b"replace", b"A": b"append", b"P": b"prepend"}
REFUSALS: Final = {b"NOT_STORED\r\n": b"NS\r\n", b"EXISTS\r\n": b"EX\r\n", b"NOT_FOUND\r\n": b"NF\r\n"}
CAS_ID: Final = re.compile(rb" cas=(\d+) fetch=")
NO_SUCH_ID: Final = b"C18446744073709551615"
"""An md with this flag only says whether the item exists. An mg would hold the item, and take its recache flag."""


def is_conditional(text: bytes) -> bool:
    return LINE.match(text) is not None


class ConditionalStore:
    """The commands for one such `ms`: some `first` ones, and then the `last` one."""

    def __init__(self, text: bytes) -> None:
        line = LINE.match(text)
        assert line is not None
        key, size, flags, expiry, cas_id, mode, base64 = line.groups(b"")
        item_flags, self._mode_at = int(flags or 0) % 2**32, line.start(6)
        self.has_trial = bool(base64 or (cas_id and mode != b"R"))
        """`last` must not run until `refusal` has judged the replies to `first`."""
        if self.has_trial:
            key_bytes = len(key.rstrip(b"=")) * 3 // 4 if base64 else len(key)
            trial_key = RESERVED.ljust(key_bytes, b"?")
            value = bytes(max(int(size) + key_bytes - len(trial_key), 0))
            self.first = [b"replace %b %d 0 %d\r\n%b\r\n" % (trial_key, item_flags, len(value), value)]
            self.first += [b"md %b %b%b\r\n" % (key, NO_SUCH_ID, base64)] * (mode == b"E")
            self.last = text
        else:
            name, end = (b"cas", b" %d" % (int(cas_id) % 2**64)) if cas_id else (NAMES[mode], b"")
            words = name, key, item_flags, min(int(expiry or 0), 2**31 - 1), size, end
            self.first = [b"%b %b %d %d %b%b\r\n" % words + text[line.end() :]]
            self.last = b"me %b\r\n" % key

    def refusal(self, first: Sequence[bytes]) -> bytes:
        if first[0].startswith(b"SERVER_ERROR"):
            return first[0]
        return b"NS\r\n" if first[-1].startswith(b"EX") else b""

    def without_effect(self) -> bytes:
        """Return a command of the same length for a queued `ms`. With an invalid mode, memcached skips the value."""
        return self.last[: self._mode_at] + b"?" + self.last[self._mode_at + 1 :]

    def reply(self, first: Sequence[bytes], last: bytes) -> bytes:
        """Return what the `ms` would have replied."""
        if self.has_trial:
            return self.refusal(first) or last
        if first[0] != b"STORED\r\n":
            return REFUSALS.get(first[0], first[0])
        return b"HD c%b\r\n" % (found[1] if (found := CAS_ID.search(last)) else b"0")
