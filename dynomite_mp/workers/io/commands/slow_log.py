"""SLOWLOG: the local datastore's log, which has the execution times, with the real clients filled in.

With the replication log, datacenter_slow_log adds the entries of the other nodes.

    the datastore stalls --> the waiting requests and their clients are recorded --> entries match by arguments and time

A threshold of 0 asks for every command that clients send. The datastore sees different commands, so the node then keeps
the log itself, with the time that each command took at the node.

Invariant: the node's entries are older than the datastore's, because the datastore's log is reset when the node stops
logging.
"""

import asyncio
import itertools
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from dynomite_mp.config.datastore_lines import value_of
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis import slow_entries
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.replies import array_of, elements_of, encode_reply, is_error, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.protocol.redis.shown_words import redacted, shortened
from dynomite_mp.protocol.redis.transactions import words_of
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.datacenter_slow_log import DatacenterSlowLog
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.path.log_path import LogPath
from dynomite_mp.workers.io.service_watch import ServiceWatch

THRESHOLD, LENGTH = b"slowlog-log-slower-than", b"slowlog-max-len"
STALL_S: Final = 0.04  # a shorter stall is never noticed
WAITED_MOST: Final = 16_384
ENTRIES_MOST: Final = 128  # of each datastore
PERIODS_MOST: Final = 1024
SHOWN: Final = 10  # unless the client says how many

Sender = tuple[bytes, bytes]
"""A client's address and name."""
Logged = tuple[bytes, int, float]
"""A datastore's entry: the arguments, the second in which the command ended, and its duration in seconds."""
Entry = list[Any]
"""The node's entry: nanoseconds since 1970, duration in microseconds, arguments, client address, client name."""


class _Waiter(NamedTuple):
    at_s: float
    sender: Sender


