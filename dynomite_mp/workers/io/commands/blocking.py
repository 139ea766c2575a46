"""Blocking commands such as BLPOP. Nothing blocks in a datastore: a client retries when its key has changed.

    client --one attempt per shard--> the keys' leaders   if all are empty, the client joins a `Line` for each key
    line   --DYNO:AWAIT key--> a replica, which returns the key's type and notifies this node of the next write
    notification --> the first client in the line tries, then the next, until one finds nothing

An attempt is an ordinary pop, so each element goes to one client. A slow poll finds the changes that came without a
notification: after the loss of that replica, or after a write that bypassed the nodes.

Invariants:
- a client has one attempt in flight at a time, and its wait ends only between two attempts;
- an element that was popped for a client that cannot get it is put back (workers.io.commands.undelivered).
"""

import asyncio
import heapq
import itertools
from collections import OrderedDict
from collections.abc import Awaitable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dynomite_mp.errors import Fate, ProtocolError
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.blocking import BEFORE_REDIS_7_2, FORMS, NOTHING, OF_LOST_GROUP, Blocking, told_of_loss
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.group_claims import has_claim
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import elements_of, error_line, is_error, no_array, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.commands.undelivered import Undelivered
from dynomite_mp.workers.io.path.client_conn import ClientConn
from dynomite_mp.workers.io.path.command_path import Asker
from dynomite_mp.workers.io.path.log_path import LogPath

LOOKS: Final = 50  # keys polled per second; more if a round of all keys would take longer than ROUND_S
ROUND_S: Final = 20
CHAIN_MOST: Final = 16  # keys that are followed when blocked clients move an element from one to the next


@dataclass(slots=True, eq=False)
class Waiter:
    session: Session
    form: Blocking
    reply: asyncio.Future[bytes]
    number: int
    """Its place in the order of arrival."""
    is_trying: bool = False
    instead: bytes | None = None
    """The reply to send unless the attempt in flight finds an element. Empty bytes close the client."""
    passed: list[bytes] = field(default_factory=list)
    """The lines in which this client's turn came during that attempt."""

    def end(self, instead: bytes) -> None:
        self.instead = instead
        if not self.is_trying and not self.reply.done():
            self.reply.set_result(instead)


