"""Maintains one connection to the datastore: connects, does the handshake, and reconnects after a loss.

This is the control side of a `DatastoreConn`, and it sends no client requests. A connection goes into use once the
datastore answers. A datastore that is still loading its data counts as unreachable and is polled. The datastore's
dialect supplies the handshake commands.

    down --connect--> connecting --LOGIN, UPGRADE, DATABASES, PING--> up --lost--> down, again after 50 ms ... 1 s
"""

import asyncio
import logging
import os
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.errors import Fate
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.binary_link import BinaryLink
from dynomite_mp.workers.io.path.datastore_conn import DatastoreConn
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.hooks import GROUP_TYPED
from dynomite_mp.workers.links.security import HANDSHAKE_S, SECURITY

log = logging.getLogger("dynomite_mp.io")

BACKOFF_FIRST_MS = 50
BACKOFF_MAX_MS = 1000
LOADING_RETRY_MS = 100
STEADY_S = 1.0  # a connection that lasted this long is reopened without a delay
KEEP_S = 20.0  # interval of keep-alive pings, for a datastore that closes idle connections
UPGRADE_AGAIN_S = 60
LOGIN: Final = "login"
UPGRADE: Final = "upgrade"
PING: Final = "ping"
KEEP: Final = "keep"
DATABASES: Final = "databases"
NO_DATABASE: Final = "no database"
LIMITS: Final = "limits"
IS_SHARED: Final = "another node uses it"
IS_UNCHECKED: Final = "this node is still looking for log positions in it"
"""With this suspension, a link connects and reports errors, but does not go up."""


