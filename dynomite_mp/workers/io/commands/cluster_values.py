"""Values that a client sets at one node and every datastore needs: function libraries and keyspace event flags.

    tell(name, value) --broadcast--> every io worker: the last value of each name wins
    periodically: a worker offers its timestamps --> workers with older values, or none, get the new ones

A node that was down or joins later therefore has the values within OFFER_TICKS seconds. They are kept in memory, in
addition to the datastores' own copies. Nothing is sent until a value has been set.
"""

import time
from collections.abc import Callable, Mapping
from typing import Final

from dynomite_mp.protocol.dnode.questions import ALL_NODES
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

OFFER_TICKS: Final = 3

Entry = tuple[int, bytes]


class ClusterValues:
    """The values of one subject.

    The first io worker of each node calls `apply(name, value)` for each new value. An empty value deletes the name.
    """

    def __init__(self, context: CommandContext, subject: str, apply: Callable[[bytes, bytes], object]) -> None:
        self._context = context
        self._subject = subject
        self._apply = apply
        self._entries: dict[bytes, Entry] = {}
        self._ticks = 0
        context.broadcasts.handlers |= {subject: self._take, f"{subject}?": self._wanted}

    @property
    def values(self) -> dict[bytes, bytes]:
        return {name: value for name, (_, value) in self._entries.items() if value}

    async def tell(
        self, values: Mapping[bytes, bytes], session: Session | None = None, *, is_found: bool = False
    ) -> None:
        """Broadcast values. With `is_found` they come from the local datastore, and lose to any set by a client."""
        newest = 0 if is_found else max([time.time_ns(), *(told + 1 for told, _ in self._entries.values())])
        if values:
            entries = {name: (newest, value) for name, value in values.items()}
            await self._context.broadcasts.ask(self._context.whom_to_tell(session), self._subject, entries)

    def tick(self) -> None:
        self._ticks += 1
        if self._entries and self._ticks % OFFER_TICKS == 0:
            self._context.spawn(self._offer())

    async def _offer(self) -> None:
        times = {name: told for name, (told, _) in self._entries.items()}
        wanted = await self._context.broadcasts.ask(ALL_NODES, f"{self._subject}?", times)
        if entries := {name: self._entries[name] for names in wanted for name in names}:
            await self._context.broadcasts.ask(ALL_NODES, self._subject, entries)

    def _wanted(self, times: Mapping[bytes, int]) -> list[bytes]:
        return [name for name, told in times.items() if name not in self._entries or self._entries[name][0] < told]

    def _take(self, entries: Mapping[bytes, Entry]) -> None:
        for name, (told, value) in entries.items():
            if (told, value) > self._entries.get(name, (-1, b"")):
                self._entries[name] = told, value
                if self._context.conversations.is_first_worker:
                    self._apply(name, value)
