"""The merge rules for memcached, between datacenters and after a partition. A write of the other side is merged so:

    whole item, deletion   the latest wins; the leader's later increments and expiries are replayed on top of it
    increment, append      all are applied, unless the leader's side replaced the item later
    add                    if both sides added the item, the leader's stays, so that the increments of both count
    expiry, stale mark     applied, unless the leader's side replaced the item or changed its expiry later
    miss                   deletes the item, unless the leader's side has written it too; a missed change ignores marks

An add of the leader's side also wins over an earlier deletion, expiry or stale mark. An earlier whole item
replaces the added one, because it would have made the add fail. If the other side's item was deleted or had expired
before the add, the add is replayed, which undoes the earlier whole items and increments.
A change that finds no item asks for the sender's item, unless the leader's side has outdated that.
Once a flush or a merged write has replaced the item, the writes that it has replaced conflict with no later one.

docs/memcached.md states the rules for users.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Final

from dynomite_mp.datastore.interface import REPEATED_MOST, UNFOLDED_MOST, WHEN, WRITE, TimedWrite
from dynomite_mp.datastore.memcached.delayed_flush import KEY as DELAYED_FLUSH
from dynomite_mp.datastore.memcached.writes import (
    APPENDING,
    APPENDING_START,
    MARKS,
    OVERWRITES,
    Words,
    addition,
    as_intended,
    deletion,
    flags_in,
    flushed_miss,
    is_miss,
    miss,
    missed_change,
    missed_replacement,
    missed_touch,
    repetition_in,
    stored_item,
    without_increment,
)
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    COMMAND,
    CREATE,
    EXPECT,
    EXPECTED,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    REPLAY,
    Write,
)
from dynomite_mp.protocol.memcache.items import line_of, put
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

NEVER: Final = -1
COUNTING: Final = (b"*3\r\n$7\r\nmc:incr", b"*3\r\n$7\r\nmc:decr")
GATS: Final = (b"mc:gat", b"mc:gats")
ORDERED_FLAGS: Final = (b"T", b"MD", b"M-", b"MA", b"MP")
TOUCHES: Final = (b"mc:touch", b"mc:mg.led", *GATS)
NO_COPY: Final = b"no copy"
"""In the fifth field of a merged change: the sender's item is outdated. In that of a miss: it is logged as a miss, and
not as a deletion. The executor reads this value, and never logs it."""


class ItemConflicts:
    """See datastore.interface.Conflicts. The fields describe the writes of the leader's side."""

    def __init__(self) -> None:
        self._outlives_flush, self._now_us = False, 0
        self._reset()

    def _reset(self) -> None:
        self._last = self._replaced = self._expiry_set = self._stored = self._made_stale = NEVER
        self._is_written = self._is_added = self._is_deleted = self._is_placeholder = False
        self._incremented = self._sender_changed = self._sender_stored = NEVER
        self._has_missed_change = self._has_missed_replacement = False
        self._is_stored = False  # no merged write has replaced this side's last whole item
        self._has_earlier_increment = False  # of the other side, on top of that item
        self._add = b""  # the command of that item, while it is an add that may be replayed
        self._sender_expires = False  # the other side's item ends before that add, so its increments do not count
        self._expiring: list[Write] = []  # see `_renewed`
        self._changes: list[tuple[int, Write]] = []  # increments and expiries since the item was replaced
        self._before_add: list[tuple[int, Write]] = []
        """The changes of an item that was evicted before the add, and the increment of an ma with N. They are replayed
        only on an earlier whole item."""

    def note(self, timestamp: int, write: Write, is_merged: bool) -> None:
        (kind, database, keys, command, _, _), increment = write, repetition_in(write)
        self._outlives_flush = DELAYED_FLUSH in keys
        if kind == CHECKPOINT or (is_miss(write) and not is_merged):
            self._add = b""
            self._has_missed_change |= _is_missed_change(write)
            self._has_missed_replacement |= _is_missed_replacement(write)
            if command == flushed_miss(keys[0]):
                self._reset()
            if (touch := as_intended(write)) is not write:
                self._changes.append((timestamp, (REPLAY, *touch[1:])))
                self._expiry_set = max(self._expiry_set, timestamp)
        if kind in (REPLAY, CHECKPOINT, EXPECT) or is_miss(write) or not command:
            return
        words = words_in(command)
        name = words[0]
        if is_merged:
            self.outdate(timestamp, write)
            return
        self._last, self._is_written = max(self._last, timestamp), True
        if name in MARKS:
            self._made_stale = max(self._made_stale, timestamp if name == b"mc:md.led" else NEVER)
            self._is_placeholder |= any(flag.startswith(b"N") for flag in flags_in(words))
            if _changes_expiry(words):
                self._expiry_set = max(self._expiry_set, timestamp)
            self._changes.append((timestamp, (REPLAY, database, keys, command, b"", 0)))
        elif increment:
            self._incremented = max(self._incremented, timestamp)
            self._changes.append((timestamp, (REPLAY, database, keys, increment, b"", 0)))
        else:
            self._is_added, self._is_deleted, self._is_placeholder = kind == CREATE, name == b"mc:delete", False
            if self._is_added:
                self._before_add += [one for one in self._changes if one[WHEN] <= timestamp]
            else:
                self._before_add = [one for one in self._before_add if one[WHEN] > timestamp]
            self._changes = [one for one in self._changes if one[WHEN] > timestamp]  # they were replayed on a late item
            # The item before an add has expired. So has any item that is older than its expiry time or stale mark.
            ended = max(self._expiry_set, self._made_stale) if self._is_added else timestamp
            self._replaced = max(self._replaced, ended)
            self._stored, self._is_stored, self._has_earlier_increment = timestamp, True, False
            self._add, instead = without_increment(command) if self._is_added else (b"", b"")
            self._before_add += [(timestamp, (REPLAY, database, keys, instead, b"", 0))] if instead else []

    def _is_expired(self, words: Words, timestamp: int) -> bool:
        """After a step back, timestamps are ahead of the wall clock. Deadlines are not, so the present is a bound."""
        return _expires_by(words, min(timestamp, self._now_us))

    def _precedes_add(self, timestamp: int) -> bool:
        return bool(self._add) and self._replaced <= timestamp < self._stored

    def _ends_before_add(self, timestamp: int, write: Write, words: Words) -> bool:
        """Tell whether the write leaves the other side without an item at the time of this side's add."""
        if is_miss(write):
            return not self._is_added
        if words[0] == b"mc:delete" or self._is_expired(words, timestamp):
            return True
        # The other side may renew its item. If both sides have added it, the increments must then count.
        is_whole = words[0] not in MARKS and not repetition_in(write) and write[KIND] != CREATE
        return (is_whole or self._sender_expires or not self._is_added) and self._is_expired(words, self._stored)

    def _restore_add(self, timestamp: int, database: int, keys: tuple[bytes, ...]) -> list[Write]:
        """Return the writes that undo what earlier writes of the other side have done to the added item."""
        if self._is_added and not self._has_earlier_increment:
            return []
        removal, command = (OVERWRITE, database, keys, deletion(keys[0]), b"", 0), self._add
        is_renewed = any(_changes_expiry(words_in(change[COMMAND])) for _, change in self._changes)
        if is_renewed and (item := stored_item(words_in(command))):  # its first expiry time may have passed
            command = put(keys[0], item._replace(expiry=0))
        self.outdate(timestamp, removal)
        return [removal, (REPLAY, database, keys, command, b"", 0), *(one for _, one in self._changes)]

    def _loses_to_add(self, timestamp: int, name: bytes) -> bool:
        may_lose = name in MARKS or (name == b"mc:delete" and not self._has_earlier_increment)
        return self._is_added and timestamp < self._stored and may_lose

    def _extends_former_item(self, timestamp: int, words: Words, increment: bytes) -> bool:
        """Tell whether a change belongs to an item that had gone when this side added its own.

        In doubt an increment counts, and an append does not, because it could corrupt the value."""
        if not (self._is_added and timestamp < self._stored and increment) or words[0] in MARKS:
            return False
        is_doubtful = increment.startswith(APPENDING_START) and self._sender_stored == NEVER
        return is_doubtful or self._is_expired(words, self._stored)

    def _outdates_sender(self, change: Words) -> bool:
        """Tell whether the sender's item misses a value, stale mark or expiry of this side, even after the change."""
        misses_expiry = self._expiry_set != NEVER and not _changes_expiry(change)
        if misses_expiry and self._expiry_set > max(self._last, self._sender_stored):  # of a missed touch
            return True
        is_replaced = self._is_stored or (self._has_missed_replacement and self._sender_stored == NEVER)
        return is_replaced or (self._is_written and (self._made_stale != NEVER or misses_expiry))

    def deadline_checks(self, write: Write) -> list[Write]:
        return []

    def clock_checks(self, write: Write, earlier: Write | None, ahead_ms: int, is_new: bool) -> list[Write]:
        return []

    def note_emptied(self) -> None:
        """An item has no elements."""

    def note_fork(self, is_shared: bool) -> None:
        """No rule of an item depends on that."""

    def outdate(self, timestamp: int, write: Write) -> None:
        keys, command, increment = write[KEYS], write[COMMAND], repetition_in(write)
        if not keys:
            if timestamp > self._stored and not self._outlives_flush:
                self._is_added = self._is_deleted = self._is_stored = False
                self._is_written &= self._last >= timestamp
                self._is_placeholder &= self._is_written
                self._add = b""
            return
        if self._has_missed_change and not is_miss(write):  # a new value wins over that miss
            self._has_missed_change = words_in(command)[0] in MARKS
        if timestamp >= self._stored:
            self._add = b""
        elif self._precedes_add(timestamp) and words_in(command)[0] == b"mc:delete":  # the add is replayed after it
            self._is_added = self._is_stored = self._is_written = True
            self._has_earlier_increment = False
        if not self._is_written or timestamp < self._replaced or is_miss(write):
            return
        name = words_in(command)[0]
        if name in MARKS:
            return
        if increment:
            self._has_earlier_increment |= timestamp < self._stored
        elif not self._loses_to_add(timestamp, name):
            self._is_added = self._is_deleted = self._is_stored = False
            self._is_placeholder &= name == b"mc:delete" and self._last > timestamp
            self._is_written = bool(self._changes) and self._last > timestamp  # those are replayed

    def kind(self, write: Write) -> str:
        return "item"

    def label(self, write: Write) -> str:
        kind, command, increment = write[KIND], write[COMMAND], repetition_in(write)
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

    def is_trim(self, write: Write) -> bool:
        return False

    def merge_value(self, timestamp: int) -> bool:
        """The item that a merged change has asked for would undo this side's increments. A miss is better."""
        misses_increments = self._sender_changed != NEVER and self._incremented > self._sender_stored
        return timestamp > self._last and not misses_increments

    def merge(self, timestamp: int, write: Write, deadline: int, now_ms: int) -> list[Write] | None:
        if write[KIND] in (EXPECT, REPLAY, CHECKPOINT) or self._replaced > timestamp:
            return []
        words, increment, self._now_us = words_in(write[COMMAND]), repetition_in(write), 1000 * now_ms
        return self._renewed(timestamp, write, words, increment) + self._merge(timestamp, write, words, increment)

    def _renewed(self, timestamp: int, write: Write, words: Words, increment: bytes) -> list[Write]:
        """Keep the increments of an item that expires before this side's add. Return them if the sender renews it."""
        if not (increment and self._is_added) and words[0] not in MARKS:
            self._expiring = []
        elif self._extends_former_item(timestamp, words, increment):
            if not increment.startswith(APPENDING_START) and len(self._expiring) < REPEATED_MOST:
                self._expiring.append((MODIFY, 0, write[KEYS], increment, NO_COPY, 0))
        elif self._is_added and _changes_expiry(words) and not self._is_expired(words, max(timestamp, self._stored)):
            renewed, self._expiring = self._expiring, []
            self._has_earlier_increment |= bool(renewed)
            return renewed
        return []

    def _merge(self, timestamp: int, write: Write, words: Words, increment: bytes) -> list[Write]:
        (kind, database, keys, command, _, _), name = write, words[0]
        if increment or name in MARKS:
            self._sender_changed = timestamp
        elif not is_miss(write):
            self._sender_stored = timestamp
        if self._precedes_add(timestamp):
            self._sender_expires &= kind != CREATE
            if self._ends_before_add(timestamp, write, words):
                self._sender_expires = True
                return self._restore_add(timestamp, database, keys)
        has_new_value = self._is_stored or (self._incremented != NEVER and not _is_missed_replacement(write))
        if is_miss(write) and self._is_written and (has_new_value or not _is_missed_change(write)):
            touch = as_intended(write)
            is_due = touch is not write and timestamp > max(self._stored, self._expiry_set) and not self._is_deleted
            return [(MODIFY, database, keys, touch[COMMAND], NO_COPY, 0)] if is_due else []
        if is_miss(write):  # a repeated mark would find no item
            self.outdate(timestamp, write)
            return [(kind, database, keys, command, NO_COPY, 0)]
        has_item = kind == CREATE and self._is_stored and not self._is_deleted
        if has_item and not self._is_expired(words, self._stored) and (instead := without_increment(command)[1]):
            self._has_earlier_increment |= timestamp < self._stored
            return [(MODIFY, database, keys, instead, b"", 0)]
        if kind == CREATE and self._is_added:  # the leader's item may have expired
            added = addition(command) if timestamp > self._last else None
            return [(CREATE, database, keys, added, b"", 0)] if added else []
        if self._loses_to_add(timestamp, name) or self._extends_former_item(timestamp, words, increment):
            return []
        if name in MARKS:
            is_outdated = self._expiry_set > timestamp and name != b"mc:md.led"
            if is_outdated or self._is_deleted:
                return []
            may_copy = not (self._has_missed_change or self._outdates_sender(words))
            return [write if may_copy else (kind, database, keys, command, NO_COPY, 0)]
        self.outdate(timestamp, write)  # the next write may be merged before the log has this one
        if increment:
            repeated = MODIFY, database, keys, increment, NO_COPY if self._outdates_sender(words) else b"", 0
            marks = [_stale_mark(keys[0])] if self._made_stale > max(timestamp, self._stored) else []
            return [] if self._is_deleted or self._is_placeholder else [repeated, *marks]
        before_add = () if kind == CREATE else self._before_add
        later = [one for one in (*before_add, *self._changes) if one[WHEN] > timestamp]
        later = folded(later) if len(later) > UNFOLDED_MOST else later
        if len(later) > REPEATED_MOST:  # neither side has the right value, and a cache may miss
            return [(OVERWRITE, database, keys, deletion(keys[0]), b"", 0)]
        return [write, *_with_joined_appends([change for _, change in later])]


