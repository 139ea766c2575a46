"""Reads and writes the gossip text of Netflix Dynomite: the payload of a peer frame of type 7.

    dc1$rack1$101134286,1700000000,4,10.0.0.1|dc1$rack2$2147483648,1700000010,8,10.0.0.2
    dc  rack  token     timestamp  |  address       (records joined by |)
                        seconds    state, as enums.NodeState

A record carries one token and no port. The reader is tolerant: it counts and skips invalid records, because the rest of
the text is still useful. The writer is strict: it omits records that Netflix Dynomite would misread.

Not here: what a record changes (membership.gossip.guests).

Invariants: parse(write(records)) == records; parse() takes any bytes, in time linear in their number.
"""

from collections.abc import Iterable

from dynomite_mp.membership.gossip.guest_record import TextRecord, is_writable, parse_record

RECORDS_LIMIT = 8192
TEXT_LIMIT_BYTES = 1024 * 1024


def write(records: Iterable[TextRecord]) -> str:
    """Return the text of all records that Netflix Dynomite can read."""
    return "|".join(str(record) for record in records if is_writable(record))


def parse(text: bytes | str) -> tuple[list[TextRecord], int]:
    """Return the valid records of a text, and the number of invalid ones."""
    if isinstance(text, bytes):
        text = text[:TEXT_LIMIT_BYTES].decode("utf-8", "replace")
    records: list[TextRecord] = []
    bad = 0
    for part in text.strip("\r\n\0 ").split("|", RECORDS_LIMIT)[:RECORDS_LIMIT]:
        record = parse_record(part)
        if record is not None:
            records.append(record)
        elif part:
            bad += 1
    return records, bad


def text_frame(text: bytes, number: int = 0) -> bytes:
    """Wrap gossip text in a peer frame of type 7, as Netflix Dynomite does."""
    return b"   $2014$ %d 7 0 1 1 *1 a *%d\r\n%s" % (number, len(text), text)
