"""MySQL or MariaDB, through PyMySQL: two InnoDB tables in a database that belongs to one node.

    records (k, v)        one row per record; v is NULL if the value is too large for one statement
    parts (k, n, v)       the pieces of such values, by offset

A committed write is on disk only if the server has `innodb_flush_log_at_trx_commit = 1`.

A lease keeps other nodes out. It is a named lock (GET_LOCK) on a connection that the server closes after LEASE_S of
silence, so it ends even if this machine loses power. A child process renews it (mysql_lease.py). All writes use that
connection, so a node that has lost the lease cannot write.

The lease does not stop the restore of an SQL dump. So the last row of each table is a version, which every write
raises: a counter (8), and random bytes of the store's process (8). Earlier releases have no such rows.

Invariants:
- A read or write succeeds only on the rows that this store has left. It checks the version in its own transaction.
- The store opens only tables with equal versions. A dump restores that row last, so an incomplete table is missing it.
"""

import contextlib
import hashlib
import logging
import secrets
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import pymysql

from dynomite_mp.config.credentials import trusting
from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk.engines import Changes
from dynomite_mp.disk.engines.batches import batches
from dynomite_mp.disk.engines.mysql_lease import Lease, is_gone
from dynomite_mp.errors import StoreError

log = logging.getLogger("dynomite_mp.disk")

PART_BYTES: Final = 512 << 10
ASKED_AT_ONCE: Final = 2000
PACKET_LEAST: Final = 16 << 10
STATEMENT_OVERHEAD: Final = 512  # bytes of a statement outside its list of values
LEASE_S: Final = 10
RENEW_S, AGAIN_S, SILENT_S, IDLE_S = 1.0, 0.5, 60, 365 * 86400
TABLES: Final = (
    "records (k VARBINARY(32) PRIMARY KEY, v MEDIUMBLOB)",
    "parts (k VARBINARY(32), n INT, v MEDIUMBLOB NOT NULL, PRIMARY KEY (k, n))",
)
VERSION_ROW: Final = b"\xff" * 32
VERSION_KEY: Final = f"x'{VERSION_ROW.hex()}'"
REPLACED: Final = "another client has replaced its tables"

# Error numbers of MySQL and MariaDB.
ACCESS_DENIED, UNKNOWN_DATABASE = 1045, 1049
BUSY: Final = frozenset({1040, 1047, 1203, 1205, 1226})  # too many connections, Galera not ready, lock wait timeout
READ_ONLY: Final = frozenset({1015, 1036, 1290, 1792, 1836, 1874})
FULL: Final = frozenset({1021, 1114})
DROPPED: Final = frozenset({UNKNOWN_DATABASE, 1146, 1412})  # no such table, or it was created during the statement


class Incomplete(StoreError):
    """The tables are not of the same moment."""


def _literal(data: bytes) -> str:
    return f"x'{data.hex()}'"


def _lock_name(database: str) -> str:
    name = f"dynomite-mp:{database}"
    if len(name) > 64:  # MySQL's limit
        return f"dynomite-mp:{hashlib.sha256(name.encode()).hexdigest()}"[:64]
    return name


def _rows(connection: Any, statement: str, arguments: Sequence[object] | None = None) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments)
        return list(cursor.fetchall())


def _version_of(connection: Any, table: str) -> bytes:
    """Return b"" if the table or its version is missing."""
    try:
        return b"".join(value for (value,) in _rows(connection, f"SELECT v FROM {table} WHERE k = {VERSION_KEY}"))
    except pymysql.MySQLError as problem:
        if problem.args[0] not in DROPPED:
            raise
        return b""


