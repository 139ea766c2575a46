"""One replica's connection to the datastore, made again after every loss.

An exchange has no timeout, because a script or a large value may take any time. But TCP does not report a connection
that a proxy or a failed machine has dropped after it acknowledged the request. So a connection also counts as lost if
it stays unresponsive while the datastore answers on a new one.
"""

import asyncio
import logging
import os
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.interface import Exchange
from dynomite_mp.datastore.memcached.keyspace import KeyPage
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.log.key_listings import KeyListings
from dynomite_mp.workers.io.path.log_path import ExchangeConn
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")

AGAIN_S: Final = 0.05
LISTING_S: Final = 0.002  # an empty page of keys is delayed, so that its reader does not spin
STEADY_S: Final = 1.0  # a connection that has lasted so long is made anew at once
WATCH_S: Final = 1.0
SILENT_S: Final = 3.0  # before a second connection is tried
PROBE_S: Final = 2.0
LIMITS_UNTIL_RESET: Final = 100


class StoreLink:
    """`on_change(is_up)` hears of the connection, and `on_replies` gets the replies of each exchange. `on_large`
    hears the size of a large reply before it is copied."""

    def __init__(
        self,
        path: RequestPath,
        store: DatastoreAddress,
        dialect: Dialect,
        on_change: Callable[[bool], None],
        on_replies: Callable[[list[bytes]], None],
        on_large: Callable[[int], None] = lambda _size_bytes: None,
    ) -> None:
        self._path = path
        self._store = store
        self._dialect = dialect
        self._on_change = on_change
        self._on_replies = on_replies
        self.on_large = on_large
        self._loop = asyncio.get_running_loop()
        self.conn: ExchangeConn | None = None
        self._up_since_s: float | None = None
        self._is_closed = self._is_suspended = False
        self._connecting: asyncio.Task[None] | None = None
        self._listings = KeyListings(store, dialect)
        self._page: asyncio.TimerHandle | None = None
        self._watching = None if store.address.path else self._loop.create_task(self._watch())
        self._start()

    def exchange(self, exchange: Exchange) -> None:
        assert self.conn is not None
        if type(exchange) is KeyPage:
            page = self._listings.page(int(exchange.payload))
            self._page = self._loop.call_later(0 if len(page) > 1 else LISTING_S, self._give_page, page)
        else:
            self.conn.exchange(*exchange)

    def unanswered(self) -> tuple[bytes, int]:
        """Return the requests of the exchange in flight, and for how many nanoseconds it has waited."""
        return (b"", 0) if self.conn is None or self._up_since_s is None else self.conn.unanswered()

    def _give_page(self, page: list[bytes]) -> None:
        self._on_replies(page)
        self._path.log.wake()

    def _end_listings(self) -> None:
        self._listings.clear()
        if self._page is not None:
            self._page.cancel()

    def close(self) -> None:
        self._is_closed = True
        if self._watching is not None:
            self._watching.cancel()
        self._end_listings()
        if self.conn is not None:
            self.conn.close()

    def suspend(self, is_suspended: bool) -> None:
        """A suspended link has no connection, as if the datastore were down."""
        self._is_suspended = is_suspended
        if is_suspended and self.conn is not None:
            self.conn.close()

    def _start(self) -> None:
        if self._is_suspended and not self._is_closed:
            self._loop.call_later(AGAIN_S, self._start)
        elif not self._is_closed:
            self._connecting = self._loop.create_task(self._connect())

    async def _connect(self) -> None:
        try:
            sock = await dialling.dial(self._loop, self._store.address)
        except OSError as failure:  # the io worker's own link to the datastore reports it
            log.debug("the log cannot connect to the datastore: %s", failure)
            self._loop.call_later(AGAIN_S, self._start)
            return
        if self._is_closed or self._is_suspended:
            sock.close()
            self._start()
            return
        self.conn = ExchangeConn(self._path, self)
        self.conn.open(sock, SECURITY.to_datastore())

    async def _watch(self) -> None:
        """The limit doubles each time, because a datastore with threads also answers during a slow command."""
        limit_s, closed_s = SILENT_S, 0.0
        while True:
            await asyncio.sleep(WATCH_S)
            if self._loop.time() > closed_s + LIMITS_UNTIL_RESET * limit_s:
                limit_s = SILENT_S
            if self._silent_s() > limit_s and await self._answers_anew():
                await asyncio.sleep(WATCH_S)  # the reply may have been sent just before that answer
                if self.conn is not None and self._silent_s() > limit_s + WATCH_S:
                    log.warning("the datastore answers only on new connections, so the log connects again")
                    limit_s, closed_s = 2 * limit_s, self._loop.time()
                    self.conn.close()

    def _silent_s(self) -> float:
        """Return for how long a reply has been due without any data in either direction."""
        if self.conn is None or not (waited_ns := self.conn.unanswered()[1]):
            return 0.0
        return min(waited_ns / 1e9, dialling.idle_s(self.conn.fd))

    async def _answers_anew(self) -> bool:
        answered = asyncio.Event()
        probe = StoreLink(self._path, self._store, self._dialect, lambda _is_up: answered.set(), lambda _replies: None)
        try:
            return await asyncio.wait_for(answered.wait(), PROBE_S)
        except TimeoutError:
            return False
        finally:
            probe.close()

    # ---- called by ExchangeConn

    def on_connected(self, conn: ExchangeConn) -> None:
        login = self._dialect.login(self._store.user, self._store.password)
        conn.exchange(login + self._dialect.ping, 2 if login else 1)

    def on_replies(self, replies: list[bytes]) -> None:
        """Take the replies to the login. Later ones go from the connection straight to their reader."""
        assert self.conn is not None
        if any(map(self._dialect.refusal, replies)):  # it is loading, or refuses the password
            self.conn.close()
        else:
            self.conn.on_replies = self._on_replies
            self._up_since_s = self._loop.time()
            self._on_change(True)

    def on_lost(self, _conn: ExchangeConn, error: int) -> None:
        log.debug("the log's connection to the datastore has ended: %s", os.strerror(error) if error else "closed")
        up_since_s, self._up_since_s, self.conn = self._up_since_s, None, None
        self._end_listings()
        if up_since_s is not None and not self._is_closed:
            self._on_change(False)
        is_steady = up_since_s is not None and self._loop.time() > up_since_s + STEADY_S
        self._loop.call_later(0 if is_steady else AGAIN_S, self._start)