class DatastoreLink:
    """One connection of one protocol group. `on_change(link)` is called when the connection goes up or down."""

    def __init__(
        self,
        path: RequestPath,
        loop: asyncio.AbstractEventLoop,
        address: DatastoreAddress,
        dialect: Dialect,
        group: int,
        index: int,
        on_change: Callable[["DatastoreLink"], None],
        backoff_max_ms: int = BACKOFF_MAX_MS,
    ) -> None:
        self._path = path
        self._loop = loop
        self._address = address
        self._dialect = dialect
        self._on_change = on_change
        self._conn: DatastoreConn | None = None
        self._backoff_ms = BACKOFF_FIRST_MS
        self._backoff_max_ms = min(backoff_max_ms, BACKOFF_MAX_MS)
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._suspension = ""
        self._unchecked: DatastoreConn | None = None  # it has finished its handshake
        self._awaited: list[str] = []
        self.binary = BinaryLink(address, dialect)
        self.group = group
        self.index = index
        self.is_up = False
        self._up_since_s = 0.0
        self.is_unsupported = False  # the datastore does not speak this protocol
        self.ignores_select = False  # it would put the keys of all databases into database 0
        self.times_up = 0
        self.hello: bytes = b""
        self.last_error = ""
        self.lost_by_error = False
        self._refusal = ""  # why the datastore refused this connection

    def start(self) -> None:
        self._timer = None
        self._loop.create_task(self._connect())

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        if self._conn is not None:
            self._conn.close()

    def suspend(self, reason: str) -> None:
        """A suspended link has no connection, as if the datastore were down. An empty reason resumes it."""
        self._suspension, was_suspended = reason, bool(self._suspension)
        if reason and self._conn is not None and (self.is_up or reason != IS_UNCHECKED):
            self._refusal = reason
            self._conn.close()
        elif was_suspended and not reason:
            self.skip_backoff()
            if (conn := self._unchecked) is not None:
                self._unchecked = None
                self._ask_again(conn)

    def skip_backoff(self) -> None:
        """Connect now if the link waits for its next attempt."""
        self._backoff_ms = BACKOFF_FIRST_MS
        if self._timer is not None and not self._is_closed:
            self._timer.cancel()
            self.start()

    async def _connect(self) -> None:
        try:
            sock = await dialling.dial(self._loop, self._address.address)
        except OSError as failure:
            self._retry(str(failure))
            return
        if self._is_closed or self._suspension not in ("", IS_UNCHECKED):
            sock.close()
            self._retry(self._suspension)
            return
        self._conn = DatastoreConn(self._path, self, self.group, self.index)
        self._conn.open(sock, SECURITY.to_datastore())
        if self._conn.tls is not None:
            self._loop.call_later(HANDSHAKE_S, self._give_up_tls, self._conn)

    def _give_up_tls(self, conn: DatastoreConn) -> None:
        if conn is self._conn and conn.tls is not None and not conn.tls.is_open:
            self._refusal = "it does not answer the TLS handshake; check that the port in servers is its TLS port"
            conn.close()

    def _retry(self, why: str) -> None:
        if self._is_closed:
            return
        if why != self.last_error:
            log.warning("datastore at %s: %s; trying again", self._address.address, why)
            self.last_error = why
        if self.is_unsupported:
            self._timer = self._loop.call_later(UPGRADE_AGAIN_S, self.start)
            return
        self._timer = self._loop.call_later(self._backoff_ms / 1000, self.start)
        self._backoff_ms = min(max(2 * self._backoff_ms, BACKOFF_FIRST_MS), self._backoff_max_ms)

    # ---- called by DatastoreConn

    def on_connected(self, conn: DatastoreConn) -> None:
        self._awaited = []
        if login := self._dialect.login(self._address.user, self._address.password):
            self._ask(conn, LOGIN, login)
        if self.group == GROUP_TYPED:
            self._ask(conn, UPGRADE, self._dialect.upgrade)
        self._ask_ready(conn)

    def _ask_ready(self, conn: DatastoreConn) -> None:
        conn.has_databases = bool(self._dialect.database_probes)
        for place, probe in enumerate(self._dialect.database_probes):
            self._ask(conn, DATABASES if place else NO_DATABASE, probe)
        self._ask(conn, PING, self._dialect.ping)

    def _ask(self, conn: DatastoreConn, what: str, request: bytes) -> None:
        self._awaited.append(what)
        conn.send_handshake(request)

    def on_handshake(self, conn: DatastoreConn, reply: bytes) -> None:
        what = self._awaited.pop(0)
        line = self._dialect.refusal(reply)
        line = self._address.masked(line) if what == LOGIN else line
        if what == KEEP:
            self._loop.call_later(KEEP_S, self._keep, conn)
        elif what == PING:
            self._on_ping(conn, line)
        elif what == NO_DATABASE:
            if not (line or self.ignores_select or self.index or self.group == GROUP_TYPED):
                log.warning("datastore at %s ignores SELECT; only database 0 is served", self._address.address)
            self.ignores_select = not line
            conn.has_databases = bool(line)
        elif what == DATABASES:
            conn.has_databases = conn.has_databases and not line
        elif what == LIMITS:
            self._path.targets.set_largest_value(self._dialect.largest_value(reply))
        elif line:
            if self._dialect.fate(reply) & Fate.OPEN:
                self._refusal = line  # it is at its connection limit or needs a password: try again
            elif what == UPGRADE:
                self._note_unsupported(line)
            else:
                log.error(
                    "datastore at %s refused AUTH: %s; see datastore_user and datastore_password",
                    self._address.address,
                    line,
                )
            conn.close()
        elif what == UPGRADE:
            self.hello = reply
            self.is_unsupported = False

    def _note_unsupported(self, line: str) -> None:
        """Mark the datastore as not supporting RESP3, until a newer datastore replaces it."""
        if not self.is_unsupported:
            log.warning("datastore at %s does not speak RESP3 (%s); clients get RESP2", self._address.address, line)
        self.is_unsupported = True
        self.last_error = line
        self._on_change(self)

    def _on_ping(self, conn: DatastoreConn, line: str) -> None:
        if line:
            if line != self.last_error:
                log.warning("datastore at %s is not ready: %s", self._address.address, line)
                self.last_error = line
            self._loop.call_later(LOADING_RETRY_MS / 1000, self._ask_again, conn)
            return
        if self._suspension:
            self._unchecked = conn
            return
        self._backoff_ms = BACKOFF_FIRST_MS
        self.last_error = ""
        self.is_up = True
        self.times_up += 1
        self._up_since_s = self._loop.time()
        self._loop.call_later(KEEP_S, self._keep, conn)
        self._ask(conn, LIMITS, self._dialect.limits)
        conn.go_up()
        self._on_change(self)

    def _keep(self, conn: DatastoreConn) -> None:
        if conn is self._conn and conn.fd >= 0 and not self._is_closed:
            self._ask(conn, KEEP, self._dialect.ping)

    def _ask_again(self, conn: DatastoreConn) -> None:
        if conn is self._conn and conn.fd >= 0 and not self._is_closed:
            self._ask_ready(conn)

    def on_lost(self, conn: DatastoreConn, error: int) -> None:
        self.binary.close()
        was_up, self.is_up = self.is_up, False
        if was_up and self._loop.time() - self._up_since_s > STEADY_S:
            self._backoff_ms = 0  # the datastore may only have closed an idle connection
        self.lost_by_error = bool(error)
        self._conn = None
        self._on_change(self)
        if conn.tls is not None and conn.tls.failure is not None:
            refusal = SECURITY.refusal_of(conn.tls.failure, is_peer=False)
            SECURITY.count(f"refused_{refusal.kind}")
            self._refusal = f"{refusal}; see the datastore_tls settings"
        why = self._refusal or (f"connection lost: {_error_text(error)}" if was_up else _error_text(error))
        self._refusal = ""
        self._retry(why)


def _error_text(error: int) -> str:
    return os.strerror(error) if error else "closed by the datastore"