class Opened:
    """Has one connection for the lease and all writes, and one for each thread that reads."""

    def __init__(self, options: DiskOptions) -> None:
        self._options = options
        self._password = (options.password or "").encode()  # PyMySQL would encode text as Latin-1
        self._readers: dict[int, Any] = {}  # by thread
        self._version = b""  # the last one that is known to be committed
        self._nonce = secrets.token_bytes(8)
        place = f"the database {options.database} at {options.server}"
        self._lease = Lease(self._wait_until_writable(), place, RENEW_S, SILENT_S)
        self._confirmed_s = time.monotonic()

    # ---- connecting

    def _wait_until_writable(self) -> Any:
        """Return the connection that holds the lease.

        Wait for a server that is down, busy or read-only: it may be starting, or in the middle of a failover.
        Also wait for the end of a restore.
        """
        options, said = self._options, ""
        while True:
            try:
                with contextlib.ExitStack() as on_error:
                    connection = on_error.enter_context(self._connect_first())
                    self._prepare(connection)
                    on_error.pop_all()
                return connection
            except Incomplete as problem:
                if said != (said := str(problem)):
                    log.warning("%s", problem)
            except pymysql.MySQLError as problem:
                if not (is_gone(problem) or problem.args[0] in BUSY | READ_ONLY | FULL):
                    hint = "see datastore_user, datastore_password and datastore_database"
                    raise StoreError(f"MySQL at {options.server}: {problem.args[-1]}", hint) from problem
                if said != (said := str(problem)):
                    log.warning("MySQL at %s: %s; trying again", options.server, problem.args[-1])
            time.sleep(AGAIN_S)

    def _connect(self, database: str | None, idle_s: int) -> Any:
        options = self._options
        host, _, port = options.server.rpartition(":")
        where: dict[str, Any] = {"unix_socket": options.server}
        if not options.server.startswith("/"):
            where = {"host": host.strip("[]"), "port": int(port)}
        if options.tls is not None:
            where["ssl"] = context = trusting(options.tls["ca"])
            if options.tls["cert"]:
                context.load_cert_chain(options.tls["cert"], options.tls["key"], options.tls["password"] or "")
        # The server's defaults for the last three could hide rows or refuse our statements.
        settings = f"wait_timeout = {idle_s}, net_read_timeout = {LEASE_S}, sql_select_limit = {(1 << 64) - 1}"
        connection = pymysql.connect(
            **where, user=options.user, password=self._password, database=database, autocommit=True,
            read_timeout=SILENT_S, write_timeout=SILENT_S,
            init_command=f"SET {settings}, sql_safe_updates = 0, sql_big_selects = 1",
        )  # fmt: skip
        if options.tls is not None and not connection.server_capabilities & pymysql.constants.CLIENT.SSL:
            connection.close()  # older versions of PyMySQL go on in plain text
            raise StoreError(f"MySQL at {options.server} does not offer TLS", "enable it, or remove datastore_tls")
        return connection

    def _connect_first(self) -> Any:
        """Connect for the lease. Create the database if it is missing."""
        database = self._options.database
        try:
            return self._connect(database, LEASE_S)
        except pymysql.MySQLError as problem:
            if problem.args[0] == ACCESS_DENIED and self._use_latin_1_password():
                return self._connect_first()
            if problem.args[0] != UNKNOWN_DATABASE:
                raise
        with self._connect(None, LEASE_S) as connection:
            _rows(connection, f"CREATE DATABASE IF NOT EXISTS `{database.replace('`', '``')}`")
        return self._connect(database, LEASE_S)

    def _use_latin_1_password(self) -> bool:
        """Switch to the encoding of a password that was set by a Latin-1 client. Tell whether that changes it."""
        before = self._password
        with contextlib.suppress(UnicodeEncodeError):
            self._password = (self._options.password or "").encode("latin-1")
        return self._password != before

    def _prepare(self, connection: Any) -> None:
        """Check the server's settings, take the lease, and create the tables."""
        options = self._options
        ((flushes, packet_bytes),) = _rows(connection, "SELECT @@innodb_flush_log_at_trx_commit, @@max_allowed_packet")
        if packet_bytes < PACKET_LEAST:
            hint = f"set it to at least {PACKET_LEAST}"
            raise StoreError(f"MySQL at {options.server} has max_allowed_packet = {packet_bytes}", hint)
        self._list_bytes = min(packet_bytes, 4 << 20) - STATEMENT_OVERHEAD
        self._part_bytes = min(PART_BYTES, (self._list_bytes - STATEMENT_OVERHEAD) // 2)  # a byte takes two digits
        self._take_lease(connection)
        ((self._holder,),) = _rows(connection, "SELECT IS_USED_LOCK(%s)", (_lock_name(options.database),))
        self._version = self._stored_version(connection)  # first, because a restore creates the tables itself
        for table in TABLES:
            _rows(connection, f"CREATE TABLE IF NOT EXISTS {table} ENGINE=InnoDB")
        _rows(connection, "DELETE FROM records WHERE k = ''")  # there is no such row; a read-only server refuses
        self._large = {row for (row,) in _rows(connection, "SELECT DISTINCT k FROM parts")} - {VERSION_ROW}
        if flushes not in (1, 3):
            log.warning("innodb_flush_log_at_trx_commit is %d: a loss of power costs this node all keys", flushes)

    def _stored_version(self, connection: Any) -> bytes:
        version, options = _version_of(connection, "parts"), self._options
        if version != _version_of(connection, "records"):
            raise Incomplete(
                f"the database {options.database} at {options.server} is incomplete; waiting for the end of a restore",
                "if none is running, restore a whole dump, or drop the database to give up its keys",
            )
        return version

    # ---- the lease

    def _take_lease(self, connection: Any) -> None:
        """Wait long enough for the lease of a dead holder to end.

        The server does not notice a closed connection while its statement waits for a row lock.
        """
        options, name = self._options, _lock_name(self._options.database)
        if _rows(connection, "SELECT GET_LOCK(%s, 0)", (name,))[0][0]:
            return
        log.warning("the database %s is locked; waiting for the lease of its last user to end", options.database)
        while not _rows(connection, "SELECT GET_LOCK(%s, %s)", (name, 2 * LEASE_S))[0][0]:
            if (holder := _rows(connection, "SELECT IS_USED_LOCK(%s)", (name,))[0][0]) is None:
                continue
            stalled = "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = %s AND TIME >= %s"
            if not _rows(connection, stalled, (holder, LEASE_S)):
                raise StoreError(
                    f"another node uses the database {options.database} at {options.server} "
                    f"(MySQL connection {holder})",
                    "give each node a datastore_database of its own",
                )
            log.warning("MySQL connection %d holds the lease and has not finished a statement; waiting", holder)

    def _confirm_lease(self, reader: Any) -> None:
        """Ask who holds the lock, because another node may have taken it while this machine was paused.

        The lease's own connection may be busy with a checkpoint, for which reads must not wait.
        """
        if (now_s := time.monotonic()) > self._confirmed_s + RENEW_S:
            if _rows(reader, "SELECT IS_USED_LOCK(%s)", (_lock_name(self._options.database),))[0][0] != self._holder:
                raise self._lease.lose("the server has released its lock")
            self._confirmed_s = now_s

    def _execute(self, statement: str) -> int:
        return self._lease.execute(statement, confirm=self._confirm_while_waiting)

    def _confirm_while_waiting(self) -> None:
        log.warning("a write is still waiting for MySQL at %s", self._options.server)
        try:
            self._read("DO 0")
        except (pymysql.MySQLError, ConnectionError) as problem:  # no statement may follow the unanswered one
            raise self._lease.lose(problem) from problem

    def check(self) -> None:
        self._lease.check()

    # ---- reading

    def _read(self, statement: str) -> list[tuple[bytes, Any]]:
        """Run a query. A lost connection restarts the store, because a server that was down may have lost data."""
        try:
            if (thread := threading.get_ident()) not in self._readers:
                self._readers[thread] = self._connect(self._options.database, IDLE_S)
            self._confirm_lease(self._readers[thread])
            return _rows(self._readers[thread], statement)
        except pymysql.MySQLError as problem:
            if is_gone(problem) or problem.args[0] in BUSY:
                raise ConnectionError(f"MySQL at {self._options.server} is gone: {problem}") from problem
            if problem.args[0] in DROPPED:
                raise self._lease.lose(REPLACED) from problem
            raise

    def _read_current(self, statement: str) -> list[tuple[bytes, Any]]:
        """Run a query that also selects the version, and return its other rows. A write may commit meanwhile."""
        known = self._version
        found = self._read(statement)
        version = next((value for row, value in reversed(found) if row == VERSION_ROW), b"")
        if version != known and not (version > known and version.endswith(self._nonce)):
            raise self._lease.lose(REPLACED)
        return [pair for pair in found if pair[0] != VERSION_ROW]

    def _whole(self, found: list[tuple[bytes, Any]]) -> list[tuple[bytes, bytes]]:
        return [pair if pair[1] is not None else (pair[0], self._from_parts(pair[0])) for pair in found]

    def _from_parts(self, row: bytes) -> bytes:
        found = self._read_current(f"SELECT k, v FROM parts WHERE k IN ({_literal(row)},{VERSION_KEY}) ORDER BY k, n")
        return b"".join(part for _, part in found)

    def _lists(self, items: Iterable[str]) -> Iterator[str]:
        """Join items with commas into lists that each fit into one statement."""
        taken: list[str] = []
        size = 0
        for item in items:
            if size + len(item) >= self._list_bytes or len(taken) == ASKED_AT_ONCE:
                yield ",".join(taken)
                taken, size = [], 0
            taken.append(item)
            size += len(item) + 1
        if taken:
            yield ",".join(taken)

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        found: dict[bytes, bytes] = {}
        for listed in self._lists(map(_literal, rows)):
            some = self._read_current(f"SELECT k, v FROM records WHERE k IN ({listed},{VERSION_KEY})")
            found.update(self._whole(some))
        return list(map(found.get, rows))

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        page = f"SELECT k, v FROM records WHERE k >= {_literal(position)} ORDER BY k LIMIT {count}"
        found = self._read_current(f"({page}) UNION ALL (SELECT k, v FROM records WHERE k = {VERSION_KEY})")
        return self._whole(sorted(found))

    # ---- writing

    def write(self, changes: Changes) -> None:
        """Write all changes in one transaction, because the next user of the database may not have the journal."""
        shrunk: list[bytes] = []
        self._execute("BEGIN")
        try:
            version = self._raise_version()
            for part in batches(changes):
                for statement in self._statements(part):
                    self._execute(statement)
                small = (row for row, value in part if len(value or b"") <= self._part_bytes)
                shrunk += self._large.intersection(small)
            self._execute("COMMIT")
        except pymysql.MySQLError as problem:
            self._execute("ROLLBACK")
            if problem.args[0] in DROPPED:
                raise self._lease.lose(REPLACED) from problem
            raise
        self._version = version
        self._large.difference_update(shrunk)

    def _raise_version(self) -> bytes:
        """Return the transaction's version. From here to its end, the server lets nobody drop the tables."""
        version = (int.from_bytes(self._version[:8]) + 1).to_bytes(8) + self._nonce
        new, known = _literal(version), _literal(self._version)
        for table, key in (("parts", f"{VERSION_KEY},0"), ("records", VERSION_KEY)):  # in the order of a dump's locks
            update = f"UPDATE {table} SET v = {new} WHERE k = {VERSION_KEY} AND v = {known}"
            if not self._execute(update if self._version else f"INSERT IGNORE INTO {table} VALUES ({key},{new})"):
                self._execute("ROLLBACK")
                raise self._lease.lose(REPLACED)
        return version

    def _statements(self, changes: Changes) -> Iterator[str]:
        if self._large:
            for listed in self._lists(_literal(row) for row, _ in changes if row in self._large):
                yield f"DELETE FROM parts WHERE k IN ({listed})"
        for listed in self._lists(_literal(row) for row, value in changes if value is None):
            yield f"DELETE FROM records WHERE k IN ({listed})"
        values, step = [], self._part_bytes
        for row, value in changes:
            if value is not None and len(value) <= step:
                values.append(f"(x'{row.hex()}',x'{value.hex()}')")
            elif value is not None:
                self._large.add(row)
                values.append(f"({_literal(row)},NULL)")
                for at in range(0, len(value), step):
                    yield f"INSERT INTO parts VALUES ({_literal(row)},{at},{_literal(value[at : at + step])})"
        for listed in self._lists(values):
            yield f"INSERT INTO records VALUES {listed} ON DUPLICATE KEY UPDATE v = VALUES(v)"

    def compact(self) -> None:
        pass

    def reopen(self) -> None:
        pass

    def close(self) -> None:
        self._lease.close()
        for connection in self._readers.values():
            if connection.open:
                connection.close()
