"""MONITOR and CLIENT PAUSE. While either is active, the dispatcher sees every request of this node's clients.

Invariant: both states expire automatically. An io worker that has monitors renews that state once a second, and a pause
has a fixed end. An io worker that starts during a pause does not know of it.
"""

import asyncio
import contextlib
import logging
import re
import time
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.categories import categories
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.replies import OK_LINE
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.protocol.redis.shown_words import redacted
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.scripts import Scripts
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

MONITORED_S: Final = 3.0
BEGIN_S: Final = 0.5  # a busy datastore must not delay MONITOR for longer
OF_SCRIPT: Final = re.compile(rb"[\d.]+ \[\d+ lua\] ")
SHOWN_BYTES: Final = 64 * 1024  # of a request: more would hold up other clients
LIKE_WRITES: Final = frozenset({"publish", "spublish", "pfcount"})
ESCAPES: Final = {
    **{byte: f"\\x{byte:02x}" for byte in (*range(0x20), *range(0x7F, 0x100))},
    **{byte: "\\" + letter for byte, letter in zip(b'\\"\n\r\t\a\b', '\\"nrtab', strict=True)},
}


class MonitorPause:
    """The monitors and the pause of one io worker. `follow` is called when `is_on` may have changed."""

    def __init__(
        self, context: CommandContext, scripts: Scripts, store: DatastoreAddress | None, follow: Callable[[], None]
    ) -> None:
        self._store = store
        self._listener: asyncio.Task[None] | None = None
        self._follow = follow
        self._context = context
        self._scripts = scripts
        self._monitors: dict[Session, float] = {}  # and when each began
        self._monitored_until_s = 0.0
        self._paused_until_s = 0.0
        self._pauses_reads = False
        self._unpaused = asyncio.Event()
        context.broadcasts.handlers |= {"monitored": self._on_monitored, "request": self._on_request}
        context.broadcasts.handlers |= {"pause": self._on_pause, "unpause": self.unpause}
        self.handlers: Handlers = {
            "monitor": lambda session, _: Later(self._monitor(session)),
            "client|pause": lambda _, words: Later(self._pause(words)),
            "client|unpause": lambda *_: Later(self._tell("unpause")),
        }

    def tick(self) -> None:
        if self._monitors:
            self._context.broadcasts.ask(OWN_NODE, "monitored")
        elif self._listener is not None:
            self._listener.cancel()
            self._listener = None
        self._follow()

    @property
    def is_on(self) -> bool:
        return self._context.loop.time() < max(self._monitored_until_s, self._paused_until_s)

    async def _tell(self, verb: str, *args: object) -> bytes:
        await self._context.broadcasts.ask(OWN_NODE, verb, *args)
        return OK_LINE

    # ---- monitors

    def show(self, session: Session, row: Command, words: list[bytes]) -> None:
        is_hidden = (row.refusal and row.name != "migrate") or row.name in categories()["admin"] or session.user is None
        if self._context.loop.time() < self._monitored_until_s and not is_hidden:
            line = f"+{time.time():.6f} [{session.database} {session.address}] {_quoted(redacted(row.name, words))}\r\n"
            self._context.broadcasts.ask(OWN_NODE, "request", line.encode())

    def forget(self, session: Session) -> None:
        session.is_monitor = False
        self._monitors.pop(session, None)

    async def _monitor(self, session: Session) -> bytes:
        if session.conn is not None:
            session.is_monitor = True
            self._monitors[session] = time.time()
        if self._store is not None and (self._listener is None or self._listener.done()):
            has_begun = asyncio.Event()
            self._listener = self._context.spawn(self._show_calls(self._store, has_begun))
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(has_begun.wait(), BEGIN_S)
        return await self._tell("monitored")

    async def _show_calls(self, store: DatastoreAddress, has_begun: asyncio.Event) -> None:
        """Show the monitors the commands of all scripts that run in the local datastore, whoever sent them."""
        try:
            async for said in replies_to(request(b"MONITOR"), store, DIALECTS[self._context.config.data_store]):
                has_begun.set()
                for line in filter(OF_SCRIPT.match, said):
                    self._on_request(b"+%b\r\n" % line[:SHOWN_BYTES])
        except (OSError, DatastoreUnreachable) as problem:
            log.warning("MONITOR does not show what scripts call: %s", problem)
        finally:
            has_begun.set()

    def _on_monitored(self) -> None:
        self._monitored_until_s = self._context.loop.time() + MONITORED_S
        self._follow()

    def _on_request(self, line: bytes) -> None:
        # A line from another io worker can arrive after a monitor that began later than the request.
        requested_s = float(line[1 : line.index(b" ")])
        for session, began_s in list(self._monitors.items()):
            if requested_s >= began_s:
                self._context.push(session, line)

    # ---- pauses

    def may_hold(self, session: Session, row: Command, words: list[bytes]) -> bool:
        is_paused = self._context.loop.time() < self._paused_until_s
        return is_paused and (self._pauses_reads or bool(_writes(session, row, words)))

    async def wait(self, session: Session, row: Command, words: list[bytes]) -> None:
        are_reads = [await self._scripts.says_no_writes(one) for one in _writes(session, row, words)]
        if all(are_reads) and not self._pauses_reads:
            return
        session.is_blocked = True
        while self._context.loop.time() < self._paused_until_s:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(self._paused_until_s):
                    await self._unpaused.wait()
        session.is_blocked = False

    def unpause(self) -> None:
        self._paused_until_s = 0.0
        self._unpaused.set()

    async def _pause(self, words: list[bytes]) -> bytes:
        lasts_ms, mode = integer_of(words[2]), b" ".join(words[3:]).lower()
        if mode not in (b"", b"all", b"write"):
            return b"-ERR CLIENT PAUSE mode must be WRITE or ALL\r\n"
        if lasts_ms is None:
            return b"-ERR timeout is not an integer or out of range\r\n"
        if lasts_ms < 0:
            return b"-ERR timeout is negative\r\n"
        return await self._tell("pause", lasts_ms / 1000, mode != b"write")

    def _on_pause(self, lasts_s: float, with_reads: bool) -> None:
        """Start a pause. If one is already active, the later end and the stricter mode apply."""
        now_s = self._context.loop.time()
        self._pauses_reads = with_reads or (self._pauses_reads and now_s < self._paused_until_s)
        self._paused_until_s = max(self._paused_until_s, now_s + lasts_s)
        self._unpaused.clear()
        self._follow()


def _writes(session: Session, row: Command, words: list[bytes]) -> list[list[bytes]]:
    """Return the commands of a request that may write. For EXEC, these come from the queued commands."""
    commands = session.queued.commands if row.name == "exec" and session.queued else [(row, words)]
    return [its_words for one, its_words in commands if one.access == "write" or one.name in LIKE_WRITES]


def _quoted(words: list[bytes]) -> str:
    parts, left = [], SHOWN_BYTES
    for word in words:
        parts.append(f'"{word[:left].decode("latin-1").translate(ESCAPES)}"')
        left -= len(word) + 1
        if left < 0:
            return " ".join((*parts, '"..."'))
    return " ".join(parts)
