"""Tells the merge rules which hash fields of an entry may have expired before it is merged.

The checks of field_deadlines.py are at the end of an entry. But the rules must know a field's deadline before its
increment, which would create an expired field again. So these marks take the place of the expected replies:

    an increment of a field with a deadline    FIELD_DEADLINE, that deadline, and the expected reply
    the check behind a change of a deadline    NEEDS_VALUE, because the field may have expired by its former deadline

Another datacenter's entries have only the first mark, because a whole value for each renewal would cost too much there.
The receiver runs the checks like a follower, and asks for the value if a reply shows that a field had expired.
"""

import re
from collections.abc import Sequence
from operator import itemgetter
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
HAS_DEADLINE: Final = b"has a deadline"  # as the expected reply of PTTL; see Conflicts.deadline_checks
KEY_QUESTION: Final = b"*2\r\n$11\r\nPEXPIRETIME\r\n"
VALUES: Final = re.compile(rb"(?i)\*\d+\r\n\$\d+\r\n(?:hmget|hincrby)\r\n")
NO_DEADLINE, NO_FIELD = -1, -2
DIFFERENCES: Final = ((1, NO_DEADLINE), (1, NO_FIELD), (NO_DEADLINE, NO_FIELD), (NO_FIELD, 1), (NO_FIELD, NO_DEADLINE))
"""Of a field at the sender and here; 1 stands for any deadline."""
INCREMENT, DEADLINE_CHANGE = 1, 2  # the groups of CONCERNED
LONG_AGO: Final = 1

Checks = dict[tuple[bytes, ...], dict[bytes, int]]
"""By key, the deadline of each field at the end of an entry."""


def deadlines_in(write: Write) -> dict[bytes, int]:
    """Return the deadline of each field, if the write is a check of those."""
    if write[KIND] != EXPECT or not (QUESTION.match(write[COMMAND]) and write[EXPECTED].startswith(b"*")):
        return {}
    replies = zip(words_in(write[COMMAND])[4:], elements_of(write[EXPECTED]), strict=False)
    return {field: int(reply[1:]) for field, reply in replies if reply.startswith(b":")}


def is_check(write: Write, *, compares_values: bool) -> bool:
    """Return whether another datacenter runs this check. Values are comparable only without concurrent writes."""
    is_value = compares_values and write[KIND] == EXPECT and (VALUES.match(write[COMMAND]) or _expects_none(write))
    return bool(is_value or deadlines_in(write) or _expects_deadline(write))


def _expects_deadline(write: Write) -> bool:
    is_question = write[COMMAND].startswith(KEY_QUESTION)
    return write[EXPECTED] == HAS_DEADLINE or (is_question and not write[EXPECTED].startswith(b":-"))


def _expects_none(write: Write) -> bool:
    return write[COMMAND].startswith(KEY_QUESTION) and write[EXPECTED] == b":%d\r\n" % NO_DEADLINE


def has_found_expired(write: Write, reply: bytes) -> bool:
    """Return whether the reply to a remote check or increment shows that a field or a deadline is lost on one side.

    The datastore deletes an expired field some time after its deadline. Until then, some commands still find it."""
    if _expects_none(write):
        return not reply.startswith((b":-", b"-"))
    if _expects_deadline(write):
        return reply == b":%d\r\n" % NO_DEADLINE
    if theirs := deadlines_in(write):
        ours = deadlines_in((*write[:EXPECTED], reply, write[DEADLINE]))
        # A hash may have lost its own deadline with its last field.
        # KEEPTTL can give a new value the deadline of an expired field that the datastore has not deleted yet.
        pairs = ((min(theirs[field], 1), min(deadline, 1)) for field, deadline in ours.items())
        return any(pair in DIFFERENCES for pair in pairs)
    return bool(write[EXPECTED] and VALUES.match(write[COMMAND])) and reply != write[EXPECTED]


def unmarked(expected: bytes) -> tuple[int, bytes]:
    """Return the deadline of an increment's field, or 0, and the increment's own expected reply."""
    if not expected.startswith(FIELD_DEADLINE):
        return 0, expected
    deadline, _, reply = expected.removeprefix(FIELD_DEADLINE).partition(b" ")
    return int(deadline), reply


def _checks_in(writes: Sequence[Write]) -> Checks:
    """A field that is missing at the end of the entry counts as expired, unless a command like RENAME has read it."""
    checks = {write[KEYS]: own for write in writes if write[KIND] == EXPECT and (own := deadlines_in(write))}
    read = {(key,) for write in writes if len(write[KEYS]) > 1 for key in write[KEYS]} if checks else set()
    return {
        keys: {field: LONG_AGO if one == NO_FIELD and keys not in read else one for field, one in own.items()}
        for keys, own in checks.items()
    }


def _with_deadline(write: Write, checks: Checks) -> Write:
    found = CONCERNED.match(write[COMMAND]) if write[KEYS] in checks else None
    if found and found[INCREMENT] and (deadline := checks[write[KEYS]].get(words_in(write[COMMAND])[2], 0)) > 0:
        return *write[:EXPECTED], b"%b%d %b" % (FIELD_DEADLINE, deadline, write[EXPECTED]), write[DEADLINE]
    return write


def with_field_deadlines(writes: Sequence[Write]) -> Sequence[Write]:
    """See Datastore.with_field_deadlines."""
    checks = _checks_in(writes) if EXPECT in map(itemgetter(KIND), writes) else {}
    return [_with_deadline(write, checks) for write in writes] if checks else writes


def marked(operations: Sequence[Operation]) -> Sequence[Operation]:
    """See Datastore.marked_for_merge."""
    checks = _checks_in([write for one in operations for write in one[WRITES]])
    changed: set[tuple[bytes, ...]] = set()

    def mark(write: Write) -> Write:
        found = CONCERNED.match(write[COMMAND]) if write[KEYS] in checks else None
        if found and found[DEADLINE_CHANGE]:
            changed.add(write[KEYS])
        elif write[KEYS] in changed and deadlines_in(write):
            return *write[:EXPECTED], NEEDS_VALUE, write[DEADLINE]
        return _with_deadline(write, checks)

    return [(*one[:WRITES], list(map(mark, one[WRITES])), one[SOURCE]) for one in operations] if checks else operations
