"""What a merge knows of the leader's writes that its log has dropped, or has lost by damage.

    the table of changed keys has those entries    each key's last write, replacement and deadline
    the table does not reach back                  any key may have any write up to Scan.known_us
    a catch-up has copied a floor                  any missing key may have been deleted up to the time of that copy

Invariants:
- a missing history never counts as "not written";
- a change of a value that may have expired here does not create the key again, because it would have no deadline.
"""

from collections.abc import Iterable

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import DATABASE, KEYS, KIND, OVERWRITE, Write
from dynomite_mp.replication.datacenters.origins import unnamed_until_us
from dynomite_mp.replication.log.change_table import REQUEST_KEY, rows_about
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.ports import Change
from dynomite_mp.replication.log.rebase import entry_of_prior_keys
from dynomite_mp.replication.log.renewals import MARGIN_MS
from dynomite_mp.replication.log.scans import Scan


class DroppedWrites:
    """The base of history.Merge, which describes the arguments."""

    def __init__(self, copy: LocalCopy, source: int, since: int, first_us: int) -> None:
        self._copy = copy
        self._concurrent_us = 0 if since else first_us
        self._began_empty = not since
        since = max(since, entry_of_prior_keys(copy.log))  # they are older than all writes
        self._source = source
        self.scan = Scan(since, since)
        self._unordered: set[int] = set()  # hashes of keys whose later writes build on some that are set aside
        self._is_gone: dict[int, bool] = {}  # by the hash of a key that may have expired by this side's deadline
        self._began_after = copy.log.last  # later rows of the table may be of this merge
        self._since, self._first = since, copy.log.first
        self.is_complete = since + 1 >= copy.log.first

    def _outlives_flush(self, key: bytes) -> bool:
        rules = self._copy.datastore.flush_rules
        return rules is not None and rules.outlives_flush(key)

    def _dropped_row(self, key: bytes) -> Change:
        """Return what the table of changed keys knows of the writes that the log no longer has."""
        row = None if self.is_complete or self._outlives_flush(key) else self._copy.log.changes.get([key]).get(key)
        return row if row and row.seq > self._since else Change(0, 0)

    def _is_from_source(self, row: Change) -> bool:
        """Return whether only this hand-over has written the key since the logs diverged."""
        return row.source == self._source and row.other_seq <= self._since

    @property
    def has_unknown_writes(self) -> bool:
        return not self.is_complete and self._copy.log.acknowledged_after > self._since

    def _may_miss(self, after_us: int = 0) -> bool:
        """Return whether any key may have a concurrent write after that time, which nothing shows."""
        return self.has_unknown_writes and self.scan.known_us > max(after_us, self._concurrent_us)

    @property
    def copied_us(self) -> int:
        """Since the logs diverged, a catch-up has claimed writes up to this time without their keys. 0: none has."""
        return 0 if self._began_empty else unnamed_until_us(self._copy.origins, self._since)

    def predates_history(self, timestamp: int) -> bool:
        """Return whether this side may have later writes of which neither the log nor the table names the keys."""
        return 0 < timestamp < max(self.scan.known_us if self.has_unknown_writes else 0, self.copied_us)

    def look_for_gone(self, keys: Iterable[bytes], now_ms: int) -> Job[None]:
        """Find the keys that may have expired by a deadline which the log no longer shows."""
        if self.is_complete or self._copy.datastore.flush_rules:
            return
        new = [key for key in dict.fromkeys(keys) if hash(key) not in self._is_gone]
        if asked := [key for key in new if self._may_miss() or self._has_passed(key, now_ms + MARGIN_MS)]:
            missing = set((yield from self._copy.datastore.missing(asked)))
            self._is_gone |= {hash(key): key in missing for key in asked if key in missing or self._may_miss()}

    def _has_passed(self, key: bytes, now_ms: int) -> bool:
        return 0 < self._dropped_row(key).deadline_ms <= now_ms

    def changes_gone_value(self, write: Write, timestamp: int, has_found_key: bool, has_deadline: bool) -> bool:
        """Take the next write of one key. Return whether it builds on a value that may have expired here."""
        key = write[KEYS][0]
        if not self._is_gone.get(hash(key)) or self._dropped_row(key).replaced_after(self._since) > timestamp:
            return False
        is_same_value = has_found_key or not (has_deadline or timestamp > 1000 * self._dropped_row(key).deadline_ms)
        self._is_gone[hash(key)] = is_same_value and write[KIND] != OVERWRITE
        return self._is_gone[hash(key)]

    def is_unordered(self, write: Write, origin: int, number: int, timestamp: int) -> bool:
        """Take the next write of one key. Return whether a write that the log no longer has may conflict with it, or
        may be the same request."""
        key = write[KEYS][0]
        if self.is_complete:
            self._unordered.update([hash(key)] if self.predates_history(timestamp) else ())
            return hash(key) in self._unordered
        rows = self._copy.log.changes.get((*rows_about(key, write[DATABASE]), REQUEST_KEY % origin))
        own, executed = rows.pop(key, Change(0, 0)), rows.pop(REQUEST_KEY % origin, Change(0, 0)).timestamp
        own = Change(0, 0) if self._is_from_source(own) else own
        if own.replaced_after(self._since) > timestamp:
            return False  # it is dropped
        is_overtaken = write[KIND] == OVERWRITE and own.seq > self._since and own.timestamp > timestamp
        if is_overtaken or self.predates_history(timestamp):
            self._unordered.add(hash(key))
        is_flushed = any(row.seq > self._since and row.timestamp > timestamp for row in rows.values())
        needs_unknown = self._may_miss() and self._copy.datastore.needs_history(write, False)
        if is_flushed or needs_unknown or hash(key) in self._unordered:
            return True
        if own.seq <= self._since or not own.timestamp:
            return False
        is_earlier = own.timestamp > timestamp
        if (is_earlier or own.seq <= self._began_after) and self._copy.datastore.needs_history(write, is_earlier):
            return True
        return number <= executed and write[KIND] != OVERWRITE

    def _beside_dropped(self, key: bytes, timestamp: int, merged: list[Write]) -> list[Write]:
        """Adapt merged writes to this side's writes of the key that the log no longer has."""
        is_before_copy = 0 < timestamp < self.copied_us
        if (self.is_complete and not is_before_copy) or self._outlives_flush(key):
            return merged
        row, may_be_any = self._dropped_row(key), self._copy.log.acknowledged_after > self._since
        if row.replaced_after(self._since) > timestamp:
            return []
        if (rules := self._copy.datastore.flush_rules) is None:
            return merged
        if is_before_copy:
            return rules.beside_unknown(merged, True)
        if not (may_be_any or 0 < row.seq < self._first or self._since < row.replaced_seq < self._first):
            return merged
        latest_us = max(row.timestamp if row.seq < self._first else 0, self.scan.known_us if may_be_any else 0)
        return rules.beside_unknown(merged, latest_us > timestamp)

    def _is_outdated(self, write: Write, timestamp: int, *, is_entry: bool = False) -> bool:
        """Return whether the leader's side may have written the key later, in an entry that its log does not have. A
        write without a majority gives way if that is not known."""
        if self.is_complete:
            return not is_entry and self.predates_history(timestamp) and not self._outlives_flush(write[KEYS][0])
        log, key = self._copy.log, write[KEYS][0]
        keys = (key,) if self._outlives_flush(key) else rows_about(key, write[DATABASE])
        changes = log.changes.get(keys)  # first, because damage to the table shortens its span
        if is_entry and self._copy.datastore.flush_rules and not self._outlives_flush(key):
            changes.pop(key, None)  # see _beside_dropped
        elif self.predates_history(timestamp):
            return True
        end = self._first if is_entry or not timestamp else UNLIMITED  # a later entry may have moved a write's row
        return any(self._since < one.seq < end and one.timestamp > timestamp for one in changes.values())
