"""PFCOUNT of one key. It is a read, but the datastore caches the result in the value's header.

    read the header --+--> it has the count: that is the reply
                      +--> its count is stale: PFCOUNT goes through the log, so every replica caches the result
                      +--> anything else, or no leader answers: PFCOUNT key key, because a union is never cached

Invariant: with the replication log, no datastore executes PFCOUNT of one key outside an entry.
"""

import asyncio
import copy
from functools import partial
from typing import Final

from dynomite_mp.enums import Consistency
from dynomite_mp.errors import NOT_YET
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session

# In the reply with a header: the magic, the encoding, three unused bytes, and the count in little-endian order.
HEADER_BYTES: Final = 16
DENSE, SPARSE = b"$16\r\nHYLL\0", b"$16\r\nHYLL\1"
COUNT: Final = slice(-10, -2)
STALE: Final = 1 << 63
DENSE_LENGTH: Final = b":12304\r\n"


class HyperLogLogs:
    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self.handlers: Handlers = {"pfcount": self._count}

    def _count(self, session: Session, words: list[bytes]) -> Verdict:
        context, key = self._context, words[1]
        if len(words) > 2 or not context.command_path.is_logged:
            return None
        if context.remote:  # the other datacenters would not cache it, and a write may have to go to one of them
            return Instead(_uncached(key))
        if session.is_watching:
            return Later(self._while_watching(session, key))
        # Behind a write, the header would come from the leader too, and would split the pipeline.
        if session.conn and session.conn.awaits_leader and session.read_consistency <= session.write_consistency:
            return Instead(_logged(key), then=partial(self._or_uncached, session, session.database, key))
        header = request(b"GETRANGE", key, 0, HEADER_BYTES - 1)
        return Instead(header, then=partial(self._by_header, session, session.database, key), holds_key=True)

    async def _while_watching(self, session: Session, key: bytes) -> bytes:
        reply = await self._context.send(session, _logged(key), session.database)
        return await self._context.at_leader(session, _uncached(key)) if is_error(reply) else reply

    async def _by_header(self, session: Session, database: int, key: bytes, header: bytes) -> bytes:
        context, count = self._context, int.from_bytes(header[COUNT], "little")
        if fate(header) & NOT_YET:
            return header
        if header.startswith((DENSE, SPARSE)) and count & STALE:
            at_quorum = copy.copy(session)  # a read must not make a partitioned node an isolated leader
            at_quorum.write_consistency = Consistency.DC_QUORUM
            logged = context.send(at_quorum, _logged(key), database)
            await asyncio.wait([logged], timeout=context.config.peer_silence_ms / 1000)
            if logged.done() and not is_error(logged.result()):
                return logged.result()
        elif header.startswith(SPARSE) or (
            header.startswith(DENSE) and await context.send(session, request(b"STRLEN", key), database) == DENSE_LENGTH
        ):
            return b":%d\r\n" % count
        return await context.send(session, _uncached(key), database)

    async def _or_uncached(self, session: Session, database: int, key: bytes, reply: bytes) -> bytes:
        return await self._context.send(session, _uncached(key), database) if fate(reply) & NOT_YET else reply


def _logged(key: bytes) -> bytes:
    return transactions.wrap([key], transactions.SINGLE, [request(b"PFCOUNT", key)])


def _uncached(key: bytes) -> bytes:
    return request(b"PFCOUNT", key, key)
