"""LMDB, in the mode that is safe against power loss. Its file does not shrink: free pages are reused."""

import itertools
import mmap
import shutil
from collections.abc import Sequence
from typing import Any, Final

import lmdb

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk.engines import Changes
from dynomite_mp.disk.engines.batches import batches
from dynomite_mp.disk.engines.data_file import DataFile

MAP_MOST: Final = 1 << 45
PAGE_COST: Final = 4096  # a changed page stays in memory until its transaction ends


class Opened:
    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._open()

    def _open(self) -> None:
        options = self._options
        map_bytes = min(2 * shutil.disk_usage(options.directory).total, MAP_MOST)  # addresses, not memory
        self._db: Any = lmdb.open(str(options.engine_directory), map_size=map_bytes, readahead=False, mode=0o700)
        path, used_bytes = options.engine_directory / "data.mdb", self._db.info()["last_pgno"] * mmap.PAGESIZE
        if used_bytes > path.stat().st_size + map_bytes // 2:  # LMDB need not write its last free pages
            self._db.close()
            raise lmdb.CorruptedError(f"MDB_CORRUPTED: the header of {path} names more pages than fit on its disk")
        self._db.reader_check()
        self._file = DataFile(path)
        self._pages_most = max(options.cache_bytes // 8 // PAGE_COST, 1)

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        self._file.check()
        with self._db.begin() as reading:
            return list(map(reading.get, rows))

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        self._file.check()
        with self._db.begin() as reading:
            cursor = reading.cursor()
            return list(itertools.islice(cursor, count)) if cursor.set_range(position) else []

    def beside(self, rows: Sequence[bytes], size_bytes: int) -> list[tuple[bytes, bytes]]:
        found = []
        with self._db.begin(buffers=True) as reading:
            cursor = reading.cursor()
            for row in rows:
                if has_next := cursor.set_range(row):
                    found.append((bytes(cursor.key()), bytes(cursor.value()[:size_bytes])))
                if cursor.prev() if has_next else cursor.last():
                    found.append((bytes(cursor.key()), bytes(cursor.value()[:size_bytes])))
        return found

    def write(self, changes: Changes) -> None:
        with self._file.writing():
            left = iter(changes)
            while (first := next(left, None)) is not None:
                with self._db.begin(write=True) as writing:
                    for part in batches(itertools.chain([first], itertools.islice(left, self._pages_most))):
                        writing.cursor().putmulti([change for change in part if change[1] is not None])
                        for row, value in part:
                            if value is None:
                                writing.delete(row)

    def compact(self) -> None:
        pass

    def check(self) -> None:
        self._file.check()

    def reopen(self) -> None:
        """Open the database again, so that its map grows if the disk has been enlarged."""
        self.close()
        self._open()

    def close(self) -> None:
        self._file.close()
        self._db.close()
