"""Berkeley DB: a B-tree with transactions.

Only one thread uses it at a time, for a few rows, so its own locking is off. Its file does not shrink: free pages are
reused.
"""

import threading
from collections.abc import Sequence
from typing import Final

from berkeleydb import db

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk.engines import Changes
from dynomite_mp.disk.engines.batches import batches
from dynomite_mp.disk.engines.data_file import DataFile

ROWS_AT_ONCE: Final = 64
CACHE_BYTES_LEAST: Final = 1 << 20  # with only a few pages, a write sleeps until one of them is free
PARTS: Final = db.DB_INIT_MPOOL | db.DB_INIT_LOG | db.DB_INIT_TXN | db.DB_PRIVATE | db.DB_THREAD


class Opened:
    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._open()

    def _open(self) -> None:
        options = self._options
        options.engine_directory.mkdir(mode=0o700, exist_ok=True)
        self._entry_lock, self._turn = threading.Lock(), threading.Lock()
        self._home = db.DBEnv()
        self._home.set_cachesize(*divmod(max(options.cache_bytes // 16, CACHE_BYTES_LEAST), 1 << 30), 1)
        self._home.log_set_config(db.DB_LOG_AUTO_REMOVE, True)
        self._home.set_lg_bsize(1 << 20)
        self._home.open(str(options.engine_directory), db.DB_CREATE | db.DB_RECOVER | PARTS, 0o600)
        self._db = db.DB(self._home)
        self._db.set_pagesize(8192)
        self._db.open("records.db", dbtype=db.DB_BTREE, flags=db.DB_CREATE | db.DB_AUTO_COMMIT | db.DB_THREAD)
        self._db.sync()  # otherwise a read could flush a page
        self._file = DataFile(options.engine_directory / "records.db")

    def __enter__(self) -> None:
        with self._entry_lock:  # for fairness: a thread that returns queues behind one that is waiting
            self._turn.acquire()

    def __exit__(self, *_: object) -> None:
        self._turn.release()

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        self._file.check()
        with self:
            return list(map(self._db.get, rows))

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        self._file.check()
        found: list[tuple[bytes, bytes]] = []
        with self:
            cursor = self._db.cursor()
            try:
                row = cursor.set_range(position)
                while row is not None and len(found) < count:
                    found.append(row)
                    row = cursor.next()
            finally:
                cursor.close()
        return found

    def beside(self, rows: Sequence[bytes], size_bytes: int) -> list[tuple[bytes, bytes]]:
        found = []
        with self:
            cursor = self._db.cursor()
            try:
                for row in rows:
                    later = cursor.set_range(row, dlen=size_bytes, doff=0)
                    found += [later, (cursor.prev if later else cursor.last)(dlen=size_bytes, doff=0)]
            finally:
                cursor.close()
        return [one for one in found if one is not None]

    def write(self, changes: Changes) -> None:
        with self._file.writing():
            for part in batches(changes, ROWS_AT_ONCE):
                with self:
                    self._write(part)
            self._home.txn_checkpoint(0, 0, db.DB_FORCE)

    def _write(self, changes: Changes) -> None:
        writing = self._home.txn_begin(None, db.DB_TXN_NOSYNC)
        try:
            for row, value in changes:
                if value is not None:
                    self._db.put(row, value, writing)
                elif self._db.exists(row, writing):
                    self._db.delete(row, writing)
        except BaseException:
            writing.abort()
            raise
        writing.commit()

    def compact(self) -> None:
        pass

    def check(self) -> None:
        self._file.check()

    def reopen(self) -> None:
        """After a failed write to its log, Berkeley DB may need a recovery, which runs when it is opened."""
        self.close()
        self._open()

    def close(self) -> None:
        self._file.close()
        self._db.close()
        self._home.close()
