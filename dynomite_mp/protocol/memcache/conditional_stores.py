"""Keeps the old item if memcached has no room for a binary add, replace, append or prepend.

Between nodes those are an `ms`. But memcached deletes the old item when it cannot allocate the new one of an `ms`, so a
refused add would release another client's lock. The datastore therefore gets the classic command, and `me` for the id.

A classic command has no base64 key, and no cas id for append. Without the log, memcached gets such an `ms` as a binary
packet (workers/io/binary_link.py). A transaction of the log must stay on one connection, which has only one protocol.
There the `ms` waits for a trial instead: a `replace` of the same size, for a reserved key that never exists. An add
also waits for the answer that its key is missing.

Invariant: memcached accepts the classic line. After a malformed one it would execute the value as a command.
"""

import re
import struct
from base64 import b64decode
from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED

HEADER: Final = struct.Struct(">BBHBBHI4sQ")
REQUEST_MAGIC, REPLY_MAGIC = 0x80, 0x81
MARK: Final = b"Obinary:conditional"
"""An opaque token, which memcached and older nodes ignore."""
LINE: Final = re.compile(rb"ms ([^ ]+) (\d+) (?:F(\d+) T(\d+) )?(?:C(\d+) )?(?:c )?M([ERAP]) %b( b)?\r\n" % MARK)
NAMES: Final = {b"E": b"add", b"R": b"replace", b"A": b"append", b"P": b"prepend"}
REFUSALS: Final = {b"NOT_STORED\r\n": b"NS\r\n", b"EXISTS\r\n": b"EX\r\n", b"NOT_FOUND\r\n": b"NF\r\n"}
OPCODES: Final = {b"E": 0x02, b"R": 0x03, b"A": 0x0E, b"P": 0x0F}
STATUS_REFUSALS: Final = {1: b"NF\r\n", 2: b"EX\r\n", 5: b"NS\r\n"}
STATUS_ERRORS: Final = {3: b"object too large for cache", 0x82: b"out of memory storing object"}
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
        item_flags, self._line = int(flags or 0) % 2**32, line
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

    def packet(self) -> bytes:
        """Return the binary request that replaces all these commands."""
        line = self._line
        _, _, flags, expiry, cas_id, mode, _ = line.groups(b"0")
        key, value = b64decode(line[1]) if line[7] else line[1], line.string[line.end() : -2]
        extras = struct.pack(">II", int(flags) % 2**32, min(int(expiry), 2**31 - 1)) if mode in b"ER" else b""
        sizes = len(key), len(extras), 0, 0, len(extras) + len(key) + len(value)
        return HEADER.pack(REQUEST_MAGIC, OPCODES[mode], *sizes, b"", int(cas_id) % 2**64) + extras + key + value

    def packet_reply(self, status: int, cas_id: int) -> bytes:
        """Return what the `ms` would have replied, given the reply to `packet`."""
        if status in STATUS_REFUSALS:
            return STATUS_REFUSALS[status] if self._line[5] else b"NS\r\n"
        if status:
            return b"SERVER_ERROR %b\r\n" % STATUS_ERRORS.get(status, b"status %d" % status)
        return b"HD c%d\r\n" % cas_id

    def reply(self, first: Sequence[bytes], last: bytes) -> bytes:
        """Return what the `ms` would have replied."""
        if self.has_trial:
            return self.refusal(first) or last
        if first[0] != b"STORED\r\n":
            return REFUSALS.get(first[0], first[0])
        return b"HD c%b\r\n" % (found[1] if (found := CAS_ID.search(last)) else b"0")
