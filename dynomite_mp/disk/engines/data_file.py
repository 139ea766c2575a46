"""Detects that another program has overwritten the file of an engine that updates its pages in place.

The pages of an older copy have valid checksums, so the next checkpoint would store a current position beside old rows.
A restart reads the position from the file instead. A change during a write of the engine is not detected.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path


class DataFile:
    """One thread may check while another one writes."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("rb")
        self._known_ns: int | None = self._modified_ns()  # None while the engine may change the file

    def _modified_ns(self) -> int:
        return os.fstat(self._file.fileno()).st_mtime_ns

    def check(self) -> None:
        known_ns = self._known_ns
        if known_ns is not None and self._modified_ns() != known_ns and self._known_ns == known_ns:
            raise ConnectionError(f"another program has changed {self._file.name}")

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """After a failed write, checks pass until one succeeds, because the engine may still flush pages."""
        self.check()
        self._known_ns = None
        yield
        self._known_ns = self._modified_ns()

    def close(self) -> None:
        self._file.close()
