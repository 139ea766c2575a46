"""LevelDB, through plyvel.

LevelDB replays every log file that it finds, also on top of an old or truncated manifest. It then has the latest
position without the writes before it. So each batch adds an empty row with its number, and deletes that of the previous
batch. The first batch also adds number 0, which stays. After a gap, there is a third such row, or number 0 is missing.
"""

import itertools
from collections.abc import Sequence

import plyvel

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk import free_space
from dynomite_mp.disk.engines import Changes, check_table_files
from dynomite_mp.disk.engines.batches import batches
from dynomite_mp.disk.layout import BATCHES, Damaged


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
        with self._db.iterator(prefix=BATCHES, include_value=False, verify_checksums=True) as rows:
            numbers = [int.from_bytes(row.removeprefix(BATCHES)) for row in rows]
        self._last_batch = max(numbers, default=0)
        if numbers not in ([], [0, self._last_batch]):
            self.close()
            raise Damaged(f"the files in {options.engine_directory} are from different moments, and lack some writes")

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        get = self._db.get
        return [get(row, verify_checksums=True, fill_cache=False) for row in rows]

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        with self._db.iterator(start=position, verify_checksums=True, fill_cache=False) as rows:
            return list(itertools.islice((one for one in rows if not one[0].startswith(BATCHES)), count))

    def write(self, changes: Changes) -> None:
        for part in batches(changes):
            previous, own = (BATCHES + number.to_bytes(8) for number in (self._last_batch, self._last_batch + 1))
            part.extend([(previous, None if self._last_batch else b""), (own, b"")])
            with self._db.write_batch(sync=True) as batch:  # a full log is closed without a sync, so sync each
                for row, value in part:
                    if value is None:
                        batch.delete(row)
                    else:
                        batch.put(row, value)
            self._last_batch += 1
            if self._last_batch == 1:  # in a log file, number 0 would hide a gap in the writes of an earlier release
                self._db.compact_range(start=previous, stop=own)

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