@dataclass(slots=True)
class Line:
    """The queue of the clients that wait for one key, in order of arrival."""

    key: bytes
    waiters: OrderedDict[Waiter, None] = field(default_factory=OrderedDict)  # a dict is slow to find its first item
    rivals: dict[tuple[bytes, ...], OrderedDict[Waiter, None]] = field(default_factory=dict)
    """The same waiters by Blocking.rivals, so that one attempt that finds nothing ends the turn of a whole group."""
    is_served: bool = False
    is_due: bool = False
    has_changed: bool = False
    is_giving: bool = False
    """The key may hold an element for the waiters. False while the key is only being polled."""
    turns: tuple[int, asyncio.Event] | None = None
    """While the waiters retry after a change: the change's sequence number, and an event for the end of the retries."""
    newcomers: list[asyncio.Future[None]] = field(default_factory=list)
    """New clients, which try after the waiters have had the turns that are due."""

    def add(self, waiter: Waiter) -> None:
        self.waiters[waiter] = None
        self.rivals.setdefault(waiter.form.rivals(self.key), OrderedDict())[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        group = waiter.form.rivals(self.key)
        del self.waiters[waiter], self.rivals[group][waiter]
        if not self.rivals[group]:
            del self.rivals[group]

    def in_turn(self, in_vain: set[tuple[bytes, ...]]) -> Iterator[Waiter]:
        """Yield the waiters in order of arrival, without the groups that the caller adds to `in_vain` meanwhile."""
        last = next(reversed(self.waiters)).number if self.waiters else 0
        due = [(next(iter(members)).number, group) for group, members in self.rivals.items()]
        heapq.heapify(due)
        while due:
            number, group = heapq.heappop(due)
            members = () if group in in_vain else self.rivals.get(group, ())
            waiter = next((one for one in members if one.number >= number), None)
            if waiter is not None and waiter.number <= last:
                heapq.heappush(due, (number + 1 if waiter.number == number else waiter.number, group))
                if waiter.number == number:
                    yield waiter


class BlockedClients:
    """The blocked clients of one io worker."""

    def __init__(self, context: CommandContext, path: LogPath) -> None:
        self._context = context
        self._lines: dict[bytes, Line] = {}  # by the key's internal name; the next to be polled comes first
        path.blocked = self._lines
        self._waiters: dict[int, Waiter] = {}
        self._served: set[int] = set()  # the sessions within a blocking command, whether they wait or try
        self._is_draining = False
        self._undelivered = Undelivered(context)
        self._changes, self._arrivals = itertools.count(), itertools.count()
        context.broadcasts.handlers |= {"changed": partial(self._wake, has_changed=True), "unblock": self._unblock}
        context.broadcasts.handlers["look"] = self.look_again
        self.handlers: Handlers = {name: partial(self._begin, name) for name in FORMS}
        self.handlers["client|unblock"] = lambda _, words: Later(self._unblock_any(words))

    def leave(self, session: Session) -> None:
        session.is_leaving = True
        self.dismiss(session)

    def dismiss(self, session: Session) -> bool:
        """End the wait of a client that is closing. Return whether it is within a blocking command.

        It still gets an element that an attempt in flight finds.
        """
        if session.id in self._waiters:
            self._waiters[session.id].end(b"")
            self._context.command_path.make_way()
        return session.id in self._served

    def drain(self) -> None:
        """Close all blocked clients, as Redis does at shutdown."""
        self._is_draining = True
        for waiter in self._waiters.values():
            waiter.end(b"")

    def look_again(self) -> None:
        for name in list(itertools.islice(self._lines, max(LOOKS, len(self._lines) // ROUND_S))):
            self._lines[name] = self._lines.pop(name)
            self._wake(name)

    # ---- the writer: Redis serves blocked clients within the write, so the writer's next read must see their pops

    def woken(self, writer: object, names: Sequence[bytes]) -> None:
        """`writer` is a client's connection, or the Asker of a task that writes for a client."""
        command_path, names = self._context.command_path, [name for name in names if name in self._lines]
        if not names:
            return
        session = writer.asking if isinstance(writer, Asker) else None
        if isinstance(writer, ClientConn):
            session = command_path.session_of(writer)
        if session is None or session.conn is None or session.is_blocked:
            return
        if session.id not in self._served:  # an attempt that finds nothing must not cause further attempts
            for name in names:
                self._note_write(name)
        if not (chain := [name for name in names if self._served_line(name)]):
            return
        for one in chain:
            for waiter in itertools.islice(self._lines[one].waiters, 1):
                target = named(waiter.session.database, waiter.form.after[0]) if waiter.form.is_move else one
                if target in self._lines and target not in chain and len(chain) < CHAIN_MOST:
                    chain.append(target)
        session.has_woken = tuple(chain)
        command_path.follow(session.conn)

    def _note_write(self, name: bytes) -> None:
        """A write of the key has its reply. That replaces the notification, which a replica that lags sends later."""
        line, service = self._lines.get(name), self._context.command_path.log
        if line and not (line.has_changed or line.turns) and service and service.may_report_late(name):
            self._wake(name, has_changed=True)

    def would_overtake(self, session: Session, row: Command) -> bool:
        """Return whether this read must wait for the blocked clients that the session's last write woke.

        Writes never wait, because a producer would pay a round trip to the leader for each job.
        """
        if not any(map(self._served_line, session.has_woken)) and session.conn is not None:
            session.has_woken = ()
            self._context.command_path.follow(session.conn)
        return bool(session.has_woken) and row.access == "read" and not session.queued

    async def until_served(self, session: Session) -> None:
        names, session.has_woken = session.has_woken, ()
        until_s = self._context.loop.time() + self._context.config.timeout / 1000
        for name in names:
            if line := self._served_line(name):
                line.newcomers.append(self._context.loop.create_future())
                await asyncio.wait(line.newcomers[-1:], timeout=until_s - self._context.loop.time())

    def _served_line(self, name: bytes) -> Line | None:
        line = self._lines.get(name)
        return line if line and line.is_served else None

    # ---- one client

    def _begin(self, name: str, session: Session, words: list[bytes]) -> Verdict:
        try:
            form = FORMS[name](words)
        except ProtocolError as refusal:
            return b"-%b\r\n" % refusal.detail.encode()
        if form is not None:
            return Later(self._serve(session, form), is_prompt=True)
        is_claim = name == "xreadgroup" and has_claim(words) and not self._context.is_alone
        return Later(self._context.at_leader(session, request(*words))) if is_claim else None

    def _attempt(self, session: Session, form: Blocking, *keys: bytes) -> Awaitable[bytes]:
        """Send the command without blocking. With CLAIM it goes as a transaction, which replicates what it claimed."""
        if form.claims_after_ms and not self._context.is_alone:
            return self._context.at_leader(session, request(*form.attempt(*keys)))
        asked = request(*form.attempt(*keys))
        return self._undelivered.attempt(session, form, asked, keys[0])

    async def _serve(self, session: Session, form: Blocking) -> bytes:
        self._served.add(session.id)
        try:
            return await self._try_and_wait(session, form)
        finally:
            self._served.discard(session.id)

    async def _try_and_wait(self, session: Session, form: Blocking) -> bytes:
        for key in form.keys:
            line = self._served_line(named(session.database, key))
            if line and (line.has_changed or line.is_giving):
                line.newcomers.append(self._context.loop.create_future())
                await line.newcomers[-1]
        reply = await (self._read(session, form) if form.ids else self._pop(session, form))
        if reply in NOTHING:
            must_end = session.is_leaving or session.is_closing or self._is_draining
            reply = b"" if must_end else await self._wait(session, form)
        if session.is_leaving and reply and reply not in NOTHING and not is_error(reply):
            reply = await self._put_back(session, form, reply)
        if not reply:
            session.close()
        return reply

    async def _put_back(self, session: Session, form: Blocking, reply: bytes) -> bytes:
        words = form.taking_back(reply)
        if words:
            await self._undelivered.put_back(session, session.database, words)
        return b"" if words else reply

    async def _attempt_all(self, session: Session, form: Blocking) -> bytes:
        """Try all keys in one step, and return the client's reply. Return b"" if the keys must be tried one by one."""
        context, command_path = self._context, self._context.command_path
        if context.compat.keys_in_one_step(form.keys) < 2:
            return b""
        names = [named(session.database, key) for key in form.keys]
        if len(set(map(command_path.group_of, names))) > 1 or context.mixes_local_keys(names):
            return b""
        if form.ids:
            return await self._attempt(session, form, *form.keys)
        if command_path.has_older_nodes:
            return error_line("older_nodes")
        wrapped = context.wrap(names, transactions.PLAIN, [request(*form.of_all_keys())])
        reply = await self._undelivered.attempt(session, form, wrapped, None)
        reply = reply if is_error(reply) else elements_of(reply)[0]
        return b"" if reply.startswith(b"-EXECABORT") else reply  # a full datastore refuses MULTI

    async def _pop(self, session: Session, form: Blocking) -> bytes:
        if reply := await self._attempt_all(session, form):
            return reply
        for key in form.keys:
            found = await self._attempt(session, form, key)
            if found not in NOTHING:
                return found if is_error(found) else form.answer(key, found)
        return no_array(session.protocol)

    async def _read(self, session: Session, form: Blocking) -> bytes:
        """Read all streams once without blocking, and replace each `$` with the current last id of its stream."""
        ends = {
            key: self._context.ask(session, b"XREVRANGE", key, b"+", b"-", b"COUNT", 1)
            for key, places in form.ids.items()
            if b"$" in places and not form.is_of_group
        }
        reply = await self._attempt(session, form, *form.keys)
        for key, end in ends.items():
            if is_error(last := await end):
                return last if reply in NOTHING or reply == error_line("keys_span_nodes") else reply
            newest = b"0" if last in NOTHING else text_of(elements_of(elements_of(last)[0])[0])
            form.ids[key] = [newest if place == b"$" else place for place in form.ids[key]]
        if reply != error_line("keys_span_nodes"):
            return reply
        replies = await asyncio.gather(*(self._attempt(session, form, key) for key in form.ids))
        found = [one for one in replies if one not in NOTHING and not is_error(one)]
        if not found:  # report an error only if that loses no entries
            return next(filter(is_error, replies), replies[0])
        heads, _, streams = zip(*(one.partition(b"\n") for one in found), strict=True)
        return b"%b%d\r\n%b" % (found[0][:1], sum(int(head[1:]) for head in heads), b"".join(streams))

    async def _wait(self, session: Session, form: Blocking) -> bytes:
        loop = self._context.loop
        waiter = self._waiters[session.id] = Waiter(session, form, loop.create_future(), next(self._arrivals))
        timer = loop.call_later(form.timeout_s, waiter.end, no_array(session.protocol)) if form.timeout_s else None
        names = {named(session.database, key): key for key in form.keys}
        for name, key in names.items():
            self._lines.setdefault(name, Line(key)).add(waiter)
            self._wake(name)
        session.is_blocked = True
        try:
            return await waiter.reply
        finally:
            session.is_blocked = False
            del self._waiters[session.id]
            if timer is not None:
                timer.cancel()
            for name in names:
                self._lines[name].remove(waiter)
                if not self._lines[name].waiters:
                    del self._lines[name]

    async def _unblock_any(self, words: list[bytes]) -> bytes:
        how = b" ".join(words[3:]).lower()
        if how not in (b"", b"timeout", b"error"):
            return b"-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR\r\n"
        if (number := integer_of(words[2])) is None:
            return error_line("not_an_integer")
        return b":%d\r\n" % sum(await self._context.broadcasts.ask(OWN_NODE, "unblock", number, how == b"error"))

    def _unblock(self, number: int, with_error: bool) -> bool:
        if waiter := self._waiters.get(number):
            error = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
            waiter.end(error if with_error else no_array(waiter.session.protocol))
        return waiter is not None

    # ---- one line

    def _wake(self, name: bytes, *, has_changed: bool = False) -> None:
        if line := self._lines.get(name):
            line.is_due = True
            line.has_changed |= has_changed
            if not line.is_served:
                line.is_served = True
                self._context.spawn(self._serve_line(name, line))

    async def _serve_line(self, name: bytes, line: Line) -> None:
        try:
            while line.is_due:
                has_changed, line.has_changed, line.is_due = line.has_changed, False, False
                earlier, line.newcomers = line.newcomers, []
                line.is_giving = has_changed
                if has_changed:
                    await self._follow_change(name, line)
                if any(not waiter.reply.done() for waiter in line.waiters):
                    kind = await self._look(name)
                    line.is_giving = kind != b"none"
                    await self._take_turns(name, line, kind)
                _let_in(earlier)
        finally:
            line.is_served = False
            _let_in(line.newcomers)

    async def _follow_change(self, name: bytes, line: Line) -> None:
        """Serve a changed key after the earlier changes of its first waiter's other keys, as one Redis would."""
        _, ended = line.turns = next(self._changes), asyncio.Event()
        try:
            for first in list(itertools.islice(line.waiters, 1)):
                for key in first.form.keys:
                    other = self._lines.get(named(first.session.database, key))
                    if other and other.turns and other.turns[0] < line.turns[0]:
                        await other.turns[1].wait()
            await self._take_turns(name, line, None)
        finally:
            line.turns = None
            ended.set()

    async def _look(self, name: bytes) -> bytes | None:
        """Return the key's type, or None after an error, and ask for a notification of the key's next write."""
        if self._context.command_path.has_older_nodes:  # they send no notifications: only the poll works
            asked = request(b"TYPE", name)
        else:
            asked = request(b"DYNO:AWAIT", name, self._context.broadcasts.place)
        kind = await self._context.send(None, asked)
        return None if is_error(kind) else kind[1:-2]

    async def _take_turns(self, name: bytes, line: Line, kind: bytes | None) -> None:
        in_vain: set[tuple[bytes, ...]] = set()
        for waiter in line.in_turn(in_vain):
            form = waiter.form
            if waiter.reply.done():
                continue
            if waiter.is_trying:
                waiter.passed.append(name)
            elif not (kind in (None, form.kind) or form.is_of_group) or not await self._try(waiter, line.key, kind):
                in_vain.add(form.rivals(line.key))

    async def _would_rerun(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether the datastore would now run the whole command again, and so report another key's error."""
        context, session, form = self._context, waiter.session, waiter.form
        if BEFORE_REDIS_7_2.search(await context.ask_datastore(session, b"INFO", b"server")):
            return False
        if form.ids and not form.is_of_group:  # a poll also finds streams without new entries
            found = await self._attempt(session, form, key)
            return found not in NOTHING and not is_error(found)
        return await context.ask(session, b"TYPE", key) == b"+%b\r\n" % form.kind

    async def _try(self, waiter: Waiter, key: bytes, kind: bytes | None) -> bool:
        """Make one attempt for a waiter, and return whether it produced the waiter's reply."""
        waiter.is_trying = True
        of_any = await self._attempt_all(waiter.session, waiter.form)
        if of_any.startswith(OF_LOST_GROUP):
            of_any = of_any if await self._would_rerun(waiter, key) else b""
        found = of_any or await self._attempt(waiter.session, waiter.form, key)
        if waiter.form.is_of_group and found.startswith(OF_LOST_GROUP):
            server = await self._context.ask_datastore(waiter.session, b"INFO", b"server")
            found = told_of_loss(found, server, await self._context.ask(waiter.session, b"TYPE", key))
        waiter.is_trying = False
        while waiter.passed:
            self._wake(waiter.passed.pop())
        # A client keeps waiting on a key of the wrong type. For a move, the error may be about the target, if a poll
        # has shown that the source is a list.
        is_of_other_kind = found.startswith(b"-WRONGTYPE") and not (
            of_any or waiter.form.is_of_group or (waiter.form.is_move and kind)
        )
        if found in NOTHING or is_of_other_kind or fate(found) & (Fate.UNDONE | Fate.AWAY):
            if waiter.instead is not None:
                waiter.end(waiter.instead)
            return False
        if waiter.form.is_move:
            self._note_write(named(waiter.session.database, waiter.form.after[0]))
        waiter.end(found if of_any or is_error(found) else waiter.form.answer(key, found))
        return True


def _let_in(newcomers: list[asyncio.Future[None]]) -> None:
    for newcomer in newcomers:
        if not newcomer.done():
            newcomer.set_result(None)
    newcomers.clear()
