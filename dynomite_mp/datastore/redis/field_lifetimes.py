"""What a leader's log shows about the deadlines of one hash's fields since a partition began.

A field has a new lifetime each time that it is created again after its deadline. Timestamps are in microseconds, and
deadlines in milliseconds. The deadline 0 is none.
"""

from typing import Final, NamedTuple

from dynomite_mp.datastore.redis.field_deadlines import fields_in
from dynomite_mp.datastore.redis.merged_fields import deadlines_in
from dynomite_mp.protocol.log.entries import COMMAND, EXPECTED, Write
from dynomite_mp.protocol.redis.replies import elements_of
from dynomite_mp.protocol.redis.transaction_commands import words_in

PLAIN_WORDS: Final = 5  # HPEXPIREAT key deadline FIELDS count


class FieldLifetime(NamedTuple):
    first_checked_us: int
    deadline_ms: int
    changed_us: int
    """When this side has last changed the field's deadline, or 0."""

    def has_ended(self, timestamp: int) -> bool:
        return 0 < 1000 * self.deadline_ms <= timestamp


class FieldLifetimes:
    def __init__(self) -> None:
        self._of: dict[bytes, list[FieldLifetime]] = {}  # oldest first
        self._changed_us: dict[bytes, int] = {}  # until the check at the end of that entry

    def note_change(self, timestamp: int, write: Write) -> None:
        """Take an HPEXPIREAT or HPERSIST. One with a condition counts only where its reply shows that it has held."""
        fields = fields_in(words := words_in(write[COMMAND]))
        if len(words) - len(fields) > PLAIN_WORDS:
            replies = elements_of(write[EXPECTED]) if write[EXPECTED].startswith(b"*") else ()
            fields = [field for field, reply in zip(fields, replies, strict=False) if reply == b":1\r\n"]
        self._changed_us |= dict.fromkeys(fields, timestamp)

    def note_check(self, timestamp: int, check: Write) -> None:
        for field, deadline_ms in deadlines_in(check).items():
            own = self._of.setdefault(field, [])
            first_us, _, changed_us = own.pop() if own and not own[-1].has_ended(timestamp) else (timestamp, 0, 0)
            own.append(FieldLifetime(first_us, max(deadline_ms, 0), self._changed_us.pop(field, changed_us)))

    def note_assignment(self, field: bytes, timestamp: int) -> None:
        """An assignment or a deletion removes the deadlines that were set before it."""
        if later := [one for one in self._of.pop(field, ()) if one.changed_us > timestamp]:
            self._of[field] = later

    def note_overwrite(self, timestamp: int) -> None:
        for field in list(self._of):
            self.note_assignment(field, timestamp)

    def deadline_at(self, field: bytes, timestamp: int, theirs_ms: int = 0) -> int:
        """Return the last deadline of the value that the field had then. `theirs_ms` is the other side's deadline."""
        for one in self._of.get(field, ()):
            if 0 < 1000 * theirs_ms <= one.first_checked_us:
                break
            if not one.has_ended(timestamp):
                return one.deadline_ms
            theirs_ms = 0  # it was of the value that has ended
        return theirs_ms

    def last_expiry_us(self, field: bytes, now_ms: int) -> int:
        return max((1000 * one.deadline_ms for one in self._of.get(field, ()) if one.deadline_ms <= now_ms), default=0)

    def has_had_deadline(self, field: bytes) -> bool:
        return any(one.deadline_ms or one.changed_us for one in self._of.get(field, ()))
