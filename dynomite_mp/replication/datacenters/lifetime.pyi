from collections.abc import Iterable, Sequence
from typing import Final, final

from dynomite_mp.protocol.log.entries import Write

EXPIRY: Final[str]

def sent_lifetime(lifetime: Lifetime, is_exact: bool, awaited: int) -> tuple[int, ...]: ...
def is_of_exact_value(sent: Sequence[int]) -> bool:
    """Take the lifetime of a sent value."""

@final
class Lifetime:
    """Of one key in one datacenter. All times are in microseconds."""

    @staticmethod
    def unpacked(packed: Sequence[int]) -> Lifetime: ...
    @staticmethod
    def worst() -> Lifetime: ...
    @staticmethod
    def of_result(deadline_ms: int | None, now: int) -> Lifetime: ...
    @staticmethod
    def of_copy(written: int, complete_since: int) -> Lifetime: ...
    def incomplete_before(self, clock: int) -> Lifetime: ...
    def note_copied_deadline(self, deadline_ms: int, changed: int) -> None: ...
    @property
    def decided(self) -> int: ...
    @property
    def packed(self) -> Sequence[int]: ...
    @property
    def cleared(self) -> int: ...
    @property
    def changed(self) -> int: ...
    @property
    def has_no_deadline(self) -> bool: ...
    def note_read(self, deadline_ms: int | None, now: int) -> None:
        """Record that the whole value was read. It has that deadline, or 0; None: there is no key."""
    def outlasts(self, other: Lifetime, now: int) -> bool:
        """Return whether this value must not be replaced by the other one."""
    def has_later_write(self, other: Lifetime, sent: int, now: int) -> bool:
        """Return whether this value has a write without a merge rule that is later than all writes of the other.
        `sent` is the clock of the other's entry."""
    def has_expired(self, now: int) -> bool:
        """Return whether a deadline of the key has passed in any datacenter, since its last overwrite."""
    def first_to_count(self, writes: Iterable[tuple[int, Write]], now: int) -> int:
        """Return the clock from which writes count on top of this value. None of them changes the expiry."""

@final
class Lifetimes:
    def of(self, key: bytes, now: int, was_absent: bool = ...) -> Lifetime:
        """Return the key's lifetime after the transaction's writes. `was_absent`: the transaction has found no such
        key."""
    def note_incomplete(self, key: bytes) -> None:
        """Record that the key's value is missing a write."""
    def replace(self, key: bytes, other: Lifetime, first_repeated: int | None, now: int) -> Lifetime:
        """Adopt another value's lifetime; the writes from `first_repeated` on are repeated on top of that value."""
