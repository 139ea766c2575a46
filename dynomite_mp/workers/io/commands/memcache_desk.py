"""What memcached's clients ask that does not simply go to the owner of a key: stats, flush_all, quit, a very long gat.

It stands where desk does for Redis. A datastore empties itself at once, but one that is away does not hear of it, and
writes that are on their way would come behind it. So where that may be, flush_all first deletes key by key: these are
writes like others, which nobody misses.
"""

import asyncio
import base64
import re
import secrets
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any, Final

from dynomite_mp import __version__
from dynomite_mp.config.reading import Config
from dynomite_mp.proto.dnode.questions import ALL_NODES, OWN_NODE
from dynomite_mp.proto.memcache.cas_ids import MARKS, CasIds
from dynomite_mp.proto.redis.replies import elements_of, error_line, is_error, text_of
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands import audit
from dynomite_mp.workers.io.commands.connection import Session, Sessions
from dynomite_mp.workers.io.commands.reach import Handlers, Later, Reach, Verdict
from dynomite_mp.workers.io.commands.replica_count import ReplicaCount
from dynomite_mp.workers.io.hearing import Hearing
from dynomite_mp.workers.io.log.service import LogService
from dynomite_mp.workers.io.path.request_path import RequestPath

OK, END = b"OK\r\n", b"END\r\n"
KEYS_A_LINE: Final = 7  # of the longest ones: more may close the datastore's connection
ARRIVAL_S, FLUSH_S, LOOK_S = 0.2, 2.0, 0.005
PAGE_S: Final = 600.0  # the first one waits for the list of all keys of a datastore
FLUSHES_KEPT: Final = 1024


