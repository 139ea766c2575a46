"""Takes the log's own keys out of a datastore's replies about all keys of database 0."""

import re
from collections.abc import Iterable
from typing import Final

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.replies import array_of, elements_of, is_error, text_of

FIRST_DATABASE: Final = re.compile(rb"(?m)^db0:keys=(\d+)(,.*\n)")


def visible(keys: Iterable[bytes]) -> list[bytes]:
    return [key for key in keys if not key.startswith(RESERVED)]


def without_positions(command: bytes, reply: bytes, positions: int) -> bytes:
    """Of DBSIZE, KEYS or SCAN at a datastore that stores so many positions."""
    command = command.lower()
    if is_error(reply):
        return reply
    if command == b"dbsize":
        return b":%d\r\n" % max(int(reply[1:]) - positions, 0)
    if RESERVED not in reply:
        return reply
    if command == b"scan":
        cursor, keys = elements_of(reply)
        return array_of([cursor, without_positions(b"keys", keys, positions)])
    return array_of([key for key in elements_of(reply) if not text_of(key).startswith(RESERVED)])


def info_without_positions(text: bytes, positions: int) -> bytes:
    """Correct the number of keys in the text of INFO. Like Redis, leave out a database that has none."""

    def corrected(line: re.Match[bytes]) -> bytes:
        keys = int(line[1]) - positions
        return b"db0:keys=%d%b" % (keys, line[2]) if keys > 0 else b""

    return FIRST_DATABASE.sub(corrected, text) if positions else text
