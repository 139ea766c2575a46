from collections.abc import Iterable, Iterator
from typing import final

@final
class Checkpoint:
    """The changes that one checkpoint writes to the engine. Implements engines.Changes."""

    @property
    def first_expiry_ms(self) -> int:
        """Of those that it lists; 0: none."""
    def remove(self, rows: Iterable[bytes]) -> None:
        """Unless it has a value for them."""
    def __iter__(self) -> Iterator[tuple[bytes, bytes | None]]: ...
