"""The merge rules for memcached, between datacenters and after a partition. A write of the other side is merged so:

    whole item, deletion   the latest wins; the leader's later increments and expiries are replayed on top of it
    increment              all are added, unless the leader's side replaced the item later
    add                    if both sides added the item, the leader's stays, so that the increments of both count
    expiry, stale mark     applied, unless the leader's side replaced the item or changed its expiry later
    miss                   deletes the item, unless the leader's side has written it too

An add of the leader's side also wins over an earlier deletion, expiry or stale mark. The deletion applies
if earlier writes of its side have changed the added item, because their result must not survive it.
A change that finds no item asks for the sender's item, unless the leader's side has outdated that.
Once a merged write has replaced the item, the writes that it has replaced conflict with no later one.

docs/memcached.md states the rules for users.
"""

from typing import Final

from dynomite_mp.datastore.memcached.writes import MARKS, Words, addition, flags_in, is_miss
from dynomite_mp.protocol.log.entries import COMMAND, CREATE, EXPECT, MODIFY, REPLAY, RESTATE, Write
from dynomite_mp.protocol.redis.transaction_commands import words_in

NEVER: Final = -1
ORDERED_FLAGS: Final = (b"T", b"MD", b"M-")
NO_COPY: Final = b"no copy"
"""In the fifth field of a merged change: the sender's item is outdated. The executor reads it, and never logs it."""


class ItemConflicts:
    """See datastore.interface.Conflicts. The fields describe the writes of the leader's side."""

    def __init__(self) -> None:
        self._last = self._replaced = self._expiry_set = self._stored = NEVER
        self._is_written = self._is_added = self._is_deleted = False
        self._is_stored = False  # no merged write has replaced this side's last whole item
        self._has_earlier_increment = False  # of the other side, on top of that item
        self._changes: list[tuple[int, Write]] = []  # increments and expiries since the item was replaced

    def note(self, timestamp: int, write: Write, is_merged: bool) -> None:
        kind, database, keys, command, increment, _ = write
        if kind in (REPLAY, RESTATE, EXPECT) or is_miss(write):
            return
        words = words_in(command)
        name = words[0]
        if is_merged:
            self.outdate(timestamp, write)
            return
        self._last, self._is_written = max(self._last, timestamp), True
        if name in MARKS:
            if _changes_expiry(words):
                self._expiry_set = max(self._expiry_set, timestamp)
            self._changes.append((timestamp, (REPLAY, database, keys, command, b"", 0)))
        elif increment:
            self._changes.append((timestamp, (REPLAY, database, keys, increment, b"", 0)))
        else:
            self._is_added, self._is_deleted, self._changes = kind == CREATE, name == b"mc:delete", []
            # The item before an add has expired. So has any item that is older than its expiry time.
            self._replaced = max(self._replaced, self._expiry_set if self._is_added else timestamp)
            self._stored, self._is_stored, self._has_earlier_increment = timestamp, True, False

    def _loses_to_add(self, timestamp: int, name: bytes) -> bool:
        """An earlier whole item does not lose, because it would have made the add fail."""
        may_lose = name in MARKS or (name == b"mc:delete" and not self._has_earlier_increment)
        return self._is_added and timestamp < self._stored and may_lose

    def _outdates_sender(self, change: Words) -> bool:
        """Tell whether the sender's item lacks a value or an expiry time of this side, even after the change."""
        return self._is_stored or (self._is_written and self._expiry_set != NEVER and not _changes_expiry(change))

    def outdate(self, timestamp: int, write: Write) -> None:
        _, _, _, command, increment, _ = write
        if not self._is_written or timestamp < self._replaced or is_miss(write):
            return
        name = words_in(command)[0]
        if name in MARKS:
            return
        if increment:
            self._has_earlier_increment |= timestamp < self._stored
        elif not self._loses_to_add(timestamp, name):
            self._is_added = self._is_deleted = self._is_stored = False
            self._is_written = bool(self._changes) and self._last > timestamp  # those are replayed

    def kind(self, write: Write) -> str:
        return "item"

    def label(self, write: Write) -> str:
        kind, _, _, command, increment, _ = write
        if kind == CREATE or words_in(command)[0] in MARKS:
            return ""
        if is_miss(write):  # it deletes an item that its side has seen, so their order matters
            return "miss"
        if not increment:
            return "item"
        words = words_in(increment)  # a decrement stops at zero, so its order matters
        is_plain = words[0] != b"mc:decr" and not any(flag.startswith(ORDERED_FLAGS) for flag in flags_in(words))
        return "increment" if is_plain else ""

    def is_removal(self, write: Write) -> bool:
        return is_miss(write) or words_in(write[COMMAND])[0] == b"mc:delete"

    def merge_value(self, timestamp: int) -> bool:
        return timestamp > self._last

    def merge(self, timestamp: int, write: Write, deadline: int, now_ms: int) -> list[Write] | None:
        kind, database, keys, command, increment, _ = write
        if kind == EXPECT or (is_miss(write) and self._is_written):
            return []
        if kind in (REPLAY, RESTATE) or self._replaced > timestamp:
            return []
        if kind == CREATE and self._is_added:  # the leader's item may have expired
            added = addition(command) if timestamp > self._last else None
            return [(CREATE, database, keys, added, b"", 0)] if added else []
        words = words_in(command)
        name = words[0]
        if self._loses_to_add(timestamp, name):
            return []
        if name in MARKS:
            is_outdated = self._expiry_set > timestamp and name != b"mc:md.led"
            if is_outdated or self._is_deleted:
                return []
            return [(kind, database, keys, command, NO_COPY, 0) if self._outdates_sender(words) else write]
        self.outdate(timestamp, write)  # the next write may be merged before the log has this one
        if increment:
            repeated = MODIFY, database, keys, increment, NO_COPY if self._outdates_sender(words) else b"", 0
            return [] if self._is_deleted else [repeated]
        return [write, *(change for when, change in self._changes if when > timestamp)]


def _changes_expiry(words: Words) -> bool:
    """Tell whether it is one of the MARKS, and gives an existing item a new expiry time."""
    return words[0] == b"mc:touch" or (words[0] in MARKS and any(flag.startswith(b"T") for flag in flags_in(words)))