def beside_unknown(merged: Sequence[Write], is_earlier: bool) -> list[Write]:
    """See FlushRules. The sender's item is missing the unknown write, so no change may ask for that item.

    A later unknown change cannot be repeated on a new value, so the item is deleted then. Increments, appends and stale
    marks count in any order, and an earlier expiry time loses.
    """
    if is_earlier and merged and merged[0][COMMAND]:
        name, keys = words_in(merged[0][COMMAND])[0], merged[0][KEYS]
        if name in TOUCHES:
            return []
        if name in OVERWRITES:
            return [(OVERWRITE, 0, keys, deletion(keys[0]), b"", 0)]
    return [(MODIFY, 0, one[KEYS], one[COMMAND], NO_COPY, 0) if one[KIND] == MODIFY else one for one in merged]


def is_invalidation(write: Write) -> bool:
    return write[COMMAND].startswith(b"*3\r\n$9\r\nmc:md.led\r\n")


def _with_joined_appends(replays: list[Write]) -> Iterator[Write]:
    """Join the appends and prepends up to each increment, because memcached copies the whole item for each one.

    They take the place of the last of them. Expiry times and stale marks do not depend on the value."""
    for _, group in groupby(replays, lambda one: words_in(one[COMMAND])[0] in (APPENDING, *MARKS)):
        run = list(group)
        added = {at: words_in(one[COMMAND]) for at, one in enumerate(run) if one[COMMAND].startswith(APPENDING_START)}
        last, (key,) = max(added, default=-1), run[0][KEYS]
        yield from (one for at, one in enumerate(run[: last + 1]) if at not in added)
        for mode, order in ((b"MA", 1), (b"MP", -1)):
            if parts := [words[3][:-2] for words in added.values() if mode in flags_in(words)]:
                part = b"".join(parts[::order])
                line = line_of(b"ms", key, b"%d" % len(part), mode)
                yield REPLAY, 0, (key,), request(APPENDING, key, line, part + b"\r\n"), b"", 0
        yield from run[last + 1 :]


