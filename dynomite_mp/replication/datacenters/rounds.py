"""The receiver's state of one catch-up. See catch_up.py."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.messages import Keys, RemoteFetch, RemoteValues
from dynomite_mp.replication.copy import FULL, Cursor, Pass
from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.origins import Slot, is_base, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import Shipper

CHANGED: Final = Pass(which=Keys.CHANGED)
"""It also follows a scan of all keys, for the marks of the deleted ones."""


class Source(NamedTuple):
    shipper: Shipper
    target: tuple[str, int]
    """Its leader and term when the catch-up began."""


@dataclass(slots=True)
class Round:
    """One catch-up. Only that of an empty shard has several sources."""

    mode: Mode
    sources: deque[Source]
    logged: Seen | None
    """After a notice or in a search: the writes that are not fetched. The shard's positions then stay as they are."""
    passes: deque[Pass] = field(default_factory=deque)
    has_keys: bool | None = None
    is_full: bool = False
    is_portable: bool = False
    keeps_keys: bool = False
    """The shard has keys from an earlier source, of which these sources know nothing."""
    results: dict[int, Seen] = field(default_factory=dict)
    floor: Seen = field(default_factory=dict)
    cursor: Cursor = 0
    own_after: int = 0  # where the scan of this shard's keys goes on
    fetch: RemoteFetch | None = None
    index: int = 0
    arrived: dict[int, RemoteValues] = field(default_factory=dict)
    moved_ms: float = 0.0
    failures: int = 0
    notices: dict[int, int] = field(default_factory=dict)
    needs_result: bool = False
    """The source waits for the result of a write that this shard may have lost."""
    search: tuple[int, int] | None = None
    """If the round only looks for such results: the origins of the shard and of the source."""

    def plan(self, *, is_full: bool) -> None:
        deletes = self.has_keys and self.mode is not Mode.ADDS and not self.keeps_keys
        scans = FULL[: 1 + bool(deletes)] if is_full else ()
        self.passes, self.is_full, self.cursor, self.fetch = deque((*scans, CHANGED)), is_full, 0, None

    def end_fetch(self) -> bool:
        """Return whether it was the last one."""
        assert self.fetch is not None
        self.cursor, self.fetch = self.own_after if self.fetch.keys else 0, None
        if not self.cursor:
            self.passes.popleft()
        if not self.passes:
            self.sources.popleft()
            self.plan(is_full=True)
        return not self.sources

    def result(self, positions: Positions, stored: Mapping[int, int]) -> dict[int, int]:
        """Return the origins of the last page. `stored` are those before it."""
        if self.logged:
            return self.notices
        if self.mode is Mode.ADDS:
            bases = {place: {one: n for one, n in seen.items() if is_base(n)} for place, seen in self.results.items()}
            return positions.raised(bases)
        origins = positions.raised(self.results) | self.notices
        if self.mode is Mode.FILLS:
            origins[slot(Slot.FILL)] = stored.get(slot(Slot.FILL), 0) // 2 * 2 + 2
            origins |= {slot(Slot.FLOOR, one): last for one, last in self.floor.items() if not is_base(last)}
        return origins | positions.new_base() if self.keeps_keys else origins