class MemcacheDesk:
    """One an io worker; it makes itself known to the path."""

    def __init__(
        self, path: RequestPath, _sessions: Sessions, hearing: Hearing, config: Config, _store: DatastoreAddress | None
    ) -> None:
        self.reach = reach = Reach(path.conversations, hearing, config)
        self._ids = path.forms.ids = CasIds(_mark())
        self._replicas = ReplicaCount(reach)  # it says who lags
        self._flushes: dict[int, asyncio.Future[bytes]] = {}
        hearing.handlers |= {"flush": self._flush_here, "count_clients": lambda: path.clients}
        self._handlers: Handlers = {
            "mc:say": lambda _, words: words[1],
            "mc:echoing": lambda session, words: Later(self._with_key(session, words[1:])),
            "mc:quit": _quit,
            "mc:stats": lambda session, words: Later(self._statistics(session, words[1:])),
            "mc:flush_all": lambda session, words: Later(self._flush(session, int(words[1]))),
            "mc:gat.long": lambda session, words: Later(self._in_lines(session, words[1], words[2:-1], words[-1])),
        }
        path.conversations.desk = self

    def serve_log(self, service: LogService) -> None:
        self.reach.hearing.handlers["copies"] = service.copies

    def attend(self, session: Session, _command_id: int, words: list[bytes]) -> Verdict:
        return self._handlers[words[0].decode()](session, words)

    def attend_unknown(self, _session: Session, _words: list[bytes], refusal: bytes) -> Verdict:
        return refusal

    def start(self, task: Coroutine[Any, Any, bytes], give: Callable[[bytes], None]) -> None:
        self.reach.start(task, give)

    def on_new_datastore(self) -> None:
        self._ids.mark = _mark()

    def tick(self) -> None:
        for number in list(self._flushes)[:-FLUSHES_KEPT]:
            del self._flushes[number]

    def on_slow_store(self) -> None:
        """Nothing keeps memcached busy for long."""

    def drain(self) -> None:
        self._replicas.drain()

    async def _with_key(self, session: Session, words: list[bytes]) -> bytes:
        line, end, data = (await self.reach.ask(session, *words)).partition(b"\r\n")
        is_code = len(line.partition(b" ")[0]) == len(b"HD")
        return line + b" k%b b" % base64.b64encode(words[1]) * is_code + end + data

    async def _in_lines(self, session: Session, name: bytes, keys: list[bytes], expiry: bytes) -> bytes:
        lines = (keys[at : at + KEYS_A_LINE] for at in range(0, len(keys), KEYS_A_LINE))
        replies = await asyncio.gather(*(self.reach.ask(session, b"mc:" + name, *some, expiry) for some in lines))
        return b"".join(reply.removesuffix(END) for reply in replies if reply.endswith(END)) + END

    async def _statistics(self, session: Session, words: list[bytes]) -> bytes:
        reply = await self.reach.ask(session, b"mc:local", b" ".join((b"stats", *words)) + b"\r\n")
        if words or not reply.endswith(END):
            return reply
        clients = sum(await self.reach.hearing.ask(OWN_NODE, "count_clients"))
        config = self.reach.config
        own = {"version": __version__, "datacenter": config.datacenter, "rack": config.rack, "nodes": self.reach.nodes}
        lines = "".join(f"STAT dynomite_{name} {value}\r\n" for name, value in own.items()).encode()
        return re.sub(rb"(?<=STAT curr_connections )\d+", b"%d" % clients, reply).removesuffix(END) + lines + END

    # ---- flush_all

    async def _flush(self, session: Session, delay_s: int) -> bytes:
        reach = self.reach
        audit.write(session, "flush_all", [b"flush_all", b"%d" % delay_s])
        if reach.is_alone:
            return await reach.ask(session, b"mc:local", b"flush_all %d\r\n" % delay_s)
        is_by_key = not (delay_s or await self._have_all_writes())
        if is_by_key and (refusal := await self._delete_each(session)):
            return refusal
        number, end_s = secrets.randbits(63), reach.loop.time() + FLUSH_S
        while not all(said := await reach.hearing.ask(ALL_NODES, "flush", number, delay_s)):
            if reach.loop.time() > end_s:
                break
            await asyncio.sleep(LOOK_S)
        if refusal := next((one for one in said if one.startswith(b"CLIENT_ERROR")), b""):
            return refusal
        if said.count(OK) == reach.nodes or is_by_key:
            return OK
        return error_line("not_everywhere")

    async def _have_all_writes(self) -> bool:
        """All nodes; what is on its way to another datacenter, no io worker knows."""
        reach, began_ns = self.reach, time.monotonic_ns()
        while len(reach.near) == reach.nodes and time.monotonic_ns() - began_ns < ARRIVAL_S * 1e9:
            said = await reach.hearing.ask(ALL_NODES, "lagging", time.monotonic_ns() - began_ns)
            answers = Counter(place for place, _, _ in said)
            if len(answers) == reach.nodes and all(answers[at] == count and not lag for at, count, lag in said):
                return True
            await asyncio.sleep(LOOK_S)
        return False

    async def _delete_each(self, session: Session) -> bytes:
        """Why not, or nothing."""
        cursor = b""
        while cursor != b"0":
            told: asyncio.Future[bytes] = self.reach.loop.create_future()
            self.reach.hearing.call(("page", 2, 0, [cursor or b"0"]), PAGE_S, told.set_result)
            if is_error(page := await told or error_line("call_lost")):
                return page
            after, keys = elements_of(page)
            cursor = text_of(after)
            deletions = (self.reach.ask(session, b"mc:delete", text_of(key)) for key in elements_of(keys))
            if refusal := next(filter(is_error, await asyncio.gather(*deletions)), b""):
                return refusal
        return b""

    def _flush_here(self, number: int, delay_s: int) -> bytes | None:
        """It begins when it is asked first; empty until the datastore has answered."""
        if not self.reach.conversations.is_first_worker:
            return None
        if number not in self._flushes:
            self._flushes[number] = self.reach.send(None, request(b"mc:local", b"flush_all %d\r\n" % delay_s))
        return self._flushes[number].result() if self._flushes[number].done() else b""


def _mark() -> int:
    return secrets.randbelow(MARKS) + 1


def _quit(session: Session, _words: list[bytes]) -> bytes:
    session.is_closing = True
    return OK
