from collections.abc import Callable
from typing import final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import Entry, Write
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.origins import Seen
from dynomite_mp.replication.log.local_copy import LocalCopy

@final
class Item:
    @property
    def clock(self) -> int: ...
    @property
    def write(self) -> Write: ...
    @property
    def is_write(self) -> bool: ...

@final
class KeyWindow:
    @property
    def items(self) -> list[Item]: ...
    @property
    def contains(self) -> Seen: ...
    def unseen(self, origin: int, seen: Seen) -> list[Item]:
        """The writes that a whole value lacks, with those that had no effect here."""
    def has_later_value(self, origin: int, seen: Seen, clock: int) -> bool:
        """Whether this shard has sent or taken a whole value that is concurrent with that entry, and later."""
    def awaits_value(self, seen: int) -> bool:
        """Whether this shard needs the whole value, and has asked for it behind its entry with that number."""

@final
class Window:
    def __init__(self, copy: LocalCopy, has_third: bool) -> None: ...
    @property
    def keys(self) -> dict[bytes, KeyWindow]: ...
    @property
    def expired(self) -> set[bytes]: ...
    @property
    def first(self) -> int | None:
        """The oldest entry that it holds."""
    def lifetime_of(self, key: bytes) -> Lifetime | None: ...
    def read(self, origin: int, since: int) -> Job[None]:
        """Afterwards it has every entry behind `since`. `origin` is this shard's."""
    def note(self, own: int, entry: Entry) -> None: ...
    def forget(self, is_seen: Callable[[int, int], bool], most: int) -> bool:
        """Drops the oldest writes for as long as every other datacenter has seen that number of that origin.

        Returns whether it has stopped at `most` writes."""
