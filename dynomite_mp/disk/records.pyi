from collections.abc import Callable, Iterable, Sequence
from typing import Any, final

from dynomite_mp.disk.checkpoint import Checkpoint
from dynomite_mp.disk.engines import Rows

@final
class Records:
    """The current contents of one data set. Only the server's thread uses it."""

    now_ms: int
    value_bytes_most: int
    """The fast path leaves a hash that may be larger than this to the helper Valkey."""
    lent: dict[bytes, Any]
    """The checked-out keys, by row. Only the helper Valkey may read and write them."""
    written: list[bytes] | None
    """Unless None, each change appends its row followed by its key. Used for WATCH and tracking."""
    refusal: bytes | None
    """The error reply to all writes while they cannot be stored."""
    note_large: Callable[[int], None] | None
    """Gets the size of a large value before the fast path reads all of it, and other progress. See large_values.py."""

    def __init__(self, engine: Rows, seed: bytes) -> None: ...
    @property
    def changed_bytes(self) -> int:
        """The size of what the next checkpoint must write."""
    @property
    def removed(self) -> int:
        """The number of rows that checkpoints have deleted."""
    @property
    def mean_bytes(self) -> int:
        """The mean size of the records in the last read from the engine."""
    @property
    def reads(self) -> int: ...
    @property
    def used_bytes(self) -> int: ...
    def arrange(self, spaces: Sequence[int], tallies: Sequence[Sequence[int]]) -> None: ...
    def tallied(self) -> list[list[int]]: ...
    def row(self, database: int, key: bytes) -> bytes: ...
    def get(self, rows: Sequence[bytes], as_stored: bool = False) -> list[bytes | None]: ...
    def summary(self, text: bytes, as_stored: bool = True) -> tuple[int, int]:
        """Return a record's expiry and its number of hash fields, or 0 for either, without copying its value."""
    def remove_expired(self, rows: Sequence[bytes]) -> None: ...
    def set(self, text: bytes, record: bytes) -> None:
        """Replace the record of the row `text`. An empty record deletes it. The parts of a hash are left alone."""
    def current(self, rows: Iterable[tuple[bytes, bytes]]) -> list[bytes]: ...
    def unstored(self, first: bytes, end: int, most: int) -> tuple[list[bytes], int]: ...
    def note(self, tag: int, content: bytes) -> None: ...
    def take_notes(self) -> bytes: ...
    def take_changes(self) -> Checkpoint: ...
    def changes_stored(self) -> None: ...
    def shrink(self, most_bytes: int) -> None: ...