def folded(run: list[TimedWrite]) -> list[TimedWrite]:
    """See Datastore.folded. A decrement stops at zero, so it is added only to other decrements."""
    found: list[TimedWrite] = []
    for head, group in groupby(run, lambda one: _increment_in(one[WRITE])[: len(COUNTING[0])]):
        items = list(group)
        counts = Counter(_increment_in(one[WRITE]) for one in items) if head in COUNTING else Counter[bytes]()
        total = sum(_amount_of(command) * count for command, count in counts.items())
        if counts and total < 1 << 64:
            (when, write, *rest), (name, key, _) = items[0], words_in(next(iter(counts)))
            joined = request(name, key, b"%b %b %d\r\n" % (name.removeprefix(b"mc:"), key, total))
            at = COMMAND if write[KIND] == REPLAY else EXPECTED
            items = [(when, (*write[:at], joined, *write[at + 1 :]), *rest)]
        found += items
    return found


def _stale_mark(key: bytes) -> Write:
    """Repeat a later invalidation, because memcached drops the mark when it changes an item's length."""
    return REPLAY, 0, (key,), request(b"mc:md.led", key, line_of(b"md", key, b"I")), b"", 0


def _amount_of(command: bytes) -> int:
    """An unusual spelling counts as too large for a sum."""
    _, key, line = words_in(command)
    amount = line.removeprefix(b"%b %b " % (line[:4], key)).removesuffix(b"\r\n")
    return int(amount) if amount.isdigit() else 1 << 64


