from collections.abc import Iterable
from typing import final

from dynomite_mp.protocol.log.entries import Entry, Write
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import Marks, Seen
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.ports import Scratch

@final
class Item:
    @property
    def origin(self) -> int: ...
    @property
    def number(self) -> int: ...
    @property
    def clock(self) -> int: ...
    @property
    def time(self) -> int: ...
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
    @property
    def marks(self) -> Marks | None: ...
    @property
    def has_skipped(self) -> bool: ...
    @property
    def lost_before(self) -> int: ...
    @property
    def skipped(self) -> Seen | None: ...
    def unseen(self, origin: int, seen: Seen) -> list[Item]:
        """Return the writes that a whole value is missing, with those that had no effect here."""
    def has_write(self, origin: int, number: int) -> bool: ...
    def has_later_value(self, origin: int, seen: Seen, clock: int) -> bool:
        """Return whether this shard has sent or taken a whole value that is concurrent with that entry, and later."""
    def unseen_value(self, seen: Seen) -> int:
        """Return the clock of the last whole value if that vector does not have it, and otherwise 0."""
    def has_sent_value(self, own: int) -> bool: ...
    def unseen_requests(self, own: int, seen: int) -> list[tuple[int, bool, int]]:
        """Return that origin's requests for the whole value behind that number; see shipper.wanted."""
    def has_asked_in_vain(self, place: int, seen: int) -> bool:
        """Return whether that place has had this shard's last request, and no value was taken since. `seen` is the
        number of this shard's last entry that its merged entries had seen."""
    def awaits_value(self, seen: int) -> bool:
        """Return whether this shard needs the whole value, and has asked for it behind its entry with that number."""

@final
class Window:
    since: int
    def __init__(self, copy: LocalCopy, has_third: bool, since: int, scratch: Scratch | None = None) -> None: ...
    @property
    def keys(self) -> dict[bytes, KeyWindow]: ...
    @property
    def expired(self) -> set[bytes]: ...
    @property
    def omitted(self) -> dict[bytes, tuple[int, int]]: ...
    @property
    def until(self) -> int: ...
    @property
    def has_marks(self) -> bool: ...
    @property
    def has_third(self) -> bool: ...
    @property
    def is_on_disk(self) -> bool: ...
    @property
    def size_bytes(self) -> int:
        """Of the commands in memory, and an allowance for each key."""
    def lifetime_of(self, key: bytes) -> Lifetime | None: ...
    def note(self, own: int, entry: Entry) -> None:
        """Add an entry's writes to the window. `own` is the shard's origin."""
    def flush(self) -> None: ...
    def accumulation_of(self, write: Write) -> str:
        """Return the write's label if it only accumulates, and otherwise ""."""
    def load(self, key: bytes, most_bytes: int, accumulation: str | None = "") -> int:
        """Read the key's latest writes from the disk, unless they are in memory. Return their number.

        `accumulation` is that of all arriving writes of the key. None: a copied value arrives. It needs all writes, but
        a later `load` may drop them again."""
    def omitted_marks(self, key: bytes, origins: Iterable[int]) -> Marks:
        """Return the last write of each of these origins that `load` has left out."""
    def evict(self, most_bytes: int) -> None: ...
    def forget(self, most: int) -> bool:
        """Drop the writes up to `since` from memory. Return whether it has stopped at `most` writes."""
    def discard(self, most: int) -> bool:
        """Free some writes of a window that is no longer used. Return whether there are more."""
