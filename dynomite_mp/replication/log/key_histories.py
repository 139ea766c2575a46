"""Assigns the writes that have overtaken a request's blind overwrites to the values that they belong to.

A value's history begins with its overwrite, and follows it to other keys. late_writes.py has the rules and the terms.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final

from dynomite_mp.datastore.interface import REPEATED_MOST, UNFOLDED_MOST, WHEN, WRITE, Datastore
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    DATABASE,
    DEADLINE,
    EXPECT,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    RELOAD,
    Write,
)
from dynomite_mp.replication.log.overwrites import BLIND_REPLY, Acknowledgement

EXPIRY_MARGIN_MS: Final = 1000  # an operand that expires this soon may be gone when the transaction runs

COPIED_PER_WRITE: Final = 1000  # copying a list of this length costs as much as taking one write

History = list[tuple[int, Write]]
"""Only its first write is sure to name its present key."""


class KeyHistories:
    """A MOVE to another shard waits for the outboxes of all reachable nodes. So an overwrite that it has missed is
    concurrent with it, and stays in the source. `is_stranded`: the overwrites' node may have been unreachable."""

    def __init__(
        self,
        datastore: Datastore,
        writes: Sequence[Write],
        acknowledged: Acknowledgement,
        has_links: bool,
        now_ms: int,
        is_stranded: bool,
    ) -> None:
        self._datastore, self._acknowledged, self._has_links = datastore, acknowledged, has_links
        self._histories: dict[bytes, History] = {one[KEYS][0]: [(acknowledged.earliest_us, one)] for one in writes}
        self._copied_us: dict[bytes, int] = {}  # by target
        self._read_us: dict[bytes, int] = {}  # by operand: its first use
        self._changed: set[bytes] = set()  # operands that no longer have the value of that time
        self.moved: list[Write] = []
        """The overwrites that belong to another shard now."""
        self._is_stranded = is_stranded
        self._databases = {one[DATABASE] for one in writes}
        self._folded: dict[bytes, int] = {}  # by source: the length after the last folding
        self._copy_lengths: dict[bytes, int] = {}  # by target
        self.copied = 0
        """The cost of the copies, in writes."""
        self._until_ms = now_ms + EXPIRY_MARGIN_MS
        self.note_deadlines({one[KEYS][0]: one[DEADLINE] for one in writes})

    def note_deadlines(self, deadlines: Mapping[bytes, int]) -> None:
        self._changed.update(key for key, deadline in deadlines.items() if 0 < deadline <= self._until_ms)

    def add(self, origin: int, when: int, reply: bytes | None, writes: Sequence[Write]) -> None:
        """Take the next operation of the log."""
        histories, copied_us = self._histories, self._copied_us
        is_blind, is_own = reply == BLIND_REPLY, origin == self._acknowledged.origin
        is_later = not is_own and self._acknowledged.precedes(when, is_blind)
        if is_later and when <= self._acknowledged.likely_us:
            writes = self._drop_replacing(writes, when)
        elif is_blind and not (is_own or is_later):
            repeated = {key for one in writes if one[KIND] != OVERWRITE for key in one[KEYS]}
            self.drop_overwritten({key: when for one in writes for key in one[KEYS] if key not in repeated})
        for whole in writes:
            is_update = whole[KIND] == MODIFY and self._datastore.updates_in_place(whole)
            is_copy = self._has_links and (not whole[KEYS] or self._datastore.copies_key(whole))
            pairs = self._datastore.linked_keys(whole, histories if is_later else copied_us) if is_copy else []
            copies = {target: self._copy_of(source) for source, target in pairs if source in histories}
            for part in [whole] if is_update else self._datastore.by_key(whole):
                if not part[KEYS]:
                    self._empty(part, is_later=is_later)
                    continue
                key = part[KEYS][0]
                is_newer = key in self._read_us and (not is_blind or (not is_own and when >= self._read_us[key]))
                if (is_newer and part[KIND] != EXPECT) or 0 < part[DEADLINE] <= self._until_ms:
                    self._changed.add(key)
                # Only another late overwrite can precede a copy.
                follows_copy = key in copied_us and (not is_blind or (not is_own and when >= copied_us[key]))
                if key in histories and (is_later or follows_copy) and self._datastore.leaves_shard(part):
                    self._move(key)
                elif key in histories and (is_later or follows_copy):
                    histories[key].append((max(when, copied_us.get(key, 0)), part))
                    self._read_us |= {one: when for one in _operands(part) if one not in self._read_us}
            for target, history in copies.items():
                history[0] = history[0][WHEN], self._datastore.for_key(history[0][WRITE], target)
                histories[target], copied_us[target] = history, max(when, history[-1][WHEN] + 1)
                self._databases.add(history[0][WRITE][DATABASE])
                self.copied += len(history) - self._copy_lengths.get(target, 0)
                self._copy_lengths[target] = len(history)
            if self.copied > REPEATED_MOST:
                return

    def _copy_of(self, source: bytes) -> History:
        history = self._histories[source]
        if self.copied > UNFOLDED_MOST and len(history) > 2 * self._folded.get(source, 1):
            history[1:] = [one for run in self._runs(history) for one in self._datastore.folded(run)]
            self._folded[source] = len(history)
        self.copied += 1 + len(history) // (UNFOLDED_MOST if self._read_us else COPIED_PER_WRITE)
        return self._checked(history) if self._read_us else history[:]

    def _runs(self, history: History) -> Iterator[History]:
        """Split the later writes at each deadline. A write that may be concurrent gets its own run."""
        deadlines, latest_us = sorted({one[DEADLINE] * 1000 for _, one in history}), self._acknowledged.latest_us
        runs = groupby(history[1:], lambda one: (min(one[WHEN], latest_us + 1), bisect_right(deadlines, one[WHEN])))
        for _, run in runs:
            yield list(run)

    def _drop_replacing(self, writes: Sequence[Write], when: int) -> list[Write]:
        """Take an operation that the clocks place before the overwrites, and return the writes that count as later.

        If it replaces a key, it counts as earlier for that key, and so do the key's writes before it. It copies no late
        value.
        """
        datastore, histories = self._datastore, self._histories
        parts = [part for whole in writes for part in datastore.by_key(whole)]
        emptied = {one for part in parts if part[COMMAND] and not part[KEYS] for one in datastore.emptied_by(part)}
        replaced = histories.keys() & {key for part in parts if self._replaces(part, when) for key in part[KEYS]}
        if emptied:
            replaced |= {key for key, history in histories.items() if history[0][WRITE][DATABASE] in emptied}
        for key in replaced:
            del histories[key][1:]
        return [one for one in writes if one[KEYS] and replaced.isdisjoint(one[KEYS]) and not datastore.copies_key(one)]

    def _replaces(self, write: Write, when: int) -> bool:
        return write[KIND] in (OVERWRITE, RELOAD) or self._datastore.discards_value(write, when // 1000)

    def drop_overwritten(self, overwritten_us: Mapping[bytes, int]) -> None:
        """Repeat no write that another overwrite has replaced. If it would replace the late one, that one has lost."""
        for key in (overwritten_us.keys() & self._histories.keys()) - self._copied_us.keys():
            first, *later = self._histories[key]
            if any(at < overwritten_us[key] and self._replaces(write, at) for at, write in later):
                del self._histories[key]
            else:
                self._histories[key] = [first, *(one for one in later if one[WHEN] >= overwritten_us[key])]

    def _move(self, key: bytes) -> None:
        """Update a key's history for a MOVE. The writes before a MOVE have left with its value."""
        (_, overwrite), *later = self._histories[key]
        is_replaced = any(write[KIND] == OVERWRITE for _, write in later)
        if self._is_stranded and not is_replaced:
            self.moved.append(overwrite)
        if self._is_stranded or is_replaced:
            del self._histories[key]
        else:
            del self._histories[key][1:]

    def _empty(self, write: Write, *, is_later: bool) -> None:
        databases = self._datastore.emptied_by(write) if write[COMMAND] and (is_later or self._copied_us) else ()
        if self._databases.isdisjoint(databases):
            return
        self._databases.difference_update(databases)
        for key in [key for key, history in self._histories.items() if history[0][WRITE][DATABASE] in databases]:
            del self._histories[key]

    def _checked(self, history: History) -> History:
        """Return the history with unrepeatable updates replaced. An update whose operands may have changed has an
        unknown effect. Repeating it could undo its result."""
        return [(at, one if self._is_repeatable(one) else self._datastore.by_key(one)[0]) for at, one in history]

    def _is_repeatable(self, write: Write) -> bool:
        return all(self._has_links and one not in self._changed for one in _operands(write))

    def merged(self, losing: set[bytes], now_ms: int) -> list[Write]:
        """Return the writes to execute. An operand gets its own late value before it is used."""
        found: list[Write] = []
        for key in sorted(self._histories, key=lambda key: (key not in self._read_us, self._read_us.get(key))):
            if key in self._copied_us or key not in losing:
                history = self._histories[key]
                if key in self._copied_us:
                    history = [(at, self._datastore.for_key(one, key)) for at, one in history]
                history = self._checked(history)
                found += self._datastore.merge_late(history, now_ms) if len(history) > 1 else [history[0][WRITE]]
        return found


def _operands(write: Write) -> list[bytes]:
    return [key for key in write[KEYS] if key != write[KEYS][0]]
