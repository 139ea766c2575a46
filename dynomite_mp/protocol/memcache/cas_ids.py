"""Translates cas ids between datastore and client.

Each datastore counts its ids from 1 at every start, so the id that a client sees has a mark that names the datastore:

    bit 63: 0 | 19 bits: the mark | 44 bits: the datastore's id

An id with another mark is larger than any id that the datastore has, so the datastore answers EXISTS.
"""

import re
from typing import Final

ID_BITS: Final = 44
MARKS: Final = (1 << 19) - 1
FOREIGN: Final = 1 << 63
ASKED: Final = re.compile(rb"(?<= C)\d+(?= |$)")
TOLD: Final = re.compile(rb"(?<= c)\d+(?= |$)")


class CasIds:
    """The translator of one io worker. `mark` is chosen at random from 1 to MARKS for each datastore connection."""

    def __init__(self, mark: int) -> None:
        self.mark = mark

    def asked(self, text: bytes) -> bytes:
        """Replace the client's cas ids in a request by the datastore's."""
        if text.startswith(b"g"):
            return text
        line, end, data = text.partition(b"\r\n")
        if line.startswith(b"cas "):
            head, _, number = line.rpartition(b" ")
            return b"%b %b%b%b" % (head, self._own(number), end, data)
        if b" C" not in line:
            return text
        name, key, *flags = line.split(b" ", 2)
        rest = b"".join(b" " + one for one in flags)
        may_be_old = b" I" in rest  # with I, a low id means "older than all"
        return b"%b %b%b%b%b" % (name, key, ASKED.sub(lambda found: self._own(found[0], may_be_old), rest), end, data)

    def answered(self, reply: bytes) -> bytes:
        """Add the mark to the cas ids in the datastore's reply."""
        if not reply.startswith(b"VALUE "):
            line, end, data = reply.partition(b"\r\n")
            return TOLD.sub(lambda found: self._marked(found[0]), line) + end + data if b" c" in line else reply
        parts, at = list[bytes](), 0
        while reply.startswith(b"VALUE ", at):
            end_at = reply.index(b"\n", at) - 1
            head, size, number = reply[at:end_at].rsplit(b" ", 2)
            at = end_at + int(size) + 4
            parts += (b"%b %b %b" % (head, size, self._marked(number)), reply[end_at:at])
        return b"".join((*parts, reply[at:]))

    def _marked(self, digits: bytes) -> bytes:
        number = int(digits)
        return b"%d" % (self.mark << ID_BITS | number) if 0 < number < 1 << ID_BITS else digits

    def _own(self, digits: bytes, may_be_old: bool = False) -> bytes:
        mark, number = divmod(int(digits), 1 << ID_BITS)
        if mark == self.mark:
            return b"%d" % number
        return b"%d" % (FOREIGN | number) if number and not mark and not may_be_old else digits
