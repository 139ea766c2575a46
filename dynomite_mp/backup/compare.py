"""Compares keys in the cluster with those of a backup, a file or a running source, by value and expiry."""

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from dynomite_mp.backup import values
from dynomite_mp.backup.libraries import library_name
from dynomite_mp.backup.progress import Problems, Progress
from dynomite_mp.backup.rdb_file import Batch
from dynomite_mp.backup.target import RedisTarget, Target
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.snapshot import RdbEntry

RECHECKS_S: Final = (0.05, 0.5, 1.5)  # a write may still be on its way to the replica that is read
RECHECKED_DIFFERENCES: Final = 100  # with more than these, waiting would not change the verdict
MISSING: Final = "it is missing"

Fetch = Callable[[int, Sequence[bytes]], Batch]


class Comparison:
    def __init__(self, target: Target, progress: Progress, expiry_tolerance_ms: int = 0) -> None:
        self.compared = 0
        self.differences = Problems()
        self._target, self._progress = target, progress
        self._tolerance_ms = max(expiry_tolerance_ms, target.expiry_tolerance_ms)

    def differing(self, expected: Batch, expired_until_ms: int = 0) -> list[tuple[RdbEntry, str]]:
        """Return the expected entries that the cluster does not have, and how each differs."""
        found = []
        for database, group in itertools.groupby(expected, lambda entry: entry.database):
            entries = list(group)
            actual = self._target.fetch(database, [entry.key for entry in entries])
            now = max(self._target.cluster.now_ms(), expired_until_ms)
            found += [
                (one, how) for one, other in zip(entries, actual, strict=True) if (how := self._how(one, other, now))
            ]
        return found

    def missing(self, expected: Batch) -> Batch:
        return [entry for entry, how in self.differing(expected) if how == MISSING]

    def check(self, expected: Batch, fetch_again: Fetch | None = None) -> None:
        """Record the differences that last. With `fetch_again`, the batch is of one database."""
        differing = self.differing(expected)
        for wait_s in RECHECKS_S:
            if not differing or self.differences.count > RECHECKED_DIFFERENCES:
                break
            self._progress.wait(wait_s)
            again = [entry for entry, _ in differing]
            differing = self.differing(fetch_again(again[0].database, [e.key for e in again]) if fetch_again else again)
        self.compared += len(expected)
        for entry, how in differing:
            self.differences.add_key(entry.database, entry.key, how)

    def check_libraries(self, codes: Iterable[bytes]) -> None:
        """Of several libraries with one name, the last counts, because it replaces the others when they are loaded."""
        expected = {library_name(code): code for code in codes}
        if expected and isinstance(self._target, RedisTarget):
            for code in sorted(set(expected.values()).difference(self._target.libraries())):
                self.differences.add(f"function library {code.splitlines()[0][:100]!r}: it is missing or differs")

    def _how(self, expected: RdbEntry, actual: RdbEntry, now: int) -> str:
        if not actual.dump:
            ends_ms = expected.expires_ms, values.last_field_expiry(expected.dump) if expected.dump else 0
            has_expired = any(0 < ms <= now + self._tolerance_ms for ms in ends_ms)
            return MISSING if expected.dump and not has_expired else ""
        if not expected.dump:
            return "" if 0 < actual.expires_ms <= now + self._tolerance_ms else "the source does not have it"
        try:
            if not values.are_equal(expected.dump, actual.dump, now):
                return "the value differs"
        except StoreError as error:
            return str(error)
        if self._target.keeps_flags and expected.flags != actual.flags:
            return "the flags differ"
        return "the expiry differs" if abs(expected.expires_ms - actual.expires_ms) > self._tolerance_ms else ""
