"""The interface of a storage engine: ordered rows of bytes. Each engine module implements it as the class `Opened`.

One thread reads while another one writes. A write in progress need not be visible or atomic, because the journal keeps
its changes until `write` has returned.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Protocol

from dynomite_mp.disk.layout import Damaged

Changes = Iterable[tuple[bytes, bytes | None]]
"""Rows and their values. None deletes a row. No row occurs twice."""


class Rows(Protocol):
    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]: ...


class Engine(Rows, Protocol):
    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """Return `count` rows with their values, from `position` inclusive. Return fewer only at the end."""

    def write(self, changes: Changes) -> None:
        """Write the changes durably, in order: no change reaches the disk without those that were given before it."""

    def compact(self) -> None:
        """Reclaim the space of deleted rows. This may take long, and runs concurrently with all other calls."""

    def check(self) -> None:
        """Raise ConnectionError if this node may no longer use the engine. Called often; it does not block."""

    def reopen(self) -> None:
        """Clear the error state after a failed write. Data that a `write` has returned for stay. No other call runs."""

    def close(self) -> None: ...


class EngineWithoutChecksums(Engine, Protocol):
    def beside(self, rows: Sequence[bytes], size_bytes: int) -> list[tuple[bytes, bytes]]:
        """Return the stored rows before and after each of these absent ones, with the first bytes of their values."""


def check_table_files(directory: Path, pattern: str) -> None:
    """Raise Damaged if tables have lost their file CURRENT. LevelDB and RocksDB would start anew, and delete them."""
    if not (directory / "CURRENT").exists() and any(directory.glob(pattern)):
        raise Damaged(f"{directory / 'CURRENT'} is missing")
