"""SLOWLOG: that of the own datastore, which knows how long a command has run, with the clients, which it does not know.

    the datastore stands still --> who waits for what --> its newest entries, behind these: whose they are

A threshold of 0 asks for all that clients send. The datastore sees other commands than these, so the node keeps that
log itself, with the time that each has taken here.
Invariant: the node's entries are older than the datastore's, whose log is emptied when the node ends its own.
"""

import asyncio
import itertools
import time
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from typing import Any, Final

from dynomite_mp.proto.dnode.questions import OWN_NODE
from dynomite_mp.proto.redis.commands import Command
from dynomite_mp.proto.redis.replies import array_of, elements_of, encode_reply, is_error, text_of
from dynomite_mp.proto.redis.requests import integer_of, request
from dynomite_mp.proto.redis.shown_words import redacted, shortened
from dynomite_mp.proto.redis.units import words_of
from dynomite_mp.workers.io.commands.connection import Session
from dynomite_mp.workers.io.commands.reach import Handlers, Later, Reach

THRESHOLD, LENGTH = b"slowlog-log-slower-than", b"slowlog-max-len"
LOOKED_AT: Final = 16  # entries, after one standstill
SENDERS_MOST: Final = 4096
SHOWN: Final = 10  # unless the client says how many

Sender = tuple[bytes, bytes]
"""Address and name."""
Entry = list[Any]
"""Nanoseconds since 1970, microseconds that it took, words, address, name."""


class SlowLog:
    """Of one io worker; `follow` is called when `logs_all` has changed."""

    def __init__(self, reach: Reach, follow: Callable[[], None]) -> None:
        self.logs_all = False
        self._reach = reach
        self._follow = follow
        self._look: asyncio.Task[None] | None = None
        self._senders: OrderedDict[bytes, Sender] = OrderedDict()  # by number and time of the datastore's entry
        self._entries: deque[Entry] = deque(maxlen=128)
        reach.hearing.handlers |= {"slow_log": self._own, "empty_slow_log": lambda: self._entries.clear()}
        self.handlers: Handlers = {
            "slowlog|get": lambda session, words: Later(self._get(session, words)),
            "slowlog|len": lambda session, words: Later(self._count(session, words)),
            "slowlog|reset": lambda session, words: Later(self._reset(session, words)),
        }

    # ---- whose the datastore's entries are

    def on_slow(self) -> None:
        if self._look is None or self._look.done():
            owed = self._reach.conversations.unanswered()
            asked = [(one, _sender(session)) for one, session, _ in owed if session and one.startswith(b"*")]
            self._look = self._reach.spawn(self._find_senders(asked, int(time.time())))

    async def _find_senders(self, asked: list[tuple[bytes, Sender]], since_s: int) -> None:
        reply = await self._reach.send(None, request(b"SLOWLOG", b"GET", LOOKED_AT))
        waiting: dict[bytes, list[Sender]] = {}
        for one, sender in asked:
            waiting.setdefault(request(*shortened(words_of(one))), []).append(sender)
        for entry in () if is_error(reply) else elements_of(reply):
            number, ended, _, words, *_ = elements_of(entry)
            if int(ended[1:]) >= since_s and number + ended not in self._senders and waiting.get(words):
                self._senders[number + ended] = waiting[words].pop()
        while len(self._senders) > SENDERS_MOST:
            self._senders.popitem(last=False)

    # ---- all that clients send

    def configured(self, settings: dict[bytes, bytes]) -> None:
        """Of the datastore."""
        if LENGTH in settings:
            self._entries = deque(self._entries, int(settings[LENGTH]))
        if THRESHOLD in settings and self.logs_all != (int(settings[THRESHOLD]) == 0):
            self.logs_all = not self.logs_all
            self._follow()
            if self.logs_all:
                self._reach.spawn(self._read_length())
            else:
                self._reach.send(None, request(b"SLOWLOG", b"RESET"))

    async def _read_length(self) -> None:
        reply = await self._reach.send(None, request(b"CONFIG", b"GET", LENGTH))
        if not is_error(reply) and (found := elements_of(reply)):
            self.configured({LENGTH: text_of(found[1])})

    async def timed(self, session: Session, row: Command, words: list[bytes], reply: Awaitable[bytes]) -> bytes:
        """A transaction is logged as its commands, each with the time of all, and beforehand: one may empty the log."""
        begun_ns, queued = time.monotonic_ns(), session.queued
        is_unit = queued is not None and row.name == "exec" and not queued.is_spoilt
        entries = [self._add(session, *command) for command in queued.commands] if queued and is_unit else []
        found = await reply
        if self.logs_all and queued is None:
            entries = [self._add(session, row, words)]
        for entry in entries:
            entry[1] = (time.monotonic_ns() - begun_ns) // 1000
        return found

    def _add(self, session: Session, row: Command, words: list[bytes]) -> Entry:
        entry = [time.time_ns(), 0, shortened(redacted(row.name, words)), *_sender(session)]
        self._entries.append(entry)
        return entry

    # ---- what clients ask

    def _own(self) -> tuple[dict[bytes, Sender], list[Entry]]:
        return dict(self._senders), list(self._entries)

    async def _all(self, newest: bytes) -> list[bytes]:
        """The entries of the node, the newest first, with those that its datastore has given."""
        if self._look is not None:
            await asyncio.shield(self._look)
        workers = await self._reach.hearing.ask(OWN_NODE, "slow_log")
        senders = {name: sender for own, _ in workers for name, sender in own.items()}
        found = []
        for parts in map(elements_of, [] if self.logs_all else elements_of(newest)):
            if sender := senders.get(parts[0] + parts[1]):
                parts[4:6] = (encode_reply(word, 2) for word in sender)
            found.append(array_of(parts))
        own = sorted(itertools.chain.from_iterable(entries for _, entries in workers), reverse=True)
        room = max((self._entries.maxlen or 0) - len(found), 0)
        return found + [encode_reply([at_ns // 1000, at_ns // 10**9, *rest], 2) for at_ns, *rest in own[:room]]

    async def _get(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self._reach.ask(session, *words)
        if is_error(reply):
            return reply
        count = integer_of(words[2]) if len(words) > 2 else SHOWN
        return array_of((await self._all(reply))[: None if count == -1 else count])

    async def _count(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self._reach.ask(session, *words)
        if is_error(reply):
            return reply
        own = sum(len(entries) for _, entries in await self._reach.hearing.ask(OWN_NODE, "slow_log"))
        count = 0 if self.logs_all else int(reply[1:])
        return b":%d\r\n" % max(count, min(count + own, self._entries.maxlen or 0))

    async def _reset(self, session: Session, words: list[bytes]) -> bytes:
        await self._reach.hearing.ask(OWN_NODE, "empty_slow_log")
        return await self._reach.ask(session, *words)


def _sender(session: Session) -> Sender:
    return session.address.encode(), session.name
