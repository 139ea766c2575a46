"""The keys that were written in an old generation after the switch, and which of them must travel as whole values.

Several restored datacenters may have exchanged writes there. Each sends only its own, in no order with the others'.

    a command has no merge rule, or only the table names the key     the whole value travels
    another datacenter has overwritten the key                       the same, because that one may be lost
    a write here has followed another datacenter's, and the          the same
      order of the two matters
    another datacenter has written the key in any way                its value is also set aside
    a write behind the copy has a time from before the switch        its value is set aside, because the new logs may
                                                                       or may not have that write
"""

from collections.abc import Sequence

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    EXPECT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    OVERWRITE,
    SOURCE,
    TIMESTAMP,
    WRITES,
    Entry,
    Operation,
    Write,
    unpack,
)
from dynomite_mp.replication.datacenters.marks import OWN, VALUE_KEY, VALUE_MARKS, Mark, Marks, writes_of_values
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.ports import Change
from dynomite_mp.replication.log.renewals import Lifetime, SentLifetimes


class WrittenKeys:
    def __init__(self, store: Datastore, switched_us: int) -> None:
        self._store = store
        self._switched_us = switched_us
        self.whole: dict[bytes, int] = {}
        """The keys that travel as values, each with the time of its last write."""
        self.own: dict[bytes, int] = {}
        """The same for all keys that the entries have written here."""
        self.renewed: dict[bytes, int] = {}
        """Those of them whose deadlines were replaced, each with the earliest such deadline."""
        self.undated: set[bytes] = set()
        """The keys of the writes behind the copy that have a time from before the switch."""
        self.received: dict[bytes, str] = {}
        """The keys of other datacenters' writes, each with the name from Datastore.accumulates if all have the same."""

    def note_whole(self, key: bytes, timestamp: int) -> None:
        self.whole[key] = max(timestamp, self.whole.get(key, 0))

    def read_ahead(self, entries: EntryLog, copied: int, lifetimes: SentLifetimes) -> Job[None]:
        """Find the keys' lifetimes, and the undated keys. `copied` is the last entry of the restored copy."""
        for page in entries.pages(0):
            for entry in (one for one in page if one.clock > self._switched_us or one.seq > copied):
                commands = [one for one in entry.operations if one[SOURCE] != FROM_REMOTE_VALUE]
                lifetimes.note(entry, [one for one in commands if one[TIMESTAMP] > self._switched_us], ())
                own = (one for one in commands if one[SOURCE] != FROM_REMOTE)
                early = (one for one in own if entry.seq > copied and 0 < one[TIMESTAMP] <= self._switched_us)
                changes = (write for one in early for write in one[WRITES] if write[KIND] < CHECKPOINT)
                self.undated.update(key for write in changes if write[KIND] != EXPECT for key in write[KEYS])
            yield from self._store.pause()

    def lifetimes_in(self, entry: Entry, lifetimes: SentLifetimes) -> dict[bytes, Lifetime]:
        """Return the lifetimes of the entry's keys whose deadlines were set here. The leader's deadline may differ from
        that of the copy, so they name no first one, and offer no whole value."""
        found = {key: one for key, one in lifetimes.of(entry.keys, entry.seq).items() if one.began_us or one.changed_us}
        for key, one in found.items():
            if one.changed_us and 0 < (deadline := entry.present.get(key, 0)) != one.last_ms:
                self.renewed[key] = min(deadline, self.renewed.get(key, deadline))
        return {key: one._replace(first_ms=0, can_be_sent=False) for key, one in found.items()}

    def note_own(self, write: Write, timestamp: int) -> None:
        if write[KIND] == EXPECT:
            return
        key = write[KEYS][0]
        self.own[key] = max(timestamp, self.own.get(key, 0))
        if key in self.received and self.received[key] != (self._store.accumulates(write) or None):
            self.note_whole(key, timestamp)

    def note_remote(self, operation: Operation) -> None:
        """Note a merge that is later than the switch. A catch-up gives its own time even to old values."""
        _, _, timestamp, reply, writes, source = operation
        if source == FROM_REMOTE:
            changes = (one for one in writes if one[KIND] < CHECKPOINT and one[KIND] != EXPECT)
            self._note_commands([part for one in changes for part in self._store.by_key(one) if part[KEYS]], timestamp)
        elif not (fields := unpack(reply) if reply else ())[VALUE_KEY:]:
            self.received |= {key: "" for write in writes_of_values(writes) for key in write[KEYS]}
        elif self._has_later_write(Marks.unpacked(fields[VALUE_MARKS])):
            self.received[fields[VALUE_KEY]] = ""

    def _note_commands(self, writes: Sequence[Write], timestamp: int) -> None:
        for write in writes:
            key, name = write[KEYS][0], self._store.accumulates(write)
            self.received[key] = name if self.received.get(key, name) == name else ""
            if write[KIND] == OVERWRITE or key in self.whole:
                self.note_whole(key, timestamp)

    def note_row(self, key: bytes, row: Change, copied: int) -> None:
        """Note a row of a table with marks. Its timestamp may be that of a merge."""
        marks = Marks.unpacked(row.marks)
        if (timestamp := min(row.timestamp, marks.writes.pop(OWN, Mark(0)).clock)) > self._switched_us:
            self.note_whole(key, timestamp)
        elif timestamp and row.seq > copied:
            self.undated.add(key)
        if self._has_later_write(marks):
            self.received[key] = ""

    def _has_later_write(self, marks: Marks) -> bool:
        return any(mark.clock > self._switched_us for mark in marks.writes.values())
