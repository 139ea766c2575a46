"""Runs the binary protocol's add, replace, append and prepend as classic commands.

They travel as `ms`, because their replies have a cas id. But memcached deletes the old item when it has no room for an
`ms`, even in a mode that would not have replaced it. So a refused add would release another client's lock.

    ms k 1 F0 T9 ME c   -->   add k 0 9 1, and `me k` for the id

Invariant: memcached accepts the classic line. After a malformed one it would execute the value as a command.
"""

import re
from typing import Final

LINE: Final = re.compile(
    rb"ms ([!-~\x80-\xff]{1,250}) (\d{1,9}) (?:F(\d{1,10}) T(\d{1,10}) M([ER])|M([AP]))(?: c)?\r\n"
)
NAMES: Final = {b"E": b"add", b"R": b"replace", b"A": b"append", b"P": b"prepend"}
CODES: Final = {b"STORED\r\n": b"HD", b"NOT_STORED\r\n": b"NS"}
CAS_ID: Final = re.compile(rb" cas=(\d+) fetch=")


def has_classic_form(line: bytes) -> bool:
    found = LINE.fullmatch(line)
    return found is not None and int(found[3] or 0) < 1 << 32 and int(found[4] or 0) < 1 << 31


def classic_commands(text: bytes) -> list[bytes]:
    """Take a command whose line has a classic form."""
    line = LINE.match(text)
    assert line is not None
    key, size, flags, expiry, mode, side = line.groups()
    words = NAMES[mode or side], key, flags or b"0", expiry or b"0", size
    return [b" ".join(words) + b"\r\n" + text[line.end() :], b"me %b\r\n" % key]


def meta_reply(line: bytes, reply: bytes, described: bytes) -> bytes:
    """Take the replies to `classic_commands`."""
    if (code := CODES.get(reply)) is None:
        return reply
    cas_id = CAS_ID.search(described) if code == b"HD" else None
    return code + (b" c%b" % (cas_id[1] if cas_id else b"0") if line.endswith(b" c\r\n") else b"") + b"\r\n"
