"""LevelDB, through plyvel."""

import itertools
from collections.abc import Sequence

import plyvel

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk import free_space
from dynomite_mp.disk.engines import Changes, check_table_files
from dynomite_mp.disk.engines.batches import batches


class Opened:
    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._open()

    def _open(self) -> None:
        options = self._options
        check_table_files(options.engine_directory, "*.ldb")
        margin_bytes = free_space.margin_bytes(options.directory)  # compactions and a recovery must fit into it
        self._db = plyvel.DB(
            str(options.engine_directory),
            create_if_missing=True,
            paranoid_checks=True,
            bloom_filter_bits=10,
            write_buffer_size=max(min(options.cache_bytes, margin_bytes) // 16, 1 << 20),
            max_file_size=max(margin_bytes // 32, 1 << 20),
        )

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        get = self._db.get
        return [get(row, verify_checksums=True, fill_cache=False) for row in rows]

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        with self._db.iterator(start=position, verify_checksums=True, fill_cache=False) as rows:
            return list(itertools.islice(rows, count))

    def write(self, changes: Changes) -> None:
        for part in batches(changes):
            with self._db.write_batch(sync=True) as batch:  # a full log is closed without a sync, so sync each
                for row, value in part:
                    if value is None:
                        batch.delete(row)
                    else:
                        batch.put(row, value)

    def compact(self) -> None:
        self._db.compact_range(start=b"\0", stop=b"\xff\xff")

    def check(self) -> None:
        pass

    def reopen(self) -> None:
        """After one failed write or compaction, LevelDB refuses all writes until it is opened again."""
        self.close()
        self._open()

    def close(self) -> None:
        self._db.close()
