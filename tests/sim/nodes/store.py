"""A simulated datastore: connections, one command after the other, and what can happen to it.

    on_data --> queue --after the time that commands take--> Keys.execute --> replies

It can be slow, stand still, refuse writes, crash with or without what it holds, and load after a start. What it is not:
see store_commands for what commands do.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Final

import hiredis

from .doors import Service
from .plugs import CallPlug
from .store_commands import OK, Keys, Unsupported, bulk
from .wires import Wires

COMMAND_NS: Final = 5_000
LOADING: Final = b"-LOADING Redis is loading the dataset in memory\r\n"
ABORTED: Final = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
GROWING: Final = frozenset(b"SET INCR INCRBY APPEND LPUSH RPUSH HSET SADD RESTORE".split())
WRITING: Final = GROWING | frozenset(b"DEL UNLINK LPOP RPOP SREM PEXPIREAT PERSIST FLUSHDB".split())
FULL: Final = dict.fromkeys(GROWING, b"-OOM command not allowed when used memory > 'maxmemory'.\r\n")
READ_ONLY: Final = dict.fromkeys(WRITING, b"-READONLY You can't write against a read only replica.\r\n")


class Session:
    """What a datastore knows of one connection."""

    def __init__(self) -> None:
        self.parser = hiredis.Reader()
        self.protocol = 2
        self.database = 0
        self.queued: list[list[bytes]] | None = None
        self.is_spoilt = False


class Store:
    """The datastore of one node, behind a unix socket."""

    def __init__(self, wires: Wires, address: str, rng: Random, complain: Callable[[str], Any]) -> None:
        self._wires = wires
        self._address = address
        self._rng = rng
        self._complain = complain
        self._sessions: dict[CallPlug, Session] = {}
        self._queue: deque[tuple[CallPlug, list[list[bytes]]]] = deque()
        self._free_ns = 0
        self._is_still = False
        self._loaded_ns = 0
        self.command_ns = COMMAND_NS
        self.refusals: dict[bytes, bytes] = {}
        self._databases: dict[int, Keys] = {}
        self.run_id = ""
        self.is_up = False

    def start(self, loading_s: float = 0.0) -> None:
        self.is_up = True
        self.run_id = f"{self._rng.getrandbits(160):040x}"
        self._free_ns = 0
        self._loaded_ns = self._wires.world.now_ns + int(loading_s * 1e9)
        self._wires.doors[self._address] = Service(self._on_connect)

    def crash(self, *, forgets: bool = False) -> None:
        """What was executed is kept, unless it forgets; who waits for a reply gets none."""
        self.is_up = self._is_still = False
        self._wires.doors.pop(self._address, None)
        sessions, self._sessions = self._sessions, {}
        self._queue.clear()
        for plug in sessions:
            plug.end()
        if forgets:
            self._databases.clear()

    @property
    def keys(self) -> Keys:
        """Of the database that clients use."""
        return self._databases.setdefault(0, Keys())

    def stop(self) -> None:
        """SIGSTOP."""
        self._is_still = True

    def go_on(self) -> None:
        """SIGCONT."""
        self._is_still = False
        for _ in self._queue:
            self._wires.world.at(self._wires.world.now_ns, self._serve)

    # ---- connections

    def _on_connect(self) -> tuple[Callable[[CallPlug, bytes], Any], Callable[[CallPlug], Any]]:
        return self._on_data, lambda plug: self._sessions.pop(plug, None)

    def _on_data(self, plug: CallPlug, data: bytes) -> None:
        session = self._sessions.setdefault(plug, Session())
        session.parser.feed(data)
        requests = []
        while (words := session.parser.gets()) is not False:
            requests.append(words)
        if requests:
            self._queue.append((plug, requests))
            now_ns = self._wires.world.now_ns
            self._free_ns = max(self._free_ns, now_ns) + self.command_ns * len(requests)
            self._wires.world.at(self._free_ns, self._serve)

    def _serve(self) -> None:
        """Each batch has one call, which executes the oldest of them."""
        if self._queue and not self._is_still:
            plug, requests = self._queue.popleft()
            plug.send(b"".join([self._answer(plug, words) for words in requests]))

    def _answer(self, plug: CallPlug, words: list[bytes]) -> bytes:
        session = self._sessions.setdefault(plug, Session())
        name = words[0].upper()
        if name == b"HELLO":
            session.protocol = int(words[1])
            return b"%1\r\n" + bulk(b"version") + bulk(b"7.2.0")
        if name == b"AUTH":
            return OK
        if name == b"SELECT" and int(words[1]) > 15:
            return b"-ERR DB index is out of range\r\n"
        if name == b"SELECT":
            session.database = int(words[1])
            return OK
        if name == b"MULTI":
            session.queued, session.is_spoilt = [], False
            return OK
        if name == b"EXEC" and session.queued is not None:
            queued, session.queued = session.queued, None
            if session.is_spoilt:
                return ABORTED
            return b"*%d\r\n" % len(queued) + b"".join([self._answer(plug, one) for one in queued])
        if refusal := LOADING if self._wires.world.now_ns < self._loaded_ns else self.refusals.get(name):
            session.is_spoilt = True
            return refusal
        if session.queued is not None:
            session.queued.append(words)
            return b"+QUEUED\r\n"
        if name == b"PING":
            return b"+PONG\r\n"
        if name == b"INFO":
            return bulk(f"# Server\r\nredis_version:7.2.0\r\nrun_id:{self.run_id}\r\nloading:0\r\n".encode())
        if name == b"CONFIG":
            return b"*0\r\n"
        try:
            keys = self._databases.setdefault(session.database, Keys())
            return keys.execute(words, self._wires.world.unix_ns // 1_000_000, session.protocol)
        except Unsupported as what:
            self._complain(f"the simulated datastore does not know {what}")
            return b"-ERR unknown command\r\n"
