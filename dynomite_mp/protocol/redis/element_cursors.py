"""Cursors of HSCAN, SSCAN and ZSCAN that stay valid when the next page is read at another replica.

Each datastore process seeds its hash tables at random, so its cursors mean nothing to another process. The cursor that
a client sees therefore names the process:

    cursor = the datastore's cursor << MARK_BITS | mark of the datastore process

If no replica has that mark any more, the scan starts again. Elements may then be returned twice, as Redis allows, but
none is skipped. A cursor stays below 2**53, and so fits a JavaScript number, for keys of up to 2**31 elements.
"""

import re
import zlib
from typing import Final

from dynomite_mp.protocol.redis.replies import array_of, elements_of, encode_reply, is_error, text_of

ELEMENT_SCANS: Final = frozenset({"hscan", "sscan", "zscan"})
MARK_BITS: Final = 22
RESTART: Final = 1
"""A cursor that starts the scan again at any replica. No process has this mark."""
CURSOR_DIGITS: Final = 27  # of a 64-bit cursor with a mark
PROCESS: Final = re.compile(rb"^(?:run_id|process_id):\w+", re.MULTILINE)


def mark_of(server_info: bytes) -> int:
    """Return the mark of a datastore process, given its reply to INFO server."""
    return RESTART + 1 + zlib.crc32(b"".join(PROCESS.findall(server_info))) % ((1 << MARK_BITS) - RESTART - 1)


def cursor_of(word: bytes) -> int:
    """Parse a client's cursor. Any other word counts as 0, so that the datastore judges it: versions differ."""
    return int(word) if word.isdigit() and len(word) <= CURSOR_DIGITS else 0


def is_last_page(reply: bytes) -> bool:
    return is_error(reply) or text_of(elements_of(reply)[0]) == b"0"


def marked(reply: bytes) -> bytes:
    """Turn the array of a first page and its datastore's INFO into the page with a cursor that names that datastore."""
    if is_error(reply):
        return reply
    page, info = elements_of(reply)
    if page[:1] == b"$":  # a leader of 0.3.0 returns only the page
        return restarting(reply)
    if is_last_page(page) or is_error(info) or not text_of(elements_of(page)[0]).isdigit():
        return restarting(page)
    cursor, elements = elements_of(page)
    return array_of([encode_reply(b"%d" % (int(text_of(cursor)) << MARK_BITS | mark_of(info)), 2), elements])


def restarting(reply: bytes) -> bytes:
    """Replace the cursor in a page that came from an unknown datastore, so that the next call starts again."""
    return reply if is_last_page(reply) else array_of([encode_reply(b"%d" % RESTART, 2), elements_of(reply)[1]])
