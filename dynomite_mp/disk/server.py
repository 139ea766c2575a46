"""The event loop of the disk store. One iteration is called a turn.

    receive --> serve a slice of each connection's requests --> journal --> send --> upkeep

Invariant: no reply is sent before the journal has every earlier write. This also holds for the replies to reads.
"""

import logging
import os
import select
import socket
import time
from pathlib import Path
from typing import Final

from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.other_commands import OtherCommands
from dynomite_mp.disk.session import Session
from dynomite_mp.disk.upkeep import Upkeep
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.requests import request

log = logging.getLogger("dynomite_mp.disk")

TICK_S, IDLE_S = 0.05, 0.25
SLICE_MOST, SLICE_BYTES, SLICE_S = 1024, 4 << 20, 0.05
UNSENT_MOST: Final = 512 << 20  # above this, a connection is not served until it reads
ACCEPT_AGAIN_S: Final = 0.02
DURING_SCRIPTS: Final = (request("SCRIPT", "KILL"), request("FUNCTION", "KILL"), request("PING"))


class Server:
    def __init__(self, data: DataSet) -> None:
        self._data = data
        self._records = data.records
        self._upkeep = Upkeep(data)
        self._others = OtherCommands(data, self._upkeep)
        self._sessions: dict[int, Session] = {}
        self._ready: dict[Session, None] = {}  # sessions that may have requests
        self._blocked: set[Session] = set()  # sessions whose replies do not fit into the socket
        self._serving: Session | None = None
        self._slice = 16  # requests per connection and turn; shrinks when the disk is slow
        self._poll = select.epoll()
        Path(data.options.socket_path).unlink(missing_ok=True)
        self._listener = socket.create_server(data.options.socket_path, family=socket.AF_UNIX, backlog=1024)
        self._listener.setblocking(False)
        self._poll.register(self._listener, select.EPOLLIN)
        data.bench.meanwhile = self._hear_kills
        self.is_ending = False

    def run(self) -> None:
        """Serve until `is_ending` is set."""
        records, upkeep, tick_s = self._records, self._upkeep, 0.0
        while not self.is_ending:
            self._receive(0 if self._ready or upkeep.is_busy else TICK_S if records.changed_bytes else IDLE_S)
            began_s = time.monotonic()
            records.now_ms = int(time.time() * 1000)
            served = self._serve_and_journal() if self._ready else []
            if began_s > tick_s or (upkeep.is_busy and not served):
                upkeep.tick()
                tick_s = time.monotonic() + TICK_S
                if notes := records.take_notes():
                    self._data.journal.write(notes)  # no reply depends on these, so they may wait for space
            if records.written is not None:
                served += self._others.tell_changes()
            for session in dict.fromkeys(served):
                self._send(session)
            self._pace(time.monotonic() - began_s)
            self._data.loans.large_values.end_turn()
        self._listener.close()
        if self._data.options.server:  # the next store of that database may have another data_dir, and so no journal
            upkeep.store_changes()
        self._data.close()
        upkeep.close()

    def _receive(self, timeout_s: float) -> None:
        for fd, events in self._poll.poll(timeout_s):
            session = self._sessions.get(fd)
            if session is None:
                self._accept()
                continue
            if not session.has_more and events != select.EPOLLOUT:
                session.receive()
            self._ready[session] = None

    def _accept(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError as problem:  # usually no file descriptor is left
            log.warning("a connection is not accepted: %s", problem)
            time.sleep(ACCEPT_AGAIN_S)
            return
        connection.setblocking(False)
        fd = connection.detach()
        self._sessions[fd] = Session(fd, self._records, self._others)
        self._poll.register(fd, select.EPOLLIN)

    def _serve_and_journal(self) -> list[Session]:
        """Execute the requests that have come, and journal their writes. Return the sessions that were served."""
        request_bytes = self._others.queued_bytes
        for session in self._ready:
            request_bytes += session.unserved_bytes
        self._upkeep.before_turn(request_bytes)
        served = self._serve()
        notes = self._records.take_notes()
        # While writes are refused, the notes are only about expired keys and records that a replay would make again.
        if notes and not self._data.journal.write(notes) and self._records.refusal is None:
            raise StoreError(
                f"the disk has no space for the {len(notes)} bytes that the last commands wrote",
                "they were not acknowledged, and are discarded by this restart",
            )
        return served

    def _serve(self) -> list[Session]:
        served, self._ready = list(self._ready), {}
        most = max(1, min(self._slice, SLICE_BYTES // (self._records.mean_bytes + 1)))
        for self._serving in served:
            session = self._serving
            if session.unsent_bytes < UNSENT_MOST:
                session.serve(most)
                if session.has_more:
                    self._ready[session] = None
        self._serving = None
        return served

    def _send(self, session: Session) -> None:
        if session.unsent_bytes:
            session.send()
        if session.is_ending:
            self._close(session)
        elif session.unsent_bytes:
            self._blocked.add(session)
            is_heard = session.unsent_bytes < UNSENT_MOST
            self._poll.modify(session.fd, select.EPOLLOUT | (select.EPOLLIN if is_heard else 0))
        elif session in self._blocked:
            self._blocked.remove(session)
            self._poll.modify(session.fd, select.EPOLLIN)

    def _close(self, session: Session) -> None:
        self._others.forget(session)
        self._ready.pop(session, None)
        self._blocked.discard(session)
        self._poll.unregister(session.fd)
        os.close(self._sessions.pop(session.fd).fd)

    def _pace(self, took_s: float) -> None:
        """Adapt the slice and apply backpressure, so that replies leave several times a second with any engine."""
        self._upkeep.after_turn()
        pace = self._upkeep.pace
        pause_s = pace.pause_s(self._records.changed_bytes, time.monotonic())
        if took_s > SLICE_S or pace.owed_s:
            self._slice = max(1, self._slice // 2)
        elif self._ready:
            self._slice = min(SLICE_MOST, self._slice + self._slice // 4 + 1)
        if pause_s:
            time.sleep(pause_s)

    def _hear_kills(self) -> None:
        """Serve SCRIPT KILL and FUNCTION KILL while the helper Valkey runs a long script. A PING gets its BUSY."""
        if self._serving is None:
            return
        if any(fd == self._listener.fileno() for fd, _ in self._poll.poll(0)):
            self._accept()
        for session in self._sessions.values():
            if session is not self._serving and not (session.has_more or session.unsent_bytes or session.is_queueing):
                session.receive()
                self._ready[session] = None
                for asked in filter(session.take_if, DURING_SCRIPTS):
                    session.say(self._data.bench.aside(asked))
                    session.send()
