"""Keeps the old item if memcached has no room for a binary add, replace, append or prepend.

Those travel as `ms`, because their keys may have any bytes and their replies have a cas id. But memcached deletes the
old item when it cannot allocate the new one of an `ms`. So a refused add would release another client's lock.

    ms k 99 F0 T9 c ME Obin   -->   first a `replace` of the same size, for a reserved key that never exists

That trial allocates an item and frees it. If memcached refuses it, its error is the reply, and the `ms` does not run.
"""

import re
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED

MARK: Final = b"Obin"
"""An opaque token, which memcached and older nodes ignore."""
LINE: Final = re.compile(rb"ms ([^ ]+) (\d+) (?:F(\d+) )?[^\n]*M([ERAP]) %b( b)?\r\n" % MARK)


def needs_trial(text: bytes) -> bool:
    return LINE.match(text) is not None


def trial_of(text: bytes) -> bytes:
    line = LINE.match(text)
    assert line is not None
    key, size, flags, _, is_base64 = line.groups()
    key_bytes = len(key.rstrip(b"=")) * 3 // 4 if is_base64 else len(key)
    trial_key = RESERVED.ljust(key_bytes, b"?")
    value = bytes(max(int(size) + key_bytes - len(trial_key), 0))
    return b"replace %b %d 0 %d\r\n%b\r\n" % (trial_key, flags not in (None, b"0"), len(value), value)


def without_effect(text: bytes) -> bytes:
    """Return a command of the same length for a queued `ms`. With an invalid mode, memcached only skips the value."""
    line = LINE.match(text)
    assert line is not None
    return text[: line.start(4)] + b"?" + text[line.end(4) :]
