"""ACL LOG: failed logins and denied commands. Each io worker keeps its own entries, and the command collects them."""

import itertools
import time
from collections import deque
from collections.abc import Callable
from dataclasses import astuple, dataclass
from typing import Final

from dynomite_mp.protocol.redis.replies import OK_LINE, Reply, encode_reply, error_line
from dynomite_mp.protocol.redis.requests import integer_of
from dynomite_mp.workers.io.commands.context import CommandContext, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session, Sessions

# As in Redis.
ENTRIES_MOST: Final = 128
ENTRIES_SHOWN: Final = 10
GROUPED_ENTRIES, GROUPED_MS = 10, 60_000
TEXT_BYTES: Final = 1024  # limit for a key, a name or a client's description


@dataclass(slots=True)
class Entry:
    updated_ms: int
    created_ms: int
    number: int
    count: int
    client: bytes
    what: tuple[str, str, bytes, bytes]  # reason, context, object, user

    def reply(self, now_ms: int) -> Reply:
        return {
            "count": self.count,
            **dict(zip(("reason", "context", "object", "username"), self.what, strict=True)),
            "age-seconds": f"{max(0, now_ms - self.updated_ms) / 1000:.3f}",
            "client-info": self.client,
            "entry-id": self.number,
            "timestamp-created": self.created_ms,
            "timestamp-last-updated": self.updated_ms,
        }


class AclLog:
    """The ACL log of one io worker. `whom(session)` returns the nodes that a client's command reaches."""

    def __init__(self, context: CommandContext, sessions: Sessions, whom: Callable[[Session], str]) -> None:
        self._context = context
        self._sessions = sessions
        self._whom = whom
        self._entries: deque[Entry] = deque(maxlen=ENTRIES_MOST)  # the newest first
        self._numbers = itertools.count()
        context.broadcasts.handlers |= {"acl_log": self._newest, "reset_acl_log": self._entries.clear}
        sessions.on_denied = self.add

    def add(self, session: Session, reason: str, subject: bytes, user: bytes) -> None:
        now_ms = time.time_ns() // 1_000_000
        what = reason, "multi" if session.queued else "toplevel", subject[:TEXT_BYTES], user[:TEXT_BYTES]
        recent = itertools.islice(self._entries, GROUPED_ENTRIES)
        entry = next((one for one in recent if one.what == what and now_ms - one.updated_ms < GROUPED_MS), None)
        if entry is None:
            entry = Entry(now_ms, now_ms, next(self._numbers), 0, b"", what)
        else:
            self._entries.remove(entry)
        entry.count, entry.updated_ms = entry.count + 1, now_ms
        entry.client = self._sessions.line_of(session).rstrip().encode()[:TEXT_BYTES]
        self._entries.appendleft(entry)

    def answer(self, session: Session, words: list[bytes]) -> Verdict:
        if len(words) > 3:
            return error_line("syntax_error")
        if words[2:] and words[2].lower() == b"reset":
            return Later(self._reset(session))
        count = integer_of(words[2]) if words[2:] else ENTRIES_SHOWN
        return error_line("not_an_integer") if count is None else Later(self._collect(session, max(count, 0)))

    async def _reset(self, session: Session) -> bytes:
        await self._context.broadcasts.ask(self._whom(session), "reset_acl_log")
        return OK_LINE

    async def _collect(self, session: Session, count: int) -> bytes:
        answers = await self._context.broadcasts.ask(self._whom(session), "acl_log", count)
        entries = sorted((Entry(*row[:6]) for rows in answers for row in rows), key=lambda one: -one.updated_ms)
        now_ms = time.time_ns() // 1_000_000
        return encode_reply([entry.reply(now_ms) for entry in entries[:count]], session.protocol)

    def _newest(self, count: int) -> list[tuple[object, ...]]:
        return [astuple(entry) for entry in list(self._entries)[:count]]
