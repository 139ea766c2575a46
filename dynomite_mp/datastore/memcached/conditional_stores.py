"""Runs the binary protocol's add, replace, append, prepend and cas as classic commands.

They travel as `ms`, because their replies have a cas id. But memcached deletes the old item when it has no room for an
`ms`, even in a mode that would not have replaced it. So a refused add would release another client's lock.

    ms k 1 F0 T9 ME c   -->   add k 0 9 1, and `me k` for the id
"""

import re
from typing import Final

LINE: Final = re.compile(rb"ms ([!-~\x80-\xff]+) (\d+) (?:F(\d+) T(-?\d+) (?:M([ER])|C(\d+))|M([AP]))( c)?\r\n")
NAMES: Final = {b"E": b"add", b"R": b"replace", b"A": b"append", b"P": b"prepend", None: b"cas"}
CODES: Final = {b"STORED\r\n": b"HD", b"NOT_STORED\r\n": b"NS", b"EXISTS\r\n": b"EX", b"NOT_FOUND\r\n": b"NF"}
CAS_ID: Final = re.compile(rb" cas=(\d+) fetch=")


def classic_commands(text: bytes) -> list[bytes]:
    """Take a command whose line matches LINE."""
    line = LINE.match(text)
    assert line is not None
    key, size, flags, expiry, mode, cas_id, side, _ = line.groups()
    words = NAMES[mode or side], key, flags or b"0", expiry or b"0", size, cas_id
    return [b" ".join(filter(None, words)) + b"\r\n" + text[line.end() :], b"me %b\r\n" % key]


def meta_reply(line: bytes, reply: bytes, described: bytes) -> bytes:
    """Take the replies to `classic_commands`."""
    if (code := CODES.get(reply)) is None:
        return reply
    cas_id = CAS_ID.search(described) if code == b"HD" else None
    return code + (b" c%b" % (cas_id[1] if cas_id else b"0") if line.endswith(b" c\r\n") else b"") + b"\r\n"
