"""SLOWLOG with the replication log: the slow logs of all datastores of the datacenter, with the clients' own commands.

    SLOWLOG GET --> every node reads its datastore's log, and sends it here --> merged, without the replicas' copies
                --> every node looks for those entries among its late requests (protocol.redis.slow_entries)

Only the first io worker of a node talks to the log, so it does not know the clients of the other io workers.
"""

import asyncio
import itertools
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER
from dynomite_mp.protocol.redis import slow_entries
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.slow_entries import Late, Logged
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.path.log_path import LogPath

DEFAULT_THRESHOLD_US: Final = 10_000
LATE_MOST: Final = 8192
LATE_PER_S: Final = 512  # on an overloaded node every request is late
COMMANDS_MOST: Final = 64  # of one transaction
READ_S: Final = 1.5


class DatacenterSlowLog:
    """`own_entries` returns the entries of this node's datastore."""

    def __init__(
        self, context: CommandContext, log_path: LogPath, own_entries: Callable[[], Awaitable[list[Logged]]]
    ) -> None:
        self._context = context
        self._log_path = log_path
        self._own_entries = own_entries
        self._late: deque[Late] = deque(maxlen=LATE_MOST)
        self._numbers = itertools.count(time.time_ns())  # differs between io workers
        self._awaited: dict[int, asyncio.Queue[tuple[str, list[Logged]]]] = {}
        log_path.on_late = self._note_late
        self.set_threshold(DEFAULT_THRESHOLD_US)
        self.tick()
        context.broadcasts.handlers |= {
            "read_slow_log": self._begin_reading,
            "slow_entries": self._receive,
            "slow_requests": lambda rows: slow_entries.matches([Logged(*row) for row in rows], self._late) or None,
            "reset_slow_log": self._reset,
        }

    def set_threshold(self, threshold_us: int) -> None:
        self._log_path.late_ns = threshold_us * 1000 if threshold_us > 0 else 2**64 - 1

    def tick(self) -> None:
        self._log_path.late_left = LATE_PER_S

    async def entries(self, own: list[Logged]) -> list[Logged]:
        """Return this node's entries and those of the others, newest first. An unreachable node is left out."""
        logs = await self._other_logs() | {self._context.broadcasts.place: own}
        merged = slow_entries.without_copies([logs[place] for place in sorted(logs)])
        answers = await self._context.broadcasts.ask(OWN_DATACENTER, "slow_requests", merged) if merged else []
        found = []
        for place, entry in enumerate(merged):
            if sent := next((Late(*answer[place]) for answer in answers if answer[place]), None):
                found.append(entry._replace(words=sent.words, address=sent.address, name=sent.name))
            else:
                found.append(entry._replace(words=slow_entries.unwrapped(entry.words)))
        return found

    async def reset(self) -> None:
        await self._context.broadcasts.ask(OWN_DATACENTER, "reset_slow_log")

    def _note_late(self, asked: bytes, source: object, took_ns: int) -> None:
        if (service := self._context.command_path.log) is not None:
            service.note_large(len(asked))  # parsing copies the request
        session = self._context.command_path.session_behind(source)
        sender = (session.address.encode(), session.name) if session else (b"", b"")
        commands = slow_entries.commands_in(asked, session.script_calls if session else {})
        for words in itertools.islice(commands, COMMANDS_MOST):
            self._late.append(Late(time.time(), took_ns // 1000, words, *sender))

    async def _other_logs(self) -> dict[str, list[Logged]]:
        number, broadcasts = next(self._numbers), self._context.broadcasts
        queue = self._awaited[number] = asyncio.Queue()
        logs: dict[str, list[Logged]] = {}
        try:
            readers = await broadcasts.ask(OWN_DATACENTER, "read_slow_log", broadcasts.place, number)
            async with asyncio.timeout(READ_S):
                while len(logs) < len(readers):
                    place, entries = await queue.get()
                    logs[place] = entries
        except TimeoutError:  # a datastore is still busy with a slow command
            return logs
        finally:
            del self._awaited[number]
        return logs

    def _begin_reading(self, asker: str, number: int) -> bool | None:
        """A broadcast is answered at once, so the entries follow in a broadcast of their own."""
        broadcasts = self._context.broadcasts
        if asker == broadcasts.place or not self._context.command_path.is_first_worker:
            return None

        async def read() -> None:
            await broadcasts.ask(asker, "slow_entries", number, broadcasts.place, await self._own_entries())

        self._context.spawn(read())
        return True

    def _receive(self, number: int, place: str, rows: Sequence[Sequence[Any]]) -> None:
        if number in self._awaited:
            self._awaited[number].put_nowait((place, [Logged(*row) for row in rows]))

    def _reset(self) -> None:
        self._late.clear()
        if self._context.command_path.is_first_worker:
            self._context.send(None, request(b"SLOWLOG", b"RESET"))