class SlowLog:
    """The slow log of one io worker. `follow` is called when `logs_all` has changed."""

    def __init__(
        self, context: CommandContext, log_path: LogPath, watch: ServiceWatch, follow: Callable[[], None]
    ) -> None:
        self.logs_all = False
        self._context = context
        self._follow = follow
        self._watch = watch
        self._leaders: list[tuple[str, int]] = []  # of this node's shards, with their epochs; empty if it leads one
        self._leaders_seen_s = 0.0
        self._following: deque[tuple[float, float]] = deque(maxlen=PERIODS_MOST)  # the last one may have no end
        self._slow_s = 0.0
        self._waited: deque[tuple[int, float, Sender]] = deque(maxlen=WAITED_MOST)  # hash of the arguments, time
        self._entries: deque[Entry] = deque(maxlen=128)
        self._datacenter = DatacenterSlowLog(context, log_path, self._read_datastore)
        context.broadcasts.handlers |= {"slow_log": self._own, "empty_slow_log": lambda: self._entries.clear()}
        self.handlers: Handlers = {
            "slowlog|get": lambda session, words: Later(self._get(session, words)),
            "slowlog|len": lambda session, words: Later(self._count(session, words)),
            "slowlog|reset": lambda session, words: Later(self._reset(session, words)),
        }
        lines = {name: value_of(context.config.datastore_config, name.decode()) for name in (THRESHOLD, LENGTH)}
        if lines[THRESHOLD] == "0":  # `follow` works only once the dispatcher is complete
            settings = {name: value.encode() for name, value in lines.items() if value.isdecimal()}
            context.loop.call_soon(self.configured, settings)

    def tick(self) -> None:
        self._datacenter.tick()
        self._note_role()

    def _note_role(self) -> None:
        """Record when this node only follows. If the epochs are the same at two times, it has not led in between."""
        outlook, now_s = self._watch.outlook, time.time()
        leaders = [(shard.leader, shard.epoch) for shard in outlook.shards]
        leaders = [] if any(leader == outlook.me for leader, _ in leaders) else leaders
        if self._leaders and leaders != self._leaders:
            since_s, _ = self._following[-1]
            self._following[-1] = since_s, self._leaders_seen_s
        if leaders and leaders != self._leaders:
            self._following.append((now_s, math.inf))
        self._leaders, self._leaders_seen_s = leaders, now_s

    def on_new_datastore(self) -> None:
        if self._context.command_path.is_logged:
            self._context.spawn(self._read_threshold())

    async def _read_threshold(self) -> None:
        reply = await self._context.send(None, request(b"CONFIG", b"GET", THRESHOLD))
        if not is_error(reply) and (found := elements_of(reply)):
            self._datacenter.set_threshold(max(int(text_of(found[1])), 1) if text_of(found[1]).isdigit() else -1)

    # ---- matching the datastore's entries to clients

    def on_slow(self) -> None:
        """Record the waiting requests at the start of a stall. Called every few milliseconds while it lasts."""
        before_s, self._slow_s = self._slow_s, self._context.loop.time()
        if self._slow_s - before_s > STALL_S:
            for asked, session, _ in self._context.command_path.unanswered():
                if session and asked.startswith(b"*"):
                    self._waited.append((hash(request(*shortened(words_of(asked)))), time.time(), _sender(session)))

    def _senders(self, logged: list[Logged]) -> list[Sender | None]:
        """Return the client of each entry, newest first. The datastore's times are in whole seconds."""
        waited: dict[int, list[_Waiter]] = {hash(words): [] for words, _, _ in logged}
        for name, at_s, sender in self._waited:
            if name in waited:
                waited[name].append(_Waiter(at_s, sender))
        found: list[Sender | None] = []
        for words, ended_s, took_s in logged:
            same = waited[hash(words)]
            while same and same[-1].at_s > ended_s + 1:
                same.pop()
            is_seen = same and took_s >= STALL_S and same[-1].at_s >= ended_s - took_s
            found.append(same.pop().sender if is_seen else None)
        return found

    # ---- logging every command at the node

    def configured(self, settings: dict[bytes, bytes]) -> None:
        """Follow the slow log settings that the datastore has accepted."""
        if LENGTH in settings:
            self._entries = deque(self._entries, int(settings[LENGTH]))
        if THRESHOLD in settings:
            self._datacenter.set_threshold(int(settings[THRESHOLD]))
        if THRESHOLD in settings and self.logs_all != (int(settings[THRESHOLD]) == 0):
            self.logs_all = not self.logs_all
            self._follow()
            if self.logs_all:
                self._context.spawn(self._read_length())
            else:
                self._context.send(None, request(b"SLOWLOG", b"RESET"))

    async def _read_length(self) -> None:
        reply = await self._context.send(None, request(b"CONFIG", b"GET", LENGTH))
        if not is_error(reply) and (found := elements_of(reply)):
            self.configured({LENGTH: text_of(found[1])})

    async def timed(self, session: Session, row: Command, words: list[bytes], reply: Awaitable[bytes]) -> bytes:
        """Await a reply, and log the command with its duration.

        A transaction is logged as its commands, each with the total time. They are logged first, because one of them
        may reset the log.
        """
        begun_ns, queued = time.monotonic_ns(), session.queued
        is_transaction = queued is not None and row.name == "exec" and not queued.is_spoilt
        entries = [self._add(session, *command) for command in queued.commands] if queued and is_transaction else []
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

    # ---- the SLOWLOG commands

    def _own(self, logged: list[Logged]) -> tuple[list[Sender | None], list[Entry]]:
        return self._senders(logged), list(self._entries)

    async def _all(self, newest: bytes) -> list[bytes]:
        """Merge the datastore's entries in `newest` with the node's own, newest first."""
        entries = [] if self.logs_all else [elements_of(entry) for entry in elements_of(newest)]
        logged = [(words, int(ended[1:]), int(took[1:]) / 1e6) for _, ended, took, words, *_ in entries]
        workers = await self._context.broadcasts.ask(OWN_NODE, "slow_log", logged)
        for senders, _ in workers:
            for parts, sender in zip(entries, senders, strict=True):
                if sender:
                    parts[4:6] = (encode_reply(word, 2) for word in sender)
        found = [array_of(parts) for parts in entries]
        own = sorted(itertools.chain.from_iterable(entries for _, entries in workers), reverse=True)
        room = max((self._entries.maxlen or 0) - len(found), 0)
        return found + [encode_reply([at_ns // 1000, at_ns // 10**9, *rest], 2) for at_ns, *rest in own[:room]]

    @property
    def _covers_datacenter(self) -> bool:
        return self._context.command_path.is_logged and not self.logs_all

    async def _read_datastore(self, *, with_own: bool = False) -> list[slow_entries.Logged]:
        reply = await self._context.send(None, request(b"SLOWLOG", b"GET", ENTRIES_MOST))
        found = [] if is_error(reply) else await self._all(reply)
        count = 0 if is_error(reply) else len(elements_of(reply))
        self._note_role()
        of_datastore = slow_entries.without_effects(map(_parsed, found[:count]), self._following)
        return of_datastore + list(map(_parsed, found[count:] if with_own else ()))

    async def _of_datacenter(self) -> list[slow_entries.Logged]:
        _, own = await asyncio.gather(self._read_length(), self._read_datastore(with_own=True))
        return (await self._datacenter.entries(own))[: self._entries.maxlen]

    async def _get(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self._context.ask_datastore(session, *words)
        if is_error(reply):
            return reply
        count = integer_of(words[2]) if len(words) > 2 else SHOWN
        if self._covers_datacenter:
            return encode_reply((await self._of_datacenter())[: None if count == -1 else count], 2)
        return array_of((await self._all(reply))[: None if count == -1 else count])

    async def _count(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self._context.ask_datastore(session, *words)
        if is_error(reply):
            return reply
        if self._covers_datacenter:
            return b":%d\r\n" % len(await self._of_datacenter())
        own = sum(len(entries) for _, entries in await self._context.broadcasts.ask(OWN_NODE, "slow_log", []))
        count = 0 if self.logs_all else int(reply[1:])
        return b":%d\r\n" % max(count, min(count + own, self._entries.maxlen or 0))

    async def _reset(self, session: Session, words: list[bytes]) -> bytes:
        await self._context.broadcasts.ask(OWN_NODE, "empty_slow_log")
        if self._context.command_path.is_logged:
            await self._datacenter.reset()
        return await self._context.ask_datastore(session, *words)


def _parsed(entry: bytes) -> slow_entries.Logged:
    number, at_s, took_us, words, *sender = elements_of(entry)
    numbers = int(number[1:]), int(at_s[1:]), int(took_us[1:])
    return slow_entries.Logged(*numbers, [text_of(word) for word in elements_of(words)], *map(text_of, sender[:2]))


def _sender(session: Session) -> Sender:
    return session.address.encode(), session.name
