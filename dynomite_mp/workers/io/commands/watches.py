"""WATCH at the leader of the keys. The datastore does the watching, on a connection lent to the client until EXEC.

    lent connection      WATCH k ................................ MULTI, EXEC: has k changed?
    shared connection                     WATCH k, MULTI, commands | gate | EXEC, or DISCARD

The two watches overlap, so no change is missed, including an expiry or a write by a script. The commands run on the
shared connection, because replicas get writes in the order of that connection.

Invariant: a watch that is lost, has expired or was evicted counts as having seen a change.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.protocol.redis.replies import error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.path.datastore_conn import DatastoreConn
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.hooks import GROUP_BASIC
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

WATCHES_MOST: Final = 4096
WATCH_S: Final = 600.0  # the client's node may have died without ending the watch
SPARE_S: Final = 10.0
ANSWER_S: Final = 1.0

Replied = Callable[[bytes], object]


class LentConnection:
    """An extra connection to the local datastore. It does not reconnect after a loss."""

    def __init__(self, context: CommandContext, path: RequestPath, store: DatastoreAddress) -> None:
        self._clock = context.loop.time
        self._conn: DatastoreConn | None = None
        self._unsent: list[bytes] | None = []
        self._awaited: deque[Replied | None] = deque()
        self._refusal = b""
        self.is_lost = False
        self.asked_s = self._clock()
        self.database = 0
        if login := DIALECTS[context.config.data_store].login(store.user, store.password):
            self.ask([login], None)
        context.spawn(self._connect(context, path, store))

    @property
    def is_overdue(self) -> bool:
        return bool(self._awaited) and self._clock() > self.asked_s + ANSWER_S

    def ask(self, requests: Sequence[bytes], replied: Replied | None) -> None:
        """Send requests. `replied` gets the reply to the last one, or an error."""
        self.asked_s = self._clock()
        self._awaited += [*[None] * (len(requests) - 1), replied]
        if self.is_lost:
            self.close()
        elif self._unsent is not None:
            self._unsent += requests
        elif self._conn is not None:
            for one in requests:
                self._conn.send_handshake(one)

    def close(self) -> None:
        self.is_lost = True
        conn, self._conn = self._conn, None
        if conn is not None:
            conn.close()
        while self._awaited:
            if replied := self._awaited.popleft():
                replied(self._refusal or error_line("no_lead"))

    async def _connect(self, context: CommandContext, path: RequestPath, store: DatastoreAddress) -> None:
        try:
            sock = await dialling.dial(context.loop, store.address)
        except OSError as failure:
            log.warning("no further connection to the datastore: %s", failure)
            self.close()
            return
        self._conn = DatastoreConn(path, self, GROUP_BASIC, 0)
        self._conn.open(sock, SECURITY.to_datastore())
        if self.is_lost:
            self.close()

    def on_connected(self, conn: DatastoreConn) -> None:
        unsent, self._unsent = self._unsent or [], None
        for one in unsent:
            conn.send_handshake(one)

    def on_handshake(self, conn: DatastoreConn, reply: bytes) -> None:
        if is_error(reply):
            self._refusal = reply
            conn.close()
        elif replied := self._awaited.popleft():
            replied(reply)

    def on_lost(self, conn: DatastoreConn, error: int) -> None:
        self.close()


@dataclass(slots=True, eq=False)
class Watch:
    connection: LentConnection
    requests: list[bytes] = field(default_factory=list)
    times: int = 0


class DirectWatches:
    """The watches of one io worker. A watch is named `id:count`, where count is the number of WATCH commands."""

    def __init__(self, context: CommandContext, path: RequestPath, store: DatastoreAddress | None) -> None:
        self._context = context
        self._path = path
        self._store = store
        self._watches: dict[bytes, Watch] = {}
        self._spare: list[LentConnection] = []
        self._open: set[LentConnection] = set()

    def begin(self, name: bytes, database: int, requests: Sequence[bytes], replied: Replied) -> None:
        number = name.partition(b":")[0]
        if number not in self._watches:
            if len(self._watches) >= WATCHES_MOST:
                self.end(next(iter(self._watches)))
            self._watches[number] = Watch(self._lend(database))
        watch = self._watches[number]
        watch.requests += requests
        watch.times += 1
        watch.connection.ask(requests, replied)

    def requests_of(self, name: bytes) -> list[bytes]:
        """Return the requests that repeat a watch, or none if this worker has not held it from its start."""
        number, _, times = name.partition(b":")
        watch = self._watches.get(number)
        return watch.requests if watch and watch.times == int(times) else []

    def end(self, name: bytes, told: Callable[[bool], object] = bool) -> None:
        """End a watch, and call `told` with whether its keys are unchanged."""
        watch = self._watches.pop(name.partition(b":")[0], None)
        if watch is None:
            told(False)
            return
        watch.connection.ask([request(b"MULTI"), request(b"EXEC")], lambda reply: told(reply == b"*0\r\n"))
        self._spare.append(watch.connection)

    def forget_old(self) -> None:
        now_s = self._context.loop.time()
        spare = set(self._spare)
        for connection in self._open:
            if connection.is_overdue or now_s > connection.asked_s + (SPARE_S if connection in spare else WATCH_S):
                connection.close()
        self._open = {connection for connection in self._open if not connection.is_lost}
        self._spare = [connection for connection in self._spare if not connection.is_lost]
        self._watches = {name: watch for name, watch in self._watches.items() if not watch.connection.is_lost}

    def _lend(self, database: int) -> LentConnection:
        assert self._store is not None  # the request has already reached a connection to it
        while self._spare and self._spare[-1].is_lost:
            self._spare.pop()
        connection = self._spare.pop() if self._spare else LentConnection(self._context, self._path, self._store)
        self._open.add(connection)
        if connection.database != database:
            connection.database = database
            connection.ask([request(b"SELECT", database)], None)
        return connection
