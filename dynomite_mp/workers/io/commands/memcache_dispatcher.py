"""Dispatches the memcached requests that do not simply go to a key's owner: stats, flush_all, quit, a very long gat.

This is the memcached counterpart of dispatcher.py. A datastore executes flush_all at once, but one that is down misses
it, and writes in flight could arrive after it. If either can happen, flush_all first deletes the keys one by one. Those
deletions are ordinary writes, which no replica misses. With the replication log, flush_all is an entry in the log of
every shard, and a flush_all with a delay is an item in the log until then (datastore.memcached.delayed_flush).
"""

import asyncio
import base64
import logging
import re
import secrets
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from statistics import median_low
from typing import Any, Final

from dynomite_mp import __version__
from dynomite_mp.config.reading import Config
from dynomite_mp.datastore.memcached.delayed_flush import (
    EARLY_MS,
    KEY,
    RELATIVE_MOST_MS,
    DelayedFlush,
    DelayedFlushItem,
)
from dynomite_mp.datastore.memcached.store import MemcacheStore
from dynomite_mp.datastore.memcached.transactions import ITEMS_PER_SHARD
from dynomite_mp.datastore.memcached.writes import FLUSH
from dynomite_mp.enums import Consistency
from dynomite_mp.errors import WIRE_ERRORS_BY_CODE
from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER, OWN_NODE
from dynomite_mp.protocol.log.messages import AT_ANY, AT_EVERY_DATACENTER, AT_MAJORITY, RemoteStatus, known
from dynomite_mp.protocol.memcache.cas_ids import MARKS, CasIds
from dynomite_mp.protocol.redis.replies import elements_of, error_line, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.shards import datacenter_of
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands import audit
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later, Verdict
from dynomite_mp.workers.io.commands.outbox_barrier import drain_outboxes, serve_outboxes
from dynomite_mp.workers.io.commands.sessions import Session, Sessions
from dynomite_mp.workers.io.commands.unlogged_flush import UnloggedFlush
from dynomite_mp.workers.io.commands.wait import Wait
from dynomite_mp.workers.io.log.service import LogService
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts

log = logging.getLogger("dynomite_mp.io")

OK, END = b"OK\r\n", b"END\r\n"
KEYS_A_LINE: Final = 7  # of maximum length; a longer line may close the datastore's connection
ARRIVAL_S, FLUSH_S, LOOK_S = 0.2, 2.0, 0.005
PAGE_S: Final = 600.0  # the first page waits for a datastore to list all its keys
LEVELS: Final = {Consistency.DC_ONE: AT_ANY, Consistency.DC_EACH_SAFE_QUORUM: AT_EVERY_DATACENTER}
FLUSHES_KEPT: Final = 1024
WATCHED_MS, RETRY_S = 2000, 1.0  # the first is longer than a tick


