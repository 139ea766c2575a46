from collections.abc import Iterable, Iterator
from typing import final

@final
class Checkpoint:
    """The changes that one checkpoint writes to the engine. Implements engines.Changes."""

    @property
    def first_expiry_ms(self) -> int:
        """The earliest expiry that this checkpoint adds to the expiry index, or 0."""
    def remove(self, rows: Iterable[bytes]) -> None:
        """Delete these rows, except those for which the checkpoint has a value."""
    def __iter__(self) -> Iterator[tuple[bytes, bytes | None]]: ...
