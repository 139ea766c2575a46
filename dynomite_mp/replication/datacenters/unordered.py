"""Finds a cache's items of which a write may have won only because this log's clock has stepped ahead."""

from collections.abc import Mapping, Sequence

from dynomite_mp.datastore.interface import FlushRules
from dynomite_mp.protocol.log.entries import CREATE, KEYS, KIND, MODIFY, OVERWRITE, Write
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.marks import Mark, Marks
from dynomite_mp.replication.datacenters.merger import Arrived
from dynomite_mp.replication.datacenters.window import KeyWindow, Window
from dynomite_mp.replication.datacenters.write_times import EntryClock


class Unordered:
    """For one transaction. `rules` is None unless the datastore is a cache. `own` is this shard's origin."""

    def __init__(
        self, rules: FlushRules | None, window: Window, marks: Mapping[bytes, Marks], own: int, clock: EntryClock
    ) -> None:
        self._rules, self._window, self._marks, self._own = rules, window, marks, own
        self._clock, self._step = clock, clock.unseen_step(0)
        self._latest: dict[bytes, tuple[int, int]] = {}  # see `_latest_of`

    def deletions(self, entry: Arrived, writes: Sequence[Write]) -> dict[bytes, Write]:
        """A pending flush must not be deleted, so the wall clock decides about its item."""
        rules, deleted = self._rules, {}
        if rules is None or entry.seen.get(self._own, 0) >= self._step:
            return {}
        for write in (one for one in writes if one[KIND] in (OVERWRITE, CREATE, MODIFY)):
            for key in write[KEYS]:
                written, replaced = self._latest_of(entry, key, rules)
                is_flush = rules.outlives_flush(key)
                if is_flush and (write[KIND] != OVERWRITE or self._clock.wall_time_of(written) > entry.clock):
                    continue
                if (replaced if rules.is_increment(write) else written) > entry.clock:
                    deleted[key] = write if is_flush else rules.deletion(key)
        return deleted

    def has_value(self, sender: Arrived, page: Page, key: bytes, theirs: Marks) -> bool:
        """Return whether a copied value is such an item. Its source may already have let the other write win."""
        rules = self._rules
        if rules is None or rules.outlives_flush(key) or page.values.floor.get(self._own, 0) >= self._step:
            return False
        written, _ = self._latest_of(sender, key, rules)
        latest = max([written, *(one.clock for one in theirs.writes.values())])
        return page.mode is Mode.MERGES and any(0 < one.clock < latest for one in theirs.unseen(page.mine))

    def _latest_of(self, entry: Arrived, key: bytes, rules: FlushRules) -> tuple[int, int]:
        """Return the clocks of the key's last concurrent write, and of the last one that has replaced the value."""
        if key not in self._latest:
            items = (self._window.keys.get(key) or KeyWindow()).unseen(entry.origin, entry.seen)
            marks = self._marks.get(key, Marks()).unseen({**entry.seen, entry.origin: entry.number})
            marks += [Mark(0, one.clock, one.clock * rules.replaces(one.write)) for one in items] or [Mark(0)]
            self._latest[key] = max(one.clock for one in marks), max(one.overwritten for one in marks)
        return self._latest[key]
