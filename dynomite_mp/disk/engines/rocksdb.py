"""RocksDB, through rocksdict. Its write-ahead log is off: each `write` ends with a flush to a table file.

rocksdict holds the GIL while it writes, so a write must never wait for a compaction inside rocksdict.
"""

import time
from collections.abc import Sequence
from typing import Any, Final

import rocksdict

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk import free_space
from dynomite_mp.disk.engines import Changes, check_table_files
from dynomite_mp.disk.engines.batches import batches

STALLED: Final = "Write stall"
STALL_S: Final = 0.02
BUFFER_LEAST, FILE_LEAST = 1 << 20, 4 << 20
LEVEL_0_FILES: Final = 8


def _settings(options: DiskOptions) -> rocksdict.Options:
    """Return the options of RocksDB. Compactions are most of the cost of a write, so the sizes keep them rare.

    Rows are hashes, so each file of level 0 overlaps all of the next level, and their compaction rewrites that level.
    It must therefore not be much larger than level 0. Both must fit into the margin of free space, because a compaction
    keeps its inputs until it ends.
    """
    tables = rocksdict.BlockBasedOptions()
    tables.set_bloom_filter(10, False)
    tables.disable_cache()  # the rows of a block are unrelated, and the store caches those that are in use
    how = rocksdict.Options(raw_mode=True)
    how.create_if_missing(True)
    how.set_block_based_table_factory(tables)
    margin_bytes = free_space.margin_bytes(options.directory)
    level_0_bytes = max(min(options.cache_bytes, margin_bytes // 4), 4 * BUFFER_LEAST)
    buffer_bytes = max(level_0_bytes // LEVEL_0_FILES, BUFFER_LEAST)
    how.set_write_buffer_size(buffer_bytes)
    how.set_level_zero_file_num_compaction_trigger(level_0_bytes // buffer_bytes)
    how.set_max_bytes_for_level_base(2 * level_0_bytes)
    # With several files in a level, a compaction can choose the one that overlaps least. Deeper levels get larger
    # files, because each file stays open.
    how.set_target_file_size_base(min(max(buffer_bytes, FILE_LEAST), margin_bytes // 8))
    how.set_target_file_size_multiplier(2)
    how.set_compaction_readahead_size(256 << 10)  # per input file
    plain, lz4 = rocksdict.DBCompressionType.none(), rocksdict.DBCompressionType.lz4()
    how.set_compression_per_level([plain, plain, lz4])  # the first two levels are small, and are soon rewritten
    how.set_bottommost_compression_type(lz4)
    how.set_keep_log_file_num(2)
    how.set_max_log_file_size(1 << 20)
    return how


class Opened:
    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._open()

    def _open(self) -> None:
        check_table_files(self._options.engine_directory, "*.sst")
        how = _settings(self._options)
        # Unless the column family is named, rocksdict gives it the options that its files were created with.
        self._db: Any = rocksdict.Rdict(str(self._options.engine_directory), how, {"default": how})
        self._writing = rocksdict.WriteOptions()
        self._writing.disable_wal = self._writing.no_slowdown = True  # type: ignore[method-assign,assignment]

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        found: list[bytes | None] = self._db.get(list(rows))
        return found

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        rows = self._db.iter()
        rows.seek(position)
        found: list[tuple[bytes, bytes]] = []
        while len(found) < count and rows.valid():
            found.append((rows.key(), rows.value()))
            rows.next()
        rows.status()  # raises the error, which otherwise looks like the end
        return found

    def write(self, changes: Changes) -> None:
        for part in batches(changes):
            while not self._has_written(part):
                time.sleep(STALL_S)
        self._db.flush(True)

    def _has_written(self, changes: Changes) -> bool:
        batch = rocksdict.WriteBatch(raw_mode=True)
        for row, value in changes:
            if value is None:
                batch.delete(row)
            else:
                batch.put(row, value)
        try:
            self._db.write(batch, self._writing)
        except Exception as problem:  # rocksdict has no exception class for a write stall
            if STALLED not in str(problem):
                raise
            return False
        return True

    def compact(self) -> None:
        self._db.compact_range(None, None)

    def check(self) -> None:
        pass

    def reopen(self) -> None:
        """After a failed flush or compaction, RocksDB may stay read-only until it is opened again."""
        self.close()
        self._open()

    def close(self) -> None:
        try:
            self._db.close()
        except Exception as problem:
            # rocksdict closes the database, and then reports that it could not flush a write that has already failed.
            if not free_space.is_disk_full(problem):
                raise
