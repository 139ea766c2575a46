"""The rows that entries leave in the table of changed keys."""

from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import ALL_KEYS, EXPIRY, Datastore
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    AT_QUORUM,
    CANCELLED,
    CHECKPOINT,
    COMMAND,
    DEADLINE,
    EXPECT,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    MODIFY,
    NEW_KEY,
    ORIGIN,
    OVERWRITE,
    RELOAD,
    REPLAY,
    REPLY,
    RESERVED,
    RESET,
    SENT_VALUE,
    SOURCE,
    TIMESTAMP,
    WANTED,
    WRITES,
    Entry,
    Operation,
    Write,
    unkept,
    unpack,
)
from dynomite_mp.replication.datacenters.results import as_overwrites, computed_by, is_result
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY, checkpointed_in
from dynomite_mp.replication.log.ports import Change, Changes
from dynomite_mp.replication.log.rebased_changes import RebasedChanges

KEEP_THE_VALUE: Final = frozenset({EXPECT, SENT_VALUE, WANTED, CHECKPOINT})
FLUSH_KEY: Final = ALL_KEYS + b"%d"
"""Its row has the last flush or swap of that database."""
UNKNOWN_KEY: Final = ALL_KEYS + b"?"
"""Its row has the last script whose keys are unknown."""
REQUEST_KEY: Final = RESERVED + b"request:%d"
"""Its row has no entry. In place of a timestamp, it has the number of the last request of that origin."""
WANTED_KEY: Final = RESERVED + b"wanted:%d:%b"
"""Its row is empty. It shows that a leader has asked that hand-over for the key's whole value."""


def rows_about(key: bytes, database: int) -> tuple[bytes, ...]:
    """Return the rows in the table of changed keys that can show a write of that key."""
    return key, FLUSH_KEY % database, UNKNOWN_KEY