def _increment_in(write: Write) -> bytes:
    return write[COMMAND] if write[KIND] == REPLAY else write[EXPECTED]


def write_of_miss(words: Words) -> Callable[[bytes], Write]:
    """Return what makes the write of a key for which a client's command has found no item."""
    if words[0] not in TOUCHES:
        is_deletion = words[0] == b"mc:md.led" and b"I" not in flags_in(words)
        replaces = is_deletion or words[0] in (b"mc:replace", b"mc:cas", b"mc:ms.led")
        return missed_replacement if replaces else missed_change
    return partial(missed_touch, expiry) if (expiry := _expiry_in(words)).isdigit() else miss


def ends_item(words: Words, now_us: int) -> bool:
    """Tell whether one of the TOUCHES gives its items an expiry time that has passed. That is a deletion."""
    return _expires_by(words, now_us) and not any(flag.startswith(b"N") for flag in flags_in(words))


def _is_missed_change(write: Write) -> bool:
    return write[COMMAND] == missed_change(write[KEYS][0])[COMMAND] or _is_missed_replacement(write)


def _is_missed_replacement(write: Write) -> bool:
    return write[COMMAND] == missed_replacement(write[KEYS][0])[COMMAND]


def _expires_by(words: Words, timestamp: int) -> bool:
    """Tell whether the command gives its item an expiry time that has passed at the timestamp."""
    expiry = _expiry_in(words)
    return expiry.removeprefix(b"-").isdigit() and 0 != int(expiry) * 1_000_000 <= timestamp


def _expiry_in(words: Words) -> bytes:
    if words[0] in (b"mc:set", b"mc:touch"):
        return [word for word in words[2].split(b" ") if word][3 if words[0] == b"mc:set" else 2].strip()
    if words[0] in GATS:
        return words[-1]
    return next((flag[1:] for flag in flags_in(words) if flag.startswith(b"T")), b"")


def _changes_expiry(words: Words) -> bool:
    """Tell whether it is one of the MARKS, and gives an existing item a new expiry time."""
    return words[0] == b"mc:touch" or (words[0] in MARKS and any(flag.startswith(b"T") for flag in flags_in(words)))
