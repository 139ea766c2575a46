"""The child process that owns the connection of a MySQL lease. It renews the lease, and executes the store's writes.

A thread would not do, because the store can hold the GIL for longer than the lease while it copies a large value.

Invariants:
- The lease lasts as long as the store's process, unless the machine, the network or the server fails.
- A transaction does not continue after an error, even that of a renewal. Galera reports a rollback to whichever
  statement comes next, and the later statements would be committed without the earlier ones.
"""

import contextlib
import ctypes
import logging
import os
import signal
import threading
from collections.abc import Callable
from multiprocessing.connection import Connection, Pipe
from queue import Empty, SimpleQueue
from typing import Any, Final

import pymysql
from setproctitle import getproctitle, setproctitle

log = logging.getLogger("dynomite_mp.disk")

PR_SET_PDEATHSIG: Final = 1
RENEWAL: Final = "DO 0"
GONE: Final = frozenset({1053, 1927, 2003, 2006, 2013, 4031})  # shutting down, killed, unreachable, lost, timed out


def is_gone(problem: pymysql.MySQLError) -> bool:
    return isinstance(problem, pymysql.InterfaceError) or problem.args[0] in GONE


class Lease:
    """Takes over a connection that holds the lock. The caller must drop that connection without `close`.

    It forks, so create it in the main thread, and before the store starts other threads.
    """

    def __init__(self, connection: Any, place: str, renew_s: float, silent_s: float) -> None:
        self._place, self._silent_s = place, silent_s
        self._lost: ConnectionError | None = None
        self._pipe_lock = threading.Lock()
        self._pipe, child_end = Pipe()
        self.pid = os.fork()
        if not self.pid:
            try:
                self._pipe.close()
                _hold(connection, child_end, renew_s, silent_s)
            except Exception:
                log.critical("the process that holds the lease ends", exc_info=True)
            finally:
                os._exit(0)
        child_end.close()

    def execute(self, statement: str, confirm: Callable[[], object]) -> int:
        """Return the number of changed rows. Raise ConnectionError if the lease is lost, or the server's MySQLError.

        A statement has no timeout, because it may wait for the lock of a backup. After each `silent_s` without a reply,
        `confirm` is called. It must raise unless the server still has the lease.
        """
        with self._pipe_lock:
            if self._lost is not None:
                raise self._lost
            with contextlib.suppress(ConnectionError):  # `_receive` tells why the process has ended
                self._pipe.send(statement)
            while not self._pipe.poll(self._silent_s):
                confirm()
            return self._receive()

    def check(self) -> None:
        """Raise ConnectionError if the lease is known to be lost. It does not block."""
        if self._lost is not None:
            raise self._lost
        if self._pipe_lock.acquire(blocking=False):
            try:
                if self._pipe.poll():
                    self._receive()
            finally:
                self._pipe_lock.release()

    def lose(self, why: object) -> ConnectionError:
        """Return the error that every later call raises."""
        self._lost = ConnectionError(f"the lease on {self._place} is lost: {why}")
        return self._lost

    def _receive(self) -> int:
        try:
            result = self._pipe.recv()
        except (EOFError, OSError) as ended:
            raise self.lose("its process has ended") from ended
        if isinstance(result, int):
            return result
        raise self.lose(result) if is_gone(result) else result

    def close(self) -> None:
        with self._pipe_lock, self._pipe, contextlib.suppress(ConnectionError):  # the process may have ended
            self._pipe.send(None)
        os.waitpid(self.pid, 0)


def _hold(connection: Any, pipe: Connection, renew_s: float, silent_s: float) -> None:
    """Answer each statement with its error or row count. Also send a renewal's error if the connection is lost."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    for number in (signal.SIGTERM, signal.SIGINT):  # a store that stops needs the lease for its last checkpoint
        signal.signal(number, signal.SIG_IGN)
    setproctitle(f"{getproctitle()} lease")
    statements: SimpleQueue[str | None] = SimpleQueue()
    threading.Thread(target=_receive_statements, args=(pipe, statements), daemon=True).start()
    failed_renewal: pymysql.MySQLError | None = None  # since the current transaction began
    with contextlib.suppress(ConnectionError):  # the store has ended
        while statement := _next_statement(statements, renew_s):
            is_renewal = statement == RENEWAL
            connection._read_timeout = silent_s if is_renewal else None  # PyMySQL has no public setter
            if statement in ("BEGIN", "ROLLBACK"):
                failed_renewal = None
            problem = _problem_of(connection, statement) if is_renewal or failed_renewal is None else failed_renewal
            if problem is not None and is_gone(problem):
                pipe.send(problem)
                return
            if not is_renewal:
                pipe.send(problem or connection.affected_rows())
            elif problem is not None:
                log.warning("MySQL refuses the statement that renews the lease: %s", problem.args[-1])
                failed_renewal = problem
    connection.close()


def _receive_statements(pipe: Connection, statements: SimpleQueue[str | None]) -> None:
    """Run in a thread, because a busy store can pause in the middle of a message. None marks the end."""
    try:
        with contextlib.suppress(EOFError, ConnectionError):  # the store has ended
            while statement := pipe.recv():
                statements.put(statement)
    finally:
        statements.put(None)


def _next_statement(statements: SimpleQueue[str | None], renew_s: float) -> str | None:
    try:
        return statements.get(timeout=renew_s)
    except Empty:
        return RENEWAL


def _problem_of(connection: Any, statement: str) -> pymysql.MySQLError | None:
    try:
        with connection.cursor() as cursor:
            cursor.execute(statement)
    except pymysql.MySQLError as problem:
        return problem
    return None
