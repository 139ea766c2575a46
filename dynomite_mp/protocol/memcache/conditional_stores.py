"""Turns a binary add, replace, append or prepend back into its packet, for the datastore.

Between nodes it is an `ms`, because its key may have any bytes and its reply has a cas id. But memcached deletes the
old item when it cannot allocate the new one of an `ms`. So a refused add would release another client's lock.
"""

import base64
import re
import struct
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED

HEADER: Final = struct.Struct(">BBHBBHI4sQ")
REQUEST_MAGIC, REPLY_MAGIC = 0x80, 0x81
MARK: Final = b"Obinary:conditional"
"""An opaque token, which memcached and older nodes ignore."""
LINE: Final = re.compile(rb"ms ([^ ]+) \d+ (?:F(\d+) T(\d+) )?(?:C(\d+) )?(?:c )?M([ERAP]) %b( b)?\r\n" % MARK)
OPCODES: Final = {b"E": 0x02, b"R": 0x03, b"A": 0x0E, b"P": 0x0F}
ERRORS: Final = {3: b"SERVER_ERROR object too large for cache", 0x82: b"SERVER_ERROR out of memory storing object"}
REFUSALS: Final = {1: b"NF", 2: b"EX", 5: b"NS"}


def is_conditional(text: bytes) -> bool:
    return LINE.match(text) is not None


def packet_of(text: bytes) -> bytes:
    line, key, value = _parts(text)
    _, flags, expiry, cas_id, mode, _ = line.groups(b"0")
    extras = struct.pack(">II", int(flags) % 2**32, int(expiry) % 2**32) if mode in b"ER" else b""
    sizes = len(key), len(extras), 0, 0, len(extras) + len(key) + len(value)
    return HEADER.pack(REQUEST_MAGIC, OPCODES[mode], *sizes, b"", int(cas_id) % 2**64) + extras + key + value


def meta_reply(text: bytes, status: int, cas_id: int) -> bytes:
    """Return what the `ms` would have replied."""
    if status in REFUSALS:
        return (REFUSALS[status] if _parts(text)[0][4] else b"NS") + b"\r\n"
    return (ERRORS.get(status, b"SERVER_ERROR status %d" % status) if status else b"HD c%d" % cas_id) + b"\r\n"


def trial_of(text: bytes) -> bytes:
    """Return a text command that allocates an item of the same size and stores nothing, because its key is reserved."""
    line, key, value = _parts(text)
    trial_key = RESERVED.ljust(len(key), b"?")
    value = value[len(trial_key) - len(key) :]
    return b"replace %b %d 0 %d\r\n%b\r\n" % (trial_key, line[2] not in (None, b"0"), len(value), value)


def _parts(text: bytes) -> tuple[re.Match[bytes], bytes, bytes]:
    line = LINE.match(text)
    assert line is not None
    return line, base64.b64decode(line[1]) if line[6] else line[1], text[line.end() : -2]