class ChangeTable(RebasedChanges):
    """A row's timestamp is that of the key's last write. A read or an eviction neither raises nor lowers it.
    Nor does a checkpointed value: its overwrites come with their own times (checkpointed_overwrites.py).

    A log that is only read needs no `datastore`.
    """

    def __init__(self, stored: Changes, datastore: Datastore | None) -> None:
        super().__init__(stored)
        self._datastore = datastore
        self._kind = datastore.conflicts().kind if datastore else None

    def replaces(self, write: Write) -> bool:
        """Return whether the write makes the earlier values of its keys invalid."""
        rules = self._datastore.flush_rules if self._datastore else None
        return write[KIND] == OVERWRITE or (rules is not None and rules.replaces(write))

    def as_overwrites(self, entry: Entry) -> Entry:
        """Return the entry for the marks. A command such as RENAME is an overwrite there even without its result."""
        if (datastore := self._datastore) is None:
            return entry

        def divided(write: Write) -> list[Write]:
            keys = computed_by(datastore, write) if len(write[KEYS]) > 1 else ()
            return [(OVERWRITE, 0, (key,), b"", b"", 0) for key in keys] or [write]

        entry = as_overwrites(datastore, entry)
        operations = [
            (*one[:WRITES], [part for write in one[WRITES] for part in divided(write)], one[SOURCE])
            for one in entry.operations
        ]
        return entry._replace(operations=operations)

    def rows_of(self, page: Sequence[Entry]) -> dict[bytes, Change]:
        """Return the rows of the keys that these entries change. A merged write may be older than the value that it
        changes, so it never lowers the key's timestamp."""
        steps = [step for entry in page for step in self._steps(entry)]
        stored = self.get({key for _, one, keys in steps if one is None or _is_merged(one) for key in keys})
        rows: dict[bytes, Change] = {}
        for seq, operation, keys in steps:
            if operation is not None and not _is_merged(operation):
                rows |= dict.fromkeys(keys, Change(seq, operation[TIMESTAMP]))
                continue
            for key in keys:
                before = rows.get(key) or stored.get(key) or Change(0, 0)
                rows[key] = _merged_row(seq, operation, before) if operation else before._replace(seq=seq)
        return self._with_replacements(page, rows)

    def _with_replacements(self, page: Sequence[Entry], rows: dict[bytes, Change]) -> dict[bytes, Change]:
        """Add when each value was replaced, so that a later touch or increment makes no old value win. Also add the
        last quorum write whose effect the value has."""
        latest: dict[bytes, tuple[int, int]] = {}
        quorum: dict[bytes, int] = {}
        are_values: dict[bytes, int] = {}
        changed: dict[bytes, int] = {}
        deadlines: dict[bytes, int] = {}
        for entry in page:
            deadlines |= self._deadlines_after(entry)
            for _, _, timestamp, _, writes, source in filter(itemgetter(TIMESTAMP), entry.operations):
                replacing = list(filter(self.replaces, unkept(writes)))
                keys = [key for write in replacing for key in write[KEYS]]
                changing = [one for one in unkept(writes) if self.changes_value(one, timestamp)]
                changed |= {key: entry.seq for one in changing for key in one[KEYS]}
                is_whole = source >= FROM_REMOTE_VALUE and source not in entry.origins
                are_values |= {key: int(is_whole or self._is_dump(one)) for one in replacing for key in one[KEYS]}
                latest |= dict.fromkeys(keys, (entry.seq, timestamp))
                if source == AT_QUORUM:
                    keys = [key for write in unkept(writes) if not is_result(write) for key in write[KEYS]]
                quorum |= dict.fromkeys(keys, entry.seq if source == AT_QUORUM else 0)
        for key, row in self.get(rows.keys() - latest).items():
            latest[key] = row.replaced_seq, row.replaced_us
            quorum.setdefault(key, row.quorum_seq)
            are_values[key] = row.is_value
            changed.setdefault(key, row.changed_seq)
            deadlines.setdefault(key, row.deadline_ms)
        return {
            key: Change(
                *row[:5], *latest.get(key, (0, 0)), quorum.get(key, 0), row.source, row.other_seq,
                are_values.get(key, 0), changed.get(key, 0), max(deadlines.get(key, 0), 0),
            )
            for key, row in rows.items()
        }  # fmt: skip

    def _deadlines_after(self, entry: Entry) -> dict[bytes, int]:
        found = {key: deadline for key, deadline in entry.present.items() if deadline}
        for write in (one for operation in entry.operations for one in unkept(operation[WRITES])):
            keys = write[KEYS]
            if write[KIND] == OVERWRITE or write[DEADLINE] > 0 or self._is_expiry(write):
                found |= dict.fromkeys(keys, write[DEADLINE])
            elif len(keys) > 1 and (moved_ms := max(found.get(key, 0) for key in keys)) > 0:  # as by RENAME
                found |= dict.fromkeys(keys, moved_ms)
        return found

    def _is_expiry(self, write: Write) -> bool:
        return write[KIND] == MODIFY and len(write[KEYS]) == 1 and bool(self._kind and self._kind(write) == EXPIRY)

    def changes_value(self, write: Write, timestamp: int) -> bool:
        """Return whether the write may change more than a deadline. A deadline in the past deletes the key."""
        if self._is_expiry(write):
            return 0 < 1000 * write[DEADLINE] <= timestamp
        return write[KIND] not in KEEP_THE_VALUE and write[KIND] != CANCELLED

    def _is_dump(self, write: Write) -> bool:
        return self._datastore is not None and self._datastore.is_dump(write)

    def _steps(self, entry: Entry) -> Iterator[tuple[int, Operation | None, list[bytes]]]:
        """Yield each operation with the keys that it writes, and then None with the other keys that a sync needs."""
        has_note = entry.keys and not entry.operations  # it concerns keys that it does not name
        others = {ALL_KEYS} if has_note else set(entry.absent)
        unwritten = entry.present | dict.fromkeys(entry.absent, NEW_KEY)
        for operation in (*entry.operations, *checkpointed_in(entry)):
            keys: list[bytes] = []
            for write in unkept(operation[WRITES]):
                if self._keeps_value(write, unwritten):
                    others.update(write[KEYS] or (ALL_KEYS,))
                    continue
                keys += self._written_by(write)
                for key in write[KEYS] or list(unwritten):
                    unwritten.pop(key, None)
            others.difference_update(keys)
            yield entry.seq, operation, keys
        if others:
            yield entry.seq, None, sorted(others)

    def _keeps_value(self, write: Write, deadlines: dict[bytes, int]) -> bool:
        if write[KIND] == MODIFY and len(write[KEYS]) == 1 and self._datastore is not None:
            return self._datastore.changes_nothing(write, deadlines.get(write[KEYS][0]))
        return write[KIND] in KEEP_THE_VALUE

    def _written_by(self, write: Write) -> Sequence[bytes]:
        keys = write[KEYS]
        if len(keys) == 1 or (keys and write[KIND] == OVERWRITE):
            return keys
        assert self._datastore is not None
        if keys:
            return [key for part in self._datastore.by_key(write) for key in part[KEYS]]
        if write[COMMAND]:
            return [ALL_KEYS, *[FLUSH_KEY % database for database in self._datastore.emptied_by(write)]]
        return [ALL_KEYS, UNKNOWN_KEY] if write[KIND] == RELOAD else [ALL_KEYS]


def request_rows(page: Sequence[Entry]) -> dict[bytes, Change]:
    """Return the rows that a leader needs for requests that come again."""
    numbers = {origin: number for entry in page for origin, number in entry.origins.items() if origin < RESET}
    rows = {REQUEST_KEY % origin: Change(0, number) for origin, number in numbers.items()}
    for origin, _, timestamp, reply, writes, source in (one for entry in page for one in entry.operations):
        if origin == source > FROM_REMOTE_VALUE and reply and not (timestamp or writes):
            rows |= {WANTED_KEY % (origin, key): Change(0, 0) for key in unpack(reply)}
    return rows


def _is_merged(operation: Operation) -> bool:
    """Return whether an operation counts as merged. Any blind overwrite may be late. One that has followed a RENAME has
    no REPLAY to show that."""
    if operation[SOURCE] > AT_ONE or operation[REPLY] == BLIND_REPLY:
        return True
    return REPLAY in [write[KIND] for write in operation[WRITES]]


def _merged_row(seq: int, operation: Operation, before: Change) -> Change:
    timestamp = max(operation[TIMESTAMP], before.timestamp)
    if (source := operation[SOURCE]) > FROM_REMOTE_VALUE:
        other_seq = before.other_seq if before.source == source else before.seq
        return Change(seq, timestamp, source=source, other_seq=other_seq)
    if source > AT_ONE or operation[REPLY] != BLIND_REPLY:
        return Change(seq, timestamp)
    return Change(seq, timestamp, b"", operation[ORIGIN], before.exact_us)