class MemcacheDispatcher:
    """The memcached dispatcher of one io worker. It registers itself with the path."""

    def __init__(
        self,
        path: RequestPath,
        _sessions: Sessions,
        broadcasts: Broadcasts,
        config: Config,
        _store: DatastoreAddress | None,
    ) -> None:
        self.context = context = CommandContext(path.command_path, broadcasts, config)
        self._ids = path.forms.ids = CasIds(_mark())
        self._replicas = Wait(context)  # reports which nodes lag
        self._flushes: dict[int, asyncio.Future[bytes]] = {}
        self._serials: dict[int, int] = {}  # for each flush, the last overwrite that this node had acknowledged
        self._flushed: dict[int, set[str]] = {}  # for each flush, the shards that have carried it out
        self._due: DelayedFlush | None = None  # the last one for which a task was started, until that ends
        self._unlogged = UnloggedFlush(context)
        self._service: LogService | None = None
        self._log_path, self._answers = path.log, path.answers
        broadcasts.handlers |= {
            "flush": self._flush_here,
            "flush_shards": self._flush_shards,
            "flush_far_shards": self._flush_remote_shards,
            "has_older_peers": self._has_older_peers,
            "watch_delayed_flush": self._watch_delayed_flush,
            "time_in": self._time_in,
            "is_logged": self._is_logged,
            "count_clients": lambda: path.clients,
        }
        self._handlers: Handlers = {
            "mc:say": lambda _, words: words[1],
            "mc:echoing": lambda session, words: Later(self._with_key(session, words[1:])),
            "mc:quit": _quit,
            "mc:stats": lambda session, words: Later(self._statistics(session, words[1:])),
            "mc:flush_all": lambda session, words: Later(self._flush(session, int(words[1]))),
            "mc:gat.long": lambda session, words: Later(self._in_lines(session, words[1], words[2:-1], words[-1])),
        }
        path.command_path.dispatcher = self

    def set_member(self, is_member: bool) -> None:
        self.context.is_member = is_member

    def serve_log(self, service: LogService) -> None:
        self._service = service
        serve_outboxes(self.context, service)

    def attend(self, session: Session, _command_id: int, words: list[bytes]) -> Verdict:
        return self._handlers[words[0].decode()](session, words)

    def attend_unknown(self, _session: Session, _words: list[bytes], refusal: bytes) -> Verdict:
        return refusal

    def start(self, task: Coroutine[Any, Any, bytes], give: Callable[[bytes], None]) -> None:
        self.context.start(task, give)

    def on_new_datastore(self) -> None:
        self._ids.mark = _mark()
        self._unlogged.on_new_datastore()

    def tick(self) -> None:
        self._watch_delayed_flush()
        self._unlogged.tick()
        for kept in (self._flushes, self._serials, self._flushed):
            for number in list(kept)[:-FLUSHES_KEPT]:
                del kept[number]

    def on_slow_store(self) -> None:
        """Do nothing: no command keeps memcached busy for long."""

    def drain(self) -> None:
        self._replicas.drain()

    async def _with_key(self, session: Session, words: list[bytes]) -> bytes:
        line, end, data = (await self.context.ask(session, *words)).partition(b"\r\n")
        is_code = len(line.partition(b" ")[0]) == len(b"HD")
        return line + b" k%b b" % base64.b64encode(words[1]) * is_code + end + data

    async def _in_lines(self, session: Session, name: bytes, keys: list[bytes], expiry: bytes) -> bytes:
        lines = (keys[at : at + KEYS_A_LINE] for at in range(0, len(keys), KEYS_A_LINE))
        replies = await asyncio.gather(*(self.context.ask(session, b"mc:" + name, *some, expiry) for some in lines))
        return b"".join(reply.removesuffix(END) for reply in replies if reply.endswith(END)) + END

    async def _statistics(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self.context.ask(session, b"mc:local", b" ".join((b"stats", *words)) + b"\r\n")
        if words or not reply.endswith(END):
            return reply
        clients = sum(await self.context.broadcasts.ask(OWN_NODE, "count_clients"))
        config = self.context.config
        own = {
            "version": __version__,
            "datacenter": config.datacenter,
            "rack": config.rack,
            "nodes": self.context.nodes,
        }
        lines = "".join(f"STAT dynomite_{name} {value}\r\n" for name, value in own.items()).encode()
        hidden = ITEMS_PER_SHARD * self.context.positions + bool(self._delayed_flush())
        reply = re.sub(rb"(?<=STAT curr_items )\d+", lambda found: b"%d" % max(int(found[0]) - hidden, 0), reply)
        return re.sub(rb"(?<=STAT curr_connections )\d+", b"%d" % clients, reply).removesuffix(END) + lines + END

    # ---- flush_all

    async def _flush(self, session: Session, delay_s: int) -> bytes:
        context = self.context
        audit.write(session, "flush_all", [b"flush_all", b"%d" % delay_s])
        if context.has_objection():
            return error_line("other_placement")
        if context.successors:
            session.is_closing = True  # it may have sent noreply
            return error_line("no_member")
        if context.is_alone:
            return await self._flush_alone(session, delay_s)
        if context.command_path.is_logged and not delay_s:
            number = secrets.randbits(63)
            await drain_outboxes(context)  # a leader drops an earlier set that arrives after the flush
            reply = await self._prepare_flush(session, number) or await self._flush_by_log(session, number)
            return await self._cancel_delayed_flush(session) if reply == OK else reply
        if context.command_path.is_logged and not any(await context.broadcasts.ask(OWN_NODE, "has_older_peers")):
            return await self._delay_flush(session, delay_s)
        is_by_key = not (delay_s or await self._have_all_writes())
        if is_by_key and (refusal := await self._delete_each(session)):
            return refusal
        number, end_s = secrets.randbits(63), context.loop.time() + FLUSH_S
        whom = context.whom_to_tell(session)
        while not all(said := await context.broadcasts.ask(whom, "flush", number, delay_s)):
            if context.loop.time() > end_s:
                break
            await asyncio.sleep(LOOK_S)
        if refusal := next((one for one in said if one.startswith(b"CLIENT_ERROR")), b""):
            return refusal
        if said.count(OK) == context.answering(whom) or is_by_key:
            return OK
        return error_line("not_everywhere")

    async def _flush_alone(self, session: Session, delay_s: int) -> bytes:
        """memcached counts the delay, and its flush deletes the item. The item is for nodes that join before that."""
        context, flush, now_ms = self.context, self._new_flush(delay_s), time.time_ns() // 10**6
        if is_pending := 0 < flush.deadline_ms <= RELATIVE_MOST_MS or flush.deadline_ms > now_ms:
            await context.send(session, flush.counted_from(now_ms).request())
        reply = await context.ask(session, b"mc:local", b"flush_all %d\r\n" % delay_s)
        if delay_s and not (is_pending and reply == OK):
            await self._cancel_delayed_flush(session)
        if delay_s:
            await self._unlogged.watch(flush.counted_from(now_ms))
        return reply

    def _new_flush(self, delay_s: int) -> DelayedFlush:
        return DelayedFlush(max(delay_s, 0) * 1000, secrets.randbits(63), self.context.config.datacenter.encode())

    async def _prepare_flush(self, session: Session | None, number: int) -> bytes:
        """Flush the remote leaders of release 0.3.0.

        A remote shard with other tokens lists its keys while its writes wait. So most items are deleted one by one
        before. Return an error, or empty bytes on success.
        """
        context = self.context
        if not context.remote:
            return b""
        if has_older := any(await context.broadcasts.ask(OWN_NODE, "has_older_peers", True)):
            # This comes first, so that it is likely to arrive before the items that are stored after the reply.
            if not (times_s := await context.broadcasts.ask(OWN_NODE, "time_in", context.config.datacenter)):
                return error_line("call_lost")
            until_s, end_s = times_s[0] + FLUSH_S, context.loop.time() + FLUSH_S
            asked = context.whom_to_tell(session), "flush_far_shards", number, context.config.datacenter, until_s
            while not all(await context.broadcasts.ask(*asked)) and context.loop.time() < end_s:
                await asyncio.sleep(LOOK_S)
        near, remote = ({tuple(node.tokens) for node in side} for side in (context.near, context.remote))
        return await self._delete_each(session) if has_older or not (near == remote or context.has_one_owner) else b""

    async def _flush_by_log(self, session: Session | None, number: int, command: bytes = FLUSH) -> bytes:
        """Flush every shard of this datacenter at its leader. A leader of release 0.3.0 cannot merge a flush."""
        context, wanted = self.context, self._level_of(session)
        has_older = any(await context.broadcasts.ask(OWN_NODE, "has_older_peers"))
        level, command = (AT_MAJORITY, FLUSH) if has_older else (wanted, command)
        while (said := await context.broadcasts.ask(OWN_NODE, "flush_shards", number, level, command)) == [b""]:
            await asyncio.sleep(LOOK_S)
        if said == [error_line("no_majority")] and wanted == AT_ANY:
            return await self._delete_each(session) or OK
        return said[0] if said else error_line("call_lost")

    def _level_of(self, session: Session | None) -> int:
        """A delayed flush has no session. Its client has the reply, so it waits for no other datacenter."""
        level = LEVELS.get((session or self.context.config).write_consistency, AT_MAJORITY)
        return AT_MAJORITY if session is None and level == AT_EVERY_DATACENTER else level

    async def _cancel_delayed_flush(self, session: Session) -> bytes:
        reply = await self.context.send(session, request(b"mc:delete", KEY))
        return reply if is_error(reply) else OK

    async def _delay_flush(self, session: Session, delay_s: int) -> bytes:
        context = self.context
        flush = self._new_flush(delay_s)
        if not (reply := await context.send(session, flush.request())).startswith(b"HD"):
            return reply
        if not WATCHED_MS <= flush.deadline_ms <= RELATIVE_MOST_MS:  # it may be due before the next tick
            await context.broadcasts.ask(OWN_DATACENTER, "watch_delayed_flush")
        return OK

    def _time_in(self, datacenter: str) -> float | None:
        """Return the Unix time by that datacenter's median clock, on which nodes with different clocks agree."""
        if self._service is None:
            return None
        skews_us = [us for one, us in self._service.node.clock_skews_us().items() if datacenter_of(one) == datacenter]
        if datacenter == self.context.config.datacenter or not skews_us:
            skews_us.append(0)
        return (self._service.wall_us() - median_low(skews_us)) / 1e6

    def _has_older_peers(self, with_remote: bool = False) -> bool:
        """Whether there is a node of 0.3.0. As a leader, it carries out no delayed flush and merges none."""
        peers = self._service.node.peers.all.values() if self._service else ()
        statuses = (one.remote for peer in peers if with_remote for one in peer.statuses.values() if one.remote)
        is_near = any(peer.statuses and not (peer.is_current or peer.is_remote) for peer in peers)
        return is_near or any(known(RemoteStatus, one).first is None for one in statuses)

    def _delayed_flush(self, *, only_led: bool = False) -> DelayedFlush | None:
        item = self._delayed_item(only_led=only_led)
        return item.flush if item else None

    def _delayed_item(self, *, only_led: bool) -> DelayedFlushItem | None:
        for replica in self._service.node.replicas.values() if self._service else ():
            store = replica.copy.datastore
            if isinstance(store, MemcacheStore) and store.delayed.flush and (not only_led or replica.status().role):
                return store.delayed
        return None

    def _watch_delayed_flush(self) -> None:
        item = self._delayed_item(only_led=True)
        if item is None or (flush := item.flush) is None or flush == self._due:
            return
        datacenters = {node.dc.encode() for node in (*self.context.near, *self.context.remote)}
        responsible = flush.datacenter if flush.datacenter in datacenters else min(datacenters, default=b"")
        if responsible == self.context.config.datacenter.encode() and item.left_ms < WATCHED_MS:
            self._due = flush
            self.context.spawn(self._flush_when_due(flush, item.left_ms))

    async def _flush_when_due(self, flush: DelayedFlush, left_ms: int) -> None:
        """The item stays until all shards are flushed, so the next leader can finish what this task has begun."""
        loop = self.context.loop
        deadline_s = loop.time() + left_ms / 1000
        await asyncio.sleep(max(left_ms - EARLY_MS, 0) / 1000)
        await drain_outboxes(self.context)  # meanwhile, a node that was paused learns whether it still leads
        if self._delayed_flush(only_led=True) == flush and await self._is_hit(flush.check()):
            if flush.number not in self._flushed and (refusal := await self._prepare_flush(None, flush.number)):
                log.warning("a delayed flush_all may miss other datacenters: %s", refusal.strip().decode("latin-1"))
            while await self._flush_by_log(None, flush.number, flush.command(loop.time() - deadline_s)) != OK:
                self._flushes.pop(flush.number, None)
                await asyncio.sleep(RETRY_S)
            await self._is_hit(flush.removal())
        if self._due == flush:
            self._due = None  # if the item is still there, its leader tries again at a tick

    async def _is_hit(self, command: bytes) -> bool:
        """Send a request for the item of a delayed flush to its leader, at the level of that flush."""
        if (service := self._service) is None or self._answers.get_gate():
            return False
        reply: asyncio.Future[bytes] = self.context.loop.create_future()
        coordinator = next(one for one in service.node.coordinators if service.keys_in(one.shard)(KEY))
        service.node.read_clock()
        coordinator.submit(reply.set_result, command, -1, is_write=True, level=self._level_of(None), protocol=0)
        self._log_path.wake()
        return (await asyncio.shield(reply)).startswith(b"HD")

    def _is_logged(self, number: int) -> bool | None:
        """The form of outbox_barrier that a node of release 0.3.0 asks for."""
        if self._service is None:
            return None
        outboxes = self._service.node.outboxes
        return outboxes.is_confirmed(self._serials.setdefault(number, outboxes.serial))

    def _flush_remote_shards(self, number: int, datacenter: str, until_s: float) -> bytes | None:
        """Flush the shards that this node leads, for a client in another datacenter. A late request is ignored."""
        now_s = self._time_in(datacenter)
        is_wanted = datacenter != self.context.config.datacenter and now_s is not None and now_s < until_s
        return self._flush_shards(number, only_led=True) if is_wanted else None

    def _flush_shards(
        self, number: int, level: int = AT_MAJORITY, command: bytes = FLUSH, *, only_led: bool = False
    ) -> bytes | None:
        """Start that flush if it is new. Return nothing until every shard has answered, then OK or an error."""
        if self._service is None:
            return None
        if number not in self._flushes:
            if gate := self._answers.get_gate():  # like any write, it must not enter a log that is about to end
                return WIRE_ERRORS_BY_CODE[gate - 1].line if gate > 0 else b""
            node, replies, flushed = self._service.node, list[bytes](), self._flushed.setdefault(number, set())
            led = {name for name, replica in node.replicas.items() if replica.status().role}
            shards = zip(node.shards, node.coordinators, strict=True)
            wanted = {shard.name: one for shard, one in shards if not only_led or shard.name in led}
            coordinators = {name: one for name, one in wanted.items() if name not in flushed}
            if not coordinators:
                return OK if wanted else None
            done = self._flushes[number] = self.context.loop.create_future()

            def note(name: str, reply: bytes) -> None:
                replies.append(reply)
                if reply == OK:
                    flushed.add(name)
                if len(replies) == len(coordinators):
                    done.set_result(next((one for one in replies if one != OK), OK))

            node.read_clock()
            for name, coordinator in coordinators.items():
                coordinator.submit(partial(note, name), command, -1, is_write=True, level=level, protocol=0)
            self._log_path.wake()
        return self._flushes[number].result() if self._flushes[number].done() else b""

    async def _have_all_writes(self) -> bool:
        """Wait briefly for all nodes to have all earlier writes, and return whether they do.

        Return False with remote datacenters, because no io worker knows which writes are in flight to them.
        """
        context, began_ns = self.context, time.monotonic_ns()
        while len(context.near) == context.nodes and time.monotonic_ns() - began_ns < ARRIVAL_S * 1e9:
            said = await context.broadcasts.ask(OWN_DATACENTER, "lagging", time.monotonic_ns() - began_ns)
            answers = Counter(place for place, _, _ in said)
            if len(answers) == context.nodes and all(answers[at] == count and not lag for at, count, lag in said):
                return True
            await asyncio.sleep(LOOK_S)
        return False

    async def _delete_each(self, session: Session | None) -> bytes:
        """Delete all keys one by one, except a delayed flush. Return an error, or empty bytes on success."""
        cursor = b""
        while cursor != b"0":
            told: asyncio.Future[bytes] = self.context.loop.create_future()
            self.context.broadcasts.call(("page", 2, 0, [cursor or b"0"]), PAGE_S, told.set_result)
            if is_error(page := await told or error_line("call_lost")):
                return page
            after, keys = elements_of(page)
            cursor = text_of(after)
            names = [key for key in map(text_of, elements_of(keys)) if key != KEY]
            deletions = (self.context.send(session, request(b"mc:delete", key)) for key in names)
            if refusal := next(filter(is_error, await asyncio.gather(*deletions)), b""):
                return refusal
        return b""

    def _flush_here(self, number: int, delay_s: int) -> bytes | None:
        """Flush the local datastore at the first call with this number. Return empty bytes until it has answered."""
        if not self.context.command_path.is_first_worker:
            return None
        if number not in self._flushes:
            if self._service is not None:
                self._service.own_flushes += 1
            self._flushes[number] = self.context.send(None, request(b"mc:local", b"flush_all %d\r\n" % delay_s))
        return self._flushes[number].result() if self._flushes[number].done() else b""


def _mark() -> int:
    return secrets.randbelow(MARKS) + 1


def _quit(session: Session, _words: list[bytes]) -> bytes:
    session.is_closing = True
    return OK
