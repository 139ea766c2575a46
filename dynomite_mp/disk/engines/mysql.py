"""MySQL or MariaDB, through PyMySQL: two InnoDB tables in a database that belongs to one node.

    records (k, v)        v is NULL where the value is too large for one statement, and then
    parts (k, n, v)       has it

That a write is on the disk when it has been committed is the server's `innodb_flush_log_at_trx_commit = 1`.
"""

import logging
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

import pymysql

from dynomite_mp.disk.engines import Changes
from dynomite_mp.disk.engines.batches import batches
from dynomite_mp.errors import StoreError
from dynomite_mp.store.engines import DiskOptions

log = logging.getLogger("dynomite_mp.disk")

PART_BYTES: Final = 512 << 10
ASKED_AT_ONCE: Final = 2000
UNKNOWN_DATABASE, UNREACHABLE, LOST = 1049, 2003, (2006, 2013)
AGAIN_S, LOCK_S, SILENT_S, IDLE_S = 0.5, 5, 60, 365 * 86400
TABLES: Final = (
    "records (k VARBINARY(32) PRIMARY KEY, v MEDIUMBLOB)",
    "parts (k VARBINARY(32), n INT, v MEDIUMBLOB NOT NULL, PRIMARY KEY (k, n))",
)

T = TypeVar("T")


def _listed(rows: Iterable[bytes]) -> str:
    return "(x'" + "',x'".join(map(bytes.hex, rows)) + "')"


class Opened:
    """Each thread has a connection; the lock that keeps other nodes out has one, too."""

    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._own = threading.local()
        self._holder = self._connect_first()
        with self._holder.cursor() as cursor:
            cursor.execute("SELECT GET_LOCK(%s, %s), @@innodb_flush_log_at_trx_commit", (self._lock_name, LOCK_S))
            has_lock, flushes = cursor.fetchone()
            if not has_lock:
                hint = "give each node a datastore_database of its own"
                raise StoreError(f"another node uses the database {options.database} at {options.server}", hint)
            if flushes not in (1, 3):
                log.warning("innodb_flush_log_at_trx_commit is %d: a loss of power costs this node all keys", flushes)
            for table in TABLES:
                cursor.execute(f"CREATE TABLE IF NOT EXISTS {table} ENGINE=InnoDB")
            cursor.execute("SELECT DISTINCT k FROM parts")
            self._large = {row for (row,) in cursor.fetchall()}

    @property
    def _lock_name(self) -> str:
        return f"dynomite-mp:{self._options.database}"[:64]

    def _connect(self, database: str | None) -> Any:
        options = self._options
        host, _, port = options.server.rpartition(":")
        where: dict[str, Any] = {"unix_socket": options.server}
        if not options.server.startswith("/"):
            where = {"host": host.strip("[]"), "port": int(port)}
        if options.tls is not None:
            where["ssl"] = context = ssl.create_default_context(cafile=options.tls["ca"])
            if options.tls["cert"]:
                context.load_cert_chain(options.tls["cert"], options.tls["key"], options.tls["password"] or "")
        connection = pymysql.connect(
            **where, user=options.user, password=options.password or "", database=database, autocommit=True,
            read_timeout=SILENT_S, write_timeout=SILENT_S, init_command=f"SET wait_timeout = {IDLE_S}",
        )  # fmt: skip
        if options.tls is not None and not connection.server_capabilities & pymysql.constants.CLIENT.SSL:
            connection.close()  # older versions of PyMySQL go on in plain text
            raise StoreError(f"MySQL at {options.server} does not offer TLS", "enable it, or remove datastore_tls")
        return connection

    def _connect_first(self) -> Any:
        """A server that is away is waited for, as both may be starting with their machine."""
        options, said = self._options, ""
        while True:
            try:
                return self._connect_making()
            except pymysql.MySQLError as problem:
                if problem.args[0] not in (UNREACHABLE, *LOST):
                    hint = "see datastore_user, datastore_password and datastore_database"
                    raise StoreError(f"MySQL at {options.server}: {problem.args[-1]}", hint) from problem
                if said != (said := str(problem)):
                    log.warning("MySQL at %s: %s; trying again", options.server, problem.args[-1])
            time.sleep(AGAIN_S)

    def _connect_making(self) -> Any:
        try:
            return self._connect(self._options.database)
        except pymysql.MySQLError as problem:
            if problem.args[0] != UNKNOWN_DATABASE:
                raise
        with self._connect(None) as connection, connection.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE IF NOT EXISTS `{self._options.database.replace('`', '``')}`")
        return self._connect(self._options.database)

    def _with_cursor(self, work: Callable[[Any], T]) -> T:
        """A server that was away may have lost something, and has forgotten the lock: the store has to start anew."""
        try:
            if not hasattr(self._own, "connection"):
                self._own.connection = self._connect(self._options.database)
            with self._own.connection.cursor() as cursor:
                return work(cursor)
        except pymysql.MySQLError as problem:
            if isinstance(problem, pymysql.InterfaceError) or problem.args[0] in (UNREACHABLE, *LOST):
                raise ConnectionError(f"MySQL at {self._options.server} is gone: {problem}") from problem
            raise

    def _rows(self, statement: str) -> list[tuple[bytes, Any]]:
        return self._with_cursor(lambda cursor: (cursor.execute(statement), list(cursor.fetchall()))[1])

    def _selected(self, condition: str) -> list[tuple[bytes, bytes]]:
        found = self._rows(f"SELECT k, v FROM records WHERE {condition}")
        return [pair if pair[1] is not None else (pair[0], self._whole(pair[0])) for pair in found]

    def _whole(self, row: bytes) -> bytes:
        return b"".join(part for _, part in self._rows(f"SELECT k, v FROM parts WHERE k = x'{row.hex()}' ORDER BY n"))

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        found: dict[bytes, bytes] = {}
        for first in range(0, len(rows), ASKED_AT_ONCE):
            found.update(self._selected(f"k IN {_listed(rows[first : first + ASKED_AT_ONCE])}"))
        return list(map(found.get, rows))

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        return self._selected(f"k >= x'{position.hex()}' ORDER BY k LIMIT {count}")

    def write(self, changes: Changes) -> None:
        def work(cursor: Any) -> None:
            for part in batches(changes):
                cursor.execute("BEGIN")
                try:
                    for statement in self._statements(part):
                        cursor.execute(statement)
                except pymysql.MySQLError:
                    cursor.execute("ROLLBACK")
                    raise
                cursor.execute("COMMIT")
                self._large.difference_update(row for row, value in part if len(value or b"") <= PART_BYTES)

        self._with_cursor(work)

    def _statements(self, changes: Changes) -> Iterable[str]:
        if parted := self._large.intersection(row for row, _ in changes) if self._large else ():
            yield f"DELETE FROM parts WHERE k IN {_listed(parted)}"
        if gone := [row for row, value in changes if value is None]:
            yield f"DELETE FROM records WHERE k IN {_listed(gone)}"
        values = []
        for row, value in changes:
            if value is not None and len(value) <= PART_BYTES:
                values.append(f"(x'{row.hex()}',x'{value.hex()}')")
            elif value is not None:
                self._large.add(row)
                values.append(f"(x'{row.hex()}',NULL)")
                for at in range(0, len(value), PART_BYTES):
                    yield f"INSERT INTO parts VALUES (x'{row.hex()}',{at},x'{value[at : at + PART_BYTES].hex()}')"
        if values:
            yield f"INSERT INTO records VALUES {','.join(values)} ON DUPLICATE KEY UPDATE v = VALUES(v)"

    def compact(self) -> None:
        pass

    def close(self) -> None:
        self._holder.close()
