"""Tells the merge rules which hash fields of a handed-over entry may have expired at the leader.

The checks of field_deadlines.py are at the end of an entry. But the rules must know a field's deadline before its
increment, which would create an expired field again. So these marks take the place of the expected replies:

    an increment of a field with a deadline    FIELD_DEADLINE and that deadline
    the check behind a change of a deadline    NEEDS_VALUE, because the field may have expired by its former deadline

Another datacenter's entries have no marks, because a whole value for each renewal would cost too much there. The
receiver runs the checks like a follower, and asks for the value if a reply shows that a field had expired.
"""

import re
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.redis.field_deadlines import CONCERNED
from dynomite_mp.datastore.redis.field_rewrites import QUESTION
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    DEADLINE,
    EXPECT,
    EXPECTED,
    KEYS,
    KIND,
    SOURCE,
    WRITES,
    Operation,
    Write,
)
from dynomite_mp.protocol.redis.replies import elements_of
from dynomite_mp.protocol.redis.transaction_commands import words_in

FIELD_DEADLINE: Final = b"until "
NEEDS_VALUE: Final = b"needs the value"
VALUES: Final = re.compile(rb"(?i)\*\d+\r\n\$\d+\r\n(?:hmget|hincrby)\r\n")
NO_DEADLINE, NO_FIELD = -1, -2
INCREMENT, DEADLINE_CHANGE = 1, 2  # the groups of CONCERNED


def deadlines_in(write: Write) -> dict[bytes, int]:
    """Return the deadline of each field, if the write is a check of those."""
    if write[KIND] != EXPECT or not (QUESTION.match(write[COMMAND]) and write[EXPECTED].startswith(b"*")):
        return {}
    replies = zip(words_in(write[COMMAND])[4:], elements_of(write[EXPECTED]), strict=False)
    return {field: int(reply[1:]) for field, reply in replies if reply.startswith(b":")}


def is_check(write: Write, *, compares_values: bool) -> bool:
    """Return whether another datacenter runs this check. Values are comparable only without concurrent writes."""
    return bool(deadlines_in(write) or (compares_values and write[KIND] == EXPECT and VALUES.match(write[COMMAND])))


def has_found_expired(write: Write, reply: bytes) -> bool:
    """Return whether the reply to a remote check or increment shows that a field had expired before the entry."""
    if theirs := deadlines_in(write):
        ours = deadlines_in((*write[:EXPECTED], reply, write[DEADLINE]))
        # A hash may have lost its own deadline with its last field.
        # KEEPTTL can give a new value the deadline of an expired field that the datastore has not deleted yet.
        pairs = ((min(deadline, 1), ours.get(field)) for field, deadline in theirs.items())
        return any(pair in ((1, NO_DEADLINE), (1, NO_FIELD), (NO_DEADLINE, NO_FIELD)) for pair in pairs)
    return bool(write[EXPECTED] and VALUES.match(write[COMMAND])) and reply != write[EXPECTED]


def marked(operations: Sequence[Operation]) -> Sequence[Operation]:
    """See Datastore.marked_for_merge."""
    checks = {write[KEYS]: own for one in operations for write in one[WRITES] if (own := deadlines_in(write))}
    changed: set[tuple[bytes, ...]] = set()

    def mark(write: Write) -> Write:
        keys, expected = write[KEYS], write[EXPECTED]
        found = CONCERNED.match(write[COMMAND]) if keys in checks else None
        if found and found[DEADLINE_CHANGE]:
            changed.add(keys)
        elif found and found[INCREMENT] and (deadline := checks[keys].get(words_in(write[COMMAND])[2], 0)) > 0:
            expected = FIELD_DEADLINE + b"%d" % deadline
        elif keys in changed and deadlines_in(write):
            expected = NEEDS_VALUE
        return *write[:EXPECTED], expected, write[DEADLINE]

    return [(*one[:WRITES], list(map(mark, one[WRITES])), one[SOURCE]) for one in operations] if checks else operations
