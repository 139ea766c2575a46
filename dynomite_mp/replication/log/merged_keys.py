"""What a merge (history.py) keeps in memory about one key."""

from dataclasses import dataclass, field
from typing import NamedTuple

from dynomite_mp.datastore.interface import Conflicts, Datastore
from dynomite_mp.protocol.log.entries import EMPTIED, EXPECTED, KIND, OVERWRITE, Write
from dynomite_mp.replication.log.renewals import Deadlines


class KeyNote(NamedTuple):
    """A write of the key in the leader's log."""

    timestamp: int
    write: Write
    is_merged: bool
    existed: bool
    expires: bool
    persists: bool
    """It is a client's first write in an entry, and has found the key without a deadline."""
    is_value: bool
    """It is an overwrite with the result of other writes. Unlike a client's SET, it was not meant to replace any."""


@dataclass(slots=True)
class KeyHistory:
    conflicts: Conflicts
    existed: bool
    """The leader had the key when the logs diverged."""
    expires: bool = False
    has_changed: bool = False
    """The leader's side has changed more than its deadline."""
    is_checked: bool = False
    """The datastore has confirmed its deadline since the last write of the leader's side."""
    notes: int = 0
    loaded_until: int | None = -1
    """The number of its last note in the scratch file. None: it has all, and gets the next ones from the log."""
    replaced_us: int = 0
    merged_replaced_us: int = 0
    """In a cache: when the leader's side has last replaced the value, and when a merged write has."""
    set_us: int = 0
    value_us: int = 0
    """The last overwrite of the leader's side without `is_value`, and the last one with it."""
    deadlines: Deadlines = field(default_factory=Deadlines)

    def add(self, note: KeyNote, datastore: Datastore) -> None:
        timestamp, write, is_merged, _, expires, persists, is_value = note
        if is_value and not is_merged:
            self.value_us = max(self.value_us, timestamp)
        elif write[KIND] == OVERWRITE and not is_merged:
            self.set_us = max(self.set_us, timestamp)
        self.notes, self.expires = self.notes + 1, self.expires or expires
        self.is_checked &= is_merged
        if self.deadlines.deadline_ms and (persists or write[EXPECTED] == EMPTIED):
            self.note_emptied()
        self.conflicts.note(timestamp, write, is_merged)
        if (rules := datastore.flush_rules) is None:
            self.deadlines.note(timestamp, write, is_merged, self.conflicts)
        elif is_merged and rules.replaces(write):
            self.merged_replaced_us = max(self.merged_replaced_us, timestamp)
        elif rules.replaces(write):
            self.replaced_us = max(self.replaced_us, timestamp)

    def note_emptied(self) -> None:
        self.deadlines.deadline_ms = 0
        self.conflicts.note_emptied()
